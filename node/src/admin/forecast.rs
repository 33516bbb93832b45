//! Estimates the daily growth of tenants, and when the disk of a storage node will be full, from the sizes of segments.
//!
//! Each signal of each tenant keeps growing as it did in the last day, until retention, tiering or a size limit removes
//! data at the same rate. Retention rules and tail sampling are ignored, so with them a disk lasts longer.

use std::collections::BTreeMap;

use oteld_cluster::state::ClusterState;
use oteld_store::SegmentUsage;
use oteld_types::internal_tenant::{is_internal, owner_of};
use oteld_types::tombstone::DAY_NANOS;
use oteld_types::{NodeId, Signal, Window};

use crate::peers::own_status::OwnStatus;

/// Nothing is forecast beyond this many days.
const DAYS_MAX: f64 = 365.0;
const WINDOW_DAYS: f64 = 1.0 / 12.0;
const DAY_SECONDS: f64 = 86_400.0;
/// A shorter period says little about a day, and a large part of its rows is not flushed yet.
const OBSERVED_DAYS_MIN: f64 = 1.0 / 48.0;

/// Local data that grows at a constant rate, until it has grown by `room_bytes`.
struct Growth {
    bytes_per_day: f64,
    room_bytes: f64,
}

/// Returns the bytes that a tenant adds per day; `None` if it is too new. `last_day_bytes` is the size of its windows that
/// overlap the last day.
pub(crate) fn daily_growth_bytes(
    state: &ClusterState,
    nodes: &BTreeMap<NodeId, OwnStatus>,
    tenant: &str,
    last_day_bytes: f64,
) -> Option<u64> {
    let of_node = |own: &OwnStatus| {
        let may_hold_tenant =
            |stored: &&SegmentUsage| stored.tenant.is_none() || owner_of(tenant_of(stored)) == tenant;
        let oldest = own.stored.iter().filter(may_hold_tenant).map(|stored| stored.oldest_unix_nano).min()?;
        Some(observed_days(state, oldest, own.time_unix_nano))
    };
    let days = nodes.values().filter_map(of_node).fold(0.0, f64::max);
    (days >= OBSERVED_DAYS_MIN).then(|| (last_day_bytes / days).round() as u64)
}

/// Returns the period in which the windows that overlap the last day were filled, if the oldest window of all starts at
/// `oldest_unix_nano`.
fn observed_days(state: &ClusterState, oldest_unix_nano: u64, now_unix_nano: u64) -> f64 {
    // A cluster's first window is empty before its creation. Older windows are from an import or a restore.
    let is_first_window = Window::of(state.created_unix_nano) == Window::of(oldest_unix_nano);
    let start_unix_nano = if is_first_window { state.created_unix_nano } else { oldest_unix_nano };
    let days = now_unix_nano.saturating_sub(start_unix_nano) as f64 / DAY_NANOS as f64;
    days.min(1.0 + WINDOW_DAYS / 2.0)
}

/// Returns the days until each node stops accepting writes for lack of space, if that is within a year.
pub(super) fn days_until_full(
    state: &ClusterState,
    nodes: &BTreeMap<NodeId, OwnStatus>,
) -> BTreeMap<NodeId, f64> {
    let mut tenant_bytes = BTreeMap::<&str, f64>::new();
    for stored in nodes.values().flat_map(|own| &own.stored) {
        let copies = if stored.is_shared { state.replication_factor().max(1) } else { 1 };
        let bytes = stored.bytes_by_age.iter().sum::<u64>() as f64 / f64::from(copies);
        *tenant_bytes.entry(owner_of(tenant_of(stored))).or_default() += bytes;
    }
    let of_node = |own: &OwnStatus| {
        let free_bytes = own.disk_free_bytes?.saturating_sub(own.min_free_bytes) as f64;
        let parts = own.stored.chunk_by(|a, b| (a.signal, &a.tenant) == (b.signal, &b.tenant));
        let growths = Vec::from_iter(parts.flat_map(|parts| {
            let owner = owner_of(tenant_of(&parts[0]));
            let limit = state.tenants.get(owner).and_then(|entry| entry.limits.bytes_max);
            growths(state, own, parts, limit.map(|bytes_max| bytes_max as f64 / tenant_bytes[owner].max(1.0)))
        }));
        days_until_grown(&growths, free_bytes)
    };
    nodes.iter().filter_map(|(id, own)| Some((*id, of_node(own)?))).collect()
}

/// Returns the tenant of some segments, or the empty string if they have many.
fn tenant_of(stored: &SegmentUsage) -> &str {
    stored.tenant.as_ref().map_or("", |tenant| &tenant.0)
}

/// Returns the retention period of a tenant, or the longest one of all tenants for the empty string.
fn retention_days(state: &ClusterState, tenant: &str, signal: Signal) -> f64 {
    let own_days = own_retention_days(state, tenant, signal);
    if !tenant.is_empty() {
        return own_days;
    }
    let others = state.tenants.keys().filter(|other| !other.is_empty() && !is_internal(other));
    others.map(|other| own_retention_days(state, other, signal)).fold(own_days, f64::max)
}

fn own_retention_days(state: &ClusterState, tenant: &str, signal: Signal) -> f64 {
    match state.retention_seconds_of(tenant, signal) {
        0 => f64::INFINITY,
        seconds => seconds as f64 / DAY_SECONDS + WINDOW_DAYS,
    }
}

/// Returns the growth of the local segments of one signal and tenant, and that of the indexes of its tiered ones.
/// `factor_max` is the factor by which the tenant may grow.
fn growths(
    state: &ClusterState,
    own: &OwnStatus,
    parts: &[SegmentUsage],
    factor_max: Option<f64>,
) -> [Growth; 2] {
    let sum = |bytes: fn(&SegmentUsage) -> u64| parts.iter().map(bytes).sum::<u64>() as f64;
    let tiered_bytes = sum(|part| part.tiered_bytes);
    let index_bytes = sum(|part| part.index_bytes);
    let local_bytes = sum(|part| part.bytes_by_age.iter().sum()) - tiered_bytes;

    // The newest age bucket has the windows that overlap the last day, or fewer in a new cluster.
    let oldest = parts.iter().map(|part| part.oldest_unix_nano).min().unwrap_or_default();
    let days = observed_days(state, oldest, own.time_unix_nano).max(OBSERVED_DAYS_MIN);
    let bytes_per_day = sum(|part| part.bytes_by_age[0]) / days;

    let retention_days = retention_days(state, tenant_of(&parts[0]), parts[0].signal);
    let tier_days =
        own.tier_after_seconds.map_or(f64::INFINITY, |after| after as f64 / DAY_SECONDS + WINDOW_DAYS);
    let growth = |bytes_per_day: f64, days: f64, bytes: f64| {
        let final_bytes = if days.is_finite() { bytes_per_day * days } else { f64::INFINITY };
        let final_bytes = factor_max.map_or(final_bytes, |factor| final_bytes.min(bytes * factor));
        Growth { bytes_per_day, room_bytes: (final_bytes - bytes).max(0.0) }
    };
    [
        growth(bytes_per_day, retention_days.min(tier_days), local_bytes),
        growth(bytes_per_day * index_bytes / tiered_bytes.max(1.0), retention_days, index_bytes),
    ]
}

fn days_until_grown(growths: &[Growth], bytes: f64) -> Option<f64> {
    let has_grown = |days: f64| {
        growths.iter().map(|of| (of.bytes_per_day * days).min(of.room_bytes)).sum::<f64>() > bytes
    };
    let mut range = 0.0..DAYS_MAX;
    if !has_grown(range.end) {
        return None;
    }
    while range.end - range.start > 0.001 {
        let middle = range.start.midpoint(range.end);
        range = if has_grown(middle) { range.start..middle } else { middle..range.end };
    }
    Some((range.end * 100.0).round() / 100.0)
}

#[cfg(test)]
mod tests {
    use oteld_columnar::model::Tenant;

    use super::*;

    #[test]
    fn first_day_is_extrapolated_from_the_creation_of_the_cluster() {
        const MINUTE_NANOS: u64 = 60_000_000_000;
        const WINDOW_START: u64 = 100 * DAY_NANOS;
        let state =
            ClusterState { created_unix_nano: WINDOW_START + 90 * MINUTE_NANOS, ..ClusterState::default() };
        // The logs grow by a byte a minute, and the disk has room for ten days.
        let nodes_after = |minutes: u64| {
            let stored = SegmentUsage {
                signal: Signal::Logs,
                tenant: Some(Tenant::new("shop")),
                rows: 1,
                bytes_by_age: [minutes, 0, 0, 0],
                tiered_bytes: 0,
                index_bytes: 0,
                is_shared: false,
                oldest_unix_nano: WINDOW_START,
            };
            let own = OwnStatus {
                stored: vec![stored],
                disk_free_bytes: Some(14_400),
                time_unix_nano: state.created_unix_nano + minutes * MINUTE_NANOS,
                ..OwnStatus::default()
            };
            BTreeMap::from([(NodeId(1), own)])
        };
        for minutes in [31, 50, 600, 1500] {
            let nodes = nodes_after(minutes);
            assert_eq!(daily_growth_bytes(&state, &nodes, "shop", minutes as f64), Some(1440));
            assert_eq!(days_until_full(&state, &nodes)[&NodeId(1)], 10.0);
        }
        assert_eq!(daily_growth_bytes(&state, &nodes_after(10), "shop", 10.0), None);
        assert_eq!(daily_growth_bytes(&state, &nodes_after(5000), "shop", 1500.0), Some(1440));
        assert_eq!(daily_growth_bytes(&state, &nodes_after(50), "ads", 50.0), None);
    }

    #[test]
    fn growth_ends_at_retention_tiering_or_a_size_limit() {
        // The logs grow by 1,000 bytes a day, and began ten days ago.
        let stored = SegmentUsage {
            signal: Signal::Logs,
            tenant: Some(Tenant::new("shop")),
            rows: 1,
            bytes_by_age: [1042, 5958, 3000, 0],
            tiered_bytes: 0,
            index_bytes: 0,
            is_shared: false,
            oldest_unix_nano: 90 * DAY_NANOS,
        };
        let days = |retention_days: u64, bytes_max, tier_after_seconds, stored: &SegmentUsage| {
            let mut state = ClusterState::default();
            state.settings.retention_seconds.insert(Signal::Logs, retention_days * 86_400);
            state.tenants.entry("shop".to_owned()).or_default().limits.bytes_max = bytes_max;
            let own = OwnStatus {
                stored: vec![stored.clone()],
                disk_free_bytes: Some(20_500),
                min_free_bytes: 500,
                tier_after_seconds,
                time_unix_nano: 100 * DAY_NANOS,
                ..OwnStatus::default()
            };
            days_until_full(&state, &[(NodeId(1), own)].into()).get(&NodeId(1)).map(|days| days.round())
        };
        assert_eq!(
            [0, 31, 29].map(|retention| days(retention, None, None, &stored)),
            [Some(20.0), Some(20.0), None]
        );
        assert_eq!([31_000, 29_000].map(|limit| days(0, Some(limit), None, &stored)), [Some(20.0), None]);
        let tiered = SegmentUsage { tiered_bytes: 8000, index_bytes: 800, ..stored.clone() };
        assert_eq!(
            [0, 100].map(|retention| days(retention, None, Some(86_400), &tiered)),
            [Some(200.0), None]
        );
        let mut state = ClusterState::default();
        state.settings.retention_seconds.insert(Signal::Logs, 86_400);
        state.tenants.entry("shop".to_owned()).or_default().limits.retention_seconds.insert(Signal::Logs, 0);
        assert_eq!(
            ["", "ads"].map(|tenant| retention_days(&state, tenant, Signal::Logs).is_finite()),
            [false, true]
        );
        let idle = SegmentUsage { bytes_by_age: [0, 0, 0, 9000], ..stored };
        assert_eq!(days(0, None, None, &idle), None);
    }
}
