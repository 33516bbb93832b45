//! Merges the streams of a process whose points pass through Collectors that change its resource or scope differently.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_columnar::scan::MemoryReservation;
use oteld_env::cancellation_point;
use oteld_query_foundation::QueryError;

use super::census::{Conclusions, Sender};
use super::doubts::{Doubt, are_frequent};
use super::instants::millis;
use super::resets::is_receiver;
use super::runs::SIMULTANEOUS_MS;
use super::streams::{
    ID_LABEL, PID_LABEL, Reconciliation, SITE_LABELS, VERSION_LABEL, are_consecutive, have_different_values,
    overlap,
};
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

/// Two consecutive samples, usually of different streams.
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
    conclusions: &Conclusions,
    found: &mut Reconciliation,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    for (Process { has_id, .. }, all) in by_process(series, group, sources) {
        if !has_id {
            if conclusions.is_behind_gateways(Sender::of(&series[all[0]].labels)) {
                merge_anonymous_senders(series, &all, sources, found, memory)?;
            }
            continue;
        }
        let mut by_scope = BTreeMap::<&str, Vec<usize>>::new();
        for &index in &all {
            by_scope.entry(sources[series[index].source as usize].get(SCOPE_NAME)).or_default().push(index);
        }
        if by_scope.len() == 1 || !merge_sender(series, &all, sources, found, memory)? {
            for of_scope in by_scope.values() {
                merge_sender(series, of_scope, sources, found, memory)?;
            }
        }
    }
    Ok(())
}

/// Gives the consecutive processes of an instance the labels that only some Collectors add. A short range can have just one stream
/// of each, and they would be one series or two by chance.
pub(super) fn complete_labels(
    series: &mut [LeafSeries],
    group: &[usize],
    sources: &[Labels],
    found: &mut Reconciliation,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let mut by_version = BTreeMap::<&str, Vec<usize>>::new();
    for &index in group {
        let source = &sources[series[index].source as usize];
        if !source.get(ID_LABEL).is_empty() {
            by_version.entry(source.get(VERSION_LABEL)).or_default().push(index);
        }
    }
    for same in by_version.values() {
        let labels = &series[with_most_labels(series, same)].labels;
        if same.iter().any(|index| series[*index].labels != *labels)
            && have_compatible_labels(series, same)
            && are_consecutive(series, same, sources)
        {
            let labels = labels.clone();
            memory.add(same.len() * labels.shallow_bytes())?;
            same.iter().for_each(|index| series[*index].labels = labels.clone());
            found.is_range_dependent = true;
        }
    }
    Ok(())
}

/// What Collectors do not change about a sender.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Process<'a> {
    has_id: bool,
    is_delta: bool,
    /// The version, the process id and the site, as far as they tell the streams of a group apart.
    labels: Vec<&'a str>,
}

fn by_process<'a>(
    series: &[LeafSeries],
    group: &[usize],
    sources: &'a [Labels],
) -> BTreeMap<Process<'a>, Vec<usize>> {
    let source = |index: &usize| &sources[series[*index].source as usize];
    // Gateways in different regions or clusters can add their own site. A common start time then shows one process.
    let has_ids = group.iter().all(|index| !source(index).get(ID_LABEL).is_empty());
    let site_labels = if has_ids && share_start_times(series, group) { &[][..] } else { &SITE_LABELS[..] };
    let names = [VERSION_LABEL, PID_LABEL].iter().chain(site_labels).copied();
    let names = Vec::from_iter(names.filter(|name| have_different_values(group.iter().map(source), name)));
    let mut all = BTreeMap::<_, Vec<usize>>::new();
    for index in group {
        let process = Process {
            has_id: !source(index).get(ID_LABEL).is_empty(),
            is_delta: series[*index].delta,
            labels: names.iter().map(|name| source(index).get(name)).collect(),
        };
        all.entry(process).or_default().push(*index);
    }
    all
}

/// Same as [`merge_senders`] for the counters without an instance id, which their start times identify instead.
fn merge_anonymous_senders(
    series: &mut [LeafSeries],
    group: &[usize],
    sources: &[Labels],
    found: &mut Reconciliation,
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let counters = group.iter().copied().filter(|index| series[*index].is_counter);
    let by_starts =
        BTreeSet::from_iter(counters.filter_map(|index| Some((series[index].writers.starts()?, index))));

    // A sender is known by the start time of its first writer, and includes the restarts that follow.
    let mut sender_of_start = BTreeMap::new();
    let mut senders = BTreeMap::<u64, Vec<usize>>::new();
    for (starts, index) in by_starts {
        let sender = starts.iter().find_map(|start| sender_of_start.get(start)).copied().unwrap_or(starts[0]);
        sender_of_start.extend(starts.map(|start| (start, sender)));
        senders.entry(sender).or_default().push(index);
    }
    for (sender, parts) in senders {
        if merge_sender(series, &parts, sources, found, memory)? {
            // The replicas behind one gateway share its streams.
            parts.iter().for_each(|index| series[*index].stream ^= sender);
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
    let first = &series[group[0]];
    if group.iter().all(|index| series[*index].stream == first.stream) {
        return Ok(false);
    }
    let scratch =
        4 * size_of::<Switch>() * group.iter().map(|index| series[*index].times.len()).sum::<usize>();
    memory.add(scratch)?;
    let candidate = Candidate::new(series, group, sources);
    let is_one_sender =
        candidate.takes_turns() && !candidate.reports_simultaneously() && candidate.has_consistent_values();
    if is_one_sender {
        found.is_range_dependent = true;
        if let Some(doubt) = candidate.doubt() {
            found.doubt(doubt, first);
        }
        let switches = Vec::from_iter(candidate.switches());
        drop_repeated_deltas(series, &switches);
        unify(series, group, memory)?;
    }
    memory.release(scratch);
    Ok(is_one_sender)
}

/// Streams that may be from one sender.
struct Candidate<'a> {
    series: &'a [LeafSeries],
    /// The indexes of the streams in `series`.
    group: &'a [usize],
    sources: &'a [Labels],
    turns: Vec<Turn>,
    is_delta: bool,
    /// Whether the streams are cumulative counters that only a reset decreases.
    is_counter: bool,
    /// Whether they have common start times.
    is_confirmed: bool,
}

impl<'a> Candidate<'a> {
    fn new(series: &'a [LeafSeries], group: &'a [usize], sources: &'a [Labels]) -> Self {
        let is_delta = series[group[0]].delta;
        let is_counter =
            series[group[0]].is_counter && !is_delta && !group.iter().any(|index| series[*index].is_signed);
        let is_confirmed = share_start_times(series, group);
        Candidate { series, group, sources, turns: turns(series, group), is_delta, is_counter, is_confirmed }
    }

    fn scopes(&self) -> BTreeSet<&'a str> {
        self.group
            .iter()
            .map(|index| self.sources[self.series[*index].source as usize].get(SCOPE_NAME))
            .collect()
    }

    fn steps(&self) -> impl Iterator<Item = Switch> {
        self.turns.windows(2).map(|pair| Switch { from: pair[0], to: pair[1] })
    }

    fn changes_stream(&self, step: &Switch) -> bool {
        self.series[step.from.series].stream != self.series[step.to.series].stream
    }

    fn switches(&self) -> impl Iterator<Item = Switch> {
        self.steps().filter(|step| self.changes_stream(step))
    }

    /// Returns false if the streams only follow each other.
    fn takes_turns(&self) -> bool {
        overlap(self.series, self.group, self.sources)
            || are_frequent(self.steps().map(|step| self.changes_stream(&step)))
            || (self.is_confirmed || self.is_delta)
                && (self.switches().count() > 1 || have_compatible_labels(self.series, self.group))
    }

    fn reports_simultaneously(&self) -> bool {
        // Equal points of two scopes, or of two resources of a receiver, are common. Those of a process are one point.
        let scopes = self.scopes();
        let may_repeat = scopes.len() == 1
            && (self.is_confirmed && self.is_counter || !scopes.iter().any(|scope| is_receiver(scope)));
        let is_simultaneous = |switch: &Switch| {
            switch.to.time_ms - switch.from.time_ms < SIMULTANEOUS_MS && !(may_repeat && switch.is_repeat())
        };
        3 * self.switches().filter(is_simultaneous).count() > self.switches().count()
    }

    /// Only the values of a counter can show that two scopes measure the same thing.
    fn has_consistent_values(&self) -> bool {
        if !self.is_counter {
            return self.scopes().len() == 1;
        }
        !self.steps().any(|step| step.from.series != step.to.series && contradicts(self.series, &step))
    }

    /// Returns what remains uncertain if the streams are merged.
    fn doubt(&self) -> Option<Doubt> {
        if self.is_delta {
            self.switches().any(|switch| overlaps(self.series, &switch)).then_some(Doubt::OverlappingDeltas)
        } else {
            (!self.is_confirmed).then_some(Doubt::VaryingResource)
        }
    }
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
    after.value < before.value && !is_reset(series, before, after)
}

/// Returns whether a restart explains that a sample is less than the one before it, which is of another series.
fn is_reset(series: &[LeafSeries], before: Turn, after: Turn) -> bool {
    let LeafSeries { births, writers, .. } = &series[after.series];
    let next_birth = births.get(births.partition_point(|birth_ms| *birth_ms < before.time_ms));
    let mut starts_ms = writers.starts().into_iter().flatten().map(millis).chain(next_birth.copied());
    if starts_ms.any(|start_ms| (before.time_ms..=after.time_ms).contains(&start_ms)) {
        return true;
    }
    // Without start times, a reset shows in all streams.
    let LeafSeries { values, runs, .. } = &series[before.series];
    values
        .get(before.sample + 1)
        .map_or(runs.iter().all(|run| run.start_ms.is_none()), |next| *next < before.value)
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

/// Returns the index of the series of a group that has the most labels.
fn with_most_labels(series: &[LeafSeries], group: &[usize]) -> usize {
    let rank =
        |index: &usize| (series[*index].labels.iter().count(), &series[*index].labels, series[*index].stream);
    group.iter().copied().max_by_key(rank).expect("a group has series")
}

/// Makes all series of a group parts of the stream that has the most labels.
fn unify(
    series: &mut [LeafSeries],
    group: &[usize],
    memory: &mut MemoryReservation<'_>,
) -> Result<(), QueryError> {
    let LeafSeries { labels, stream, source, .. } = &series[with_most_labels(series, group)];
    let labels = labels.clone();
    let stream = *stream;
    let source = *source;
    memory.add(group.len() * labels.shallow_bytes())?;
    // A point whose start time is its own says that the start is unknown, also for the other streams.
    let runs = group.iter().flat_map(|index| &series[*index].runs);
    let unknown = BTreeSet::from_iter(runs.filter_map(|run| run.start_ms.filter(|ms| *ms == run.first_ms)));
    let mut firsts_ms = BTreeMap::new();
    for run in group.iter().flat_map(|index| &series[*index].runs).filter(|run| run.start_ms.is_some()) {
        let first_ms = firsts_ms.entry(run.start_ms).or_insert(run.first_ms);
        *first_ms = run.first_ms.min(*first_ms);
    }
    for &index in group {
        let mut one = std::mem::take(&mut series[index]);
        // The only point of a stream is not the only one of its writer if another stream has an earlier one.
        let continued =
            one.runs.iter().filter(|run| firsts_ms.get(&run.start_ms).is_some_and(|ms| *ms < run.first_ms));
        let false_births = BTreeSet::from_iter(continued.map(|run| run.first_ms - 1));
        one.births.retain(|birth_ms| !unknown.contains(birth_ms) && !false_births.contains(birth_ms));
        series[index] =
            LeafSeries { labels: labels.clone(), stream, source, writers: Extent::default(), ..one };
    }
    Ok(())
}
