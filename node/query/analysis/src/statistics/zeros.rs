//! Finds the zero points that the counters lack. Without them, the rate of an idle series is missing instead of 0.
//!
//! A counter has a point in each minute with events, and in the [`IDLE_MINUTES`] after it. So does the counter of the
//! failures among these events, even if there never was one. A zero loses against any count in the store, and causes no
//! further zeros, so any front can write it at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use oteld_columnar::model::{MetricRow, Signal, Tenant, Window};
use oteld_columnar::scan::{PointProjection, ScanError, SeriesSamples, ValueRef};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::own_series::OwnSeries;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

use super::checkpoints::SETTLE_NANOS;
use super::series::{SCOPE, point, point_times};
use super::{Distribution, Key, Measure, Minute, STATUS_ERROR};

/// A counter gets zeros for this many minutes after its last event, like a series of Tempo's metrics generator.
pub const IDLE_MINUTES: u64 = 15;
pub const IDLE_NANOS: u64 = IDLE_MINUTES * Minute::NANOS;

/// The number of minutes of an [`Activity`]: a window, and the idle time on both sides.
const ACTIVITY_MINUTES: u64 = Window::NANOS / Minute::NANOS + 2 * IDLE_MINUTES;

/// What a counter has in a minute.
const NO_POINT: u8 = 0;
const ZERO: u8 = 1;
const EVENTS: u8 = 2;

/// Returns the time from which a check of a window finds all of its zeros, given the time from which it finds all of its
/// rows. Both are in Unix nanoseconds.
pub fn zeros_due(window: Window, rows_due_unix_nano: u64) -> u64 {
    let settled = rows_due_unix_nano.min(window.end_unix_nano().saturating_add(SETTLE_NANOS));
    rows_due_unix_nano.max(settled.saturating_add(IDLE_NANOS))
}

/// A request for the [`Activity`] of the stored counters in and around a window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ActivityRequest {
    pub signal: Signal,
    pub window: Window,
}

fn first_minute(window: Window) -> Minute {
    Minute::of(window.start_unix_nano().saturating_sub(IDLE_NANOS))
}

/// Whether each counter has no point, a zero or events, by minute from [`IDLE_MINUTES`] before the window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Activity(BTreeMap<Key, Vec<u8>>);

impl Merge for Activity {
    fn merge(&mut self, other: Self) {
        for (key, states) in other.0 {
            for (known, state) in self.states_of(key).iter_mut().zip(states) {
                *known = state.max(*known);
            }
        }
    }
}

pub fn activity(context: &LeafContext<'_>, request: &ActivityRequest) -> Result<Activity, QueryError> {
    let first = first_minute(request.window);
    let mut activity = Activity::default();
    scan_counters(context, request.signal, first..Minute(first.0 + ACTIVITY_MINUTES), |key, samples| {
        context.budget.reserve(key.memory_bytes())?;
        let states = activity.states_of(key);
        for (row, time) in samples.times_unix_nano.iter().enumerate() {
            if let Some(state) = states.get_mut((Minute::of(time - 1).0 - first.0) as usize) {
                *state = if has_events(samples, row) { EVENTS } else { ZERO.max(*state) };
            }
        }
        Ok(())
    })?;
    Ok(activity)
}

/// Visits the stored points of some minutes, for each counter that is computed from `signal`.
pub(super) fn scan_counters(
    context: &LeafContext<'_>,
    signal: Signal,
    minutes: Range<Minute>,
    mut visit: impl FnMut(Key, &SeriesSamples<'_>) -> Result<(), ScanError>,
) -> Result<(), ScanError> {
    let with_counter = |measure: &Measure| Some((*measure, measure.counter()?.0));
    let (measures, names): (Vec<Measure>, Vec<&str>) =
        Measure::of(signal).iter().filter_map(with_counter).unzip();
    let scope = context.scope(&point_times(&minutes));
    let mut select = OwnSeries { scope: SCOPE, metrics: &names };
    let mut result = Ok(());
    context.scan.samples(&scope, context.budget, PointProjection::Values, &mut select, &mut |samples| {
        if let Some(index) = names.iter().position(|name| *name == &*samples.series.metric.name) {
            result = visit(measures[index].key_of(samples.series), &samples);
        }
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}

/// Returns whether a point of a counter is more than a zero.
pub(super) fn has_events(samples: &SeriesSamples<'_>, row: usize) -> bool {
    matches!(samples.value(row), ValueRef::Int(1..))
}

impl Activity {
    fn states_of(&mut self, key: Key) -> &mut [u8] {
        self.0.entry(key).or_insert_with(|| vec![NO_POINT; ACTIVITY_MINUTES as usize])
    }

    /// Estimates the memory size in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.0.keys().map(Key::memory_bytes).sum()
    }

    /// Returns the zeros that are missing before `end`, in the requested window and in the [`IDLE_MINUTES`] after it.
    pub fn missing_zeros(&self, window: Window, end: Minute) -> Zeros {
        let first = first_minute(window);
        let minute_at = |index: usize| Minute(first.0 + index as u64);
        let minutes = Minute::of(window.start_unix_nano())..end;
        let mut zeros = Zeros::default();
        for (key, states) in &self.0 {
            let follows_events =
                |index: usize| states[index.saturating_sub(IDLE_MINUTES as usize)..=index].contains(&EVENTS);
            let needs_point = |index: &usize| minutes.contains(&minute_at(*index)) && follows_events(*index);
            let indices = Vec::from_iter((0..states.len()).filter(needs_point));
            for counter in key.of_failures().into_iter().chain([key.clone()]) {
                let stored = self.0.get(&counter);
                let is_missing = |index: &usize| stored.is_none_or(|of| of.get(*index) == Some(&NO_POINT));
                let missing = Vec::from_iter(indices.iter().copied().filter(is_missing).map(minute_at));
                if !missing.is_empty() {
                    zeros.0.entry(counter).or_default().extend(missing);
                }
            }
        }
        zeros
    }
}

impl Key {
    /// Returns the key that counts the failures among the same events, if there is one.
    fn of_failures(&self) -> Option<Key> {
        let mut key = self.clone();
        match self.measure {
            Measure::Spans | Measure::InternalRoots => STATUS_ERROR.clone_into(key.labels.last_mut()?),
            Measure::Calls => key.measure = Measure::FailedCalls,
            Measure::ClientCalls | Measure::FailedCalls | Measure::ErrorLogs => return None,
        }
        Some(key)
    }
}

/// The minutes in which each counter gets a zero.
#[derive(Debug, Default)]
pub struct Zeros(BTreeMap<Key, BTreeSet<Minute>>);

impl Zeros {
    /// Returns whether any zero is in a later window.
    pub fn extend_beyond(&self, window: Window) -> bool {
        self.0.values().filter_map(BTreeSet::last).any(|last| last.window() > window)
    }

    /// Removes the zeros of some minutes.
    pub fn omit(&mut self, omitted: &BTreeSet<Minute>) {
        self.0.values_mut().for_each(|minutes| minutes.retain(|minute| !omitted.contains(minute)));
    }

    /// Converts the zeros to points.
    pub fn into_rows(self, tenant: &Tenant) -> impl Iterator<Item = MetricRow> + use<> {
        let tenant = tenant.clone();
        self.0.into_iter().flat_map(move |(key, minutes)| {
            let mut rows = Vec::new();
            if let Some(counter) = key.measure.counter() {
                let series = key.series(&tenant, counter);
                rows.extend(minutes.into_iter().map(|minute| MetricRow {
                    series: series.clone(),
                    point: point(counter.2, minute, &Distribution::default()),
                }));
            }
            rows
        })
    }
}
