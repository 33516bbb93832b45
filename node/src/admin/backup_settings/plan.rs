//! Decides which commands restore the settings of a backup, and which settings are dropped.
//!
//! Each command is applied to a copy of the metadata, so a plan predicts the rejections and the retention floors.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use bytesize::ByteSize;
use oteld_api::admin::backup::{Ancestor, RetentionFloor};
use oteld_api::admin::settings::{RestoreSettings, RestoreStep, RestoredSettings, Setting};
use oteld_api::saved::Document;
use oteld_cluster::command::{Command, Rejected};
use oteld_cluster::retention::{floor_at, retention_text};
use oteld_cluster::state::{
    AlertingItem, AlertingKey, AlertingKind, ClusterState, Feature, Limits, retention_setting,
};
use oteld_rules::notification;
use oteld_types::internal_tenant::owner_of;
use oteld_types::policy::{HashKey, RedactionRules, TenantPolicy, Token, Tokens};
use oteld_types::rollup::Resolution;
use oteld_types::sampling::Policy;
use oteld_types::tombstone::Tombstone;
use oteld_types::{ClusterId, Signal, Window};

use super::dropped::DropReason;
use super::export::{RESTORED_PREFIX, is_portable, limits_by_name};
use super::select;
use crate::admin::access::check_tenant;
use crate::admin::backup::{ancestor_setting, ancestors, floors};
use crate::admin::expiry::{Expiry, StoredRows};
use crate::admin::notices;
use crate::admin::sampling::CHANGE_DELAY_NANOS;
use crate::gatherer::{AdminError, CHANGE_BYTES_MAX};

/// The cluster into which settings are restored.
pub(super) struct Target {
    pub(super) state: ClusterState,
    /// The rows that a restored setting could delete.
    pub(super) stored: Vec<StoredRows>,
    pub(super) now_unix_nano: u64,
    /// The end of the notice for a setting that deletes stored rows.
    pub(super) due_unix_nano: u64,
    /// A random key, which is used if neither the cluster nor the backup has one.
    pub(super) new_hash_key: HashKey,
}

/// The changes that restore the settings.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The commands of each Raft log entry. An entry must be committed only if all earlier commands were accepted.
    pub(super) entries: Vec<Vec<Command>>,
    pub(super) outcome: RestoredSettings,
}

/// The command that restores a setting.
struct Change {
    command: Command,
    /// The new value, if it is short and not secret.
    value: Option<String>,
    /// The reason why the operator must confirm the change, if any.
    objection: Option<String>,
}

/// A change, `None` if the cluster needs none, or the reason why the setting cannot be restored.
type Decision = Result<Option<Change>, DropReason>;

/// Plans a restore of settings.
///
/// # Errors
/// Fails if the request has an invalid cluster id or tenant, or if the target is not initialized.
pub(super) fn plan(target: Target, request: &RestoreSettings) -> Result<Plan, AdminError> {
    let source = u128::from_str_radix(&request.cluster_id, 16)
        .map_err(|_| AdminError::Invalid("`cluster_id` must be 32 hexadecimal digits".to_owned()))?;
    let cluster =
        target.state.cluster.ok_or_else(|| AdminError::Unavailable(Rejected::NotInitialised.to_string()))?;
    let tenant = request.tenant.as_deref().map(check_tenant).transpose()?;
    let backup_floors = backup_floors(&request.settings, target.now_unix_nano);
    let mut settings = match tenant {
        _ if request.step == RestoreStep::PlanRowsOnly => Vec::new(),
        Some(tenant) => select::of_tenant(&request.settings, &tenant, &target.state),
        None => request.settings.clone(),
    };
    settings.sort_by_key(rank);

    let mut planner = Planner { target, request, source, cluster, plan: Plan::default(), entry_bytes: None };
    planner.advance_time();
    planner.plan.outcome.other_rollups_unix_nano = planner.other_rollups();
    for group in settings.chunk_by(|a, b| rank(a) == rank(b)) {
        planner.entry_bytes = None;
        group.iter().for_each(|setting| planner.restore(setting));
    }
    planner.record_source();
    planner.record_ancestors();
    // Rows that expire when a notice ends are not worth restoring.
    planner.target.state.period_notices.clear();
    planner.advance_time();

    // Spans below the floor of tail sampling are not dropped, but stored as sampled ones.
    planner.target.state.sampling.clear();
    let outcome =
        RestoredSettings { floors: floors(&planner.target.state), backup_floors, ..planner.plan.outcome };
    Ok(Plan { entries: planner.plan.entries, outcome })
}

/// Returns the position of a setting in a restore. Any prefix of this order is safe, if the restore is interrupted.
fn rank(setting: &Setting) -> u8 {
    match setting {
        // Before the rules that use it.
        Setting::HashKey(_) => 0,
        Setting::Redaction { .. }
        | Setting::Limit { .. }
        | Setting::PartialResponse { .. }
        | Setting::Named { .. } => 1,
        // Before the destinations, which would otherwise get the silenced alerts.
        Setting::Silence { .. } => 1,
        Setting::Sampling { .. } | Setting::TailSampled { .. } | Setting::Tombstone(_) => 2,
        // An override starts at the floor that it inherits, so it must exist before a shorter period raises that floor.
        Setting::Retention { .. } if setting.owner().is_some() => 3,
        Setting::Retention { tenant: Some(_), .. } => 4,
        Setting::Retention { tenant: None, .. } => 5,
        Setting::SizeLimit { .. }
        | Setting::RuleFile { .. }
        | Setting::SavedItem { .. }
        | Setting::Destination { .. } => 6,
        // Last, so that no sender can write before its redaction rules and limits apply.
        Setting::Tokens(_) => 7,
    }
}

fn is_rollup_retention(setting: &Setting) -> bool {
    matches!(setting, Setting::Retention { tenant: Some(tenant), .. } if Resolution::split_tenant(tenant).is_some())
}

/// Returns the floors that the retention periods among `settings` give at a time.
fn backup_floors(settings: &[Setting], now_unix_nano: u64) -> Vec<RetentionFloor> {
    let floor = |setting: &Setting| match setting {
        Setting::Retention { tenant, signal, seconds } => Some(RetentionFloor {
            signal: signal.name().to_owned(),
            tenant: tenant.clone(),
            floor_unix_nano: if *seconds == 0 { 0 } else { floor_at(now_unix_nano, *seconds) },
        }),
        _ => None,
    };
    settings.iter().filter_map(floor).collect()
}

struct Planner<'a> {
    /// The target after the commands so far.
    target: Target,
    request: &'a RestoreSettings,
    /// The id of the cluster that took the backup.
    source: u128,
    cluster: ClusterId,
    plan: Plan,
    /// The size of the last entry; `None` if the next command must start another.
    entry_bytes: Option<usize>,
}

impl Planner<'_> {
    fn restore(&mut self, setting: &Setting) {
        let decision = match setting {
            _ if setting.owner().is_some_and(|owner| check_tenant(owner).is_err()) => {
                Err(DropReason::InvalidTenant)
            }
            Setting::HashKey(key) => self.hash_key(*key),
            Setting::Redaction { tenant, rules } => self.redaction(tenant.as_deref(), rules),
            Setting::Limit { tenant, name, value } => self.limit(tenant.as_deref(), name, *value),
            Setting::PartialResponse { tenant, is_allowed } => {
                self.partial_response(tenant.as_deref(), *is_allowed)
            }
            Setting::Sampling { tenant, policy } => self.sampling(tenant, policy),
            Setting::TailSampled { tenant, until_unix_nano } => {
                Ok(self.tail_sampled(tenant, *until_unix_nano))
            }
            Setting::Retention { tenant, signal, seconds } => {
                Ok(self.retention(tenant.as_deref(), *signal, *seconds))
            }
            Setting::SizeLimit { tenant, bytes_max } => Ok(self.size_limit(tenant, *bytes_max)),
            Setting::Tombstone(tombstone) => self.tombstone(tombstone),
            Setting::RuleFile { tenant, name, content } => self.rule_file(tenant, name, content),
            Setting::SavedItem { tenant, name, document } => self.saved_item(tenant, name, document),
            Setting::Destination { tenant, name, document } => {
                self.alerting_item(tenant, AlertingKind::Destination, name, document)
            }
            Setting::Silence { tenant, id, document } => {
                self.alerting_item(tenant, AlertingKind::Silence, id, document)
            }
            Setting::Named { name, value } => self.named(name, value),
            Setting::Tokens(tokens) => return self.tokens(tokens),
        };
        if !self.record(&setting.to_string(), decision) {
            return;
        }
        let is_deferred = match setting {
            Setting::Sampling { tenant, policy } => self.target.state.sampling_policy(tenant) != **policy,
            Setting::RuleFile { .. } => self.lacks_rows(),
            _ => false,
        };
        if is_deferred {
            self.plan.outcome.deferred.push(setting.clone());
        }
    }

    /// Returns whether the rows of the backup have yet to be restored.
    fn lacks_rows(&self) -> bool {
        self.request.step != RestoreStep::AfterRows
    }

    /// Adds a change to the plan, or records why it is dropped. Returns whether it was added.
    fn record(&mut self, name: &str, decision: Decision) -> bool {
        let Some(change) = decision.transpose() else { return false };
        let added = change.and_then(|Change { command, value, objection }| {
            // In the cluster that took the backup, even the absence of a setting is a later decision of the operator.
            let is_rollback = self.source == self.cluster.0;
            let objection = objection.or(is_rollback.then(|| "it was changed after the backup".to_owned()));
            if let Some(objection) = objection.filter(|_| !self.request.may_overwrite) {
                return Err(DropReason::Unconfirmed { objection });
            }
            self.add(command).map(|()| value).map_err(DropReason::Rejected)
        });
        let outcome = &mut self.plan.outcome;
        match &added {
            Ok(Some(value)) => outcome.changes.push(format!("restored {name}: {value}")),
            Ok(None) => outcome.changes.push(format!("restored {name}")),
            Err(cause) => outcome.dropped.push(format!("{name}: {cause}")),
        }
        added.is_ok()
    }

    fn add(&mut self, command: Command) -> Result<(), Rejected> {
        let bytes = rmp_serde::to_vec_named(&command).expect("serializing a command cannot fail").len();
        let state = &mut self.target.state;
        state.apply(state.changed_at + 1, command.clone())?;
        // Rules would take the missing rows for an outage, so their files are only checked.
        if matches!(command, Command::SetRuleFiles { .. }) && self.lacks_rows() {
            return Ok(());
        }
        let joined_bytes =
            self.entry_bytes.map(|so_far| so_far + bytes).filter(|sum| *sum <= CHANGE_BYTES_MAX);
        match self.plan.entries.last_mut().filter(|_| joined_bytes.is_some()) {
            Some(entry) => entry.push(command),
            None => self.plan.entries.push(vec![command]),
        }
        self.entry_bytes = Some(joined_bytes.unwrap_or(bytes));
        Ok(())
    }

    /// Raises the floors as the meta leader will.
    fn advance_time(&mut self) {
        let Target { state, now_unix_nano, .. } = &mut self.target;
        _ = state.apply(state.changed_at + 1, Command::AdvanceTime { unix_nano: *now_unix_nano });
    }

    /// Returns the name of the setting which says that the source's data of a tenant, or of all, was restored.
    fn source_setting(&self, tenant: Option<&str>) -> String {
        format!("{RESTORED_PREFIX}{}.{}", ClusterId(self.source), tenant.unwrap_or_default())
    }

    /// Lets a repeated restore tell the rollups of the first one from those of other clusters.
    fn record_source(&mut self) {
        if self.source != self.cluster.0 && self.request.settings.iter().any(is_rollup_retention) {
            let name = self.source_setting(self.request.tenant.as_deref());
            // It is rejected if it exists.
            _ = self.add(Command::SetSetting { name, expect: None, to: Some(String::new()) });
        }
    }

    /// Records where the restored rows come from, so that the deletions of this cluster also apply to the earlier backups.
    fn record_ancestors(&mut self) {
        let RestoreSettings { cluster_id, tenant, ancestors, .. } = self.request;
        let restored_unix_nano = self.target.now_unix_nano;
        let source = Ancestor { cluster_id: cluster_id.clone(), tenant: None, restored_unix_nano };
        for ancestor in ancestors.iter().chain([&source]) {
            let is_unselected = ancestor.tenant.as_ref().zip(tenant.as_ref()).is_some_and(|(a, b)| a != b);
            if is_unselected || ancestor.cluster_id == self.cluster.to_string() {
                continue;
            }
            let tenant = tenant.clone().or_else(|| ancestor.tenant.clone());
            let name = ancestor_setting(&Ancestor { tenant, ..ancestor.clone() });
            let expect = self.target.state.options.get(&name).cloned();
            if expect.as_ref().and_then(|time| time.parse().ok()) < Some(ancestor.restored_unix_nano) {
                let to = Some(ancestor.restored_unix_nano.to_string());
                // Only an invalid name is rejected.
                _ = self.add(Command::SetSetting { name, expect, to });
            }
        }
    }

    /// Returns the time of the oldest rollups of each tenant that has no data from the source.
    fn other_rollups(&self) -> BTreeMap<String, u64> {
        let was_restored = |tenant| self.target.state.options.contains_key(&self.source_setting(tenant));
        let mut oldest = BTreeMap::new();
        for rows in &self.target.stored {
            if let Some((owner, _)) = rows.tenant.as_deref().and_then(Resolution::split_tenant)
                && self.source != self.cluster.0
                && !was_restored(None)
                && !was_restored(Some(owner))
            {
                let time = oldest.entry(owner.to_owned()).or_insert(u64::MAX);
                *time = rows.oldest_unix_nano.min(*time);
            }
        }
        oldest
    }

    /// Returns whether the target may have rows before a time that belong to a selected tenant.
    fn has_rows(&self, signal: Signal, before_unix_nano: u64, is_selected: impl Fn(&str) -> bool) -> bool {
        self.target.stored.iter().any(|rows| {
            rows.signal == signal
                && rows.oldest_unix_nano < before_unix_nano
                && rows.tenant.as_deref().is_none_or(&is_selected)
        })
    }

    fn tombstone(&self, tombstone: &Tombstone) -> Decision {
        let Tombstone { created_unix_nano, deletion, lift, .. } = tombstone;
        let state = &self.target.state;
        let is_same = |other: &&Tombstone| {
            other.has_same_origin(tombstone)
                || other.deletion.selects_same(deletion) && other.lift.or(*lift).is_none()
        };
        match state.tombstones.list.iter().find(is_same) {
            Some(here) if lift.is_some() && here.lifted_unix_nano().is_none() => {
                return Err(DropReason::NotLiftedHere { id: here.id });
            }
            None if !state.has_expired(deletion) => {}
            _ => return Ok(None),
        }
        let end = deletion.range_at(self.target.due_unix_nano.max(deletion.due_unix_nano)).end;
        let has_rows = self.has_rows(deletion.signal, end, |tenant| owner_of(tenant) == deletion.tenant);
        if lift.is_some() {
            // It deletes no stored row, but keeps its rows out of the restores of earlier backups.
            let is_repeated = ancestors(state).iter().any(|of| of.cluster_id == self.request.cluster_id);
            let objection = (has_rows && is_repeated).then(|| {
                "it is lifted, so its rows stay if an earlier restore brought them; delete them here first".to_owned()
            });
            let command = Command::RestoreLiftedTombstone { tombstone: tombstone.clone().into() };
            return Ok(Some(Change { command, value: Some("it is lifted".to_owned()), objection }));
        }
        let objection =
            has_rows.then(|| "it may permanently delete rows that this cluster stores".to_owned());
        let mut deletion = deletion.clone();
        if has_rows && deletion.is_active_rule() && state.supports(Feature::RetentionNotices) {
            deletion.due_unix_nano = self.target.due_unix_nano;
        }
        let command = Command::AddTombstone {
            deletion: deletion.into(),
            created_unix_nano: *created_unix_nano,
            unsettled: None,
        };
        Ok(Some(Change { command, value: None, objection }))
    }

    fn hash_key(&self, key: HashKey) -> Decision {
        let policies = &self.target.state.policies;
        let expect = policies.hash_key;
        let is_needed = self.request.settings.iter().any(Setting::needs_hash_key);
        if expect == Some(key) || expect.is_some() && !is_needed {
            return Ok(None);
        }
        let own = policies.by_tenant.iter().map(|(tenant, policy)| (Some(tenant), policy));
        let hashing =
            own.chain([(None, &policies.defaults)]).filter(|(_, policy)| !policy.redaction.hash.is_empty());
        let users = Vec::from_iter(hashing.map(|(tenant, _)| tenant));
        if let Some(selected) = &self.request.tenant
            && users.iter().any(|user| *user != Some(selected))
        {
            return Err(DropReason::HashKeyInUse);
        }
        let objection = (!users.is_empty()).then(|| "this cluster hashes with another key".to_owned());
        Ok(Some(Change { command: Command::RestoreHashKey { expect, key }, value: None, objection }))
    }

    /// Adds the rules to those of the target, so that a restore never weakens redaction.
    fn redaction(&self, tenant: Option<&str>, rules: &RedactionRules) -> Decision {
        let current = self.target.state.policies.get(tenant);
        let redaction = current.redaction.union(rules);
        if redaction == current.redaction {
            return Ok(None);
        }
        redaction.validate()?;
        let command = self.set_policy(tenant, TenantPolicy { redaction, ..current });
        Ok(Some(Change { command, value: None, objection: None }))
    }

    fn limit(&self, tenant: Option<&str>, name: &str, value: u64) -> Decision {
        let current = self.target.state.policies.get(tenant);
        let mut limits = limits_by_name(current.limits);
        let here = limits.insert(name.to_owned(), value);
        if here == Some(value) {
            return Ok(None);
        }
        let limits =
            serde_json::to_value(limits).and_then(serde_json::from_value).map_err(DropReason::Limit)?;
        let command = self.set_policy(tenant, TenantPolicy { limits, ..current });
        let objection = here.map(|here| differs(value, here));
        Ok(Some(Change { command, value: Some(value.to_string()), objection }))
    }

    fn partial_response(&self, tenant: Option<&str>, is_allowed: bool) -> Decision {
        let current = self.target.state.policies.get(tenant);
        let here = current.partial_response;
        if here == Some(is_allowed) {
            return Ok(None);
        }
        let command = self.set_policy(tenant, TenantPolicy { partial_response: Some(is_allowed), ..current });
        let objection = here.map(|here| differs(is_allowed, here));
        Ok(Some(Change { command, value: Some(is_allowed.to_string()), objection }))
    }

    fn set_policy(&self, tenant: Option<&str>, policy: TenantPolicy) -> Command {
        Command::SetTenantPolicy {
            tenant: tenant.map(str::to_owned),
            expect: self.target.state.policies.get(tenant).into(),
            policy: policy.into(),
            hash_key: self.target.new_hash_key,
        }
    }

    fn sampling(&self, tenant: &str, policy: &Policy) -> Decision {
        let current = self.target.state.sampling_policy(tenant);
        if current == *policy {
            return Ok(None);
        }
        policy.validate().map_err(DropReason::Sampling)?;
        let now_unix_nano = self.target.now_unix_nano;
        let new_tail = policy.tail.as_ref().filter(|_| policy.tail != current.tail);
        let without_tail = Policy { tail: None, ..policy.clone() };
        let deletes = new_tail.is_some_and(|tail| {
            self.has_rows(Signal::Traces, floor_at(now_unix_nano, tail.after_seconds), |of| of == tenant)
        });
        let has_notice = deletes && self.target.state.supports(Feature::RetentionNotices);
        let objection = if deletes {
            Some("its tail sampling permanently deletes traces that this cluster stores".to_owned())
        } else {
            (current != Policy::default() && current != without_tail).then(|| DIFFERS.to_owned())
        };
        let is_deferred = new_tail.is_some() && self.lacks_rows();
        let command = Command::SetSampling {
            tenant: tenant.to_owned(),
            expect: current.into(),
            policy: Box::new(if is_deferred { without_tail } else { policy.clone() }),
            from_unix_nano: now_unix_nano + CHANGE_DELAY_NANOS,
            tail_due_unix_nano: has_notice.then_some(self.target.due_unix_nano),
        };
        let value = is_deferred.then(|| "its tail sampling starts after the rows are restored".to_owned());
        Ok(Some(Change { command, value, objection }))
    }

    /// If the target has spans of its own in the sampled windows, it keeps them, and the restored ones join them.
    fn tail_sampled(&self, tenant: &str, until_unix_nano: u64) -> Option<Change> {
        let is_due = until_unix_nano > self.target.state.tail_sampling_due(tenant).start
            && !self.has_rows(Signal::Traces, until_unix_nano, |of| of == tenant);
        let command =
            Command::RestoreTailSampling { tenant: tenant.to_owned(), until: Window::of(until_unix_nano) };
        is_due.then_some(Change { command, value: None, objection: None })
    }

    fn retention(&self, tenant: Option<&str>, signal: Signal, seconds: u64) -> Option<Change> {
        let state = &self.target.state;
        let (here, mut command) = match tenant {
            Some(tenant) => {
                let expect = state.limits(tenant);
                let mut limits = expect.clone();
                let here = limits.retention_seconds.insert(signal, seconds);
                (here, Command::SetLimits { tenant: tenant.to_owned(), expect, limits })
            }
            None => {
                let name = retention_setting(signal).to_owned();
                let expect = state.options.get(&name).cloned();
                // A cluster in which no period was ever set retains forever.
                let here = Some(state.retention_seconds(signal))
                    .filter(|here| *here > 0 || expect.is_some() || seconds == 0);
                (here, Command::SetSetting { name, expect, to: Some(retention_text(seconds)) })
            }
        };
        if here == Some(seconds) {
            return None;
        }
        let value = retention_text(seconds);
        let Target { stored, now_unix_nano, .. } = &self.target;
        // Most restores go into an empty cluster, and need not copy the metadata for each period.
        let may_delete = seconds > 0 && self.has_rows(signal, floor_at(*now_unix_nano, seconds), |_| true);
        let deletes = may_delete && !Expiry::of(state, &command, stored, *now_unix_nano).is_empty();
        if (deletes || notices::has_period(state, signal)) && state.supports(Feature::RetentionNotices) {
            let tenant = tenant.unwrap_or_default().to_owned();
            let due_unix_nano = self.target.due_unix_nano;
            command = Command::ChangePeriod { tenant, signal, change: command.into(), due_unix_nano };
        }
        let objection = if deletes {
            Some(format!("{value} permanently deletes older rows that this cluster stores"))
        } else {
            here.map(|here| differs(&value, retention_text(here)))
        };
        Some(Change { command, value: Some(value), objection })
    }

    fn size_limit(&self, tenant: &str, bytes_max: u64) -> Option<Change> {
        let expect = self.target.state.limits(tenant);
        if expect.bytes_max == Some(bytes_max) {
            return None;
        }
        let value = ByteSize(bytes_max);
        let has_rows = |signal| self.has_rows(signal, u64::MAX, |of| owner_of(of) == tenant);
        let objection = if Signal::ALL.into_iter().any(has_rows) {
            Some(format!("{value} may permanently delete rows that this cluster stores"))
        } else {
            expect.bytes_max.map(|here| differs(value, ByteSize(here)))
        };
        let limits = Limits { bytes_max: Some(bytes_max), ..expect.clone() };
        let command = Command::SetLimits { tenant: tenant.to_owned(), expect, limits };
        Some(Change { command, value: Some(format!("{value}, with all replicas")), objection })
    }

    fn rule_file(&self, tenant: &str, name: &str, content: &str) -> Decision {
        let content = Bytes::from(STANDARD.decode(content).map_err(DropReason::corrupt)?);
        let here = self.target.state.rule_files.get(&(tenant.to_owned(), name.to_owned()));
        if here == Some(&content) || oteld_env::mutant("rule-files-not-restored") {
            return Ok(None);
        }
        if content.len() > CHANGE_BYTES_MAX {
            return Err(DropReason::TooLarge);
        }
        oteld_rules::decode(&content).map_err(DropReason::corrupt)?;
        let files = [(name.to_owned(), Some(content))].into();
        let command = Command::SetRuleFiles { tenant: tenant.to_owned(), files, expect: BTreeMap::new() };
        let value = self.lacks_rows().then(|| "its rules start after the rows are restored".to_owned());
        Ok(Some(Change { command, value, objection: here.map(|_| DIFFERS.to_owned()) }))
    }

    fn saved_item(&self, tenant: &str, name: &str, json: &str) -> Decision {
        let document: Document = serde_json::from_str(json).map_err(DropReason::corrupt)?;
        let to = Some(document.encode()?);
        let expect = self.target.state.saved_items.get(&(tenant.to_owned(), name.to_owned())).cloned();
        if expect == to {
            return Ok(None);
        }
        let objection = expect.as_ref().map(|_| DIFFERS.to_owned());
        let command = Command::SetSavedItem { tenant: tenant.to_owned(), name: name.to_owned(), expect, to };
        Ok(Some(Change { command, value: None, objection }))
    }

    fn alerting_item(&self, tenant: &str, kind: AlertingKind, name: &str, json: &str) -> Decision {
        let is_recent = match kind {
            AlertingKind::Destination => {
                notification::Route::decode(json).map(|route| route.destination.channel.is_recent())
            }
            AlertingKind::Silence => notification::Silence::decode(json).map(|_| false),
        };
        if is_recent.map_err(DropReason::corrupt)? {
            self.target.state.require(Feature::RecentChannels)?;
        }
        let key = AlertingKey { tenant: tenant.to_owned(), kind, name: name.to_owned() };
        let to = Some(AlertingItem(json.to_owned()));
        let expect = self.target.state.alerting_items.get(&key).cloned();
        if expect == to {
            return Ok(None);
        }
        let objection = expect.as_ref().map(|_| DIFFERS.to_owned());
        Ok(Some(Change { command: Command::SetAlertingItem { key, expect, to }, value: None, objection }))
    }

    fn named(&self, name: &str, value: &str) -> Decision {
        if !is_portable(name) {
            return Err(DropReason::NotPortable);
        }
        let expect = self.target.state.options.get(name).cloned();
        if expect.as_deref() == Some(value) {
            return Ok(None);
        }
        let objection = expect.as_ref().map(|here| differs(value, here));
        let command = Command::SetSetting { name: name.to_owned(), expect, to: Some(value.to_owned()) };
        Ok(Some(Change { command, value: Some(value.to_owned()), objection }))
    }

    /// Adds the tokens that the target never had. A token that either cluster has revoked ends up revoked.
    fn tokens(&mut self, backup: &Tokens) {
        let request = self.request;
        let is_selected = |token: &Token| request.tenant.is_none() || token.grant.tenant == request.tenant;
        let before = self.target.state.policies.tokens.clone();
        for (id, origin, token) in before.with_origins(self.cluster.0) {
            let is_revoked =
                backup.id_of(self.source, origin).is_some_and(|id| !backup.by_id.contains_key(&id));
            if is_revoked && is_selected(token) && self.add(Command::RemoveToken { id }).is_ok() {
                self.plan.outcome.changes.push(format!("revoked token {id}, as the source cluster did"));
            }
        }
        for (source_id, origin, token) in backup.with_origins(self.source) {
            let name = format!("token {source_id} {:?}", token.grant.name);
            if !is_selected(token) {
                if token.grant.tenant.is_none() {
                    self.plan.outcome.notes.push(format!("{name} is not selected: it is for all tenants"));
                }
                continue;
            }
            let decision = match before.id_of(self.cluster.0, origin).map(|id| before.by_id.get(&id)) {
                Some(None) => {
                    self.plan.outcome.notes.push(format!("{name} stays revoked"));
                    continue;
                }
                Some(Some(here)) if here.hash == token.hash => continue,
                Some(Some(_)) => Err(DropReason::TokenIdInUse),
                None => token.grant.validate().map_err(DropReason::Grant).map(|()| {
                    // Operators revoke by id, so the token keeps its id if that is free.
                    let id = source_id.max(self.target.state.policies.tokens.last_id + 1);
                    let command = Command::RestoreToken { origin, id, token: token.clone().into() };
                    let value = (id != source_id).then(|| format!("its id is now {id}"));
                    Some(Change { command, value, objection: None })
                }),
            };
            self.record(&name, decision);
        }
    }
}

const DIFFERS: &str = "this cluster has another one";

fn differs(backup: impl std::fmt::Display, here: impl std::fmt::Display) -> String {
    format!("it is {backup} in the backup and {here} here")
}
