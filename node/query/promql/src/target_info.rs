//! Synthesizes the `target_info` series, which exposes resource attributes as labels.

use std::collections::{BTreeMap, HashMap};
use std::ops::ControlFlow;

use oteld_columnar::model::TENANT_LABEL;
use oteld_columnar::scan::{PointProjection, ScanScope};
use oteld_query_foundation::footprint::btree_bytes;
use oteld_query_foundation::labels::cancellable_cmp;
use oteld_query_foundation::{LeafContext, QueryError};

use super::index_selector::ResourceSelector;
use super::labels::{Labels, METRIC_NAME, Matchers};
use super::leaf::check_limit;
use super::merge::Series;
use super::model::instants::millis;
use super::promotion::Promotion;
use super::translate::{INSTANCE, JOB, TARGET_LABELS, target_info_labels};
use super::{LeafSeries, STALE, Selector};

/// `target_info` has one sample per interval of this length in which its resource reported data.
const STEP_MS: i64 = 15_000;

/// Builds `target_info` for the matching resources: a value of 1 at the resource's last point in each
/// `STEP_MS` interval.
pub(crate) fn leaf(
    context: &LeafContext<'_>,
    matchers: &Matchers,
    promotion: &Promotion,
    selector: &Selector,
    scope: &ScanScope,
) -> Result<Vec<LeafSeries>, QueryError> {
    let windows = &selector.windows;
    let taken = |labels: &Labels| {
        let identity = [METRIC_NAME, JOB, INSTANCE, TENANT_LABEL];
        if selector.whole_targets { matchers.matches_on(labels, &identity) } else { matchers.matches(labels) }
    };
    let mut seen: BTreeMap<Labels, BTreeMap<i64, i64>> = BTreeMap::new();
    let mut memory = context.budget.reservation();
    let mut stretches = 0;
    let mut failed = None;
    context.scan.samples(
        scope,
        context.budget,
        PointProjection::Count,
        &mut ResourceSelector::new(&|resource| {
            target_info_labels(resource, promotion).is_some_and(|labels| taken(&labels))
        }),
        &mut |found| {
            let Some(labels) = target_info_labels(&found.series.resource, promotion) else {
                return ControlFlow::Continue(());
            };
            let mut bytes = 0;
            let times = seen.entry(labels).or_insert_with_key(|labels| {
                bytes = size_of::<LeafSeries>() + labels.bytes();
                BTreeMap::new()
            });
            let before = times.len();
            for time_ms in found.times_unix_nano.iter().copied().map(millis) {
                if windows.contains(time_ms) {
                    let latest = times.entry(time_ms.div_euclid(STEP_MS)).or_insert(time_ms);
                    *latest = time_ms.max(*latest);
                }
            }
            stretches += times.len() - before;
            bytes += btree_bytes::<i64, i64>(times.len()) - btree_bytes::<i64, i64>(before);
            let checked = check_limit("samples", stretches, context.limits.samples_max);
            failed = checked.and_then(|()| Ok(memory.add(bytes)?)).err();
            if failed.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        },
    )?;
    if let Some(error) = failed {
        return Err(error);
    }
    let series = seen.into_iter().filter(|(_, times)| !times.is_empty()).map(|(labels, times)| {
        let times: Vec<i64> = times.into_values().collect();
        LeafSeries { labels, values: vec![1.0; times.len()], times, ..LeafSeries::default() }
    });
    Ok(series.collect())
}

/// Keeps only the last sample per `STEP_MS` interval, so the merged result does not depend on the number of
/// storage nodes.
pub(crate) fn keep_last_per_interval(times: &mut Vec<i64>, values: &mut Vec<f64>) {
    let last = |at: usize| {
        times.get(at + 1).is_none_or(|next| next.div_euclid(STEP_MS) != times[at].div_euclid(STEP_MS))
    };
    let kept: Vec<i64> = (0..times.len()).filter(|at| last(*at)).map(|at| times[at]).collect();
    values.truncate(kept.len());
    *times = kept;
}

/// Marks a target's `target_info` stale when a newer resource replaces it, so joins find exactly one series
/// even after a deployment. Stored series named `target_info` are not changed.
pub(crate) fn keep_newest(selected: &mut [Series]) {
    let mut targets: HashMap<Labels, Vec<&mut Series>> = HashMap::new();
    for series in selected.iter_mut().filter(|series| series.is_synthesized) {
        targets.entry(series.labels.only(&TARGET_LABELS)).or_default().push(series);
    }
    for mut resources in targets.into_values().filter(|resources| resources.len() > 1) {
        // For equal timestamps the greatest label set wins, regardless of reply order.
        resources.sort_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
        let mut newest: BTreeMap<i64, usize> = BTreeMap::new();
        for (slot, series) in resources.iter().enumerate() {
            newest.extend(series.times.iter().map(|time_ms| (*time_ms, slot)));
        }
        for series in &mut resources {
            series.times.clear();
            series.values.clear();
        }
        let mut last = None;
        for (time_ms, slot) in newest {
            if let Some(before) = last.replace(slot).filter(|before| *before != slot) {
                resources[before].times.push(time_ms);
                resources[before].values.push(f64::from_bits(STALE));
            }
            resources[slot].times.push(time_ms);
            resources[slot].values.push(1.0);
        }
    }
}
