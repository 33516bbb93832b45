//! Properties of [`ClusterState::apply`] under random commands, and the steps of a move one by one.

use std::collections::BTreeSet;
use std::ops::Range;

use oteld_types::{Epoch, Incarnation, LogPrefix, MoveId, Window};
use proptest::prelude::*;

use super::*;
use crate::plan::place_new;
use crate::shard_map::ShardConfig;

fn formed(nodes: u64, shards: u32) -> ClusterState {
    let mut state = ClusterState::default();
    let settings = Settings {
        replication_factor: 3,
        shards,
        expected_storage_nodes: nodes as u32,
        split_version: 1,
        widths: Default::default(),
        ..Settings::default()
    };
    let init = Command::InitCluster {
        cluster: ClusterId(1),
        settings,
        next_meta: MetaId(4),
        feature_level: FEATURE_LEVEL,
    };
    assert_eq!(state.apply(1, init), Ok(Applied::Done));
    for node in 1..=nodes {
        assert_eq!(state.apply(1 + node, register(node)), Ok(Applied::Node(NodeId(node))));
    }
    let sets = place_new(&state, 0..shards, 3);
    assert_eq!(state.apply(2 + nodes, Command::PlaceShards { sets }), Ok(Applied::Epoch(Epoch(1))));
    state
}

fn register(node: u64) -> Command {
    Command::RegisterNode {
        name: format!("node-{node}"),
        address: format!("127.0.0.1:{node}"),
        roles: Roles { storage: true, ..Roles::default() },
        zone: Some(format!("zone-{}", node % 3)),
        replica: Some(store(node)),
        feature_level: FEATURE_LEVEL,
    }
}

fn store(node: u64) -> ReplicaId {
    ReplicaId(u128::from(node) << 64 | 7)
}

fn pairs(nodes: &[u64]) -> Vec<(NodeId, ReplicaId)> {
    nodes.iter().map(|&node| (NodeId(node), store(node))).collect()
}

fn stores(nodes: &[u64]) -> BTreeSet<ReplicaId> {
    nodes.iter().copied().map(store).collect()
}

fn positions(nodes: &[u64]) -> BTreeMap<ReplicaId, LogPrefix> {
    nodes.iter().map(|&node| (store(node), LogPrefix { boot: 1, nonce: 5, sequence: node })).collect()
}

const SHARD: Shard = Shard(0);
const ID: MoveId = MoveId(9);

fn start(expect: u64, new: &[u64]) -> Command {
    Command::StartMove { shard: SHARD, expect: Epoch(expect), id: ID, new: pairs(new) }
}

fn fence(expect: u64, nodes: &[u64]) -> Command {
    Command::RecordFence { shard: SHARD, expect: Epoch(expect), id: ID, positions: positions(nodes) }
}

fn finish(expect: u64, nodes: &[u64]) -> Command {
    Command::FinishMove { shard: SHARD, expect: Epoch(expect), id: ID, holds: stores(nodes) }
}

fn cancel(expect: u64) -> Command {
    Command::CancelMove { shard: SHARD, expect: Epoch(expect), id: ID }
}

/// Builds a cluster in which three nodes hold all shards and a fourth is empty.
fn three_and_one() -> ClusterState {
    let mut state = formed(3, 2);
    assert_eq!(state.apply(10, register(4)), Ok(Applied::Node(NodeId(4))));
    state
}

#[test]
fn a_move_goes_through_its_steps_in_order() {
    let mut state = three_and_one();
    assert_eq!(state.apply(11, start(1, &[2, 3, 4])), Ok(Applied::Epoch(Epoch(2))));
    assert!(state.shards[0].entry.is_joint());
    assert!(matches!(state.apply(12, finish(2, &[2, 3, 4])), Err(Rejected::StepMissing(_))));
    assert!(matches!(state.apply(13, fence(2, &[1])), Err(Rejected::NoMajority(_))));
    assert!(matches!(state.apply(14, fence(2, &[1, 4])), Err(Rejected::NoMajority(_))));
    assert_eq!(state.apply(15, fence(2, &[1, 2])), Ok(Applied::Done));
    assert_eq!(state.apply(15, fence(2, &[1])), Ok(Applied::Unchanged), "known already");
    assert_eq!(state.apply(16, fence(2, &[3, 4])), Ok(Applied::Done), "another one of the old set");
    let Some(Move { step: MoveStep::Fenced { positions }, .. }) = &state.shards[0].moving else { panic!() };
    assert_eq!(positions.keys().copied().collect::<BTreeSet<_>>(), stores(&[1, 2, 3]));
    assert!(matches!(state.apply(17, finish(2, &[4])), Err(Rejected::NoMajority(_))));
    assert!(matches!(state.apply(17, finish(2, &[2, 3])), Err(Rejected::StepMissing(_))));
    assert_eq!(state.apply(18, finish(2, &[2, 4])), Ok(Applied::Epoch(Epoch(3))));
    let entry = &state.shards[0].entry;
    assert_eq!(entry.members().iter().map(|m| m.node.0).collect::<Vec<_>>(), [2, 3, 4]);
    assert_eq!(entry.members().iter().map(|m| m.since_epoch.0).collect::<Vec<_>>(), [1, 1, 2]);
    assert_eq!(state.apply(19, finish(2, &[2, 4])), Ok(Applied::Unchanged), "a repeat is recognised");
    assert_eq!(state.changed_at, 18);
}

#[test]
fn cancelled_move_restores_old_set_at_new_epoch() {
    let mut state = three_and_one();
    let before = state.shards[0].entry.old.clone();
    assert_eq!(state.apply(11, start(1, &[2, 3, 4])), Ok(Applied::Epoch(Epoch(2))));
    assert_eq!(state.apply(12, start(1, &[2, 3, 4])), Ok(Applied::Unchanged));
    assert_eq!(state.apply(13, fence(2, &[1, 2, 3])), Ok(Applied::Done));
    assert!(matches!(state.apply(14, cancel(1)), Err(Rejected::EpochIs { .. })));
    assert_eq!(state.apply(15, cancel(2)), Ok(Applied::Epoch(Epoch(3))));
    assert_eq!(state.apply(16, finish(2, &[2, 3, 4])), Ok(Applied::Unchanged), "the move has ended");
    assert_eq!(state.shards[0].entry, ShardConfig { epoch: Epoch(3), old: before, new: None, until: None });
}

#[test]
fn a_move_needs_the_expected_epoch_and_a_registered_store() {
    let mut state = three_and_one();
    assert!(matches!(state.apply(11, start(2, &[2, 3, 4])), Err(Rejected::EpochIs { .. })));
    assert!(matches!(state.apply(12, start(1, &[2, 2, 4])), Err(Rejected::Invalid(..))));
    assert!(matches!(state.apply(13, start(1, &[2, 3, 5])), Err(Rejected::NodeCannotHold { .. })));
    assert!(matches!(state.apply(14, start(1, &[3, 2, 1])), Err(Rejected::Invalid(..))));
    let wrong_store = vec![(NodeId(4), store(1))];
    let command = Command::StartMove { shard: SHARD, expect: Epoch(1), id: ID, new: wrong_store };
    assert!(matches!(state.apply(15, command), Err(Rejected::NodeCannotHold { .. })));
}

#[test]
fn accepted_data_loss_is_recorded() {
    let mut state = three_and_one();
    let lost = "rows of shard 0".to_owned();
    let mixed = Command::AcceptDataLoss {
        shard: SHARD,
        expect: Epoch(1),
        id: ID,
        set: pairs(&[3, 4]),
        lost: lost.clone(),
    };
    assert!(matches!(state.apply(11, mixed), Err(Rejected::Invalid(..))), "a store that holds nothing");
    let set = pairs(&[3]);
    let command = Command::AcceptDataLoss { shard: SHARD, expect: Epoch(1), id: ID, set, lost };
    assert_eq!(state.apply(11, command.clone()), Ok(Applied::Epoch(Epoch(2))));
    assert_eq!(state.apply(12, command), Ok(Applied::Unchanged));
    assert_eq!(state.losses[0].without.iter().map(|m| m.node.0).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn resharding_fences_old_shards_before_opening_new_ones() {
    let mut state = formed(3, 2);
    let change = |state: &ClusterState, from, expect, shards| Command::ChangeShardCount {
        widths: Default::default(),
        from: Window(from),
        expect,
        sets: place_new(state, expect..expect + shards, 3),
    };
    assert_eq!(state.apply(11, start(1, &[1, 2])), Ok(Applied::Epoch(Epoch(2))));
    let four = change(&state, 100, 2, 4);
    assert!(matches!(state.apply(12, four.clone()), Err(Rejected::ShardBusy { .. })));
    assert_eq!(state.apply(13, cancel(2)), Ok(Applied::Epoch(Epoch(3))));
    assert_eq!(state.apply(14, four.clone()), Ok(Applied::Done));
    assert_eq!(state.apply(15, four), Ok(Applied::Unchanged), "a repeat is recognised");
    let epochs: Vec<u64> = state.shards.iter().map(|shard| shard.entry.epoch.0).collect();
    assert_eq!(epochs, [4, 2, 1, 1, 1, 1]);
    assert!(state.shards[1].entry.accepts_time(100 * Window::NANOS - 1));
    assert!(
        !state.shards[1].entry.accepts_time(100 * Window::NANOS)
            && state.shards[2].entry.accepts_time(u64::MAX)
    );
    assert!(matches!(state.apply(16, change(&state, 200, 2, 8)), Err(Rejected::ShardCountIs { .. })));
    assert!(matches!(state.apply(16, change(&state, 100, 6, 8)), Err(Rejected::Invalid(..))), "it is taken");
    assert_eq!(state.apply(16, change(&state, 101, 6, 1)), Ok(Applied::Done));
    let told =
        |shards: Range<u32>, nodes: &[u64]| shards.map(|shard| (Shard(shard), stores(nodes))).collect();
    let open = |from, told| Command::OpenShards { from: Window(from), told };
    let too_few = state.apply(17, open(100, told(0..1, &[1, 2])));
    assert!(matches!(too_few, Err(Rejected::NoMajority(_))), "no replica of shard 1 acknowledged");
    assert!(matches!(state.apply(17, open(100, told(0..2, &[1]))), Err(Rejected::NoMajority(_))));
    assert!(matches!(state.apply(17, open(101, told(0..6, &[1, 2]))), Err(Rejected::StepMissing(_))));
    assert!(state.is_open(Shard(1)) && !state.is_open(Shard(2)));
    assert_eq!(state.apply(17, open(100, told(0..2, &[1, 2]))), Ok(Applied::Done));
    assert_eq!(state.apply(18, open(100, BTreeMap::new())), Ok(Applied::Unchanged));
    assert!(state.is_open(Shard(5)) && !state.is_open(Shard(6)));
    let layout = |from, first, shards, is_open| ShardLayout {
        widths: Default::default(),
        from: Window(from),
        first: Shard(first),
        shards,
        is_open,
    };
    assert_eq!(state.layouts(), [layout(0, 0, 2, true), layout(100, 2, 4, true), layout(101, 6, 1, false)]);
    assert_eq!(state.shards[0].entry.until, Some(Window(100)), "an end does not change");
}

#[test]
fn batched_commands_are_applied_or_rejected_independently() {
    let mut state = three_and_one();
    let other = Command::StartMove { shard: Shard(1), expect: Epoch(7), id: ID, new: pairs(&[2, 3, 4]) };
    let both = Command::Each { commands: vec![other, start(1, &[2, 3, 4])] };
    let Ok(Applied::Each(effects)) = state.apply(11, both.clone()) else { panic!("it is taken") };
    assert!(
        matches!(effects[..], [Err(Rejected::EpochIs { .. }), Ok(Applied::Epoch(Epoch(2)))]),
        "{effects:?}"
    );
    assert_eq!(state.changed_at, 11);
    let Ok(Applied::Each(effects)) = state.apply(12, both) else { panic!("it is taken") };
    assert_eq!(
        (effects[1].clone(), state.changed_at),
        (Ok(Applied::Unchanged), 11),
        "a repeat changes nothing"
    );
}

#[test]
fn only_empty_nodes_leave_and_ids_are_retired() {
    let mut state = three_and_one();
    let remove = |node, expect| Command::SetNodeState { node: NodeId(node), expect, to: NodeState::Removed };
    let held = state.apply(11, remove(1, NodeState::Active));
    assert_eq!(held, Err(Rejected::NodeHoldsShard { node: NodeId(1), shard: SHARD }));
    assert!(matches!(state.apply(12, remove(4, NodeState::Down)), Err(Rejected::NodeStateIs { .. })));
    assert_eq!(state.apply(13, remove(4, NodeState::Active)), Ok(Applied::Done));
    assert_eq!(state.apply(14, register(4)), Ok(Applied::Node(NodeId(5))));
}

#[test]
fn a_directory_keeps_its_member_id() {
    let mut state = formed(1, 1);
    let allocate =
        |incarnation| Command::AllocateMeta { name: "a".into(), incarnation: Incarnation(incarnation) };
    assert_eq!(state.apply(11, allocate(1)), Ok(Applied::Meta(MetaId(4))));
    assert_eq!(state.apply(12, allocate(2)), Ok(Applied::Meta(MetaId(5))));
    assert_eq!(state.apply(13, allocate(1)), Ok(Applied::Meta(MetaId(4))));
}

#[test]
fn forgotten_objects_count_as_accepted_losses() {
    let mut state = formed(1, 1);
    for count in 1..=2 {
        state.apply(state.changed_at + 1, crate::loss::record_forgotten(&state)).unwrap();
        assert_eq!(crate::loss::accepted_losses(&state), count);
    }
}

const HOUR_NANOS: u64 = 3600 * 1_000_000_000;
/// The tests' current time in Unix nanoseconds, in the middle of a two-hour time window.
const NOW: u64 = 10_001 * HOUR_NANOS;

#[test]
fn advancing_time_raises_default_and_tenant_retention_floors() {
    let mut state = formed(1, 1);
    let set = |to: &str| Command::SetSetting {
        name: retention_setting(Signal::Logs).into(),
        expect: None,
        to: Some(to.into()),
    };
    let advance = |unix_nano| Command::AdvanceTime { unix_nano };
    assert_eq!(state.apply(11, advance(NOW)), Ok(Applied::Done));
    assert_eq!(state.floor("t", Signal::Logs), 0, "data is retained forever by default");
    assert!(matches!(state.apply(12, set("a while")), Err(Rejected::Invalid(..))));
    assert_eq!(state.apply(13, set("100h")), Ok(Applied::Done));
    assert_eq!(state.apply(14, advance(NOW)), Ok(Applied::Done), "due in the same window");
    assert_eq!(state.apply(15, advance(NOW + HOUR_NANOS / 2)), Ok(Applied::Unchanged));
    assert_eq!(state.floor("t", Signal::Logs), 9_900 * HOUR_NANOS, "whole windows");
    assert_eq!(state.floor("t", Signal::Metrics), 0);

    let kept = |hours: Option<u64>| Limits {
        retention_seconds: hours.iter().map(|hours| (Signal::Logs, hours * 3600)).collect(),
        bytes_max: None,
    };
    let limits = |from: Option<u64>, to: u64| Command::SetLimits {
        tenant: "t".into(),
        expect: kept(from),
        limits: kept(Some(to)),
    };
    assert_eq!(state.apply(16, limits(None, 500)), Ok(Applied::Done));
    assert!(matches!(state.apply(17, limits(None, 1)), Err(Rejected::Differs { .. })));
    assert_eq!(state.floor("t", Signal::Logs), 9_900 * HOUR_NANOS, "what is gone does not come back");
    assert_eq!(state.apply(17, advance(NOW + 200 * HOUR_NANOS)), Ok(Applied::Done));
    assert_eq!(state.floor("t", Signal::Logs), 9_900 * HOUR_NANOS);
    assert_eq!(state.floor("x", Signal::Logs), 10_100 * HOUR_NANOS);
    assert_eq!(state.apply(18, limits(Some(500), 20)), Ok(Applied::Done));
    assert_eq!(state.apply(19, advance(NOW + 200 * HOUR_NANOS)), Ok(Applied::Done));
    assert_eq!(state.floor("t", Signal::Logs), 10_180 * HOUR_NANOS);
    assert_eq!(state.apply(20, advance(NOW)), Ok(Applied::Done), "the clocks were set back");
    assert_eq!(state.floor("t", Signal::Logs), 10_180 * HOUR_NANOS);
}

fn nodes_of(count: u64) -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(1..=count, 1..4)
}

/// Generates tenant limits, half of which override the retention period.
fn any_limits() -> impl Strategy<Value = Limits> {
    prop::option::of(0u64..4).prop_map(|hours| Limits {
        retention_seconds: hours.iter().map(|hours| (Signal::Metrics, hours * 3600)).collect(),
        bytes_max: None,
    })
}

fn any_command() -> impl Strategy<Value = Command> {
    let shard = (0u32..5).prop_map(Shard);
    let epoch = (1u64..8).prop_map(Epoch);
    let id = (0u128..3).prop_map(MoveId);
    let state = prop::sample::select(vec![NodeState::Active, NodeState::Draining, NodeState::Removed]);
    prop_oneof![
        (1u64..7).prop_map(register),
        (1u64..7, state.clone(), state).prop_map(|(node, expect, to)| Command::SetNodeState {
            node: NodeId(node),
            expect,
            to
        }),
        (shard.clone(), epoch.clone(), id.clone(), nodes_of(6)).prop_map(|(shard, expect, id, new)| {
            Command::StartMove { shard, expect, id, new: pairs(&new) }
        }),
        (shard.clone(), epoch.clone(), id.clone(), nodes_of(6)).prop_map(|(shard, expect, id, at)| {
            Command::RecordFence { shard, expect, id, positions: positions(&at) }
        }),
        (shard.clone(), epoch.clone(), id.clone(), nodes_of(6)).prop_map(|(shard, expect, id, at)| {
            Command::FinishMove { shard, expect, id, holds: stores(&at) }
        }),
        (shard, epoch, id).prop_map(|(shard, expect, id)| Command::CancelMove { shard, expect, id }),
        (0u64..9, 2u32..6, prop::collection::vec(Just(pairs(&[1, 2, 3])), 0..3)).prop_map(
            |(from, expect, sets)| Command::ChangeShardCount {
                from: Window(from),
                expect,
                sets,
                widths: Default::default()
            }
        ),
        (0u64..40).prop_map(|hours| Command::AdvanceTime { unix_nano: hours * HOUR_NANOS }),
        (any_limits(), any_limits(), 0u64..3).prop_map(|(expect, limits, tenant)| Command::SetLimits {
            tenant: ["t", "u", "v"][tenant as usize].into(),
            expect,
            limits,
        }),
        prop::sample::select(vec!["2h", "8h", "forever"]).prop_map(|text| Command::SetSetting {
            name: retention_setting(Signal::Metrics).into(),
            expect: None,
            to: Some(text.into()),
        }),
    ]
}

proptest! {
    #[test]
    fn any_history_preserves_shard_map_invariants(commands in prop::collection::vec(any_command(), 0..60)) {
        let mut state = formed(4, 2);
        let mut copy = state.clone();
        for (index, command) in (100..).zip(commands) {
            let before = state.clone();
            let result = state.apply(index, command.clone());
            prop_assert_eq!(&result, &copy.apply(index, command));
            if !result.as_ref().is_ok_and(Applied::is_change) {
                prop_assert_eq!(&state, &before, "{:?} must change nothing", result);
            }
            for tenant in ["t", "u", "x"] {
                let was = before.floor(tenant, Signal::Metrics);
                let is = state.floor(tenant, Signal::Metrics);
                prop_assert!(was <= is, "the floor of {tenant} fell from {was} to {is}");
            }
            for (was, is) in before.shards.iter().zip(&state.shards) {
                prop_assert!(was.entry.epoch <= is.entry.epoch);
                if was.entry != is.entry {
                    prop_assert!(was.entry.epoch < is.entry.epoch, "sets change with the epoch only");
                }
            }
            for (was, is) in before.layouts().iter().zip(state.layouts()) {
                prop_assert!(is.is_open || !was.is_open);
                prop_assert_eq!(ShardLayout { is_open: was.is_open, ..is }, was.clone(), "rows stay where they are looked for");
            }
            for (position, shard) in state.shards.iter().enumerate() {
                prop_assert_eq!(shard.shard.0 as usize, position);
                prop_assert_eq!(shard.entry.is_joint(), shard.moving.is_some());
                for set in [Some(&shard.entry.old), shard.entry.new.as_ref()].into_iter().flatten() {
                    let distinct: BTreeSet<_> = set.iter().map(|member| member.node).collect();
                    prop_assert!(!set.is_empty() && distinct.len() == set.len());
                }
            }
        }
        prop_assert_eq!(&state, &copy);
        prop_assert_eq!(ClusterState::decode(&state.encode()).expect("decodes"), state);
    }

    #[test]
    fn a_first_placement_has_all_replicas_in_all_zones(nodes in 1u64..8, shards in 1u32..20) {
        let state = formed(nodes, shards);
        let candidates: Vec<_> = state.placeable().into_iter().map(|(candidate, _)| candidate).collect();
        let places = crate::placement::Loads::new(&candidates);
        for shard in &state.shards {
            let set: Vec<NodeId> = shard.entry.old.iter().map(|member| member.node).collect();
            prop_assert_eq!(set.len(), 3.min(nodes as usize));
            prop_assert!(places.is_spread(&set));
        }
    }
}
