//! Measures the false reports and the detection of faults on generated traffic, with the default baseline.

use std::f64::consts::TAU;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{LogRow, Rows, Span, SpanRow, Stream};
use oteld_env::Random;
use oteld_query_testing::START;

use super::{Evidence, EvidenceKind, MINUTE_NANOS, Observation, PreviousDay, Suspect, rank_services};
use crate::baseline::{History, MissingSlice};
use crate::errors::{self, ErrorSource, ErrorsRequest};
use crate::operations::{self, OperationsRequest};
use crate::tests::{in_memory, log, run, stream};
use crate::timeline::steps;

const SLICE_MINUTES: u64 = 15;
const DAY_SLICES: usize = 96;

/// The conditions during one minute. `web` has two endpoints, of which the first calls `cart`, which queries its database.
#[derive(Clone, Copy)]
struct Conditions {
    endpoint: &'static str,
    /// The mean numbers of requests to the first and to the second endpoint.
    orders: f64,
    searches: f64,
    /// The median of `cart`'s own work, and the standard deviation of its logarithm.
    work_ms: f64,
    spread: f64,
    /// The share of its requests that take two more seconds.
    pause_share: f64,
    failure_share: f64,
    query: &'static str,
    queries: u64,
}

const USUAL: Conditions = Conditions {
    endpoint: "GET /orders",
    orders: 12.0,
    searches: 6.0,
    work_ms: 5.0,
    spread: 0.5,
    pause_share: 0.0,
    failure_share: 0.02,
    query: "SELECT",
    queries: 1,
};

impl Conditions {
    fn with_traffic(self, factor: f64) -> Self {
        Conditions { orders: factor * self.orders, searches: factor * self.searches, ..self }
    }
}

/// Returns the conditions of a minute since the system started.
type Scenario<'a> = &'a dyn Fn(u64, &Random) -> Conditions;

fn uniform(random: &Random) -> f64 {
    (random.in_range(0..1 << 40) + 1) as f64 / (1_u64 << 40) as f64
}

fn log_normal(random: &Random, median: f64, spread: f64) -> f64 {
    median * (spread * (-2.0 * uniform(random).ln()).sqrt() * (TAU * uniform(random)).cos()).exp()
}

/// Returns the times of a Poisson process in one minute.
fn arrivals(random: &Random, minute: u64, mean: f64) -> Vec<u64> {
    let mut times = Vec::new();
    let mut share = -uniform(random).ln() / mean;
    while share < 1.0 {
        times.push(time_of(minute) + (share * MINUTE_NANOS as f64) as u64);
        share -= uniform(random).ln() / mean;
    }
    times
}

fn time_of(minute: u64) -> u64 {
    START + minute * MINUTE_NANOS
}

/// Returns the root span of a trace.
fn span(start: u64, name: &str, duration_ms: f64) -> Span {
    Span {
        trace_id: u128::from(start).to_be_bytes(),
        span_id: 1_u64.to_be_bytes(),
        name: name.into(),
        start_time_unix_nano: start,
        end_time_unix_nano: start + (duration_ms * 1e6) as u64,
        ..Span::default()
    }
}

struct Generator {
    random: Random,
    web: Arc<Stream>,
    cart: Arc<Stream>,
    spans: Vec<SpanRow>,
    logs: Vec<LogRow>,
}

impl Generator {
    fn add_search(&mut self, start: u64) {
        let span = span(start, "GET /search", log_normal(&self.random, 20.0, 1.0));
        self.spans.push(SpanRow { stream: self.web.clone(), span });
    }

    fn add_order(&mut self, start: u64, conditions: Conditions) {
        const QUERY_MS: f64 = 4.0;
        let pause_ms = if uniform(&self.random) <= conditions.pause_share { 2000.0 } else { 0.0 };
        let work_ms = log_normal(&self.random, conditions.work_ms, conditions.spread) + pause_ms;
        let cart_ms = work_ms + QUERY_MS * conditions.queries as f64;
        let has_failed = uniform(&self.random) <= conditions.failure_share;
        let status_code = if has_failed { Span::STATUS_ERROR } else { 0 };
        let root = Span { status_code, ..span(start, conditions.endpoint, cart_ms + 1.0) };
        let child = |id: u64, parent: u64, span: Span| SpanRow {
            stream: self.cart.clone(),
            span: Span {
                trace_id: root.trace_id,
                span_id: id.to_be_bytes(),
                parent_span_id: parent.to_be_bytes(),
                ..span
            },
        };
        let mut rows = vec![child(2, 1, Span { status_code, ..span(start + 1, "get", cart_ms) })];
        for index in 0..conditions.queries {
            let query_start = start + 2 + index * (QUERY_MS * 1e6) as u64;
            rows.push(child(3 + index, 2, span(query_start, conditions.query, QUERY_MS)));
        }
        if has_failed {
            let mut row = log("cart", self.logs.len() as u32, 17, "cannot load the cart");
            row.record.time_unix_nano = start;
            row.record.trace_id = root.trace_id;
            self.logs.push(row);
        }
        self.spans.push(SpanRow { stream: self.web.clone(), span: root });
        self.spans.extend(rows);
    }

    fn observe(&mut self, minutes: Range<u64>, scenario: Scenario<'_>) -> Observation {
        for minute in minutes.clone() {
            let conditions = scenario(minute, &self.random);
            for start in arrivals(&self.random, minute, conditions.orders) {
                self.add_order(start, conditions);
            }
            for start in arrivals(&self.random, minute, conditions.searches) {
                self.add_search(start);
            }
        }
        let time = time_of(minutes.start)..time_of(minutes.end);
        let lacks_logs = self.spans.is_empty();
        let rows = in_memory([Rows::Traces(self.spans.split_off(0)), Rows::Logs(self.logs.split_off(0))]);
        let source = Some(ErrorSource::Log);
        let logs = ErrorsRequest { time_unix_nano: time.clone(), source, ..ErrorsRequest::default() };
        Observation {
            steps: steps(&time),
            profile: run(&rows, operations::leaf, OperationsRequest { time_unix_nano: time }),
            sampled_share: None,
            error_logs: run(&rows, errors::leaf, logs),
            lacks_logs,
        }
    }
}

/// Returns the first slices of a scenario.
fn generate(seed: u64, slices: u64, scenario: Scenario<'_>) -> Vec<Observation> {
    let random = Random::from_seed(seed);
    let mut generator =
        Generator { random, web: stream("web"), cart: stream("cart"), spans: vec![], logs: vec![] };
    (0..slices)
        .map(|slice| generator.observe(slice * SLICE_MINUTES..(slice + 1) * SLICE_MINUTES, scenario))
        .collect()
}

/// Returns the suspects that have an anomaly in the last of the `slices`.
fn diagnose(slices: &[Observation]) -> Vec<Suspect> {
    let (window, earlier) = slices.split_last().unwrap();
    let mut history = History::default();
    let selected = loop {
        match history.select_baseline(window) {
            Ok(selected) => break selected,
            Err(MissingSlice(slice)) => {
                let time = History::time(window.time().start, &(slice..slice + 1));
                let empty = Observation { steps: steps(&time), lacks_logs: true, ..Observation::default() };
                history.insert(slice, earlier.iter().rev().nth(slice).cloned().unwrap_or(empty));
            }
        }
    };
    let baseline = history.combine(selected.clone()).unwrap();
    let mut suspects = rank_services(window, &baseline, history.since(&selected).as_ref());
    if let Some(previous) = earlier.len().checked_sub(DAY_SLICES).filter(|index| *index >= selected.end) {
        let mut baseline = Observation::default();
        selected.for_each(|slice| baseline.add(earlier[previous - 1 - slice].clone()));
        let [window, later] = [previous, previous + 2].map(|index| earlier[index].clone());
        PreviousDay { window, baseline, later }.excuse(&mut suspects);
    }
    suspects.retain(Suspect::is_anomalous);
    suspects
}

/// Starts with two minutes of traffic at the end of the first slice, in which nothing fails.
fn start_up(minute: u64, _: &Random) -> Conditions {
    match minute {
        0..13 => USUAL.with_traffic(0.0),
        13..15 => Conditions { failure_share: 0.0, work_ms: 0.5, ..USUAL.with_traffic(4.0) },
        _ => Conditions { failure_share: 0.1, work_ms: 30.0, ..USUAL.with_traffic(2.0) },
    }
}

/// Varies the traffic from almost none to twice the usual, and the latency with it.
fn daily_cycle(minute: u64, _: &Random) -> Conditions {
    let load = (0.5 + 0.5 * (TAU * minute as f64 / 1440.0).cos()).powi(2);
    Conditions { work_ms: 10.0 + 20.0 * load, ..USUAL.with_traffic(2.0 * load) }
}

/// Deploys every 100 minutes: a minute without traffic, a slow one with errors, and other names and latencies.
fn deploys(minute: u64, _: &Random) -> Conditions {
    let renamed = Conditions { endpoint: "GET /v2/orders", query: "SELECT items", work_ms: 9.0, ..USUAL };
    let version = if (minute / 100).is_multiple_of(2) { USUAL } else { renamed };
    match minute % 100 {
        0 => version.with_traffic(0.0),
        1 => Conditions { work_ms: 300.0, failure_share: 0.2, ..version },
        _ => version,
    }
}

fn low_rate(_: u64, _: &Random) -> Conditions {
    Conditions { spread: 1.5, failure_share: 0.1, ..USUAL.with_traffic(0.03) }
}

fn heavy_tail(_: u64, _: &Random) -> Conditions {
    Conditions { spread: 2.0, pause_share: 0.1, ..USUAL.with_traffic(0.1) }
}

/// Has bursts of slower traffic and bursts of errors, each about three times an hour.
fn bursts(_: u64, random: &Random) -> Conditions {
    match random.in_range(0..20) {
        0 => Conditions { work_ms: 30.0, ..USUAL.with_traffic(8.0) },
        1 => Conditions { failure_share: 0.5, ..USUAL },
        _ => USUAL.with_traffic(0.5),
    }
}

/// Calls the second endpoint for 20 minutes in every 100.
fn batch_job(minute: u64, _: &Random) -> Conditions {
    Conditions { searches: if minute % 100 < 20 { 40.0 } else { 0.0 }, ..USUAL.with_traffic(0.3) }
}

/// Draws the traffic, the latency and the share of failures again every minute.
fn unsteady(_: u64, random: &Random) -> Conditions {
    let work_ms = log_normal(random, 20.0, 1.0);
    let failure_share = log_normal(random, 0.02, 1.0);
    Conditions { work_ms, failure_share, ..USUAL.with_traffic(log_normal(random, 0.3, 1.0)) }
}

/// Fails all requests for about 20 seconds, once or twice an hour.
fn restarts(_: u64, random: &Random) -> Conditions {
    Conditions {
        failure_share: if random.in_range(0..40) == 0 { 0.35 } else { 0.001 },
        ..USUAL.with_traffic(2.0)
    }
}

/// Fades to a request every five minutes within two hours, and recovers after four more.
fn night(minute: u64, _: &Random) -> Conditions {
    USUAL.with_traffic((1.0 - (minute % 360) as f64 / 120.0).max(0.02))
}

/// Calls the second endpoint in sessions of 3 to 12 minutes, with pauses of 3 to 15.
fn sessions(minute: u64, _: &Random) -> Conditions {
    let is_active = [0..12, 18..21, 24..33, 48..56].iter().any(|minutes| minutes.contains(&(minute % 67)));
    Conditions { searches: if is_active { 20.0 } else { 0.0 }, ..USUAL.with_traffic(0.3) }
}

#[test]
fn under_one_percent_of_healthy_windows_have_an_anomaly() {
    let scenarios: [(&str, Scenario<'_>, u64); 11] = [
        ("start-up", &start_up, 28),
        ("daily cycle", &daily_cycle, 96),
        ("deploys", &deploys, 60),
        ("low rate", &low_rate, 96),
        ("heavy tail", &heavy_tail, 96),
        ("bursts", &bursts, 96),
        ("batch job", &batch_job, 60),
        ("unsteady", &unsteady, 96),
        ("restarts", &restarts, 60),
        ("night", &night, 96),
        ("sessions", &sessions, 60),
    ];
    let mut windows = 0;
    let mut reports = Vec::new();
    for ((name, scenario, count), seed) in scenarios.into_iter().zip(1..) {
        let slices = generate(seed, count, scenario);
        for end in 2..=slices.len() {
            windows += 1;
            let suspects = diagnose(&slices[..end]);
            reports.extend(
                suspects.first().map(|first| format!("{name}, slice {end}: {:?}", first.evidence[0])),
            );
        }
    }
    println!("{} reports in {windows} windows: {reports:#?}", reports.len());
    assert!(100 * reports.len() < windows);
    assert!(!reports.iter().any(|report| report.starts_with("start-up")));
}

#[test]
fn daily_schedule_is_no_anomaly_unless_it_changes() {
    // A job calls the second endpoint for two hours, and slows `cart` down.
    let reports = |second_day: Conditions| {
        let first_day = Conditions { work_ms: 60.0, ..USUAL };
        let scenario = |minute: u64, _: &Random| match minute {
            400..520 => first_day,
            1842..1963 => second_day,
            _ => Conditions { searches: 0.0, ..USUAL.with_traffic(0.3) },
        };
        let slices = generate(1, 150, &scenario);
        (DAY_SLICES..slices.len()).filter(|end| !diagnose(&slices[..*end]).is_empty()).count()
    };
    assert_eq!(reports(Conditions { work_ms: 70.0, ..USUAL }), 0);
    assert!(reports(Conditions { work_ms: 400.0, ..USUAL }) >= 8);
}

#[test]
fn nightly_job_may_end_earlier_or_later_than_on_the_previous_day() {
    for end in [1940, 1960, 1969, 1980] {
        let scenario = |minute: u64, _: &Random| {
            let is_running = (400..520).contains(&minute) || (1840..end).contains(&minute);
            Conditions { searches: if is_running { 15.0 } else { 0.0 }, ..USUAL.with_traffic(0.3) }
        };
        let slices = generate(1, 140, &scenario);
        let reports = |ends: Range<usize>| ends.filter(|end| !diagnose(&slices[..*end]).is_empty()).count();
        assert_eq!(reports(30..70), 1, "the first night");
        assert_eq!(reports(125..140), 0, "{end}");
    }
}

#[test]
fn relapse_is_reported_although_the_last_hour_has_an_incident() {
    for fault in [Conditions { work_ms: 200.0, ..USUAL }, Conditions { failure_share: 0.5, ..USUAL }] {
        for (first, slices) in [(95..115, 10), (95..115, 11), (70..90, 10), (110..118, 12)] {
            let scenario =
                |minute, _: &Random| if first.contains(&minute) || minute >= 140 { fault } else { USUAL };
            let suspects = diagnose(&generate(1, slices, &scenario));
            assert_eq!(suspects.first().map(|of| &*of.service), Some("cart"), "{first:?}, slice {slices}");
        }
    }
}

#[test]
fn faults_are_reported_with_their_service_and_start() {
    const SLICES: u64 = 12;
    let faults = [
        (Conditions { work_ms: 200.0, ..USUAL }, "cart", EvidenceKind::LocalLatency, 6),
        (Conditions { work_ms: 35.0, ..USUAL }, "cart", EvidenceKind::LocalLatency, 10),
        (Conditions { pause_share: 0.2, ..USUAL }, "cart", EvidenceKind::LocalLatency, 10),
        (Conditions { queries: 30, ..USUAL }, "cart", EvidenceKind::RequestLatency, 6),
        (Conditions { queries: 6, ..USUAL }, "cart", EvidenceKind::RequestLatency, 10),
        (Conditions { failure_share: 0.7, ..USUAL }, "cart", EvidenceKind::Failures, 6),
        (Conditions { queries: 0, ..USUAL }, "cart", EvidenceKind::MissingCalls, 14),
        (Conditions { searches: 0.0, ..USUAL }, "web", EvidenceKind::MissingRequests, 12),
        (Conditions { orders: 0.0, ..USUAL }, "web", EvidenceKind::MissingRequests, 8),
        (USUAL.with_traffic(0.0), "web", EvidenceKind::MissingSpans, 8),
    ];
    let mut misses = Vec::new();
    for ((fault, service, kind, first_age_minutes), seed) in faults.into_iter().zip(1..) {
        for age_minutes in [first_age_minutes, 22, 40, 95] {
            let onset = SLICES * SLICE_MINUTES - age_minutes;
            let suspects =
                diagnose(&generate(seed, SLICES, &|minute, _| if minute < onset { USUAL } else { fault }));
            let is_planted = |of: &Evidence| {
                let is_on_time = |start: u64| start.abs_diff(time_of(onset)) <= MINUTE_NANOS;
                of.kind == kind && of.start_unix_nano.is_some_and(is_on_time)
            };
            let first = suspects.first().filter(|first| first.service == service);
            if !first.is_some_and(|first| first.evidence.iter().any(is_planted)) {
                misses.push(format!(
                    "{kind:?} since {}, for {age_minutes} minutes: {suspects:?}",
                    time_of(onset)
                ));
            }
        }
    }
    assert!(misses.is_empty(), "{}", misses.join("\n"));
}

#[test]
fn failures_that_were_already_frequent_can_become_an_anomaly() {
    for (before, after) in [(0.1, 0.4), (0.3, 1.0), (0.7, 1.0)] {
        let scenario = |minute: u64, _: &Random| {
            let failure_share = if minute < 65 { before } else { after };
            Conditions { failure_share, ..USUAL.with_traffic(2.0) }
        };
        let evidence = diagnose(&generate(1, 5, &scenario)).into_iter().flat_map(|suspect| suspect.evidence);
        let kinds = Vec::from_iter(evidence.filter(|of| of.is_anomaly).map(|of| of.kind));
        assert!(kinds.contains(&EvidenceKind::Failures), "{before} to {after}");
    }
}

#[test]
fn small_baseline_cannot_show_that_failures_are_new() {
    let with_baseline = |orders: f64| {
        let scenario = |minute: u64, _: &Random| {
            if minute < SLICE_MINUTES {
                Conditions { orders, failure_share: 0.0, ..USUAL }
            } else {
                Conditions { orders: 60.0, ..USUAL }
            }
        };
        diagnose(&generate(1, 2, &scenario)).len()
    };
    assert_eq!([4.0, 100.0].map(with_baseline), [0, 1]);
}
