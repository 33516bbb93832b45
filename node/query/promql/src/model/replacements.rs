//! Finds the instances of a service that others have replaced, as in a deployment.
//!
//! A process that pushes its metrics sends no stale markers when it stops. Its silence alone proves nothing, because a
//! Collector can lag. It has ended if a new instance appeared at that time, and kept reporting when its points were overdue.

use std::collections::BTreeMap;

use oteld_env::cancellation_point;
use serde::{Deserialize, Serialize};

use super::MARGIN_MS;
use super::instants::millis;
use super::runs::Run;
use crate::{LOOKBACK_MS, Windows};

/// An instance is new after a silence of this length. A query sees that much before any successor that matters to it.
const SILENCE_MS: i64 = MARGIN_MS - LOOKBACK_MS;

/// The memory of a presence in a sparsely filled B-tree.
const PRESENCE_BYTES: usize = 3 * (size_of::<Run>() + size_of::<(u64, Vec<Run>)>());

/// The periods in which each instance reported, by its hash. They are sorted, and silences separate them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Presences(BTreeMap<u64, Vec<Run>>);

impl Presences {
    /// Adds the times of one series of an instance. Returns the growth of the memory in bytes.
    pub(super) fn add(&mut self, instance: u64, times_unix_nano: &[u64]) -> usize {
        let presences = self.0.entry(instance).or_insert_with(|| Vec::with_capacity(1));
        let count = presences.len();
        for times in times_unix_nano.chunk_by(|time, next| millis(next - time) < SILENCE_MS) {
            insert(presences, Run::over(times.iter().map(|time| millis(*time))));
        }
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
        let mut all = Vec::from_iter(self.0.values().flatten().copied());
        all.sort_unstable();
        let mut ends = Vec::new();
        for (instance, presences) in &self.0 {
            for (index, presence) in presences.iter().enumerate() {
                cancellation_point();
                let returns = presences
                    .get(index + 1)
                    .is_some_and(|next| next.first_ms < presence.last_ms + LOOKBACK_MS);
                if !returns && presence.last_ms > windows.start_ms() {
                    let end_ms = end_of(presence, &all).filter(|end_ms| *end_ms <= windows.last_ms);
                    ends.extend(end_ms.map(|end_ms| (*instance, end_ms)));
                }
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

/// Returns the first time after a presence at which a successor had reported. `all` must be sorted.
fn end_of(presence: &Run, all: &[Run]) -> Option<i64> {
    let overdue_ms = presence.overdue_ms()?;
    // A replica that started together with this one does not replace it.
    let after_ms = (presence.last_ms - LOOKBACK_MS).max(presence.first_ms + presence.interval_ms);
    let newer = &all[all.partition_point(|other| other.first_ms <= after_ms)..];
    let mut candidates = newer.iter().take_while(|other| other.first_ms < presence.last_ms + LOOKBACK_MS);
    let successor = candidates.find(|other| other.last_ms >= overdue_ms)?;
    Some(successor.first_ms.max(presence.last_ms + 1))
}
