//! Examines the counters of Prometheus HA pairs, for which remote write states no type.

use std::collections::BTreeMap;

use oteld_columnar::model::remote_write::{FLAG_HA_REPLICA, HaReplica};
use oteld_columnar::scan::{SeriesSamples, ValueRef};

use crate::samples::is_marker;

/// A jump at a failover is suspect if it exceeds the counter's neighbouring increments by this factor.
const INCREMENTS_MAX: f64 = 10.0;

/// A series looks like a counter if it has this many increases for each decrease.
const INCREASES_MIN: usize = 20;

fn float(found: &SeriesSamples<'_>, row: usize) -> Option<f64> {
    match found.value(row) {
        ValueRef::Double(value) if !is_marker(found, row) => Some(value),
        _ => None,
    }
}

/// Returns whether a series is from HA replicas, and the values of each almost never decrease. Rollups need this,
/// because they are built before a query shows that the series is a counter.
pub(crate) fn looks_like_counter(found: &SeriesSamples<'_>) -> bool {
    let mut latest = BTreeMap::new();
    let mut increases = 0;
    let mut decreases = 0;
    for row in found.rows().filter(|row| found.flags[*row] & FLAG_HA_REPLICA != 0) {
        let Some(value) = float(found, row) else { continue };
        if let Some(previous) = latest.insert(HaReplica::of_flags(found.flags[row]), value) {
            increases += usize::from(value > previous);
            decreases += usize::from(value < previous);
        }
    }
    increases >= INCREASES_MIN * decreases.max(1)
}

/// Returns a warning if a counter more than doubles or halves at a failover, which neither its increments nor a reset
/// explain. `selected` has the points that remain after deduplication.
pub(crate) fn failover_warning(selected: &SeriesSamples<'_>) -> Option<String> {
    let replica = |row: usize| HaReplica::of_flags(selected.flags[row]);
    let value = |row: usize| selected.rows().contains(&row).then(|| float(selected, row)).flatten();
    let jumps = |row: usize| {
        let (before, after) = value(row - 1).zip(value(row))?;
        let earlier = row.checked_sub(2).and_then(value).map(|earlier| before - earlier);
        let later = value(row + 1).map(|later| later - after);
        let tolerance = INCREMENTS_MAX * earlier.into_iter().chain(later).reduce(f64::max)?.max(1.0);
        let is_far = after > 2.0 * before + tolerance || before > 2.0 * after + tolerance;
        // After a reset, the value is small.
        Some(is_far && after > tolerance)
    };
    let mut failovers = selected.rows().skip(1).filter(|row| replica(*row) != replica(row - 1));
    failovers.any(|row| jumps(row) == Some(true)).then(|| {
        format!(
            "the HA replicas disagree about the counter {:?}, so its rates are wrong at a failover: if they scrape \
             different processes, give these different labels",
            selected.series.metric.name
        )
    })
}
