//! Selects the settings of a backup that a restore of one tenant needs.

use oteld_api::admin::settings::Setting;
use oteld_cluster::state::ClusterState;
use oteld_types::rollup::Resolution;

use super::export::limits_by_name;

/// Returns the settings of `tenant`. The defaults of `target` apply to other tenants and must not change, so a default of
/// the backup becomes a setting of the tenant, unless it has the same effect in `target` already.
pub(super) fn of_tenant(settings: &[Setting], tenant: &str, target: &ClusterState) -> Vec<Setting> {
    let mut selected =
        Vec::from_iter(settings.iter().filter(|setting| setting.owner() == Some(tenant)).cloned());
    let defaults = || settings.iter().filter(|setting| setting.owner().is_none());
    let needs_hash_key = selected.iter().chain(defaults()).any(Setting::needs_hash_key);
    let mut inherited = Vec::from_iter(defaults().filter_map(|default| inherit(default, tenant, target)));
    inherited.retain(|default| !selected.iter().any(|own| overrides(own, default)));
    inherited.retain(|default| needs_hash_key || !matches!(default, Setting::HashKey(_)));
    selected.extend(inherited);
    selected
}

/// Returns the setting that gives `tenant` the effect of a cluster-wide one; `None` if it needs none in `target`.
fn inherit(default: &Setting, tenant: &str, target: &ClusterState) -> Option<Setting> {
    let own = Some(tenant.to_owned());
    match default {
        Setting::Redaction { rules, .. } => {
            let here = target.policies.redaction(tenant);
            (here.union(rules) != here).then(|| Setting::Redaction { tenant: own, rules: rules.clone() })
        }
        Setting::Limit { name, value, .. } => {
            let here = limits_by_name(target.policies.quota(tenant)).get(name).copied().unwrap_or(0);
            (here != *value).then(|| Setting::Limit { tenant: own, name: name.clone(), value: *value })
        }
        Setting::PartialResponse { is_allowed, .. } => {
            let here = target.policies.allows_partial_response(tenant);
            (here != *is_allowed).then_some(Setting::PartialResponse { tenant: own, is_allowed: *is_allowed })
        }
        Setting::Retention { tenant: rollups, signal, seconds } => {
            let (own, here) = match rollups.as_deref().and_then(Resolution::split_tenant) {
                Some((_, resolution)) => {
                    (Some(resolution.tenant(tenant)), target.rollup_retention_seconds(tenant, resolution))
                }
                None => {
                    let here = target.limits(tenant).retention_seconds.get(signal).copied();
                    (own, here.or(Some(target.retention_seconds(*signal))))
                }
            };
            (here != Some(*seconds)).then_some(Setting::Retention {
                tenant: own,
                signal: *signal,
                seconds: *seconds,
            })
        }
        // The plan selects among the tokens, because it must tell the unselected ones from revoked ones.
        Setting::HashKey(_) | Setting::Tokens(_) => Some(default.clone()),
        Setting::Named { .. }
        | Setting::Sampling { .. }
        | Setting::TailSampled { .. }
        | Setting::SizeLimit { .. }
        | Setting::Tombstone(_)
        | Setting::RuleFile { .. }
        | Setting::Destination { .. }
        | Setting::Silence { .. }
        | Setting::SavedItem { .. } => None,
    }
}

/// Returns whether a tenant's own setting takes the place of an inherited one. Redaction rules add up instead.
fn overrides(own: &Setting, inherited: &Setting) -> bool {
    match (own, inherited) {
        (Setting::Limit { name: own, .. }, Setting::Limit { name, .. }) => own == name,
        (Setting::PartialResponse { .. }, Setting::PartialResponse { .. }) => true,
        (
            Setting::Retention { tenant: own, signal: own_signal, .. },
            Setting::Retention { tenant, signal, .. },
        ) => (own, own_signal) == (tenant, signal),
        _ => false,
    }
}
