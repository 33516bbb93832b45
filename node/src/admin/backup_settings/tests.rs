//! Tests the export of settings and the plans that restore them, on metadata without a cluster.

use oteld_api::admin::backup::RetentionFloor;
use oteld_api::admin::settings::Setting;
use oteld_cluster::state::{
    AlertingItem, AlertingKey, AlertingKind, ClusterState, FEATURE_LEVEL, Limits, Settings,
};
use oteld_types::policy::{
    Grant, Quota, RedactionRules, Scope, Secret, TenantPolicy, Token, TokenError, TokenId,
};
use oteld_types::sampling::{Policy, Rates, TailPolicy};
use oteld_types::{ClusterId, Signal, Window};
use proptest::prelude::*;

use super::*;
use crate::admin::expiry::StoredRows;

const DAY_SECONDS: u64 = 86_400;
const DAY_NANOS: u64 = DAY_SECONDS * 1_000_000_000;
const NOW: u64 = 1000 * DAY_NANOS;

/// The metadata of a cluster, and the rows that it stores.
#[derive(Clone)]
struct Cluster {
    state: ClusterState,
    /// The signal, the tenant and the age in days of the oldest rows.
    rows: Vec<(Signal, &'static str, u64)>,
}

impl Cluster {
    fn new(id: u128, retention_days: u64) -> Self {
        let retention_seconds = Signal::ALL.map(|signal| (signal, retention_days * DAY_SECONDS)).into();
        let settings = Settings { retention_seconds, ..Settings::default() };
        let state = ClusterState {
            cluster: Some(ClusterId(id)),
            settings,
            feature_level: FEATURE_LEVEL,
            ..ClusterState::default()
        };
        Cluster { state, rows: Vec::new() }
    }

    /// Returns a cluster with a setting of every kind.
    fn configured() -> Self {
        let mut cluster = Cluster::new(1, 3);
        cluster.retain("bank", Signal::Logs, 365);
        cluster.state.tenants.entry("bank".to_owned()).or_default().limits.bytes_max = Some(1 << 40);
        cluster.retain("/rollups-1h", Signal::Metrics, 100);
        cluster.retain("bank/rollups-1h", Signal::Metrics, 200);
        cluster.apply(Command::AdvanceTime { unix_nano: NOW });
        cluster.set_policy(None, 5, ["password", "", ""]);
        cluster.set_policy(Some("bank"), 7, ["", "email", "hunter2"]);
        cluster.state.policies.defaults.partial_response = Some(true);
        cluster.state.policies.by_tenant.get_mut("bank").unwrap().partial_response = Some(false);
        let rates = Rates { probability: 0.5, rules: Vec::new() };
        let tail = TailPolicy { after_seconds: DAY_SECONDS, slower_than_ms: None, others: rates.clone() };
        let policy = Policy { head: Some(rates), tail: Some(tail), ..Policy::default() }.into();
        let tenant = || "bank".to_owned();
        cluster.apply(Command::SetSampling {
            tenant: tenant(),
            expect: Box::default(),
            policy,
            from_unix_nano: 0,
            tail_due_unix_nano: None,
        });
        cluster.apply(Command::RestoreTailSampling { tenant: tenant(), until: Window::of(NOW - DAY_NANOS) });
        let files = [("a.yaml".to_owned(), Some(oteld_rules::encode(&[]).into()))].into();
        cluster.apply(Command::SetRuleFiles { tenant: tenant(), files, expect: [].into() });
        let to = Some(r#"{"kind":"view","link":"logs"}"#.to_owned());
        cluster.apply(Command::SetSavedItem { tenant: tenant(), name: "Logs".into(), expect: None, to });
        let destination = r#"{"id":1,"since_ms":0,"channel":{"type":"slack","url":"http://a"},"options":{}}"#;
        let silence = r#"{"selector":"{a=\"b\"}","start_ms":0,"end_ms":1,"comment":""}"#;
        for (kind, json) in [(AlertingKind::Destination, destination), (AlertingKind::Silence, silence)] {
            let key = AlertingKey { tenant: tenant(), kind, name: "team".into() };
            cluster.apply(Command::SetAlertingItem {
                key,
                expect: None,
                to: Some(AlertingItem(json.into())),
            });
        }
        cluster.apply(Command::SetSetting { name: "future".into(), expect: None, to: Some("on".into()) });
        cluster
    }

    fn apply(&mut self, command: Command) {
        self.state.apply(self.state.changed_at + 1, command).unwrap();
    }

    fn retain(&mut self, tenant: &str, signal: Signal, days: u64) {
        let limits = Limits { retention_seconds: [(signal, days * DAY_SECONDS)].into(), bytes_max: None };
        self.apply(Command::SetLimits { tenant: tenant.into(), expect: self.state.limits(tenant), limits });
    }

    /// Sets the limit on series, and a pattern to drop, to hash and to mask.
    fn set_policy(&mut self, tenant: Option<&str>, series: u64, patterns: [&str; 3]) {
        let [drop, hash, mask] = patterns.map(|text| text.split_whitespace().map(str::to_owned).collect());
        let limits = Quota { active_series: Some(series), ..Quota::default() };
        let redaction = RedactionRules { drop, hash, mask };
        self.apply(Command::SetTenantPolicy {
            tenant: tenant.map(str::to_owned),
            expect: self.state.policies.get(tenant).into(),
            policy: TenantPolicy { limits, redaction, partial_response: None }.into(),
            hash_key: HashKey([self.id() as u8; 16]),
        });
    }

    fn id(&self) -> u128 {
        self.state.cluster.unwrap().0
    }

    fn create_token(&mut self, tenant: Option<&str>) -> Secret {
        let (id, secret) = self.state.policies.tokens.next(self.id(), [3, 4]);
        let grant = Grant {
            selectors: Vec::new(),
            name: "sender".into(),
            tenant: tenant.map(str::to_owned),
            scopes: [Scope::Write].into(),
            created_unix_seconds: 0,
            expires_unix_seconds: None,
        };
        self.apply(Command::AddToken { id, token: Token { hash: secret.hash(), grant }.into() });
        secret
    }

    fn verify(&self, secret: &Secret) -> Result<TokenId, TokenError> {
        self.state.policies.tokens.verify(Some(self.id()), secret, 0).map(|(id, _)| id)
    }

    /// Returns the request that restores a backup of this cluster.
    fn backup(&self) -> RestoreSettings {
        let request = RestoreSettings {
            cluster_id: ClusterId(self.id()).to_string(),
            settings: export::settings(&self.state),
            tenant: None,
            may_overwrite: false,
            ancestors: Vec::new(),
            step: RestoreStep::BeforeRows,
        };
        serde_json::from_slice(&serde_json::to_vec(&request).unwrap()).unwrap()
    }

    /// Applies a plan. The leader raises the floors between any two log entries.
    fn restore(&mut self, request: &RestoreSettings) -> RestoredSettings {
        let stored = self.rows.iter().map(|(signal, tenant, days)| StoredRows {
            signal: *signal,
            tenant: Some((*tenant).to_owned()),
            oldest_unix_nano: NOW - days * DAY_NANOS,
        });
        let target = Target {
            state: self.state.clone(),
            stored: stored.collect(),
            now_unix_nano: NOW,
            due_unix_nano: NOW + 1,
            new_hash_key: HashKey([99; 16]),
        };
        let Plan { entries, outcome } = plan::plan(target, request).unwrap();
        self.apply(Command::AdvanceTime { unix_nano: NOW });
        for commands in entries {
            commands.into_iter().for_each(|command| self.apply(command));
            self.apply(Command::AdvanceTime { unix_nano: NOW });
        }
        outcome
    }
}

fn age_days(floors: &[RetentionFloor], signal: &str, tenant: &str) -> u64 {
    (NOW - RetentionFloor::find(floors, signal, Some(tenant))) / DAY_NANOS
}

#[test]
fn new_cluster_gets_every_setting_and_the_same_floors() {
    let mut source = Cluster::configured();
    source.create_token(Some("bank"));
    let mut target = Cluster::new(2, 0);
    let outcome = target.restore(&source.backup());
    assert_eq!(outcome.dropped, [""; 0]);
    assert!(!format!("{:?}", outcome.changes).contains("hunter2"));
    let policy = target.state.sampling_policy("bank");
    assert!(policy.head.is_some() && policy.tail.is_none(), "tail sampling waits for the rows");
    assert!(target.state.rule_files.is_empty(), "rules wait for the rows");
    let settings = outcome.deferred;
    target.restore(&RestoreSettings { settings, step: RestoreStep::AfterRows, ..source.backup() });

    let [mut expected, mut found] = [&source, &target].map(|cluster| export::settings(&cluster.state));
    [&mut expected, &mut found]
        .into_iter()
        .for_each(|all| all.retain(|of| !matches!(of, Setting::Tokens(_))));
    assert_eq!(found, expected);
    assert_eq!(target.state.policies.tokens.by_id, source.state.policies.tokens.by_id);
    for (signal, tenant, days) in [
        (Signal::Logs, "shop", 3),
        (Signal::Logs, "bank", 365),
        (Signal::Metrics, "shop/rollups-1h", 100),
        (Signal::Metrics, "bank/rollups-1h", 200),
        (Signal::Traces, "bank", 3),
    ] {
        assert_eq!(target.state.floor(tenant, signal), NOW - days * DAY_NANOS, "{tenant}");
        assert_eq!(age_days(&outcome.floors, signal.name(), tenant), days, "{tenant}");
    }
    let again = target.restore(&source.backup());
    assert_eq!((again.changes, again.dropped), (Vec::new(), Vec::new()));
}

#[test]
fn plan_predicts_floors_that_configured_retention_has_raised() {
    let outcome = Cluster::new(2, 3).restore(&Cluster::configured().backup());
    for (signal, tenant, days) in [("logs", "bank", 365), ("metrics", "shop/rollups-1h", 100)] {
        assert_eq!(age_days(&outcome.floors, signal, tenant), 3);
        assert_eq!(age_days(&outcome.backup_floors, signal, tenant), days);
    }
}

#[test]
fn replacing_a_setting_or_deleting_rows_needs_confirmation() {
    let source = Cluster::configured();
    let mut target = Cluster::new(2, 0);
    target.set_policy(Some("bank"), 8, ["card", "phone", ""]);
    target.rows =
        vec![(Signal::Logs, "bank", 10), (Signal::Metrics, "shop", 10), (Signal::Traces, "bank", 2)];
    let dropped = target.restore(&source.backup()).dropped;
    assert_eq!(
        Vec::from_iter(dropped.iter().map(|line| line.split(": ").next().unwrap())),
        [
            "the hash key",
            "the limit active_series of tenant bank",
            "the sampling policy of tenant bank",
            "the retention of metrics of all tenants",
            "the size limit of tenant bank"
        ]
    );
    assert_eq!(target.state.policies.quota("bank").active_series, Some(8));
    assert_eq!(target.state.storage_floor("bank", Signal::Traces), NOW - 3 * DAY_NANOS);
    assert_eq!(target.state.floor("shop", Signal::Metrics), 0);

    let dropped = target.restore(&RestoreSettings { may_overwrite: true, ..source.backup() }).dropped;
    assert_eq!(dropped, [""; 0]);
    assert_eq!(target.state.policies.quota("bank").active_series, Some(7));
    assert_eq!(target.state.policies.hash_key, source.state.policies.hash_key);
    let RedactionRules { drop, hash, mask } = target.state.policies.redaction("bank");
    assert_eq!(
        Vec::from_iter(drop.into_iter().chain(hash).chain(mask)),
        ["card", "password", "email", "phone", "hunter2"]
    );
}

#[test]
fn source_cluster_keeps_its_later_deletions() {
    let mut cluster = Cluster::configured();
    let backup = cluster.backup();
    cluster.apply(Command::SetRuleFiles {
        tenant: "bank".into(),
        files: [("a.yaml".into(), None)].into(),
        expect: [].into(),
    });
    let expected = "the rule file a.yaml of tenant bank: it was changed after the backup; --yes restores it";
    assert_eq!(cluster.restore(&backup).dropped, [expected]);
    assert!(cluster.state.rule_files.is_empty());
}

#[test]
fn restored_tenant_keeps_inherited_defaults_without_affecting_others() {
    let mut source = Cluster::configured();
    let tokens = [Some("shop"), Some("bank"), None].map(|tenant| source.create_token(tenant));
    let mut target = Cluster::new(2, 0);
    let outcome = target.restore(&RestoreSettings { tenant: Some("shop".into()), ..source.backup() });
    assert_eq!(outcome.dropped, [""; 0]);
    assert_eq!(tokens.map(|token| target.verify(&token).is_ok()), [true, false, false]);
    assert_eq!(target.state.policies.quota("shop"), source.state.policies.quota("shop"));
    assert_eq!(target.state.policies.redaction("shop"), source.state.policies.redaction("shop"));
    assert!(target.state.policies.allows_partial_response("shop"));
    assert_eq!(age_days(&outcome.floors, "logs", "shop"), 3);
    assert_eq!(age_days(&outcome.floors, "metrics", "shop/rollups-1h"), 100);
    let others =
        export::settings(&target.state).into_iter().filter(|setting| setting.owner() != Some("shop"));
    let mut others = others.filter(|setting| !matches!(setting, Setting::Tokens(_) | Setting::HashKey(_)));
    assert!(others.all(|setting| matches!(setting, Setting::Retention { seconds: 0, .. })));

    target.set_policy(Some("ads"), 1, ["", "phone", ""]);
    let bank = RestoreSettings { tenant: Some("bank".into()), may_overwrite: true, ..source.backup() };
    let outcome = target.restore(&bank);
    assert!(matches!(&outcome.dropped[..], [line] if line.starts_with("the hash key: other tenants")));
    assert_eq!(target.state.policies.quota("bank").active_series, Some(7));
    assert!(!target.state.policies.allows_partial_response("bank"));
    assert_eq!(age_days(&outcome.floors, "logs", "bank"), 365);
}

#[test]
fn recent_channel_is_restored_only_after_the_upgrade() {
    let document = r#"{"id":1,"since_ms":0,"channel":{"type":"teams","url":"http://a"},"options":{}}"#.into();
    let settings = vec![Setting::Destination { tenant: "shop".into(), name: "chat".into(), document }];
    let request = RestoreSettings { settings, ..Cluster::new(1, 0).backup() };
    for (feature_level, is_dropped) in [(2, true), (3, false)] {
        let mut target = Cluster::new(2, 0);
        target.state.feature_level = feature_level;
        let dropped = target.restore(&request).dropped;
        assert_eq!(dropped.concat().contains("upgrade all nodes first"), is_dropped, "{dropped:?}");
    }
}

#[test]
fn invalid_settings_are_dropped_with_their_cause() {
    let rules = RedactionRules { mask: ["(".into()].into(), ..RedactionRules::default() };
    let settings = vec![
        Setting::Redaction { tenant: None, rules },
        Setting::Limit { tenant: None, name: "planets".into(), value: 9 },
        Setting::Limit { tenant: Some("a/b".into()), name: "active_series".into(), value: 9 },
        Setting::TailSampled { tenant: "shop".into(), until_unix_nano: u64::MAX },
        Setting::RuleFile { tenant: "shop".into(), name: "a".into(), content: "AAAA".into() },
        Setting::Named { name: oteld_cluster::state::REPLICATION_FACTOR.into(), value: "1".into() },
    ];
    let request = RestoreSettings { settings, may_overwrite: true, ..Cluster::new(1, 0).backup() };
    let outcome = Cluster::new(2, 0).restore(&request);
    assert_eq!((outcome.changes.len(), outcome.dropped.len()), (0, 6), "{outcome:?}");
}

proptest! {
    /// Three clusters create and revoke tokens, and restore each other's latest or earlier backups.
    #[test]
    fn tokens_follow_restores_and_stay_revoked(
        steps in prop::collection::vec((0..4_u8, 0..3_usize, any::<prop::sample::Index>()), 0..40),
    ) {
        let mut clusters = [1, 2, 3].map(|id| Cluster::new(id, 0));
        let mut secrets = Vec::new();
        // For each cluster, the tokens that it ever had, and whether they are valid.
        let mut models = [(); 3].map(|()| std::collections::BTreeMap::<usize, bool>::new());
        let mut backups = Vec::new();
        for (kind, at, choice) in steps {
            let cluster = &mut clusters[at];
            let model = &mut models[at];
            match kind {
                0 => {
                    model.insert(secrets.len(), true);
                    secrets.push(cluster.create_token(None));
                }
                1 if !secrets.is_empty() => {
                    let token = choice.index(secrets.len());
                    if let Ok(id) = cluster.verify(&secrets[token]) {
                        cluster.apply(Command::RemoveToken { id });
                        model.insert(token, false);
                    }
                }
                2 => backups.push((cluster.backup(), model.clone())),
                3 if !backups.is_empty() => {
                    let (backup, saved) = choice.get(&backups);
                    prop_assert_eq!(cluster.restore(backup).dropped, [""; 0]);
                    for (token, is_valid) in saved {
                        if *is_valid || model.contains_key(token) {
                            *model.entry(*token).or_insert(true) &= *is_valid;
                        }
                    }
                }
                _ => {}
            }
            for (token, secret) in secrets.iter().enumerate() {
                prop_assert_eq!(cluster.verify(secret).is_ok(), model.get(&token) == Some(&true));
            }
        }
    }
}

#[test]
fn rollups_of_an_earlier_restore_do_not_compete_with_the_backup() {
    let backup = Cluster::configured().backup();
    let mut target = Cluster::new(2, 0);
    target.rows = vec![(Signal::Metrics, "shop/rollups-1h", 9), (Signal::Metrics, "bank", 9)];
    let first = target.restore(&backup).other_rollups_unix_nano;
    assert_eq!(first, [("shop".to_owned(), NOW - 9 * DAY_NANOS)].into());
    assert!(target.restore(&backup).other_rollups_unix_nano.is_empty());

    let other = RestoreSettings { cluster_id: ClusterId(3).to_string(), ..backup };
    assert_eq!(target.restore(&other).other_rollups_unix_nano, first);
}
