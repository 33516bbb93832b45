//! The backlogs of a store: the background work that is due, and for how long.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::segment::open::OpenSegment;

/// A kind of work that a store does in the background.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackgroundWork {
    /// Writes memtables as segments.
    Flush,
    /// Merges and compresses segments.
    Compaction,
    /// Moves cold segments to the object store.
    Tiering,
    /// Deletes expired segments, and rewrites unshared ones with expired tenants, dropped shards or deleted rows.
    Retention,
}

impl BackgroundWork {
    pub const ALL: [Self; 4] = [Self::Flush, Self::Compaction, Self::Tiering, Self::Retention];

    pub fn name(self) -> &'static str {
        match self {
            Self::Flush => "flush",
            Self::Compaction => "compaction",
            Self::Tiering => "tiering",
            Self::Retention => "retention",
        }
    }
}

/// The work of one kind that is due or running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The number of input segments, or of memtables.
    pub segments: u64,
    pub bytes: u64,
    /// How long the oldest input has been due; 0 if there is none.
    pub age_seconds: u64,
}

impl Backlog {
    pub(crate) fn plus(self, other: Backlog) -> Backlog {
        Backlog {
            segments: self.segments + other.segments,
            bytes: self.bytes + other.bytes,
            age_seconds: self.age_seconds.max(other.age_seconds),
        }
    }
}

/// A segment or memtable for which work is due.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DueInput {
    /// Identifies the input from one measurement to the next.
    pub id: u64,
    pub bytes: u64,
    pub since: Instant,
}

impl DueInput {
    pub(crate) fn of(segment: &OpenSegment, since: Instant) -> Self {
        DueInput { id: segment.meta.id, bytes: segment.meta.info.bytes, since }
    }
}

/// The last measurement of a backlog. Its owner measures between jobs, and the age keeps growing while a job hangs.
#[derive(Debug, Default)]
pub(crate) struct BacklogGauge(Mutex<Measurement>);

#[derive(Debug, Default)]
struct Measurement {
    since: BTreeMap<u64, Instant>,
    oldest: Option<Instant>,
    segments: u64,
    bytes: u64,
}

impl BacklogGauge {
    /// Replaces the measurement. An input that was due in the previous one keeps its age.
    pub(crate) fn set(&self, inputs: impl IntoIterator<Item = DueInput>) {
        let mut last = self.0.lock();
        let mut next = Measurement::default();
        for input in inputs {
            let since = last.since.get(&input.id).map_or(input.since, |known| input.since.min(*known));
            next.since.insert(input.id, since);
            next.segments += 1;
            next.bytes += input.bytes;
        }
        next.oldest = next.since.values().min().copied();
        *last = next;
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = Measurement::default();
    }

    pub(crate) fn get(&self) -> Backlog {
        let Measurement { oldest, segments, bytes, .. } = *self.0.lock();
        let age = oldest.map(|since| Instant::now().saturating_duration_since(since));
        Backlog { segments, bytes, age_seconds: age.unwrap_or_default().as_secs() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn age_is_that_of_the_oldest_input_still_due() {
        let gauge = BacklogGauge::default();
        let due = |id| DueInput { id, bytes: 10, since: Instant::now() };
        gauge.set([due(1)]);
        tokio::time::advance(Duration::from_secs(5)).await;
        gauge.set([due(1), due(2)]);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(gauge.get(), Backlog { segments: 2, bytes: 20, age_seconds: 7 });
        gauge.set([due(2), due(3)]);
        assert_eq!(gauge.get().age_seconds, 2);
        gauge.set([DueInput { since: Instant::now() + Duration::from_secs(9), ..due(4) }]);
        assert_eq!(gauge.get(), Backlog { segments: 1, bytes: 10, age_seconds: 0 });
    }
}
