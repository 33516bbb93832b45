//! The state of a migration, which is also its checkpoint.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::sink::Tally;
use crate::time::WINDOW_NANOS;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The event times, as the first run resolved them.
    pub time_unix_nano: Range<u64>,
    /// oteld has responded for all rows before this time.
    pub copied_unix_nano: u64,
    /// The rows of the source in each window that has any, by the start of the window.
    pub windows: BTreeMap<u64, u64>,
    /// The samples of the source by metric name.
    pub metrics: BTreeMap<String, u64>,
    pub stale_markers: u64,
    pub empty_series: u64,
    /// The reason for the first request of which oteld rejected rows.
    pub rejection: Option<String>,
}

impl Progress {
    pub(super) fn new(time_unix_nano: Range<u64>) -> Self {
        Progress { copied_unix_nano: time_unix_nano.start, time_unix_nano, ..Progress::default() }
    }

    pub(super) fn add(&mut self, tally: Tally) {
        let Range { start, end } = tally.time_unix_nano;
        self.copied_unix_nano = end;
        if tally.rows > 0 {
            *self.windows.entry(start - start % WINDOW_NANOS).or_default() += tally.rows;
        }
        for (metric, samples) in tally.metrics {
            *self.metrics.entry(metric).or_default() += samples;
        }
        self.stale_markers += tally.stale_markers;
        self.empty_series += tally.empty_series;
    }

    pub(super) fn rows(&self) -> u64 {
        self.windows.values().sum()
    }

    /// Returns the part of a window that is migrated.
    pub(super) fn range_in(&self, window_unix_nano: u64) -> Range<u64> {
        let Range { start, end } = self.time_unix_nano;
        start.max(window_unix_nano)..end.min(window_unix_nano.saturating_add(WINDOW_NANOS))
    }
}
