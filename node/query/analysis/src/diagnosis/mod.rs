//! Compares a time window with a baseline, and ranks the services that may have caused the difference.
//!
//! A change is an anomaly only if it is both large and significant. Large samples make every drift significant, and small
//! ones have large changes by chance.

mod significance;
mod observation;
mod latency;
mod errors;
mod absence;
mod cause;
mod daily;
#[cfg(test)]
mod traffic_tests;

use std::collections::BTreeMap;

pub use self::cause::{Cause, SlowestRequest, Subject, Symptom, likely_cause, slowest_request};
pub use self::daily::PreviousDay;
pub use self::observation::Observation;
use self::observation::Period;
use self::significance::{Level, Point, greatest_run};
use super::operations::{Callee, OperationProfile};
use super::trace::Operation;

const MINUTE_NANOS: u64 = 60_000_000_000;
/// A change by this binary logarithm is shown as evidence, and can be an anomaly.
const EVIDENCE_SCORE_MIN: f64 = 0.5;
const ANOMALY_SCORE_MIN: f64 = 2.0;
/// A change that is confined to a few steps needs this many traces, because one pause affects all concurrent requests.
const BURST_TRACES_MIN: u64 = 10;
/// Added to the number of edges in their mean, so that several slow edges outweigh a single one.
const EDGE_SMOOTHING: f64 = 0.25;
/// A change of only a part of the window must last this long, and affect this many steps. A restart causes shorter ones: it
/// fails some requests, and leaves the caches cold.
const LASTING_NANOS_MIN: u64 = 3 * MINUTE_NANOS;
const LASTING_STEPS_MIN: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvidenceKind {
    /// The mean self time of an operation in milliseconds.
    LocalLatency,
    /// The mean time in milliseconds that a call takes in addition to the callee's span: network and queueing. For a
    /// peer, it is the whole time.
    CallLatency,
    /// The mean duration in milliseconds of the requests of an operation, if no slower part explains it.
    RequestLatency,
    /// The number of failed spans without a failed child.
    Failures,
    /// The number of error logs of one group.
    ErrorLogs,
    /// The number of spans that make a call that nearly all of them made in the baseline.
    MissingCalls,
    /// The number of requests of an operation since it stopped being called, so the observed value is 0.
    MissingRequests,
    /// The number of spans of a service since it stopped reporting, so the observed value is 0.
    MissingSpans,
}

impl EvidenceKind {
    pub(crate) fn is_latency(self) -> bool {
        matches!(self, Self::LocalLatency | Self::CallLatency | Self::RequestLatency)
    }

    pub(crate) fn is_silence(self) -> bool {
        matches!(self, Self::MissingRequests | Self::MissingSpans)
    }

    /// Returns whether its values are numbers of spans, of which a sample has only a share.
    pub fn counts_spans(self) -> bool {
        !self.is_latency() && self != Self::ErrorLogs
    }
}

/// A value that differs from the baseline.
#[derive(Clone, Debug, PartialEq)]
pub struct Evidence {
    pub kind: EvidenceKind,
    /// The operation, call or error pattern.
    pub subject: String,
    /// The operations of the slow or failed spans. Empty for other evidence.
    pub operations: Vec<Operation>,
    /// The baseline's value. Counts are scaled to the window's traffic.
    pub expected: f64,
    pub observed: f64,
    /// The size of the change, as the binary logarithm of a smoothed ratio.
    pub score: f64,
    pub is_anomaly: bool,
    /// Whether it would be an anomaly if the previous day had not had the same change.
    pub is_daily: bool,
    /// The start of the step in which an anomaly began.
    pub start_unix_nano: Option<u64>,
    pub example_trace_id: Option<[u8; 16]>,
}

impl Evidence {
    /// Returns a change that is not an anomaly.
    fn new(kind: EvidenceKind, subject: String, expected: f64, observed: f64, score: f64) -> Self {
        Evidence {
            kind,
            subject,
            operations: Vec::new(),
            expected,
            observed,
            score,
            is_anomaly: false,
            is_daily: false,
            start_unix_nano: None,
            example_trace_id: None,
        }
    }

    fn is_notable(&self) -> bool {
        self.is_anomaly || self.score >= EVIDENCE_SCORE_MIN
    }
}

/// A service or peer that differs from the baseline.
#[derive(Clone, Debug, PartialEq)]
pub struct Suspect {
    pub service: String,
    /// Whether it is a database, a broker, or a host that has no spans of its own in either window.
    pub is_peer: bool,
    pub score: f64,
    /// The anomalies first, and then by descending score.
    pub evidence: Vec<Evidence>,
}

impl Suspect {
    pub fn is_anomalous(&self) -> bool {
        self.evidence.iter().any(|evidence| evidence.is_anomaly)
    }
}

/// A pair of operations of which the parent often calls the child many times.
#[derive(Clone, Debug, PartialEq)]
pub struct RepeatedCalls {
    pub parent: Operation,
    pub child: Operation,
    /// The number of parent spans that repeat the call.
    pub parents: u64,
    pub calls: u64,
    pub calls_max: u64,
    pub total_ms: f64,
    /// Whether no parent repeated the call in the baseline.
    pub is_new: bool,
    pub example_trace_id: [u8; 16],
}

/// The scores of one service.
#[derive(Default)]
struct Scores<'a> {
    local: f64,
    /// The greatest score of the calls from one service to another, for those that include this service.
    edges: BTreeMap<(&'a str, &'a str), f64>,
    errors: f64,
    /// Whether it is called as an outside host.
    is_host: bool,
    evidence: Vec<Evidence>,
}

/// Identifies a suspect. A database or broker is distinct from a service of the same name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Name<'a> {
    text: &'a str,
    is_backend: bool,
}

impl<'a> Name<'a> {
    fn service(text: &'a str) -> Self {
        Name { text, is_backend: false }
    }

    fn callee(callee: &'a Callee<String>) -> Self {
        Name { text: callee.name(), is_backend: matches!(callee, Callee::Backend(_)) }
    }
}

type Services<'a> = BTreeMap<Name<'a>, Scores<'a>>;

/// The periods of a diagnosis.
struct Comparison<'a> {
    window: Period<'a>,
    baseline: Period<'a>,
    /// The time before the window in which an anomaly can have started, if that is not the baseline.
    history: Option<Period<'a>>,
}

impl<'a> Comparison<'a> {
    /// Returns the time series that `points` reads from a period, for the window and the observed time before it.
    fn series(&self, points: impl Fn(&Period<'a>) -> Vec<Point>) -> Vec<Point> {
        let mut series = points(self.history.as_ref().unwrap_or(&self.baseline));
        series.retain(|point| point.start_unix_nano < self.window.observation.time().start);
        series.extend(points(&self.window));
        series
    }

    /// Returns the position at which a [series](Self::series) passed `level`, in a change that reaches the window.
    fn find_onset(&self, level: Level, series: &[Point]) -> Option<usize> {
        let window_start = self.window.observation.time().start;
        let earlier = series.partition_point(|point| point.start_unix_nano < window_start);
        greatest_run(series, level, earlier).map(|run| run.start)
    }

    /// Returns when the time series that `points` reads from a period passed `level`.
    fn find_start(&self, level: Level, points: impl Fn(&Period<'a>) -> Vec<Point>) -> Option<u64> {
        let series = self.series(points);
        self.find_onset(level, &series).map(|onset| series[onset].start_unix_nano)
    }
}

/// Returns the services that have evidence: those with an anomaly first, and then by descending score. `history` is what
/// has been observed from the start of the baseline to that of the window, if there is a gap between the two.
///
/// A service scores the greatest slowdown of its own operations, plus the mean slowdown of its incoming and outgoing calls,
/// plus the greatest increase of its errors. A delay in a service's network slows all its calls, but only one of each
/// neighbour's. If a neighbour has no other calls, the service with more slow calls wins. A peer is ranked in the same way,
/// by the calls to it, and wins a tie with its caller.
pub fn rank_services(
    window: &Observation,
    baseline: &Observation,
    history: Option<&Observation>,
) -> Vec<Suspect> {
    let comparison = Comparison {
        window: Period::of(window),
        baseline: Period::of(baseline),
        history: history.map(Period::of),
    };
    let mut services = Services::new();
    latency::compare(&comparison, &mut services);
    errors::compare_failures(&comparison, &mut services);
    errors::compare_logs(&comparison, &mut services);
    absence::find_missing_calls(&comparison, &mut services);
    absence::find_silences(&comparison, &mut services);
    let has_spans = |service: &str| {
        [&comparison.window, &comparison.baseline].iter().any(|of| of.services.contains_key(service))
    };
    let suspect = |(name, Scores { local, edges, errors, is_host, mut evidence }): (Name<'_>, Scores<'_>)| {
        for of_spans in evidence.iter_mut().filter(|evidence| evidence.kind.counts_spans()) {
            of_spans.expected = window.extrapolate(of_spans.expected);
            of_spans.observed = window.extrapolate(of_spans.observed).round();
        }
        let calls = edges.values().sum::<f64>() / (edges.len() as f64 + EDGE_SMOOTHING);
        let is_peer = name.is_backend || (is_host && !has_spans(name.text));
        Suspect { service: name.text.to_owned(), is_peer, score: local + calls + errors, evidence }
    };
    let mut suspects: Vec<_> =
        services.into_iter().map(suspect).filter(|of| !of.evidence.is_empty()).collect();
    sort(&mut suspects);
    suspects
}

fn sort(suspects: &mut [Suspect]) {
    for Suspect { evidence, .. } in suspects.iter_mut() {
        evidence.sort_by(|a, b| b.is_anomaly.cmp(&a.is_anomaly).then(b.score.total_cmp(&a.score)));
    }
    suspects.sort_by(|a, b| {
        b.is_anomalous()
            .cmp(&a.is_anomalous())
            .then(b.score.total_cmp(&a.score))
            .then(b.is_peer.cmp(&a.is_peer))
    });
}

/// Returns the repeated calls of a window, by descending total duration.
pub fn repeated_calls(window: &Observation, baseline: &OperationProfile) -> Vec<RepeatedCalls> {
    let repeated = window.profile.children.iter().filter(|(_, calls)| calls.repeating_parents > 0);
    let mut all: Vec<_> = repeated
        .map(|(key, calls)| RepeatedCalls {
            parent: key.0.clone(),
            child: key.1.clone(),
            parents: window.extrapolate(calls.repeating_parents as f64) as u64,
            calls: window.extrapolate(calls.repeated_calls as f64) as u64,
            calls_max: calls.most_calls.0,
            total_ms: window.extrapolate(calls.repeated_ms),
            is_new: baseline.traces > 0
                && baseline.children.get(key).is_none_or(|before| before.repeating_parents == 0),
            example_trace_id: calls.most_calls.1,
        })
        .collect();
    all.sort_by(|a, b| b.total_ms.total_cmp(&a.total_ms));
    all
}

fn growth(observed: f64, expected: f64, floor: f64) -> f64 {
    ((observed + floor) / (expected + floor)).log2().max(0.0)
}
