//! Finds the operations, calls and requests that became slower.

use std::collections::{BTreeMap, BTreeSet};

use super::observation::Period;
use super::significance::{Count, Level, Point, surprise_min, surprise_of_durations, surprise_of_shares};
use super::{
    BURST_TRACES_MIN, Comparison, Evidence, EvidenceKind, LASTING_NANOS_MIN, LASTING_STEPS_MIN, Name,
    Services, growth, repeated_calls,
};
use crate::operations::{Callee, OperationProfile};
use crate::timeline::{Sample, Timeline, total};
use crate::trace::Operation;

/// Added to both times of a ratio, so that changes of very short operations do not count.
const LATENCY_FLOOR_MS: f64 = 5.0;
/// An operation needs this many spans in both periods to be ranked, and this many traces to be an anomaly.
const RANKED_SPANS_MIN: u64 = 2;
const ANOMALOUS_TRACES_MIN: u64 = 3;
/// The factor by which an anomaly is slower if it lasts, and if it need not last.
const LASTING_SLOWDOWN_MIN: f64 = 3.0;
const SLOWDOWN_MIN: f64 = 4.0;
/// The same for a lasting slowdown of a request that has begun to repeat a call, which shows that its code has changed.
const REPEATING_SLOWDOWN_MIN: f64 = 1.5;

/// The durations of one operation in one period.
#[derive(Clone, Copy)]
struct Durations<'a> {
    total: Sample,
    steps: &'a [(u64, Sample)],
}

impl<'a> Durations<'a> {
    fn of(timeline: &'a Timeline) -> Self {
        Durations { total: timeline.total(), steps: timeline.steps() }
    }
}

pub(super) fn compare<'a>(comparison: &Comparison<'a>, services: &mut Services<'a>) {
    let mut slow = SlowOperations::new(comparison.window.profile);
    compare_self_times(comparison, &mut slow, services);
    compare_requests(comparison, &mut slow, services);
}

fn compare_self_times<'a>(
    comparison: &Comparison<'a>,
    slow: &mut SlowOperations<'a>,
    services: &mut Services<'a>,
) {
    let Comparison { window, baseline, .. } = comparison;
    let mut pairs = Vec::new();
    for (key, now) in &window.profile.spans {
        let before = baseline.profile.spans.get(key);
        let before = before.filter(|before| before.count.min(now.count) >= RANKED_SPANS_MIN);
        pairs.extend(before.map(|before| (key, now, before)));
    }
    for &(key @ (operation, callee), now, before) in &pairs {
        let durations = Durations::of(&now.self_times);
        let usual = Durations::of(&before.self_times);
        let slowdown =
            find_slowdown(comparison, operation, durations, usual, LASTING_SLOWDOWN_MIN, pairs.len());
        let (kind, subject) = match callee {
            Some(callee) => (EvidenceKind::CallLatency, format!("{operation} -> {}", callee.name())),
            None => (EvidenceKind::LocalLatency, operation.name.clone()),
        };
        let mut evidence =
            describe(kind, subject, operation, slowdown.unwrap_or(durations.total), usual.total);
        evidence.example_trace_id = Some(now.slowest.1);
        if let Some(slowdown) = slowdown {
            slow.insert(operation);
            evidence.is_anomaly = true;
            evidence.start_unix_nano = comparison
                .find_start(midpoint(slowdown, usual.total), |period: &Period<'a>| {
                    points(period.profile.spans.get(key).map(|spans| &spans.self_times))
                });
        }
        let caller = Name::service(&operation.service);
        for name in BTreeSet::from_iter([caller].into_iter().chain(callee.as_ref().map(Name::callee))) {
            let scores = services.entry(name).or_default();
            scores.is_host |= matches!(callee, Some(Callee::Host(host)) if host == name.text);
            let greatest = match callee {
                Some(callee) => scores.edges.entry((&operation.service, callee.name())).or_default(),
                None => &mut scores.local,
            };
            *greatest = greatest.max(evidence.score);
            if evidence.is_notable() {
                scores.evidence.push(evidence.clone());
            }
        }
    }
}

/// Finds the requests that became slower although none of their parts did, as when they make more calls.
fn compare_requests<'a>(
    comparison: &Comparison<'a>,
    slow: &mut SlowOperations<'a>,
    services: &mut Services<'a>,
) {
    let Comparison { window, baseline, .. } = comparison;
    let mut repeating = SlowOperations::new(window.profile);
    for calls in repeated_calls(window.observation, baseline.profile).iter().filter(|calls| calls.is_new) {
        let (parent, _) = window.operations.get_key_value(&calls.parent).expect("a parent is a span");
        repeating.insert(parent);
    }
    let mut found = Vec::new();
    for (operation, now) in &window.profile.requests {
        let Some(before) = baseline.profile.requests.get(operation) else { continue };
        let usual = Durations::of(&before.durations);
        let comparisons = window.profile.requests.len();
        let factor = if repeating.explained.contains(operation) {
            REPEATING_SLOWDOWN_MIN
        } else {
            LASTING_SLOWDOWN_MIN
        };
        let Some(slowdown) =
            find_slowdown(comparison, operation, Durations::of(&now.durations), usual, factor, comparisons)
        else {
            continue;
        };
        let start_unix_nano =
            comparison.find_start(midpoint(slowdown, usual.total), |period: &Period<'a>| {
                points(period.profile.requests.get(operation).map(|requests| &requests.durations))
            });
        let change =
            describe(EvidenceKind::RequestLatency, operation.name.clone(), operation, slowdown, usual.total);
        let example_trace_id = Some(now.slowest.1);
        found.push((operation, Evidence { is_anomaly: true, start_unix_nano, example_trace_id, ..change }));
    }

    // A request usually takes longer than those that it makes, so this order has callees before their callers.
    found.sort_by(|(_, a), (_, b)| a.expected.total_cmp(&b.expected));
    for (operation, evidence) in found {
        if slow.insert(operation) {
            let scores = services.entry(Name::service(&operation.service)).or_default();
            scores.local = scores.local.max(evidence.score);
            scores.evidence.push(evidence);
        }
    }
}

/// Returns the spans of the whole window, or of its end, if they are anomalously slow.
fn find_slowdown(
    comparison: &Comparison<'_>,
    operation: &Operation,
    now: Durations<'_>,
    usual: Durations<'_>,
    lasting_slowdown_min: f64,
    comparisons: usize,
) -> Option<Sample> {
    if usual.total.traces < ANOMALOUS_TRACES_MIN || !comparison.baseline.is_baseline_of(&operation.service) {
        return None;
    }
    let typical = Slowness { mean_ms: Sample::geometric_mean_ms, usual, slowdown_min: lasting_slowdown_min };
    let tail = Slowness { mean_ms: Sample::mean_ms, usual, slowdown_min: LASTING_SLOWDOWN_MIN };
    let window_end = comparison.window.observation.time().end;

    // Each candidate is paired with its surprise beyond the needed one. Trying every end of the window adds comparisons.
    let mut candidates = Vec::new();
    let needed_by_end = surprise_min(comparisons * now.steps.len());
    let t_test = |sample: Sample| surprise_of_durations(sample, usual.total, usual.steps);
    let is_repeated = typical.slow_steps(now.steps).events > 1.0 || now.total.traces >= BURST_TRACES_MIN;
    if is_repeated && typical.slowdown(&now.total) >= SLOWDOWN_MIN {
        candidates.push((now.total, t_test(now.total) - surprise_min(comparisons)));
    }
    for steps in typical.slow_ends(now.steps, window_end) {
        candidates.push((total(steps), t_test(total(steps)) - needed_by_end));
    }

    // A minority of very slow spans shows only in the arithmetic mean. So does one outlier, but not in step after step.
    for steps in tail.slow_ends(now.steps, window_end) {
        let surprise = surprise_of_shares(tail.slow_steps(steps), tail.slow_steps(usual.steps));
        candidates.push((total(steps), surprise - needed_by_end));
    }
    candidates
        .into_iter()
        .filter(|(sample, margin)| sample.traces >= ANOMALOUS_TRACES_MIN && *margin >= 0.0)
        .max_by(|(_, a), (_, b)| a.total_cmp(b))
        .map(|(sample, _)| sample)
}

/// Compares durations with the usual ones by one kind of mean.
struct Slowness<'a> {
    mean_ms: fn(&Sample) -> f64,
    usual: Durations<'a>,
    slowdown_min: f64,
}

impl Slowness<'_> {
    fn slowdown(&self, sample: &Sample) -> f64 {
        let [now_ms, usual_ms] = [sample, &self.usual.total].map(self.mean_ms);
        (now_ms + LATENCY_FLOOR_MS) / (usual_ms + LATENCY_FLOOR_MS)
    }

    fn is_slow(&self, sample: &Sample) -> bool {
        self.slowdown(sample) >= self.slowdown_min
    }

    fn slow_steps(&self, steps: &[(u64, Sample)]) -> Count {
        let slow = steps.iter().filter(|(_, step)| self.is_slow(step));
        Count { events: slow.count() as f64, exposure: steps.len() as f64 }
    }

    /// Returns the ends of a window's `steps` that begin with a slow step, last long enough, and are slow as a whole.
    fn slow_ends<'s>(&self, steps: &'s [(u64, Sample)], end_unix_nano: u64) -> Vec<&'s [(u64, Sample)]> {
        let slow = Vec::from_iter((0..steps.len()).filter(|index| self.is_slow(&steps[*index].1)));
        let ends = slow.windows(LASTING_STEPS_MIN).map(|indices| &steps[indices[0]..]);
        ends.filter(|end| end_unix_nano.saturating_sub(end[0].0) >= LASTING_NANOS_MIN)
            .filter(|end| self.is_slow(&total(end)))
            .collect()
    }
}

fn describe(
    kind: EvidenceKind,
    subject: String,
    operation: &Operation,
    now: Sample,
    usual: Sample,
) -> Evidence {
    let score = growth(now.mean_ms(), usual.mean_ms(), LATENCY_FLOOR_MS);
    let change = Evidence::new(kind, subject, usual.mean_ms(), now.mean_ms(), score);
    Evidence { operations: vec![operation.clone()], ..change }
}

fn midpoint(slow: Sample, usual: Sample) -> Level {
    Level::Above(slow.mean_log().midpoint(usual.mean_log()))
}

/// Returns the sums of the logarithms of the durations, with the number of spans as the exposure.
fn points(durations: Option<&Timeline>) -> Vec<Point> {
    let point = |&(start_unix_nano, step): &(u64, Sample)| Point {
        start_unix_nano,
        exposure: step.count as f64,
        value: step.logs,
    };
    durations.into_iter().flat_map(Timeline::steps).map(point).collect()
}

/// The operations whose slowness is already explained: those with an anomaly, and those that wait for them.
struct SlowOperations<'a> {
    parents: BTreeMap<&'a Operation, Vec<&'a Operation>>,
    explained: BTreeSet<&'a Operation>,
}

impl<'a> SlowOperations<'a> {
    fn new(profile: &'a OperationProfile) -> Self {
        let mut parents = BTreeMap::<_, Vec<_>>::new();
        for ((parent, child), _) in profile.children.iter().filter(|(_, calls)| calls.is_awaited()) {
            parents.entry(child).or_default().push(parent);
        }
        SlowOperations { parents, explained: BTreeSet::new() }
    }

    /// Adds an operation with an anomaly. Returns false if it was already explained.
    fn insert(&mut self, operation: &'a Operation) -> bool {
        let is_new = !self.explained.contains(operation);
        let mut pending = vec![operation];
        while let Some(operation) = pending.pop() {
            self.explained.insert(operation);
            pending.extend(self.parents.remove(operation).into_iter().flatten());
        }
        is_new
    }
}
