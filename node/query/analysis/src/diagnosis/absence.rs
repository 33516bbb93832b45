//! Finds the calls that went missing, and the operations and services that fell silent.

use std::collections::BTreeSet;

use super::errors::events_per_trace;
use super::observation::Period;
use super::significance::{
    Count, Level, Point, dispersion, surprise_min, surprise_of_rates, surprise_of_shares,
};
use super::{
    ANOMALY_SCORE_MIN, BURST_TRACES_MIN, Comparison, EVIDENCE_SCORE_MIN, Evidence, EvidenceKind,
    MINUTE_NANOS, Name, Services, growth,
};
use crate::timeline::{Sample, Timeline};
use crate::trace::Operation;

/// A call can be missing only if at least this share of its parents made it in the baseline.
const USUAL_SHARE_MIN: f64 = 0.9;
/// The parents in the baseline that evidence needs, and that an anomaly needs. Fewer than 30 cannot show with 95 % confidence
/// that the call is so usual (the rule of three).
const EVIDENCE_PARENTS_MIN: u64 = 5;
const ANOMALY_PARENTS_MIN: u64 = 30;
/// Missing calls are shown as evidence at this many standard deviations of a Poisson distribution.
const EVIDENCE_DEVIATIONS_MIN: f64 = 3.0;
/// A silence at the end of the window must last this long, because senders buffer their spans and services restart.
const SILENCE_NANOS_MIN: u64 = 5 * MINUTE_NANOS;
/// A baseline needs spans for this long to show that an operation is called continuously.
const ACTIVE_NANOS_MIN: u64 = 10 * MINUTE_NANOS;
/// A silence must be significant even if the traffic has fallen to this share, as it does every evening.
const TRAFFIC_SHARE_MIN: f64 = 0.5;
/// A silence must be this many times as long as any pause in the baseline.
const PAUSE_FACTOR: f64 = 3.0;
/// The number of steps before a drop in traffic that show whether the traffic had already faded.
const LEAD_IN_STEPS: usize = 5;
/// An operation counts as renamed if new ones have this share of its expected spans.
const REPLACED_SHARE_MIN: f64 = 0.5;
/// The score of the service at which traffic ends. It is low, because failures elsewhere also end traffic.
const ORIGIN_SCORE: f64 = 1.0;

/// Finds calls that went missing. They are evidence against the caller, and against a callee that has no spans at all.
pub(super) fn find_missing_calls<'a>(comparison: &Comparison<'a>, services: &mut Services<'a>) {
    for key @ (parent, child) in comparison.baseline.profile.children.keys() {
        let Some(evidence) = assess_calls(comparison, key) else { continue };
        if !comparison.window.services.contains_key(child.service.as_str()) {
            let scores = services.entry(Name::service(&child.service)).or_default();
            scores.errors = scores.errors.max(evidence.score);
            scores.evidence.push(evidence.clone());
        }
        let scores = services.entry(Name::service(&parent.service)).or_default();
        if evidence.is_anomaly {
            scores.errors = scores.errors.max(ORIGIN_SCORE);
        }
        scores.evidence.push(evidence);
    }
}

fn assess_calls<'a>(comparison: &Comparison<'a>, key: &(Operation, Operation)) -> Option<Evidence> {
    let Comparison { window, baseline, .. } = comparison;
    let (parent, child) = key;
    let parents = window.operations.get(parent)?;
    let usual_parents =
        baseline.operations.get(parent).filter(|before| before.count >= EVIDENCE_PARENTS_MIN)?;
    let calls =
        |period: &Period<'a>| period.profile.children.get(key).map_or(0.0, |calls| calls.parents as f64);
    let now = Count { events: calls(window), exposure: parents.count as f64 };
    let usual = Count { events: calls(baseline), exposure: usual_parents.count as f64 };
    let share = usual.events / usual.exposure;
    let expected = share * now.exposure;
    let missing = expected - now.events;
    let score = growth(expected, now.events, 1.0);
    if share < USUAL_SHARE_MIN
        || missing < EVIDENCE_DEVIATIONS_MIN * (expected + 1.0).sqrt()
        || score < EVIDENCE_SCORE_MIN
        || replacing_calls(comparison, key) >= REPLACED_SHARE_MIN * missing
    {
        return None;
    }
    let per_trace = events_per_trace(&parents.self_times);
    let cluster_size = per_trace.max(dispersion(&skipped_calls(baseline, key)));
    let is_anomaly = score >= ANOMALY_SCORE_MIN
        && usual_parents.count >= ANOMALY_PARENTS_MIN
        && baseline.is_baseline_of(&parent.service)
        && missing / per_trace >= BURST_TRACES_MIN as f64
        && surprise_of_shares(now, usual) / cluster_size >= surprise_min(baseline.profile.children.len());
    let level = Level::Above(1.0 - share.midpoint(now.events / now.exposure));
    let start = is_anomaly.then(|| comparison.find_start(level, |period| skipped_calls(period, key)));
    let change = Evidence::new(
        EvidenceKind::MissingCalls,
        format!("{parent} -> {child}"),
        expected,
        now.events,
        score,
    );
    Some(Evidence { is_anomaly, start_unix_nano: start.flatten(), ..change })
}

/// Counts the parents that make a new call instead, to another operation of the child's service or to the same operation
/// of another service.
fn replacing_calls(comparison: &Comparison<'_>, (parent, child): &(Operation, Operation)) -> f64 {
    let Comparison { window, baseline, .. } = comparison;
    let from_parent = window.profile.children.range((parent.clone(), Operation::default())..);
    let mut parents = 0;
    for (key @ (_, other), calls) in from_parent.take_while(|((other, _), _)| other == parent) {
        let before = baseline.profile.children.get(key).map(|before| &before.timeline);
        if (other.service == child.service) != (other.name == child.name) && baseline.is_recent(before) {
            parents += calls.parents;
        }
    }
    parents as f64
}

/// Returns the parents without the child in each step, with all parents as the exposure.
fn skipped_calls(period: &Period<'_>, key: &(Operation, Operation)) -> Vec<Point> {
    let calls = period.profile.children.get(key);
    let point = |&(start_unix_nano, parents): &(u64, Sample)| Point {
        start_unix_nano,
        exposure: parents.count as f64,
        value: parents.count.saturating_sub(calls.map_or(0, |calls| calls.timeline.count(start_unix_nano)))
            as f64,
    };
    period
        .operations
        .get(&key.0)
        .into_iter()
        .flat_map(|parents| parents.self_times.steps())
        .map(point)
        .collect()
}

/// Finds the services that stopped reporting, as in an outage of the service or of its telemetry, and the operations of
/// other services that stopped being called.
pub(super) fn find_silences<'a>(comparison: &Comparison<'a>, services: &mut Services<'a>) {
    let Comparison { window, baseline, .. } = comparison;
    let first_activity = baseline.first_activity();
    if baseline.observation.time().end.saturating_sub(first_activity) < ACTIVE_NANOS_MIN {
        return;
    }
    let test =
        SilenceTest { comparison, first_activity, traffic: remaining_traffic(comparison, first_activity) };
    let called = BTreeSet::from_iter(baseline.profile.children.keys().map(|(_, child)| child));
    for &service in baseline.services.keys() {
        let first = Operation { service: service.to_owned(), name: String::new() };
        let of_service = |period: &Period<'a>| {
            let profile = period.profile;
            Vec::from_iter(
                profile
                    .requests
                    .range(first.clone()..)
                    .take_while(|(operation, _)| operation.service == service),
            )
        };
        let requests = of_service(baseline);
        let longest_nanos = requests.iter().map(|(_, requests)| requests.slowest.0).max().unwrap_or(0);
        let spans = |period: &Period<'a>| {
            period.observation.rates(period.services.get(service).map(|of| &of.self_times))
        };
        let scores = services.entry(Name::service(service)).or_default();
        if let Some(evidence) = test.assess(EvidenceKind::MissingSpans, service, longest_nanos, spans) {
            if requests.iter().any(|(operation, _)| !called.contains(operation)) {
                scores.errors = scores.errors.max(ORIGIN_SCORE);
            }
            scores.evidence.push(evidence);
            continue;
        }
        let new_requests = || {
            let before =
                |operation: &Operation| baseline.profile.requests.get(operation).map(|of| &of.durations);
            let new =
                of_service(window).into_iter().filter(|(operation, _)| baseline.is_recent(before(operation)));
            new.map(|(_, requests)| requests.durations.total().count).sum::<u64>() as f64
        };
        for (operation, before) in requests {
            let rates = |period: &Period<'a>| {
                period.observation.rates(period.profile.requests.get(operation).map(|of| &of.durations))
            };
            let evidence =
                test.assess(EvidenceKind::MissingRequests, &operation.name, before.slowest.0, rates);
            if let Some(evidence) = evidence.filter(|of| new_requests() < REPLACED_SHARE_MIN * of.expected) {
                if !called.contains(operation) {
                    scores.errors = scores.errors.max(ORIGIN_SCORE);
                }
                scores.evidence.push(evidence);
            }
        }
    }
}

/// Returns the median ratio of the window's request rate to the baseline's, among the operations that have both, and at
/// most 1. It follows the time of day and the sampling rate.
fn remaining_traffic(comparison: &Comparison<'_>, first_activity: u64) -> f64 {
    let Comparison { window, baseline, .. } = comparison;
    let rate = |requests: &Timeline, nanos: u64| requests.total().count as f64 / nanos.max(1) as f64;
    let mut ratios = Vec::new();
    for (operation, now) in &window.profile.requests {
        let Some(before) = baseline.profile.requests.get(operation) else { continue };
        let usual = rate(&before.durations, baseline.observation.time().end - first_activity);
        ratios.push(rate(&now.durations, window.observation.duration_nanos()) / usual);
    }
    ratios.sort_by(f64::total_cmp);
    ratios.get(ratios.len() / 2).map_or(1.0, |median| median.min(1.0))
}

/// Tests whether spans that were continuous in the baseline have stopped.
struct SilenceTest<'a, 'b> {
    comparison: &'b Comparison<'a>,
    /// The start of the part of the baseline that has any spans.
    first_activity: u64,
    /// The [`remaining_traffic`].
    traffic: f64,
}

impl<'a> SilenceTest<'a, '_> {
    /// Returns an anomaly if the spans that `rates` reads from a period have stopped. A span is sent when it ends, so a
    /// silence of `longest_nanos` is normal.
    fn assess(
        &self,
        kind: EvidenceKind,
        subject: &str,
        longest_nanos: u64,
        rates: impl Fn(&Period<'a>) -> Vec<Point>,
    ) -> Option<Evidence> {
        let Comparison { window, baseline, .. } = self.comparison;
        let points = rates(window);
        let silence = points.iter().rev().take_while(|point| point.value == 0.0);
        let silent_nanos: f64 = silence.map(|point| point.exposure).sum();
        let overdue_nanos = silent_nanos - longest_nanos as f64;
        if overdue_nanos < SILENCE_NANOS_MIN.min(window.observation.duration_nanos() * 3 / 4) as f64 {
            return None;
        }
        let mut usual = rates(baseline);
        usual.retain(|point| point.start_unix_nano >= self.first_activity);
        let pauses = usual.split(|point| point.value > 0.0).rev().skip(1);
        let pause_nanos = pauses.map(|pause| Count::sum(pause).exposure).fold(0.0, f64::max);
        let total = Count::sum(&usual);
        let rate = self.traffic * total.rate();
        let series = self.comparison.series(&rates);
        let onset = self.comparison.find_onset(Level::Below(rate / 4.0), &series)?;

        // A batch job or a burst leaves a quarter of the baseline empty, and nightly traffic fades before it pauses.
        let quarter = |index: usize| &usual[index * usual.len() / 4..(index + 1) * usual.len() / 4];
        let silence_start = series.iter().rposition(|point| point.value > 0.0).map_or(0, |last| last + 1);
        let lead_in = &series[onset.min(silence_start).saturating_sub(LEAD_IN_STEPS)..silence_start];
        if Count::sum(&series[silence_start..]).exposure < PAUSE_FACTOR * pause_nanos {
            return None;
        }
        let parts = (0..4).map(quarter).chain([lead_in]);
        let lowest_rate = parts.map(|part| Count::sum(part).rate()).fold(f64::INFINITY, f64::min);
        let continuous = Count { events: lowest_rate * total.exposure, ..total };
        let silent = Count { events: 0.0, exposure: overdue_nanos * self.traffic * TRAFFIC_SHARE_MIN };
        let comparisons = baseline.profile.requests.len();
        if usual.len() < 4
            || surprise_of_rates(silent, continuous) / dispersion(&usual) < surprise_min(comparisons)
        {
            return None;
        }
        let expected = rate * silent_nanos;
        let change = Evidence::new(kind, subject.to_owned(), expected, 0.0, growth(expected, 0.0, 1.0));
        Some(Evidence { is_anomaly: true, start_unix_nano: Some(series[onset].start_unix_nano), ..change })
    }
}
