//! Finds the failed spans and the error logs that became more frequent.

use std::collections::{BTreeMap, BTreeSet};

use super::observation::Period;
use super::significance::{
    Count, Level, Point, dispersion, greatest_run, surprise_min, surprise_of_rates, surprise_of_shares,
};
use super::{
    ANOMALY_SCORE_MIN, BURST_TRACES_MIN, Comparison, Evidence, EvidenceKind, LASTING_NANOS_MIN,
    LASTING_STEPS_MIN, Name, Services, growth,
};
use crate::errors::ErrorGroup;
use crate::operations::{Callee, SpanStatistics};
use crate::timeline::{Sample, Timeline};
use crate::trace::Operation;

/// A count is shown as evidence at this many standard deviations of a Poisson distribution, and at this surprise.
const EVIDENCE_DEVIATIONS_MIN: f64 = 3.0;
const EVIDENCE_SURPRISE_MIN: f64 = 2.0;
/// Errors that do not last are a burst, which must affect this share of the window's spans.
const BURST_SHARE_MIN: f64 = 0.1;
/// Callers often log the failures of the services that they call, so error logs count less than failed spans.
const LOG_WEIGHT: f64 = 0.25;
/// A failed call to a peer counts less for its caller than for the peer.
const CALLER_WEIGHT: f64 = 0.5;

/// What the exposure of a number of errors is.
#[derive(Clone, Copy)]
enum Exposure {
    /// The spans, of which each can fail once.
    Spans,
    /// The amount of activity, which does not limit the errors.
    Activity,
}

/// The errors of one kind in the window and in the baseline.
struct Increase {
    exposure: Exposure,
    now: Count,
    usual: Count,
    /// The steps of `now`.
    points: Vec<Point>,
    /// The number of errors that tend to occur together, in one trace or in one burst.
    cluster_size: f64,
    /// The number of traces that are known to have the errors, and of the spans that could have had them.
    traces: f64,
    spans: f64,
}

impl Increase {
    /// Returns the level of the errors, if they are an anomaly among so many comparisons.
    fn anomalous_level(&self, window_nanos: u64, comparisons: usize) -> Option<Level> {
        let observed = self.now.events;
        let expected = self.usual.rate() * self.now.exposure + 1.0;
        if observed <= expected {
            return None;
        }
        // Above the logarithmic mean of two Poisson rates, the higher one is more likely.
        let level = (observed - expected) / (observed / expected).ln() / self.now.exposure;
        let is_burst = self.traces >= BURST_TRACES_MIN as f64
            && observed >= BURST_SHARE_MIN * self.spans
            && self.is_anomalous(self.now, self.cluster_size, comparisons);

        // Separate bursts form a run too. Its dispersion makes each of them count once.
        let is_lasting = self.lasting_run(level, window_nanos).is_some_and(|run| {
            let cluster_size = self.cluster_size.max(dispersion(run));
            self.is_anomalous(Count::sum(run), cluster_size, comparisons * self.points.len())
        });
        (is_burst || is_lasting).then_some(Level::Above(level))
    }

    /// Returns the steps in which the errors were above `level`, unless they are too few.
    fn lasting_run(&self, level: f64, window_nanos: u64) -> Option<&[Point]> {
        let run = &self.points[greatest_run(&self.points, Level::Above(level), 0)?];
        let raised = run.iter().filter(|point| point.value > level * point.exposure).count();
        let nanos = run[run.len() - 1].start_unix_nano - run[0].start_unix_nano;
        // A few error logs in a row are common, even in a short window.
        let nanos_min = match self.exposure {
            Exposure::Spans => LASTING_NANOS_MIN.min(window_nanos / 2),
            Exposure::Activity => LASTING_NANOS_MIN,
        };
        (raised >= LASTING_STEPS_MIN && nanos >= nanos_min).then_some(run)
    }

    fn is_anomalous(&self, errors: Count, cluster_size: f64, comparisons: usize) -> bool {
        self.score(errors) >= ANOMALY_SCORE_MIN
            && self.surprise(errors) / cluster_size >= surprise_min(comparisons)
    }

    /// Returns the size of the change. For spans it is that of their odds, because 30 % of them cannot quadruple.
    fn score(&self, errors: Count) -> f64 {
        let expected = self.usual.rate() * errors.exposure;
        let loss_of_successes = match self.exposure {
            Exposure::Spans => growth(errors.exposure - expected, errors.others().events, 1.0),
            Exposure::Activity => 0.0,
        };
        growth(errors.events, expected, 1.0) + loss_of_successes
    }

    /// Returns the surprise if all errors were independent.
    fn surprise(&self, errors: Count) -> f64 {
        match self.exposure {
            Exposure::Spans => surprise_of_shares(errors, self.usual),
            Exposure::Activity => surprise_of_rates(errors, self.usual),
        }
    }
}

/// Returns a change if a count is above `expected` by more than chance usually explains.
fn count_change(kind: EvidenceKind, subject: &str, observed: u64, expected: f64) -> Option<Evidence> {
    let observed = observed as f64;
    let deviations = (observed - expected) / (expected + 1.0).sqrt();
    (deviations >= EVIDENCE_DEVIATIONS_MIN)
        .then(|| Evidence::new(kind, subject.to_owned(), expected, observed, growth(observed, expected, 1.0)))
}

/// Returns the mean number of events in the traces that have any.
pub(super) fn events_per_trace(events: &Timeline) -> f64 {
    let Sample { count, traces, .. } = events.total();
    count.max(1) as f64 / traces.max(1) as f64
}

/// The failed calls to a peer, added up over its callers.
#[derive(Default)]
struct PeerFailures<'a> {
    calls: SpanStatistics,
    expected: f64,
    callers: Vec<&'a Operation>,
}

pub(super) fn compare_failures<'a>(comparison: &Comparison<'a>, services: &mut Services<'a>) {
    let Comparison { window, baseline, .. } = comparison;
    if baseline.profile.traces == 0 {
        return;
    }
    let expected = |operation: &Operation| {
        let before = baseline.operations.get(operation);
        let rate = before.map_or(0.0, |before| before.failures as f64 / before.count as f64);
        rate * window.operations[operation].count as f64
    };
    let mut peers = BTreeMap::<Name<'_>, PeerFailures<'_>>::new();
    let mut at_peers = BTreeMap::<&Operation, u64>::new();
    for ((operation, callee), calls) in window.profile.spans.iter().filter(|(_, calls)| calls.failures > 0) {
        let Some(peer @ (Callee::Backend(_) | Callee::Host(_))) = callee else { continue };
        let total = peers.entry(Name::callee(peer)).or_default();
        total.calls.add_all(calls);
        total.expected +=
            expected(operation) * calls.failures as f64 / window.operations[operation].failures as f64;
        total.callers.push(operation);
        *at_peers.entry(operation).or_default() += calls.failures;
    }
    let mut add = |service: Name<'a>, evidence: Option<Evidence>, weight: f64| {
        if let Some(evidence) = evidence.filter(Evidence::is_notable) {
            let scores = services.entry(service).or_default();
            scores.errors = scores.errors.max(weight * evidence.score);
            scores.evidence.push(evidence);
        }
    };
    for (&operation, spans) in &window.operations {
        let is_at_peers = at_peers.get(operation).is_some_and(|failures| 2 * failures > spans.failures);
        let evidence = assess_failures(comparison, &operation.name, spans, expected(operation), &[operation]);
        add(Name::service(&operation.service), evidence, if is_at_peers { CALLER_WEIGHT } else { 1.0 });
    }
    for (peer, PeerFailures { calls, expected, callers }) in &peers {
        add(
            *peer,
            assess_failures(comparison, &format!("calls to {}", peer.text), calls, *expected, callers),
            1.0,
        );
    }
    peers.into_keys().for_each(|peer| services.entry(peer).or_default().is_host = !peer.is_backend);
}

/// Returns evidence if the failures of `spans`, which belong to `operations`, increased.
fn assess_failures<'a>(
    comparison: &Comparison<'a>,
    subject: &str,
    spans: &SpanStatistics,
    expected: f64,
    operations: &[&Operation],
) -> Option<Evidence> {
    let Comparison { window, baseline, .. } = comparison;
    let mut evidence = count_change(EvidenceKind::Failures, subject, spans.failures, expected)?;
    evidence.operations = operations.iter().copied().cloned().collect();
    evidence.example_trace_id = Some(spans.last_failure.1);

    // A new operation may be an old one under another name, so it is judged by the failures of its whole service.
    let services = BTreeSet::from_iter(operations.iter().map(|operation| operation.service.as_str()));
    let is_new = !operations.iter().all(|operation| baseline.operations.contains_key(*operation));
    let totals = |period: &Period<'a>| {
        let mut totals = SpanStatistics::default();
        if is_new {
            services.iter().filter_map(|name| period.services.get(*name)).for_each(|of| totals.add_all(of));
        } else {
            operations
                .iter()
                .filter_map(|name| period.operations.get(*name))
                .for_each(|of| totals.add_all(of));
        }
        totals
    };
    if !services.iter().any(|service| baseline.is_baseline_of(service)) {
        return Some(evidence);
    }
    let increase = failure_increase(&totals(window), &totals(baseline));
    let level = increase.anomalous_level(window.observation.duration_nanos(), window.operations.len());
    evidence.is_anomaly = level.is_some();
    evidence.start_unix_nano =
        level.and_then(|level| comparison.find_start(level, |period| failure_points(&totals(period))));
    (evidence.is_anomaly || increase.surprise(increase.now) >= EVIDENCE_SURPRISE_MIN).then_some(evidence)
}

fn failure_increase(now: &SpanStatistics, before: &SpanStatistics) -> Increase {
    let count = |of: &SpanStatistics| Count { events: of.failures as f64, exposure: of.count as f64 };
    let per_trace = events_per_trace(&now.failed);
    Increase {
        exposure: Exposure::Spans,
        now: count(now),
        usual: count(before),
        points: failure_points(now),
        cluster_size: per_trace.max(dispersion(&failure_points(before))),
        traces: now.failures as f64 / per_trace,
        spans: now.count as f64,
    }
}

fn failure_points(spans: &SpanStatistics) -> Vec<Point> {
    let point = |&(start_unix_nano, step): &(u64, Sample)| Point {
        start_unix_nano,
        exposure: step.count as f64,
        value: spans.failed.count(start_unix_nano) as f64,
    };
    spans.self_times.steps().iter().map(point).collect()
}

pub(super) fn compare_logs<'a>(comparison: &Comparison<'a>, services: &mut Services<'a>) {
    let Comparison { window, baseline, .. } = comparison;
    let groups = &window.observation.error_logs.groups;
    for (id, group) in groups {
        let before = baseline.observation.error_logs.groups.get(id);

        // The exposure of the baseline is the time that it would take at the window's traffic.
        let window_nanos = window.observation.duration_nanos();
        let now = Count { events: group.count as f64, exposure: window_nanos as f64 };
        let usual = Count {
            events: before.map_or(0.0, |before| before.count as f64),
            exposure: now.exposure / traffic_ratio(comparison, &group.service, before),
        };
        let expected = usual.rate() * now.exposure;
        let Some(mut evidence) =
            count_change(EvidenceKind::ErrorLogs, &group.signature, group.count, expected)
        else {
            continue;
        };
        evidence.example_trace_id = group.examples.first().map(|(_, trace_id)| *trace_id);

        // Only spans tell whether a service is new.
        let is_traced = window.services.contains_key(group.service.as_str());
        if !baseline.observation.lacks_logs && (!is_traced || baseline.is_baseline_of(&group.service)) {
            let points = |period: &Period<'a>| {
                period.observation.rates(period.observation.error_logs.groups.get(id).map(|of| &of.timeline))
            };
            let traces = group.independent_errors() as f64;
            let increase = Increase {
                exposure: Exposure::Activity,
                now,
                usual,
                points: points(window),
                cluster_size: (now.events / traces).max(dispersion(&points(baseline))),
                // One lost connection can log any number of lines.
                traces: if group.examples.is_empty() { 0.0 } else { traces },
                spans: window.observation.requests(&group.service),
            };
            let level = increase.anomalous_level(window_nanos, groups.len());
            evidence.is_anomaly = level.is_some();
            evidence.start_unix_nano = level.and_then(|level| comparison.find_start(level, points));
        }
        if evidence.is_notable() {
            let scores = services.entry(Name::service(&group.service)).or_default();
            scores.errors = scores.errors.max(LOG_WEIGHT * evidence.score);
            scores.evidence.push(evidence);
        }
    }
}

/// Returns how many errors of a service the window should have for each of the baseline's, which are `before`. Some errors
/// follow the traffic and others the clock, so the greater ratio applies.
fn traffic_ratio(comparison: &Comparison<'_>, service: &str, before: Option<&ErrorGroup>) -> f64 {
    let Comparison { window, baseline, .. } = comparison;
    let window_nanos = window.observation.duration_nanos() as f64;
    let by_time = window_nanos / baseline.observation.duration_nanos().max(1) as f64;
    let by_activity = match (baseline.services.get(service), before) {
        (Some(spans), _) => {
            window.services.get(service).map_or(0, |now| now.count) as f64 / spans.count as f64
        }
        // A service without spans may have started just before its first error, which then is no sample of its rate.
        (None, Some(before)) => {
            let active_nanos = baseline.observation.time().end.saturating_sub(before.first_unix_nano).max(1);
            window_nanos / active_nanos as f64 * (1.0 - 1.0 / before.count as f64)
        }
        (None, None) => 0.0,
    };
    by_time.max(by_activity)
}
