//! Merges the storage nodes' series by label set on the front node.
//!
//! The [model](super::model) first decides which streams are one sender, and labels the others. Streams that still have
//! equal labels are merged by time. Duplicate timestamps are resolved independently of reply order: a value beats a stale
//! marker, then the largest value wins.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::labels::cancellable_cmp;
use oteld_query_foundation::{Limits, QueryError};

use super::labels::{Labels, Matchers};
use super::leaf::check_limit;
use super::model::deltas::{Increments, Totals, accumulate, restart_each_period};
use super::model::{stream_label, streams};
use super::native::NativeHistogram;
use super::rollup::OmittedSamples;
use super::{Histograms, LeafSeries, STALE, SamplesReply, Selector, is_stale, target_info};

/// Temporary memory per sample for interleaving several series by time.
const INTERLEAVE_SAMPLE_BYTES: usize = 48;

/// A merged series, with samples sorted by time and no duplicate timestamps.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Series {
    pub(crate) labels: Labels,
    /// The delta points, if the values are their running totals.
    pub(crate) increments: Option<Increments>,
    /// Where these totals begin, if the query uses more than their changes.
    pub(crate) totals: Option<Totals>,
    pub(crate) times: Vec<i64>,
    pub(crate) values: Vec<f64>,
    /// The native histogram of each sample. Empty if all samples are floats.
    pub(crate) histograms: Histograms,
    /// Sorted times at which the counter started from zero.
    pub(crate) births: Vec<i64>,
    /// Whether only `births` reset the counter, and not its decreases.
    pub(crate) is_signed: bool,
    /// Sorted times of the samples that only mark the start of a delta. They count once that delta does.
    pub(crate) marks: Vec<i64>,
    /// Summaries of the samples that rollups lack, sorted by time.
    pub(crate) omitted: Vec<OmittedSamples>,
    /// Whether this is a `target_info` series derived from a resource, and not a stored series.
    pub(crate) is_synthesized: bool,
    /// The resource and scope labels of the series' streams. Empty unless the query calls `info()`.
    pub(crate) sources: Vec<Arc<Labels>>,
}

/// A borrowed view of a series' samples, with the same fields as [`Series`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Samples<'a> {
    pub(crate) labels: &'a Labels,
    pub(crate) increments: Option<&'a Increments>,
    pub(crate) totals: Option<Totals>,
    pub(crate) times: &'a [i64],
    pub(crate) values: &'a [f64],
    pub(crate) histograms: &'a [Option<Arc<NativeHistogram>>],
    pub(crate) births: &'a [i64],
    pub(crate) is_signed: bool,
    pub(crate) marks: &'a [i64],
    pub(crate) omitted: &'a [OmittedSamples],
}

impl Series {
    pub(crate) fn samples(&self) -> Samples<'_> {
        let Series { labels, increments, times, values, histograms, births, marks, omitted, .. } = self;
        let Series { totals, is_signed, .. } = *self;
        let increments = increments.as_ref();
        Samples { labels, increments, totals, times, values, histograms, births, is_signed, marks, omitted }
    }
}

/// The merged replies of all storage nodes: the series of each selector, sorted by labels.
#[derive(Default)]
pub(crate) struct MergedReplies {
    pub(crate) selected: Vec<Vec<Series>>,
    pub(crate) warnings: BTreeSet<String>,
    /// Whether a part of the time range could have other labels.
    pub(crate) has_collisions: bool,
}

/// Merges the storage nodes' replies to a sample request for `selectors`. Labels and samples move from the
/// replies into the result, so `memory` is charged only for growth.
pub(crate) fn merge(
    replies: Vec<SamplesReply>,
    selectors: &[Selector],
    limits: &Limits,
    memory: &mut MemoryReservation<'_>,
) -> Result<MergedReplies, QueryError> {
    let mut all: Vec<Vec<LeafSeries>> = vec![Vec::new(); selectors.len()];
    let mut warnings = BTreeSet::new();
    let mut slots: BTreeMap<Labels, u32> = BTreeMap::new();
    let mut samples = 0_usize;
    let mut markers = Vec::new();
    for SamplesReply { selected, warnings: more, mut sources, ended, .. } in replies {
        if selected.len() != selectors.len() {
            return Err(QueryError::wrong_reply());
        }
        warnings.extend(more);
        memory.add(2 * size_of_val(&ended[..]))?;
        markers.extend(ended);
        // A synthesized `target_info` series has source 0, even if the reply lists no sources.
        if sources.is_empty() {
            sources.push(Labels::default());
        }
        let mut slot = |labels: Labels| {
            let next = slots.len() as u32;
            *slots.entry(labels).or_insert(next)
        };
        let sources: Vec<u32> = sources.into_iter().map(&mut slot).collect();
        for (all, series) in all.iter_mut().zip(selected) {
            memory.add(series.len() * size_of::<Series>())?;
            all.reserve_exact(series.len());
            for mut one in series {
                cancellation_point();
                one.unpack();
                samples += one.times.len();
                one.source = *sources.get(one.source as usize).ok_or_else(QueryError::wrong_reply)?;
                all.push(one);
            }
        }
        check_limit("samples", samples, limits.samples_max)?;
        check_limit("series", all.iter().map(Vec::len).sum(), limits.series_max)?;
    }
    let mut sources = vec![Labels::default(); slots.len()];
    slots.into_iter().for_each(|(labels, slot)| sources[slot as usize] = labels);
    markers.sort_unstable();
    all.iter_mut().flatten().try_for_each(|series| insert_markers(series, &markers, memory))?;
    let mut merged = MergedReplies { warnings, ..MergedReplies::default() };
    let has_info = selectors.iter().any(|selector| selector.is_for_info);
    let shared = Vec::from_iter(sources.iter().filter(|_| has_info).cloned().map(Arc::new));
    memory.add(shared.iter().map(|labels| size_of::<[Labels; 2]>() + labels.shallow_bytes()).sum())?;
    for (selector, mut series) in selectors.iter().zip(all) {
        let conclusions = selector.conclusions.clone().unwrap_or_default();
        let senders = streams::reconcile(&mut series, &sources, &conclusions, memory)?;
        let doubts = senders.doubts.iter().filter(|(doubt, _)| doubt.affects(selector.is_counter));
        merged.warnings.extend(doubts.map(|(doubt, name)| doubt.warning(name)));
        merged.has_collisions |=
            senders.is_range_dependent | stream_label::disambiguate(&mut series, &sources, memory)?;
        if selector.sees_ends() {
            for one in series.iter_mut().filter(|one| !one.is_synthesized()) {
                for time_ms in conclusions.ends_of(&one.labels, one) {
                    insert_marker(one, time_ms, memory)?;
                }
            }
            for (index, time_ms) in senders.ends {
                insert_marker(&mut series[index], time_ms, memory)?;
            }
        }
        merged.selected.push(merge_selector(selector, series, &shared, memory)?);
    }
    Ok(merged)
}

/// Inserts the stale markers of the series' stream that follow its first sample. `markers` must be sorted.
fn insert_markers(
    series: &mut LeafSeries,
    markers: &[(u64, i64)],
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let stream = series.stream;
    let first = markers.partition_point(|marker| marker.0 < stream);
    let mut of_stream = markers[first..].iter().take_while(|marker| marker.0 == stream);
    of_stream.try_for_each(|(_, time_ms)| insert_marker(series, *time_ms, memory))
}

/// Inserts a stale marker, unless the series has a sample at `time_ms` or none before it.
pub(crate) fn insert_marker(
    series: &mut LeafSeries,
    time_ms: i64,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let Err(index @ 1..) = series.times.binary_search(&time_ms) else { return Ok(()) };
    // A full vector doubles its capacity.
    memory.add(INTERLEAVE_SAMPLE_BYTES * (series.times.len() + 1))?;
    series.times.insert(index, time_ms);
    series.values.insert(index, f64::from_bits(STALE));
    if !series.histograms.is_empty() {
        series.histograms.insert(index, None);
    }
    Ok(())
}

/// Sorts the series of one selector by labels and merges the series with equal labels. `shared_sources` has
/// the resource and scope labels if the series must keep theirs, and is otherwise empty.
fn merge_selector(
    selector: &Selector,
    mut all: Vec<LeafSeries>,
    shared_sources: &[Arc<Labels>],
    memory: &mut MemoryReservation<'_>,
) -> Result<Vec<Series>, QueryError> {
    all.sort_by(|a, b| cancellable_cmp(&a.labels, &b.labels));
    let mut series = Vec::with_capacity(all.len());
    let mut all = all.into_iter().peekable();
    while let Some(mut first) = all.next() {
        cancellation_point();
        let labels = std::mem::take(&mut first.labels);
        let mut parts = vec![first];
        parts.extend(std::iter::from_fn(|| all.next_if(|next| next.labels == labels)));
        let stored = parts.iter().filter(|part| !part.is_synthesized());
        let own = Vec::from_iter(stored.filter_map(|part| shared_sources.get(part.source as usize).cloned()));
        let interleaved = parts.iter().filter(|_| parts.len() > 1).map(|part| part.times.len());
        let scratch = INTERLEAVE_SAMPLE_BYTES * interleaved.sum::<usize>();
        memory.resize(memory.bytes() + scratch + own.capacity() * size_of::<Arc<Labels>>())?;
        let mut merged =
            Series { sources: own, totals: selector.totals, ..merge_series(labels, parts, memory)? };
        if merged.increments.is_some() && selector.is_for_other_readers() {
            let restarted = restart_each_period(&merged.samples());
            memory.add(2 * restarted.heap_bytes())?;
            let LeafSeries { times, values, histograms, .. } = restarted;
            merged = Series { times, values, histograms, ..merged };
        }
        series.push(merged);
        memory.release(scratch);
    }
    if selector.whole_targets && !selector.is_for_info {
        target_info::keep_newest(&mut series);
        let matchers = Matchers::new(&selector.matchers)?;
        series.retain(|one| !one.is_synthesized || matchers.matches(&one.labels));
    }
    let deferred = Matchers::new(&selector.deferred)?;
    series.retain(|one| {
        (selector.is_for_info && one.is_synthesized) || deferred.matches_either_name(&one.labels)
    });
    Ok(series)
}

fn merge_series(
    labels: Labels,
    parts: Vec<LeafSeries>,
    memory: &mut MemoryReservation<'_>,
) -> Result<Series, QueryError> {
    let is_synthesized = parts.iter().all(LeafSeries::is_synthesized);
    let is_signed = parts.iter().any(|part| part.is_signed);
    let mut births: Vec<i64> = parts.iter().flat_map(|part| part.births.iter().copied()).collect();
    births.sort_unstable();
    let marks = merged_marks(&parts);
    let mut merged = by_time(parts);
    let increments = merged.delta.then(|| accumulate(&mut merged, memory)).transpose()?;
    let LeafSeries { mut times, mut values, histograms, omitted, .. } = merged;
    // A counter can restart at the very time of a point of another part, but a birth must follow that point.
    births.iter_mut().for_each(|birth_ms| *birth_ms += i64::from(times.binary_search(birth_ms).is_ok()));
    if is_synthesized {
        target_info::keep_last_per_interval(&mut times, &mut values);
    }
    Ok(Series {
        labels,
        increments,
        totals: None,
        times,
        values,
        histograms,
        births,
        is_signed,
        marks,
        omitted,
        is_synthesized,
        sources: Vec::new(),
    })
}

/// Returns the marks of `parts`, except those at which another part has a point.
fn merged_marks(parts: &[LeafSeries]) -> Vec<i64> {
    let mut marks = Vec::from_iter(parts.iter().flat_map(|part| part.marks.iter().copied()));
    if parts.len() > 1 && !marks.is_empty() {
        marks.sort_unstable();
        let points = parts
            .iter()
            .flat_map(|part| part.times.iter().filter(|ms| part.marks.binary_search(ms).is_err()));
        let shared = BTreeSet::from_iter(points.copied().filter(|ms| marks.binary_search(ms).is_ok()));
        marks.retain(|ms| !shared.contains(ms));
    }
    marks
}

/// Merges series of the same temporality by timestamp. `parts` must not be empty.
fn by_time(mut parts: Vec<LeafSeries>) -> LeafSeries {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    let mut merged =
        LeafSeries { labels: parts[0].labels.clone(), delta: parts[0].delta, ..LeafSeries::default() };
    let native = parts.iter().any(|part| !part.histograms.is_empty());
    let mut samples: Vec<(i64, SampleValue)> = Vec::new();
    for part in parts {
        merged.omitted.extend(part.omitted);
        let histograms = part.histograms.into_iter().chain(std::iter::repeat(None));
        samples.extend(part.times.into_iter().zip(part.values.into_iter().zip(histograms)));
    }
    merged.omitted.sort_by_key(|omitted| omitted.before_ms);

    // At equal timestamps the preferred sample sorts first and wins, regardless of the order of `parts`.
    // Deltas are independent increments, so they are summed instead.
    samples.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| preference(&a.1, &b.1)));
    for (time, (value, histogram)) in samples {
        match merged.values.last_mut() {
            Some(last) if merged.times.last() == Some(&time) => {
                let kept = merged.histograms.last_mut().and_then(Option::as_mut);
                if merged.delta && !is_stale(value) && !is_stale(*last) {
                    match (kept, histogram) {
                        (Some(kept), Some(more)) => {
                            Arc::make_mut(kept).add(&more, 1.0);
                            *last = kept.count;
                        }
                        (None, None) => *last += value,
                        _ => {}
                    }
                }
            }
            _ => {
                merged.times.push(time);
                merged.values.push(value);
                merged.histograms.extend(native.then_some(histogram));
            }
        }
    }
    merged
}

/// A sample value, with its native histogram if it has one.
type SampleValue = (f64, Option<Arc<NativeHistogram>>);

/// Orders two samples with the same timestamp, winner first: values before stale markers, histograms before
/// floats, larger before smaller.
fn preference(a: &SampleValue, b: &SampleValue) -> Ordering {
    is_stale(a.0).cmp(&is_stale(b.0)).then_with(|| match (&a.1, &b.1) {
        (Some(a), Some(b)) => b.total_cmp(a),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => b.0.total_cmp(&a.0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(delta: bool, samples: &[(i64, f64)]) -> LeafSeries {
        LeafSeries {
            stream: 1,
            delta,
            times: samples.iter().map(|sample| sample.0).collect(),
            values: samples.iter().map(|sample| sample.1).collect(),
            ..LeafSeries::default()
        }
    }

    fn merged(parts: Vec<LeafSeries>) -> Vec<(i64, f64)> {
        let budget = oteld_columnar::scan::ScanBudget::unlimited();
        let series = merge_series(Labels::default(), parts, &mut budget.reservation()).unwrap();
        series.times.into_iter().zip(series.values).collect()
    }

    #[test]
    fn the_order_of_replies_does_not_change_the_merge() {
        let stale = f64::from_bits(STALE);
        let one = part(false, &[(1, 1.0), (3, 3.0), (4, stale)]);
        let other = part(false, &[(1, 2.0), (2, 7.0), (4, 5.0)]);
        let expected = vec![(1, 2.0), (2, 7.0), (3, 3.0), (4, 5.0)];
        assert_eq!(merged(vec![one.clone(), other.clone()]), expected);
        assert_eq!(merged(vec![other, one]), expected);
    }

    #[test]
    fn deltas_of_all_series_are_summed() {
        let one = part(true, &[(1, 1.0), (2, 1.0)]);
        let other = part(true, &[(2, 5.0), (4, 1.0)]);
        assert_eq!(merged(vec![one, other]), vec![(1, 1.0), (2, 7.0), (4, 8.0)]);
    }
}
