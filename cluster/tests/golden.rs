//! Golden files of the Raft commands and the metadata, one directory per feature level that changes them. Every later
//! release must decode them, encode them to the same bytes, and compute the same state from the same commands.
//!
//! After a change to the metadata format, write the directory of the current, unreleased level with
//! `cargo test -p oteld-cluster --test golden write_golden_files -- --ignored`.

#![allow(clippy::unwrap_used, reason = "tests may panic")]
#![allow(clippy::disallowed_methods, reason = "reads files of the repository")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use oteld_cluster::command::Command;
use oteld_cluster::state::{
    AlertingItem, AlertingKey, AlertingKind, ClusterState, FEATURE_LEVEL, Limits, NodeState, Roles, Settings,
    SizeExpiry,
};
use oteld_types::policy::{
    Grant, HashKey, Quota, RedactionRules, Scope, Secret, TenantPolicy, Token, TokenOrigin,
};
use oteld_types::sampling::{
    AdaptivePolicy, AdaptiveStage, Factors, Policy, Rates, Rule, TailCounts, TailPolicy,
};
use oteld_types::tombstone::{Deletion, Lift, Tombstone};
use oteld_types::{
    ClusterId, Epoch, Incarnation, LogPrefix, MetaId, MoveId, NodeId, ReplicaId, Shard, Signal, Window,
};

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden")
}

/// Returns the golden file directories, one per feature level, oldest first.
fn versions() -> Vec<PathBuf> {
    let entries = fs::read_dir(folder()).unwrap().map(|entry| entry.unwrap().path());
    let mut versions: Vec<PathBuf> = entries.filter(|path| path.is_dir()).collect();
    versions.sort();
    versions
}

fn apply_all(commands: Vec<Command>) -> ClusterState {
    let mut state = ClusterState::default();
    for (index, command) in commands.into_iter().enumerate() {
        let text = format!("{command:?}");
        state.apply(index as u64 + 1, command).unwrap_or_else(|error| panic!("{text}: {error}"));
    }
    state
}

#[test]
fn every_version_is_read_and_written_unchanged() {
    let versions = versions();
    assert!(!versions.is_empty());
    for version in versions {
        let [commands_file, state_file] =
            ["commands", "state"].map(|name| fs::read(version.join(name)).unwrap());
        let commands: Vec<Command> = rmp_serde::from_slice(&commands_file).unwrap();
        let state = ClusterState::decode(&state_file).unwrap();

        // During an upgrade, the older release reads what this build writes, and its policies reject unknown fields.
        let advice = "a new field must be omitted while it has its default";
        assert!(
            rmp_serde::to_vec_named(&commands).unwrap() == commands_file,
            "{}: {advice}",
            version.display()
        );
        assert!(state.encode() == state_file, "{}: {advice}", version.display());
        assert_eq!(apply_all(commands), state, "{}", version.display());
    }
}

/// Returns the sample command sequence written to new golden files.
fn commands() -> Vec<Command> {
    let replica = |node: u64| ReplicaId(u128::from(node) << 64 | 7);
    let register = |node: u64| Command::RegisterNode {
        name: format!("node-{node}"),
        address: format!("10.0.0.{node}:7070"),
        roles: Roles { front: true, storage: true, meta: node == 1 },
        zone: Some(format!("zone-{node}")),
        replica: Some(replica(node)),
        feature_level: FEATURE_LEVEL,
    };
    let set = |nodes: [u64; 3]| nodes.map(|node| (NodeId(node), replica(node))).to_vec();
    let position = |sequence: u64| LogPrefix { boot: 2, nonce: 9, sequence };
    let fenced: BTreeMap<_, _> = [1, 2].map(|node| (replica(node), position(node))).into();
    let settings = Settings {
        replication_factor: 3,
        shards: 2,
        expected_storage_nodes: 3,
        split_version: 1,
        widths: "1,shop:2".parse().unwrap(),
        retention_seconds: [(Signal::Logs, 86_400)].into(),
    };
    let mut commands = vec![Command::InitCluster {
        cluster: ClusterId(5),
        settings,
        next_meta: MetaId(2),
        feature_level: FEATURE_LEVEL,
    }];
    commands.extend((1..=4).map(register));
    commands.extend([
        Command::AllocateMeta { name: "node-2".into(), incarnation: Incarnation(11) },
        Command::PlaceShards { sets: vec![set([1, 2, 3]), set([1, 2, 3])] },
        Command::SetNodeState { node: NodeId(3), expect: NodeState::Active, to: NodeState::Draining },
        Command::StartMove { shard: Shard(0), expect: Epoch(1), id: MoveId(21), new: set([1, 2, 4]) },
        Command::RecordFence { shard: Shard(0), expect: Epoch(2), id: MoveId(21), positions: fenced.clone() },
        Command::FinishMove {
            shard: Shard(0),
            expect: Epoch(2),
            id: MoveId(21),
            holds: [1, 2, 4].map(replica).into(),
        },
        Command::StartMove { shard: Shard(1), expect: Epoch(1), id: MoveId(22), new: set([1, 2, 4]) },
        Command::CancelMove { shard: Shard(1), expect: Epoch(2), id: MoveId(22) },
        Command::ChangeShardCount {
            from: Window(250_000),
            expect: 2,
            sets: vec![set([1, 2, 4]); 3],
            widths: "2,bank:1".parse().unwrap(),
        },
        Command::Each {
            commands: vec![Command::OpenShards {
                from: Window(250_000),
                told: [(Shard(0), [1, 2].map(replica).into()), (Shard(1), [1, 2].map(replica).into())].into(),
            }],
        },
        Command::StartMove { shard: Shard(1), expect: Epoch(4), id: MoveId(23), new: set([1, 2, 4]) },
        Command::RecordFence { shard: Shard(1), expect: Epoch(5), id: MoveId(23), positions: fenced },
        Command::SetSetting { name: "retention.traces".into(), expect: None, to: Some("7d".into()) },
        Command::SetLimits {
            tenant: "shop".into(),
            expect: Limits::default(),
            limits: Limits { retention_seconds: [(Signal::Logs, 604_800)].into(), bytes_max: Some(1 << 30) },
        },
        Command::AdvanceTime { unix_nano: 1_790_000_000_000_000_000 },
        announce(240_000),
        Command::ExpireBySize { tenant: "shop".into(), bytes_max: 1 << 30, before: Window(240_000) },
        announce(240_001),
        Command::RecordMetricReads { reads: [("shop".into(), ["=up".into()].into())].into() },
        Command::AcceptDataLoss {
            shard: Shard(0),
            expect: Epoch(4),
            id: MoveId(24),
            set: vec![(NodeId(2), replica(2))],
            lost: "what only node-1 and node-4 had".into(),
        },
    ]);
    commands.extend(sampling_commands(commands.len() as u64));
    commands.extend(rollup_commands());
    commands.extend(policy_commands());
    let files = [("kept.yaml".into(), Some("groups".into())), ("deleted.yaml".into(), None)].into();
    commands.push(Command::SetRuleFiles { tenant: "shop".into(), files, expect: [].into() });
    let to = Some("{}".into());
    commands.push(Command::SetSavedItem { tenant: "shop".into(), name: "Checkout".into(), expect: None, to });
    commands.extend([AlertingKind::Destination, AlertingKind::Silence].map(|kind| {
        Command::SetAlertingItem {
            key: AlertingKey { tenant: "shop".into(), kind, name: "on-call".into() },
            expect: None,
            to: Some(AlertingItem("{}".into())),
        }
    }));
    commands.extend(restore_commands());
    commands.extend(deletion_commands());
    commands.extend(notice_commands());
    commands.push(Command::RaiseFeatureLevel { to: FEATURE_LEVEL });
    commands
}

fn announce(before: u64) -> Command {
    let expiry = Some(SizeExpiry { before: Window(before), bytes: 9, due_unix_nano: 40 });
    Command::AnnounceSizeExpiry { tenant: "shop".into(), bytes_max: 1 << 30, expiry }
}

fn deletion_commands() -> [Command; 10] {
    const END: u64 = 1_790_000_000_000_000_000;
    let deletion = |signal, query: &str, end, keep_seconds| Deletion {
        tenant: "store".into(),
        signal,
        query: query.into(),
        promoted_attributes: vec!["service.name".into()],
        time_unix_nano: 0..end,
        keep_seconds,
        ..Deletion::default()
    };
    let add = |deletion: Deletion| Command::AddTombstone {
        deletion: deletion.into(),
        created_unix_nano: 30,
        unsettled: None,
    };
    let add_unsettled = |query| Command::AddTombstone {
        deletion: deletion(Signal::Traces, query, END, None).into(),
        created_unix_nano: 30,
        unsettled: Some(vec![1..2, 5..END]),
    };
    let lifted = Tombstone {
        id: 1,
        created_unix_nano: 20,
        deletion: deletion(Signal::Metrics, "load", END, None),
        lift: Some(Lift { unix_nano: 25, is_complete: true }),
    };
    [
        add(deletion(Signal::Logs, "{service_name=\"cart\"}", u64::MAX, Some(3600))),
        Command::EndRetentionRule { id: 1 },
        add(deletion(Signal::Traces, "{ status = ok }", u64::MAX, Some(3600))),
        add(Deletion { future_unix_nano: vec![END + 9], ..deletion(Signal::Metrics, "up", END, None) }),
        Command::BeginLift { ids: [4].into(), unix_nano: 35 },
        Command::CompleteLift { ids: [4].into() },
        Command::RestoreLiftedTombstone { tombstone: lifted.into() },
        add_unsettled("{ kind = client }"),
        add_unsettled("{ kind = server }"),
        Command::SettleDeletion { id: 8 },
    ]
}

fn notice_commands() -> [Command; 3] {
    let due_unix_nano = 1_790_000_003_600_000_000;
    let change =
        Command::SetSetting { name: "retention.metrics".into(), expect: None, to: Some("9d".into()) };
    let others = Rates { probability: 0.5, rules: Vec::new() };
    let tail = TailPolicy { after_seconds: 3600, slower_than_ms: None, others };
    let rule = Deletion {
        tenant: "store".into(),
        signal: Signal::Metrics,
        query: "load".into(),
        time_unix_nano: 0..u64::MAX,
        keep_seconds: Some(3600),
        due_unix_nano,
        needs_all_names: true,
        ..Deletion::default()
    };
    [
        Command::ChangePeriod {
            tenant: String::new(),
            signal: Signal::Metrics,
            change: change.into(),
            due_unix_nano,
        },
        Command::AddTombstone { deletion: rule.into(), created_unix_nano: 30, unsettled: None },
        Command::SetSampling {
            tenant: "store".into(),
            expect: Box::default(),
            policy: Policy { tail: Some(tail), ..Policy::default() }.into(),
            from_unix_nano: 10,
            tail_due_unix_nano: Some(due_unix_nano),
        },
    ]
}

fn rollup_commands() -> [Command; 5] {
    let keep =
        |days: u64| Limits { retention_seconds: [(Signal::Metrics, days * 86_400)].into(), bytes_max: None };
    let set = |tenant: &str, expect, limits| Command::SetLimits { tenant: tenant.into(), expect, limits };
    [
        set("depot/rollups-1h", Limits::default(), keep(365)),
        set("depot", Limits::default(), keep(1)),
        Command::AdvanceTimeForRollups { unix_nano: 1_790_000_000_000_000_000 },
        Command::ExpireRolledUp { tenant: "depot".into(), before: Window(240_000) },
        set("depot", keep(1), Limits::default()),
    ]
}

fn restore_commands() -> [Command; 3] {
    let [Command::AddToken { token, .. }, ..] = policy_commands() else { unreachable!() };
    [
        Command::RestoreToken { origin: TokenOrigin { issuer: 6, id: 1 }, id: 7, token },
        Command::RestoreHashKey { expect: Some(HashKey([1; 16])), key: HashKey([3; 16]) },
        Command::RestoreTailSampling { tenant: "bank".into(), until: Window(2) },
    ]
}

/// The first of these commands follows the one at `last_index`.
fn sampling_commands(last_index: u64) -> [Command; 4] {
    let rules = vec![Rule { service: "cart".into(), operation: Some("GET".into()), probability: 0.25 }];
    let rates = Rates { probability: 0.5, rules };
    let tenant = || "shop".to_owned();
    let tail = TailPolicy { after_seconds: 86_400, slower_than_ms: Some(500), others: rates.clone() };
    let adaptive = Some(AdaptivePolicy {
        stage: AdaptiveStage::Head,
        traces_per_second: Some(10),
        each_service: Some(3),
        services: [("cart".to_owned(), 5)].into(),
    });
    let factors = Factors { tenant: 0.5, services: [("cart".to_owned(), 0.125)].into() };
    let policy =
        Policy { remote: Some(rates.clone()), head: Some(rates), adaptive, tail: Some(tail.clone()) };
    let counts = TailCounts { kept_traces: 1, dropped_traces: 2, kept_spans: 3, dropped_spans: 4 };
    [
        Command::SetSampling {
            tenant: tenant(),
            expect: Box::default(),
            policy: policy.into(),
            from_unix_nano: 10,
            tail_due_unix_nano: None,
        },
        Command::AdjustSampling { tenant: tenant(), expect_unix_nano: 10, factors, from_unix_nano: 20 },
        Command::CloseTailWindows { tenant: tenant(), until: Window(2) },
        Command::AdvanceTailSampling {
            tenant: tenant(),
            policy: tail,
            time_unix_nano: 0..Window::NANOS,
            counts,
            closure: Some(last_index + 2),
        },
    ]
}

fn policy_commands() -> [Command; 5] {
    let grant = Grant {
        selectors: vec!["{service_name=\"cart\"}".into()],
        name: "collector".into(),
        tenant: Some("shop".into()),
        scopes: Scope::ALL.into(),
        created_unix_seconds: 1,
        expires_unix_seconds: Some(2),
    };
    let token = Box::new(Token { hash: Secret::from("text").hash(), grant });
    let add = |id| Command::AddToken { id, token: token.clone() };
    let limits = Quota { ingest_items_per_second: Some(5), active_series: Some(0), ..Quota::default() };
    let [drop, hash, mask] = ["password", "user.*", "[0-9]{16}"].map(|pattern| [pattern.to_owned()].into());
    let redaction = RedactionRules { drop, hash, mask };
    let policy = Box::new(TenantPolicy { limits, redaction, partial_response: Some(true) });
    let set = |tenant, key| Command::SetTenantPolicy {
        tenant,
        expect: Box::default(),
        policy: policy.clone(),
        hash_key: HashKey([key; 16]),
    };
    [add(1), add(2), Command::RemoveToken { id: 2 }, set(None, 1), set(Some("shop".into()), 2)]
}

#[test]
fn a_repeated_command_does_not_restore_a_revoked_token() {
    let [kept, revoked, ..] = policy_commands();
    let mut state = apply_all(commands());
    assert!(!state.apply(100, kept).unwrap().is_change());
    state.apply(101, revoked).unwrap_err();
    let [restored, ..] = restore_commands();
    state.apply(102, Command::RemoveToken { id: 7 }).unwrap();
    assert!(!state.apply(103, restored).unwrap().is_change());
}

#[test]
fn sample_commands_settle_one_of_two_deletions() {
    assert!(apply_all(commands()).unsettled.keys().eq(&[9]));
}

#[test]
#[ignore = "writes the files of a new feature level"]
fn write_golden_files() {
    let version = folder().join(FEATURE_LEVEL.to_string());
    fs::create_dir(&version)
        .expect("the files of a release must not change; delete those of an unreleased level");
    fs::write(version.join("commands"), rmp_serde::to_vec_named(&commands()).unwrap()).unwrap();
    fs::write(version.join("state"), apply_all(commands()).encode()).unwrap();
}
