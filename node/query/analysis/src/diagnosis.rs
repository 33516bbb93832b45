//! Compares a time window with a baseline, and ranks the services that may have caused the difference.

use std::collections::{BTreeMap, BTreeSet};

use oteld_query_foundation::leaf::Merge;

use super::errors::ErrorGroups;
use super::operations::{Callee, OperationProfile, SpanStatistics};
use super::trace::Operation;

/// Added to both self times of a ratio, so that changes of very short operations do not count.
const LATENCY_FLOOR_MS: f64 = 5.0;
/// An operation needs this many spans in both windows to be ranked, and to be an anomaly.
const RANKED_SPANS_MIN: u64 = 2;
const ANOMALOUS_SPANS_MIN: u64 = 5;
/// A change by this binary logarithm is shown as evidence, and is an anomaly.
const EVIDENCE_SCORE_MIN: f64 = 0.5;
const ANOMALY_SCORE_MIN: f64 = 2.0;
/// A count is shown as evidence, and is an anomaly, at this many standard deviations of a Poisson distribution.
const EVIDENCE_DEVIATIONS_MIN: f64 = 3.0;
const ANOMALY_DEVIATIONS_MIN: f64 = 10.0;
/// Callers often log the failures of the services that they call, so error logs count less than failed spans.
const LOG_WEIGHT: f64 = 0.25;
/// A failed call to a peer counts less for its caller than for the peer.
const CALLER_WEIGHT: f64 = 0.5;
/// A call can be missing only if at least this share of its parents made it in the baseline.
const USUAL_SHARE_MIN: f64 = 0.9;
/// Added to the number of edges in their mean, so that several slow edges outweigh a single one.
const EDGE_SMOOTHING: f64 = 0.25;
const EVIDENCE_MAX: usize = 5;

/// The telemetry of one time window.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub duration_nanos: u64,
    pub profile: OperationProfile,
    pub error_logs: ErrorGroups,
    /// Whether there are no logs at all, in which case the absence of errors means nothing.
    pub lacks_logs: bool,
}

impl Observation {
    /// Returns whether the window has neither traces nor logs.
    pub(super) fn is_empty(&self) -> bool {
        self.profile.traces == 0 && self.lacks_logs
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvidenceKind {
    /// The mean self time of an operation in milliseconds.
    LocalLatency,
    /// The mean time in milliseconds that a call takes in addition to the callee's span: network and queueing. For a
    /// peer, it is the whole time.
    CallLatency,
    /// The number of failed spans without a failed child.
    Failures,
    /// The number of error logs of one group.
    ErrorLogs,
    /// The number of spans that make a call that nearly all of them made in the baseline.
    MissingCalls,
    /// The number of spans of a service that has stopped reporting, so the observed value is 0.
    MissingSpans,
}

/// A value that differs from the baseline.
#[derive(Clone, Debug, PartialEq)]
pub struct Evidence {
    pub kind: EvidenceKind,
    /// The operation, call or error pattern.
    pub subject: String,
    /// The baseline's value. Counts are scaled to the window's traffic.
    pub expected: f64,
    pub observed: f64,
    /// The size of the change, as the binary logarithm of a smoothed ratio.
    pub score: f64,
    pub is_anomaly: bool,
    pub example_trace_id: Option<[u8; 16]>,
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

/// Returns the services that have evidence, the most likely cause first.
///
/// A service scores the greatest slowdown of its own operations, plus the mean slowdown of its incoming and outgoing calls,
/// plus the greatest increase of its errors. A delay in a service's network slows all its calls, but only one of each
/// neighbour's. If a neighbour has no other calls, the service with more slow calls wins. A peer is ranked in the same way,
/// by the calls to it, and wins a tie with its caller.
pub fn rank_services(window: &Observation, baseline: &Observation) -> Vec<Suspect> {
    let mut services = Services::new();
    compare_latencies(&window.profile, &baseline.profile, &mut services);
    compare_failures(&window.profile, &baseline.profile, &mut services);
    compare_error_logs(window, baseline, &mut services);
    compare_calls(&window.profile, &baseline.profile, &mut services);
    find_silent_services(window, baseline, &mut services);
    let with_spans = [window, baseline].into_iter().flat_map(|of| of.profile.spans.keys());
    let with_spans = BTreeSet::from_iter(with_spans.map(|(operation, _)| &*operation.service));
    let suspect = |(name, Scores { local, edges, errors, is_host, mut evidence }): (Name<'_>, Scores<'_>)| {
        evidence.sort_by(|a, b| b.is_anomaly.cmp(&a.is_anomaly).then(b.score.total_cmp(&a.score)));
        evidence.truncate(EVIDENCE_MAX);
        let calls = edges.values().sum::<f64>() / (edges.len() as f64 + EDGE_SMOOTHING);
        let is_peer = name.is_backend || (is_host && !with_spans.contains(name.text));
        Suspect { service: name.text.to_owned(), is_peer, score: local + calls + errors, evidence }
    };
    let mut suspects: Vec<_> =
        services.into_iter().map(suspect).filter(|of| !of.evidence.is_empty()).collect();
    suspects.sort_by(|a, b| b.score.total_cmp(&a.score).then(b.is_peer.cmp(&a.is_peer)));
    suspects
}

/// Returns the repeated calls of a window, by descending total duration.
pub fn repeated_calls(window: &OperationProfile, baseline: &OperationProfile) -> Vec<RepeatedCalls> {
    let repeated = window.children.iter().filter(|(_, calls)| calls.repeating_parents > 0);
    let mut all: Vec<_> = repeated
        .map(|(key, calls)| RepeatedCalls {
            parent: key.0.clone(),
            child: key.1.clone(),
            parents: calls.repeating_parents,
            calls: calls.repeated_calls,
            calls_max: calls.most_calls.0,
            total_ms: calls.repeated_ms,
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

fn compare_latencies<'a>(
    window: &'a OperationProfile,
    baseline: &OperationProfile,
    services: &mut Services<'a>,
) {
    let mean = |of: &SpanStatistics| of.self_ms / of.count as f64;
    // Unlike the mean, it ignores a few outliers, which every healthy window has.
    let geometric_mean = |of: &SpanStatistics| (of.log_self_ms / of.count as f64).exp_m1();
    for (key @ (operation, callee), now) in &window.spans {
        let Some(before) =
            baseline.spans.get(key).filter(|before| before.count.min(now.count) >= RANKED_SPANS_MIN)
        else {
            continue;
        };
        let score = growth(mean(now), mean(before), LATENCY_FLOOR_MS);
        let is_anomaly = now.count.min(before.count) >= ANOMALOUS_SPANS_MIN
            && growth(geometric_mean(now), geometric_mean(before), LATENCY_FLOOR_MS) >= ANOMALY_SCORE_MIN;
        let evidence = (score >= EVIDENCE_SCORE_MIN || is_anomaly).then(|| Evidence {
            kind: if callee.is_some() { EvidenceKind::CallLatency } else { EvidenceKind::LocalLatency },
            subject: match callee {
                Some(callee) => format!("{operation} -> {}", callee.name()),
                None => operation.name.clone(),
            },
            expected: mean(before),
            observed: mean(now),
            score,
            is_anomaly,
            example_trace_id: Some(now.slowest.1),
        });
        for name in BTreeSet::from_iter(
            [Name::service(&operation.service)].into_iter().chain(callee.as_ref().map(Name::callee)),
        ) {
            let scores = services.entry(name).or_default();
            scores.is_host |= matches!(callee, Some(Callee::Host(host)) if host == name.text);
            let greatest = match callee {
                Some(callee) => scores.edges.entry((&operation.service, callee.name())).or_default(),
                None => &mut scores.local,
            };
            *greatest = greatest.max(score);
            scores.evidence.extend(evidence.clone());
        }
    }
}

/// Returns evidence if a count is significantly above `expected` or, for missing calls and spans, below it.
fn count_change(
    kind: EvidenceKind,
    subject: &str,
    observed: u64,
    expected: f64,
    example: Option<[u8; 16]>,
) -> Option<Evidence> {
    let observed = observed as f64;
    let (high, low) = if matches!(kind, EvidenceKind::MissingCalls | EvidenceKind::MissingSpans) {
        (expected, observed)
    } else {
        (observed, expected)
    };
    let deviations = (high - low) / (expected + 1.0).sqrt();
    let score = growth(high, low, 1.0);
    (deviations >= EVIDENCE_DEVIATIONS_MIN && score >= EVIDENCE_SCORE_MIN).then(|| Evidence {
        kind,
        subject: subject.to_owned(),
        expected,
        observed,
        score,
        is_anomaly: deviations >= ANOMALY_DEVIATIONS_MIN && score >= ANOMALY_SCORE_MIN,
        example_trace_id: example,
    })
}

/// Adds up the calls and the other spans of each operation.
fn by_operation(profile: &OperationProfile) -> BTreeMap<&Operation, SpanStatistics> {
    let mut totals = BTreeMap::<_, SpanStatistics>::new();
    for ((operation, _), statistics) in &profile.spans {
        Merge::merge(totals.entry(operation).or_default(), *statistics);
    }
    totals
}

fn compare_failures<'a>(
    window: &'a OperationProfile,
    baseline: &OperationProfile,
    services: &mut Services<'a>,
) {
    if baseline.traces == 0 {
        return;
    }
    let before = by_operation(baseline);
    let now = by_operation(window);
    let expected = |operation: &Operation| {
        let rate = before.get(operation).map_or(0.0, |before| before.failures as f64 / before.count as f64);
        rate * now[operation].count as f64
    };

    // The failed calls to a peer add up over its callers.
    let mut peers = BTreeMap::<Name<'_>, (SpanStatistics, f64)>::new();
    let mut at_peers = BTreeMap::<&Operation, u64>::new();
    for ((operation, callee), calls) in window.spans.iter().filter(|(_, calls)| calls.failures > 0) {
        let Some(peer @ (Callee::Backend(_) | Callee::Host(_))) = callee else { continue };
        let (total, total_expected) = peers.entry(Name::callee(peer)).or_default();
        total.merge(*calls);
        *total_expected += expected(operation) * calls.failures as f64 / now[operation].failures as f64;
        *at_peers.entry(operation).or_default() += calls.failures;
    }
    let mut add = |service: Name<'a>, subject: &str, of: &SpanStatistics, expected: f64, weight: f64| {
        let example = Some(of.last_failure.1);
        if let Some(evidence) = count_change(EvidenceKind::Failures, subject, of.failures, expected, example)
        {
            let scores = services.entry(service).or_default();
            scores.errors = scores.errors.max(weight * evidence.score);
            scores.evidence.push(evidence);
        }
    };
    for (&operation, spans) in &now {
        let is_at_peers = at_peers.get(operation).is_some_and(|failures| 2 * failures > spans.failures);
        let weight = if is_at_peers { CALLER_WEIGHT } else { 1.0 };
        add(Name::service(&operation.service), &operation.name, spans, expected(operation), weight);
    }
    for (peer, (calls, expected)) in &peers {
        add(*peer, &format!("calls to {}", peer.text), calls, *expected, 1.0);
    }
    peers.into_keys().for_each(|peer| services.entry(peer).or_default().is_host = !peer.is_backend);
}

fn compare_error_logs<'a>(window: &'a Observation, baseline: &Observation, services: &mut Services<'a>) {
    let traffic = match (window.profile.traces, baseline.profile.traces) {
        (0, _) | (_, 0) => window.duration_nanos as f64 / baseline.duration_nanos.max(1) as f64,
        (now, before) => now as f64 / before as f64,
    };
    for (id, group) in &window.error_logs.groups {
        let expected = baseline.error_logs.groups.get(id).map_or(0.0, |before| before.count as f64 * traffic);
        let example = group.examples.first().map(|(_, trace_id)| *trace_id);
        if let Some(evidence) =
            count_change(EvidenceKind::ErrorLogs, &group.signature, group.count, expected, example)
        {
            let evidence = Evidence { is_anomaly: evidence.is_anomaly && !baseline.lacks_logs, ..evidence };
            let scores = services.entry(Name::service(&group.service)).or_default();
            scores.errors = scores.errors.max(LOG_WEIGHT * evidence.score);
            scores.evidence.push(evidence);
        }
    }
}

/// Finds calls that went missing. They are evidence against the caller, and against a callee that has no spans at all.
fn compare_calls<'a>(window: &OperationProfile, baseline: &'a OperationProfile, services: &mut Services<'a>) {
    let parents_now = by_operation(window);
    let parents_before = by_operation(baseline);
    let active: BTreeSet<&str> = parents_now.keys().map(|operation| operation.service.as_str()).collect();
    for (key @ (parent, child), before) in &baseline.children {
        let (Some(now), Some(all_before)) = (parents_now.get(parent), parents_before.get(parent)) else {
            continue;
        };
        let share = before.parents as f64 / all_before.count as f64;
        if share < USUAL_SHARE_MIN || all_before.count < ANOMALOUS_SPANS_MIN {
            continue;
        }
        let expected = share * now.count as f64;
        let observed = window.children.get(key).map_or(0, |now| now.parents);
        let subject = format!("{parent} -> {child}");
        let Some(evidence) = count_change(EvidenceKind::MissingCalls, &subject, observed, expected, None)
        else {
            continue;
        };
        if !active.contains(child.service.as_str()) {
            let scores = services.entry(Name::service(&child.service)).or_default();
            scores.errors = scores.errors.max(evidence.score);
            scores.evidence.push(evidence.clone());
        }
        services.entry(Name::service(&parent.service)).or_default().evidence.push(evidence);
    }
}

/// Finds the services that have no spans at all, as in an outage of the service or of its telemetry. They do not score,
/// because their callers' missing calls already do.
fn find_silent_services<'a>(window: &Observation, baseline: &'a Observation, services: &mut Services<'a>) {
    let mut spans = BTreeMap::<&str, u64>::new();
    for ((operation, _), statistics) in &baseline.profile.spans {
        *spans.entry(&operation.service).or_default() += statistics.count;
    }
    window.profile.spans.keys().for_each(|(operation, _)| _ = spans.remove(operation.service.as_str()));
    let share = window.duration_nanos as f64 / baseline.duration_nanos.max(1) as f64;
    for (service, count) in spans {
        let evidence = count_change(EvidenceKind::MissingSpans, service, 0, count as f64 * share, None);
        if let Some(evidence) = evidence.filter(|evidence| evidence.is_anomaly) {
            services.entry(Name::service(service)).or_default().evidence.push(evidence);
        }
    }
}
