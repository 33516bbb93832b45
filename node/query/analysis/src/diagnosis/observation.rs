//! The telemetry of a time range, and the totals and time series that the comparisons read from it.

use std::collections::BTreeMap;
use std::ops::Range;

use oteld_query_foundation::leaf::Merge;

use super::significance::Point;
use super::{EvidenceKind, MINUTE_NANOS};
use crate::errors::ErrorGroups;
use crate::operations::{OperationProfile, SpanStatistics};
use crate::timeline::Timeline;
use crate::trace::Operation;

/// The first minutes of a service are not typical of it.
const WARM_UP_NANOS: u64 = 3 * MINUTE_NANOS;

/// The telemetry of one time window.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The [steps](crate::timeline::steps) of its time range, in order.
    pub steps: Vec<Range<u64>>,
    pub profile: OperationProfile,
    /// The share of the traces that `profile` has, unless it has all. Observations that are compared have the same share.
    pub sampled_share: Option<f64>,
    pub error_logs: ErrorGroups,
    /// Whether there are no logs at all, in which case the absence of errors means nothing.
    pub lacks_logs: bool,
}

impl Observation {
    /// Returns whether the window has neither traces nor logs.
    pub(crate) fn is_empty(&self) -> bool {
        self.profile.traces == 0 && self.lacks_logs
    }

    /// Adds the observation of another time range.
    pub(crate) fn add(&mut self, other: Observation) {
        self.steps.extend(other.steps);
        self.steps.sort_by_key(|step| step.start);
        self.profile.merge(other.profile);
        self.sampled_share = other.sampled_share;
        self.error_logs.merge(other.error_logs);
        self.lacks_logs &= other.lacks_logs;
    }

    /// Estimates a total of all traces from that of the profile.
    pub fn extrapolate(&self, total: f64) -> f64 {
        total / self.sampled_share.unwrap_or(1.0)
    }

    pub(super) fn time(&self) -> Range<u64> {
        self.steps.first().zip(self.steps.last()).map_or(0..0, |(first, last)| first.start..last.end)
    }

    pub(super) fn duration_nanos(&self) -> u64 {
        self.time().end - self.time().start
    }

    /// Returns the number of requests that a service handled.
    pub(super) fn requests(&self, service: &str) -> f64 {
        let of_service = self.profile.requests.iter().filter(|(operation, _)| operation.service == service);
        self.extrapolate(of_service.map(|(_, requests)| requests.durations.total().count as f64).sum())
    }

    /// Returns whether it has any of the spans whose absence is a silence of this `kind` and `subject`.
    pub(crate) fn has_activity(&self, service: &str, kind: EvidenceKind, subject: &str) -> bool {
        self.profile.spans.keys().any(|(operation, _)| {
            operation.service == service && (kind == EvidenceKind::MissingSpans || operation.name == subject)
        })
    }

    /// Returns the events of each step, with its duration as the exposure.
    pub(super) fn rates(&self, events: Option<&Timeline>) -> Vec<Point> {
        let point = |step: &Range<u64>| Point {
            start_unix_nano: step.start,
            exposure: (step.end - step.start) as f64,
            value: events.map_or(0, |events| events.count(step.start)) as f64,
        };
        self.steps.iter().map(point).collect()
    }
}

/// An observation with its totals by operation and by service.
pub(super) struct Period<'a> {
    pub observation: &'a Observation,
    pub profile: &'a OperationProfile,
    pub operations: BTreeMap<&'a Operation, SpanStatistics>,
    pub services: BTreeMap<&'a str, SpanStatistics>,
}

impl<'a> Period<'a> {
    pub(super) fn of(observation: &'a Observation) -> Self {
        let profile = &observation.profile;
        let mut operations = BTreeMap::<_, SpanStatistics>::new();
        let mut services = BTreeMap::<_, SpanStatistics>::new();
        for ((operation, _), statistics) in &profile.spans {
            operations.entry(operation).or_default().add_all(statistics);
            services.entry(operation.service.as_str()).or_default().add_all(statistics);
        }
        Period { observation, profile, operations, services }
    }

    /// Returns whether the period has spans of a service, and more than those of its start-up. A period that is too short
    /// to tell was chosen by the caller.
    pub(super) fn is_baseline_of(&self, service: &str) -> bool {
        let end = self.observation.time().end;
        let is_short = self.observation.duration_nanos() < 2 * WARM_UP_NANOS;
        let is_warm = |first: u64| is_short || end.saturating_sub(first) >= WARM_UP_NANOS;
        self.services.get(service).is_some_and(|spans| spans.self_times.first().is_none_or(is_warm))
    }

    /// Returns whether the first half of the period has none of the `events`.
    pub(super) fn is_recent(&self, events: Option<&Timeline>) -> bool {
        let middle = self.first_activity().midpoint(self.observation.time().end);
        events.and_then(Timeline::first).is_none_or(|first| first > middle)
    }

    /// Returns the start of the first step with spans, or else the end of the period.
    pub(super) fn first_activity(&self) -> u64 {
        let firsts = self.services.values().filter_map(|spans| spans.self_times.first());
        firsts.min().unwrap_or(self.observation.time().end)
    }
}
