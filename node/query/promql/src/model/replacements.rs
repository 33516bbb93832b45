//! Finds the instances of a service that others have replaced, as in a deployment.
//!
//! A process that pushes its metrics sends no stale markers when it stops. Its silence alone proves nothing, because a
//! Collector can lag. Instances have ended if as many new ones appeared in their site at that time, and kept reporting when
//! their points were overdue.

use std::collections::BTreeMap;

use itertools::Itertools;
use oteld_columnar::scan::SeriesSamples;
use oteld_env::cancellation_point;
use serde::{Deserialize, Serialize};

use super::MARGIN_MS;
use super::instants::{known_start, millis};
use super::runs::Run;
use super::writers::Writer;
use crate::{LOOKBACK_MS, Windows};

/// An instance is new after a silence of this length. A successor may also appear this long before the end of the instance
/// that it replaces, so the margin of a query covers both.
const SILENCE_MS: i64 = MARGIN_MS / 3;

/// The memory of a presence in a sparsely filled B-tree.
const PRESENCE_BYTES: usize = 3 * (size_of::<Run>() + size_of::<(u64, u64, Vec<Run>)>());

/// Divides raw points at each silence.
pub(super) fn periods(found: &SeriesSamples<'_>) -> impl Iterator<Item = Run> {
    let mut row = 0;
    found.times_unix_nano.chunk_by(|time, next| millis(next - time) < SILENCE_MS).map(move |times| {
        let run = Run::over(times.iter().map(|time| millis(*time)));
        let start_ms = known_start(found.start_times_unix_nano[row], run.first_ms);
        row += times.len();
        Run { start_ms, ..run }
    })
}

/// Same as [`periods`] for the times that a block keeps of one lane. `neighbours` has the sorted indexes of those that
/// follow omitted samples.
pub(crate) fn rollup_periods(times_ms: &[i64], neighbours: &[i64], writers: &[Writer]) -> Vec<Run> {
    let is_silence = |at: &usize| {
        times_ms[*at] - times_ms[at - 1] >= SILENCE_MS && neighbours.binary_search(&(*at as i64)).is_err()
    };
    let bounds = [0].into_iter().chain((1..times_ms.len()).filter(is_silence)).chain([times_ms.len()]);
    let period = |(first, end): (usize, usize)| {
        let run = Run::over(times_ms[first..end].iter().copied());
        let writer = writers[..writers.partition_point(|writer| writer.first_ms <= run.first_ms)].last();
        Run { start_ms: writer.and_then(|writer| known_start(writer.start_unix_nano, run.first_ms)), ..run }
    };
    bounds.tuple_windows().map(period).collect()
}

/// The periods in which each instance reported, by the hashes of its site and of itself. They are sorted, and silences
/// separate them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Presences(BTreeMap<(u64, u64), Vec<Run>>);

impl Presences {
    /// Adds the periods of one series of an instance. Returns the growth of the memory in bytes.
    pub(super) fn add(&mut self, site: u64, instance: u64, periods: impl Iterator<Item = Run>) -> usize {
        let presences = self.0.entry((site, instance)).or_insert_with(|| Vec::with_capacity(1));
        let count = presences.len();
        periods.for_each(|period| insert(presences, period));
        presences.len().saturating_sub(count) * PRESENCE_BYTES
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.values().map(Vec::len).sum::<usize>() * PRESENCE_BYTES
    }

    pub(super) fn merge(&mut self, other: Presences) {
        for (instance, more) in other.0 {
            let presences = self.0.entry(instance).or_default();
            more.into_iter().for_each(|presence| insert(presences, presence));
        }
    }

    /// Returns the replaced instances that `windows` would otherwise see, each with its end in Unix milliseconds.
    pub(super) fn ends(&self, windows: &Windows) -> Vec<(u64, i64)> {
        let mut ends = Vec::new();
        for (_, instances) in &self.0.iter().chunk_by(|((site, _), _)| *site) {
            let instances = Vec::from_iter(instances);
            let site = Site::of(instances.iter().flat_map(|(_, presences)| *presences));
            for ((_, instance), presences) in instances {
                let visible = departures(presences).filter(|presence| presence.last_ms > windows.start_ms());
                let times_ms = visible.filter_map(|presence| site.end_of(presence));
                ends.extend(
                    times_ms.filter(|end_ms| *end_ms <= windows.last_ms).map(|end_ms| (*instance, end_ms)),
                );
            }
        }
        ends
    }
}

/// Adds a presence, and joins it with those from which no silence separates it.
fn insert(presences: &mut Vec<Run>, mut new: Run) {
    cancellation_point();
    let first = presences.partition_point(|known| known.last_ms + SILENCE_MS <= new.first_ms);
    let joined =
        presences[first..].iter().take_while(|known| known.first_ms < new.last_ms + SILENCE_MS).count();
    presences[first..first + joined].iter().for_each(|known| new.extend(known));
    presences.splice(first..first + joined, [new]);
}

/// Yields the presences of an instance after which it does not return within the lookback.
fn departures(presences: &[Run]) -> impl Iterator<Item = &Run> {
    let groups = presences.chunk_by(|presence, next| next.first_ms < presence.last_ms + LOOKBACK_MS);
    groups.filter_map(<[Run]>::last)
}

/// The presences of all instances in one site, or of all writers of one stream.
pub(super) struct Site {
    /// Those of new processes, sorted by their first points.
    arrivals: Vec<Run>,
    /// The sorted times of the last points.
    lasts_ms: Vec<i64>,
}

impl Site {
    pub(super) fn of<'a>(presences: impl Iterator<Item = &'a Run> + Clone) -> Self {
        let is_new = |run: &Run| run.start_ms.is_none_or(|start_ms| run.first_ms - start_ms < LOOKBACK_MS);
        Site {
            arrivals: presences.clone().copied().filter(is_new).sorted_unstable().collect(),
            lasts_ms: presences.map(|run| run.last_ms).sorted_unstable().collect(),
        }
    }

    /// Returns the first time after a presence at which its successor had reported. In a rolling deployment, that can be any
    /// instance that appeared before it was overdue, and an earlier end would make sums dip.
    pub(super) fn end_of(&self, presence: &Run) -> Option<i64> {
        cancellation_point();
        let Run { first_ms, last_ms, interval_ms, .. } = *presence;
        let overdue_ms = presence.overdue_ms()?;
        // A replica that started together with this one does not replace it.
        let after_ms = (last_ms - SILENCE_MS).max(first_ms + interval_ms);
        let newer = &self.arrivals[self.arrivals.partition_point(|other| other.first_ms <= after_ms)..];
        let candidates = newer.iter().take_while(|other| other.first_ms < last_ms + LOOKBACK_MS);
        let successors = candidates.filter(|other| other.last_ms >= overdue_ms).map(|other| other.first_ms);

        // All instances behind a lagging Collector fall silent within one interval.
        let silent = self.lasts_ms.partition_point(|other_ms| *other_ms < last_ms + interval_ms)
            - self.lasts_ms.partition_point(|other_ms| *other_ms <= last_ms - interval_ms);
        let enough_ms = successors.clone().nth(silent.checked_sub(1)?)?;
        let latest_ms = successors.take_while(|appearance_ms| *appearance_ms <= overdue_ms).last();
        Some(latest_ms.unwrap_or(enough_ms).max(enough_ms).max(last_ms + 1))
    }
}
