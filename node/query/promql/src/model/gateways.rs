//! Merges the streams of a process whose points pass through Collectors that change its resource or scope differently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::doubts::{Doubt, are_frequent};
use super::resets::is_receiver;
use super::runs::SIMULTANEOUS_MS;
use super::streams::{ID_LABEL, Reconciliation, VERSION_LABEL, overlap};
use super::writers::Extent;
use crate::labels::Labels;
use crate::translate::SCOPE_NAME;
use crate::{LeafSeries, is_stale};

/// A sample of one of the series that may be from one sender.
#[derive(Clone, Copy)]
struct Turn {
    time_ms: i64,
    value: f64,
    /// The indexes of the series, and of the sample in it.
    series: usize,
    sample: usize,
}

/// Two consecutive samples of different streams.
#[derive(Clone, Copy)]
struct Switch {
    from: Turn,
    to: Turn,
}

impl Switch {
    /// Returns whether this is one point that was retried through another Collector.
    fn is_repeat(&self) -> bool {
        self.from.time_ms == self.to.time_ms && self.from.value == self.to.value
    }
}

/// Gives the series of each sender in `group`, which have one identity, one stream and one set of labels.
pub(super) fn merge_senders(
    series: &mut [LeafSeries],
    group: &[usize],
    sources: &[Labels],
    found: &mut Reconciliation,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    // Collectors change neither the version nor the temporality of a sender.
    let mut candidates = BTreeMap::<(&str, bool), BTreeMap<&str, Vec<usize>>>::new();
    for &index in group {
        let source = &sources[series[index].source as usize];
        if !source.get(ID_LABEL).is_empty() {
            let by_scope = candidates.entry((source.get(VERSION_LABEL), series[index].delta)).or_default();
            by_scope.entry(source.get(SCOPE_NAME)).or_default().push(index);
        }
    }
    for by_scope in candidates.into_values() {
        let all = Vec::from_iter(by_scope.values().flatten().copied());
        if by_scope.len() == 1 || !merge_sender(series, &all, sources, found, memory)? {
            for of_scope in by_scope.values() {
                merge_sender(series, of_scope, sources, found, memory)?;
            }
        }
    }
    Ok(())
}

/// Merges the series of `group` if they are from one sender, and returns whether they are.
fn merge_sender(
    series: &mut [LeafSeries],
    group: &[usize],
    sources: &[Labels],
    found: &mut Reconciliation,
    memory: &mut MemoryReservation<'_>,
) -> Result<bool, QueryError> {
    let values_of = |name: &str| {
        BTreeSet::from_iter(group.iter().map(|index| sources[series[*index].source as usize].get(name)))
    };
    let first = &series[group[0]];
    if group.iter().all(|index| series[*index].stream == first.stream)
        || values_of("process_pid").iter().filter(|pid| !pid.is_empty()).count() > 1
    {
        return Ok(false);
    }
    let scratch =
        4 * size_of::<Switch>() * group.iter().map(|index| series[*index].times.len()).sum::<usize>();
    memory.add(scratch)?;
    let turns = turns(series, group);
    let steps = turns.windows(2).map(|pair| Switch { from: pair[0], to: pair[1] });
    let is_switch = |step: &Switch| series[step.from.series].stream != series[step.to.series].stream;
    let switches = Vec::from_iter(steps.clone().filter(is_switch));

    let is_counter = first.is_counter && !first.delta;
    let is_confirmed = is_counter && share_start_times(series, group);
    let alternate = overlap(series, group, sources) || are_frequent(steps.map(|step| is_switch(&step)));
    // Equal points of two scopes, or of two resources of a receiver, are common. Those of a process are one point.
    let scopes = values_of(SCOPE_NAME);
    let may_repeat = scopes.len() == 1 && (is_confirmed || !scopes.iter().any(|scope| is_receiver(scope)));
    let is_simultaneous = |switch: &&Switch| {
        switch.to.time_ms - switch.from.time_ms < SIMULTANEOUS_MS && !(may_repeat && switch.is_repeat())
    };
    let is_one_sender = (alternate
        || is_confirmed && (switches.len() > 1 || have_compatible_labels(series, group)))
        && 3 * switches.iter().filter(is_simultaneous).count() <= switches.len()
        && if is_counter {
            !switches.iter().any(|switch| contradicts(series, switch))
        } else {
            scopes.len() == 1
        };

    if is_one_sender {
        found.is_range_dependent = true;
        if first.delta && switches.iter().any(|switch| overlaps(series, switch)) {
            found.doubt(Doubt::OverlappingDeltas, first);
        } else if !first.delta && !is_confirmed {
            found.doubt(Doubt::VaryingResource, first);
        }
        drop_repeated_deltas(series, &switches);
        unify(series, group, memory)?;
    }
    memory.release(scratch);
    Ok(is_one_sender)
}

/// Returns whether each series of a group has a writer that another one has too.
fn share_start_times(series: &[LeafSeries], group: &[usize]) -> bool {
    let starts = |index: &usize| BTreeSet::from_iter(series[*index].writers.starts().into_iter().flatten());
    let mut counts = BTreeMap::<u64, usize>::new();
    group.iter().flat_map(starts).for_each(|start| *counts.entry(start).or_default() += 1);
    group.iter().all(|index| starts(index).iter().any(|start| counts[start] > 1))
}

/// Returns whether the series of a group differ only in labels that some of them lack.
fn have_compatible_labels(series: &[LeafSeries], group: &[usize]) -> bool {
    let mut values = BTreeMap::new();
    let mut labels = group.iter().flat_map(|index| series[*index].labels.iter());
    labels.all(|(name, value)| *values.entry(name).or_insert(value) == value)
}

/// Returns whether the interval of a delta begins before the preceding delta, which is of another stream.
fn overlaps(series: &[LeafSeries], switch: &Switch) -> bool {
    let start_ms = switch.to.sample.checked_sub(1).map(|before| series[switch.to.series].times[before]);
    !switch.is_repeat() && start_ms.is_some_and(|start_ms| start_ms + SIMULTANEOUS_MS < switch.from.time_ms)
}

/// Returns the samples of a group in time order, without stale markers and empty deltas.
fn turns(series: &[LeafSeries], group: &[usize]) -> Vec<Turn> {
    let mut turns = Vec::new();
    for &index in group {
        cancellation_point();
        let LeafSeries { times, values, delta, .. } = &series[index];
        let samples = times.iter().zip(values).enumerate();
        let all = samples.map(|(sample, (&time_ms, &value))| Turn { time_ms, value, series: index, sample });
        turns.extend(all.filter(|turn| !(is_stale(turn.value) || *delta && turn.value == 0.0)));
    }
    turns.sort_by_key(|turn| turn.time_ms);
    turns
}

/// Returns whether consecutive samples of two streams cannot be from one counter.
fn contradicts(series: &[LeafSeries], &Switch { from: before, to: after }: &Switch) -> bool {
    if before.time_ms == after.time_ms {
        return before.value != after.value;
    }
    let births = &series[after.series].births;
    let next_birth = births.get(births.partition_point(|birth_ms| *birth_ms < before.time_ms));
    let is_reset = next_birth.is_some_and(|birth_ms| *birth_ms < after.time_ms) || {
        // Without start times, a reset shows in all streams.
        let LeafSeries { values, runs, .. } = &series[before.series];
        values
            .get(before.sample + 1)
            .map_or(runs.iter().all(|run| run.start_ms.is_none()), |next| *next < before.value)
    };
    after.value < before.value && !is_reset
}

/// Empties the deltas that were also received through another Collector.
fn drop_repeated_deltas(series: &mut [LeafSeries], switches: &[Switch]) {
    for Switch { to, .. } in switches.iter().filter(|switch| switch.is_repeat()) {
        let LeafSeries { delta: true, values, histograms, .. } = &mut series[to.series] else { continue };
        values[to.sample] = 0.0;
        if let Some(Some(histogram)) = histograms.get_mut(to.sample) {
            *histogram = Arc::new(histogram.emptied());
        }
    }
}

/// Makes all series of a group parts of the stream that has the most labels.
fn unify(
    series: &mut [LeafSeries],
    group: &[usize],
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let rank = |index: &&usize| {
        (series[**index].labels.iter().count(), &series[**index].labels, series[**index].stream)
    };
    let LeafSeries { labels, stream, source, .. } =
        &series[*group.iter().max_by_key(rank).expect("a group has series")];
    let labels = labels.clone();
    let stream = *stream;
    let source = *source;
    memory.add(group.len() * labels.shallow_bytes())?;
    for &index in group {
        let one = std::mem::take(&mut series[index]);
        series[index] =
            LeafSeries { labels: labels.clone(), stream, source, writers: Extent::default(), ..one };
    }
    Ok(())
}
