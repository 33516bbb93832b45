//! Lists the settings in the cluster metadata.
//!
//! No pattern in this file may have a `..`: a new field of the metadata must not compile until it is either exported
//! or explicitly ignored.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use oteld_api::admin::settings::Setting;
use oteld_cluster::loss::FORGOTTEN_OBJECTS;
use oteld_cluster::rebalance;
use oteld_cluster::retention::CONFIRMED_TIME;
use oteld_cluster::state::{
    AlertingItem, AlertingKey, AlertingKind, ClusterState, Limits, Policies, REPLICATION_FACTOR, Settings,
    TenantEntry, TenantSampling, retention_setting,
};
use oteld_types::Signal;
use oteld_types::policy::{Quota, RedactionRules, TenantPolicy};
use oteld_types::sampling::Policy;
use oteld_types::tombstone::Tombstones;

use crate::admin::backup::{ANCESTOR_PREFIX, LAST_BACKUP_SETTING};

/// The prefix of the named settings that record from which clusters backups were restored.
pub(super) const RESTORED_PREFIX: &str = "restored.";

/// Returns whether a named setting is exported as a [`Setting::Named`]. A new one is, unless it is listed here.
pub(super) fn is_portable(name: &str) -> bool {
    let of_this_cluster =
        [REPLICATION_FACTOR, rebalance::SETTING, CONFIRMED_TIME, FORGOTTEN_OBJECTS, LAST_BACKUP_SETTING];
    !of_this_cluster.contains(&name)
        && !name.starts_with(RESTORED_PREFIX)
        && !name.starts_with(ANCESTOR_PREFIX)
        && !Signal::ALL.map(retention_setting).contains(&name)
}

/// Returns every setting that a restore into another cluster must bring back.
pub(super) fn settings(state: &ClusterState) -> Vec<Setting> {
    let ClusterState {
        tenants,
        sampling,
        policies: Policies { tokens, defaults, by_tenant, hash_key },
        rule_files,
        saved_items,
        alerting_items,
        tombstones: Tombstones { list: tombstones, version: _ },
        options,
        // The topology, which the target of a restore has of its own. `retention_seconds` is read through its accessor.
        settings:
            Settings {
                replication_factor: _,
                shards: _,
                expected_storage_nodes: _,
                split_version: _,
                widths: _,
                retention_seconds: _,
            },
        cluster: _,
        feature_level: _,
        nodes: _,
        meta_members: _,
        next_node: _,
        next_meta: _,
        shards: _,
        later_layouts: _,
        // The history of this cluster.
        created_unix_nano: _,
        unsettled: _,
        metric_reads: _,
        time_unix_nano: _,
        floors: _,
        period_notices: _,
        losses: _,
        changed_at: _,
    } = state;

    let mut settings = Vec::from_iter(hash_key.map(Setting::HashKey));
    settings.extend(policy_settings(None, defaults));
    settings.extend(by_tenant.iter().flat_map(|(tenant, policy)| policy_settings(Some(tenant), policy)));
    settings.extend(sampling.iter().flat_map(|(tenant, sampling)| sampling_settings(tenant, sampling)));
    for signal in Signal::ALL {
        settings.push(Setting::Retention { tenant: None, signal, seconds: state.retention_seconds(signal) });
    }
    for (tenant, entry) in tenants {
        let TenantEntry {
            limits: Limits { retention_seconds, bytes_max },
            floors: _,
            size_expiry: _,
            held_until_unix_nano: _,
        } = entry;
        settings.extend(bytes_max.map(|bytes_max| Setting::SizeLimit { tenant: tenant.clone(), bytes_max }));
        for (&signal, &seconds) in retention_seconds {
            settings.push(Setting::Retention { tenant: Some(tenant.clone()), signal, seconds });
        }
    }
    settings.extend(tombstones.iter().map(|tombstone| Setting::Tombstone(tombstone.clone().into())));
    for ((tenant, name), content) in rule_files {
        let content = STANDARD.encode(content);
        settings.push(Setting::RuleFile { tenant: tenant.clone(), name: name.clone(), content });
    }
    for ((tenant, name), document) in saved_items.clone() {
        settings.push(Setting::SavedItem { tenant, name, document });
    }
    for (AlertingKey { tenant, kind, name }, AlertingItem(document)) in alerting_items.clone() {
        settings.push(match kind {
            AlertingKind::Destination => Setting::Destination { tenant, name, document },
            AlertingKind::Silence => Setting::Silence { tenant, id: name, document },
        });
    }
    for (name, value) in options.iter().filter(|(name, _)| is_portable(name)) {
        settings.push(Setting::Named { name: name.clone(), value: value.clone() });
    }
    settings.push(Setting::Tokens(tokens.clone()));
    settings
}

fn policy_settings(tenant: Option<&str>, policy: &TenantPolicy) -> Vec<Setting> {
    let TenantPolicy { limits, redaction: RedactionRules { drop, hash, mask }, partial_response } = policy;
    let tenant = || tenant.map(str::to_owned);
    let public = RedactionRules { drop: drop.clone(), hash: hash.clone(), mask: [].into() };
    let secret = RedactionRules { drop: [].into(), hash: [].into(), mask: mask.clone() };
    let rules = [public, secret].into_iter().filter(|rules| !rules.is_empty());
    let limits = limits_by_name(*limits).into_iter();
    rules
        .map(|rules| Setting::Redaction { tenant: tenant(), rules })
        .chain(limits.map(|(name, value)| Setting::Limit { tenant: tenant(), name, value }))
        .chain(partial_response.map(|is_allowed| Setting::PartialResponse { tenant: tenant(), is_allowed }))
        .collect()
}

/// Returns the limits that are set. Serialization finds all fields, including future ones.
pub(super) fn limits_by_name(limits: Quota) -> BTreeMap<String, u64> {
    let fields =
        serde_json::to_value(limits).and_then(serde_json::from_value::<BTreeMap<String, Option<u64>>>);
    let fields = fields.expect("every limit is an optional integer");
    fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

fn sampling_settings(tenant: &str, sampling: &TenantSampling) -> Vec<Setting> {
    // The target derives the schedule and the factors from the policy, and counts for itself.
    let TenantSampling {
        policy,
        tail_until_unix_nano,
        head: _,
        factors: _,
        changed_unix_nano: _,
        tail_counts: _,
        tail_due_unix_nano: _,
        tail_closure: _,
    } = sampling;
    let mut settings = Vec::new();
    if *policy != Policy::default() {
        settings.push(Setting::Sampling { tenant: tenant.to_owned(), policy: policy.clone().into() });
    }
    if *tail_until_unix_nano > 0 {
        settings
            .push(Setting::TailSampled { tenant: tenant.to_owned(), until_unix_nano: *tail_until_unix_nano });
    }
    settings
}
