//! Simulates the shop's requests and its incident: a release of `payment` has too small a connection pool, so that
//! charges wait and time out until it is rolled back. Times are in nanoseconds since the Unix epoch unless named otherwise.

use std::collections::BTreeMap;
use std::ops::Range;

use opentelemetry_proto::tonic::logs::v1::SeverityNumber as Severity;
use opentelemetry_proto::tonic::trace::v1::span::{Event, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{Span, Status};
use oteld_env::Random;

use super::process::{Exports, MILLISECOND, Process, Release, SECOND, integer, text};
use super::topology::{Endpoint, Step, USER_REQUESTS};

const INCIDENT_SECONDS: u64 = 30 * 60;
/// Leaves a healthy baseline before each incident.
const INCIDENT_PERIOD_SECONDS: u64 = 100 * 60;
const METRICS_INTERVAL_SECONDS: u64 = 15;

const FAULTY_SERVICE: &str = "payment";
const GOOD_RELEASE: Release = Release { version: "1.4.2", pool_size: 50 };
const BAD_RELEASE: Release = Release { version: "1.5.0", pool_size: 5 };
const POOL_TIMEOUT_MS: u64 = 2000;

pub(super) struct Shop {
    random: Random,
    first_incident_second: u64,
    /// The second being simulated.
    second: u64,
    processes: BTreeMap<&'static str, Process>,
}

/// The user request that a trace belongs to.
struct Visit {
    user: String,
    /// The id of the product, cart or order.
    id: String,
}

/// The end of an operation, with its error message if it failed.
struct Outcome {
    end: u64,
    error: Option<String>,
}

impl Shop {
    pub(super) fn new(random: Random, first_incident_second: u64) -> Self {
        Shop { random, first_incident_second, second: 0, processes: BTreeMap::new() }
    }

    /// Returns the telemetry of the requests that start in `seconds`. Ranges must ascend.
    pub(super) fn simulate(&mut self, seconds: Range<u64>) -> Exports {
        let mut exports = Exports::default();
        for second in seconds {
            self.second = second;
            let release = self.release(FAULTY_SERVICE);
            if self.process(FAULTY_SERVICE).release != release {
                self.process(FAULTY_SERVICE).flush(&mut exports);
                self.processes.remove(FAULTY_SERVICE);
            }
            if second.is_multiple_of(METRICS_INTERVAL_SECONDS) {
                for process in self.processes.values_mut() {
                    process.collect_metrics(second * SECOND, &self.random);
                }
            }
            let rate = 2.0 + 0.4 * (second as f64 / 400.0).sin();
            for _ in 0..(2.0 * rate * self.uniform()).round() as u32 {
                self.visit(second * SECOND + self.random.in_range(0..SECOND));
            }
        }
        self.processes.values_mut().for_each(|process| process.flush(&mut exports));
        exports
    }

    fn release(&self, service: &str) -> Release {
        let elapsed = self.second.checked_sub(self.first_incident_second);
        let is_incident = elapsed.is_some_and(|elapsed| elapsed % INCIDENT_PERIOD_SECONDS < INCIDENT_SECONDS);
        if is_incident && service == FAULTY_SERVICE { BAD_RELEASE } else { GOOD_RELEASE }
    }

    fn process(&mut self, service: &'static str) -> &mut Process {
        let release = self.release(service);
        self.processes
            .entry(service)
            .or_insert_with(|| Process::start(service, release, self.second * SECOND, &self.random))
    }

    fn visit(&mut self, start: u64) {
        let endpoint = USER_REQUESTS[self.random.in_range(0..USER_REQUESTS.len() as u64) as usize];
        let user = format!("user-{}", self.random.in_range(100..400));
        let visit = Visit { user, id: self.random.in_range(10_000..100_000).to_string() };
        let no_parent = Span { trace_id: self.random.next_u128().to_be_bytes().into(), ..Span::default() };
        self.serve(&visit, endpoint, &no_parent, start);
    }

    fn serve(&mut self, visit: &Visit, endpoint: &Endpoint, parent: &Span, start: u64) -> Outcome {
        let Endpoint { service, name, work_ms, steps, message } = *endpoint;
        let mut span = self.child(parent, SpanKind::Server, name, start);
        let work = self.latency(work_ms);
        let mut outcome = self.run_in_order(visit, service, steps, &span, start + work / 3);
        outcome.end += work - work / 3;
        let (severity, status, message) = match &outcome.error {
            Some(error) => (Severity::Error, 503, format!("{name} failed: {error}")),
            None => (Severity::Info, 200, message.replace("{id}", &visit.id)),
        };
        let (method, route) = name.split_once(' ').expect("an endpoint's name has a method and a route");
        span.attributes = vec![
            text("http.request.method", method),
            text("http.route", route),
            integer("http.response.status_code", status),
        ];
        let process = self.process(service);
        process.record_request(&span, status, outcome.end);
        span.attributes.push(text("user.id", &visit.user));
        process.log(&span, outcome.end, severity, &message);
        self.finish(service, span, outcome)
    }

    fn run_in_order<'a>(
        &mut self,
        visit: &Visit,
        service: &'static str,
        steps: impl IntoIterator<Item = &'a Step>,
        parent: &Span,
        start: u64,
    ) -> Outcome {
        steps.into_iter().fold(Outcome { end: start, error: None }, |last, step| match last.error {
            Some(_) => last,
            None => self.run(visit, service, step, parent, last.end + self.latency(0.1)),
        })
    }

    fn run(
        &mut self,
        visit: &Visit,
        service: &'static str,
        step: &Step,
        parent: &Span,
        start: u64,
    ) -> Outcome {
        match *step {
            Step::Call(callee) => {
                let mut span = self.child(parent, SpanKind::Client, callee.name, start);
                span.attributes = vec![text("server.address", callee.service)];
                let response = self.serve(visit, callee, &span, start + self.latency(0.4));
                let error = response.error.map(|_| format!("{} is unavailable", callee.service));
                self.finish(service, span, Outcome { end: response.end + self.latency(0.4), error })
            }
            Step::Query { system, name, text: query, median_ms } => {
                let mut span = self.child(parent, SpanKind::Client, name, start);
                span.attributes = vec![text("db.system.name", system), text("db.query.text", query)];
                let is_slow = self.uniform() < 0.01;
                let end = start + self.latency(if is_slow { 15.0 * median_ms } else { median_ms });
                if is_slow {
                    let message = format!("slow query: {name} took {} ms", (end - start) / MILLISECOND);
                    self.process(service).log(&span, end, Severity::Warn, &message);
                }
                // Healthy systems have errors too.
                let error = (system == "redis" && self.uniform() < 0.004)
                    .then(|| "redis: connection reset".to_owned());
                self.finish(service, span, Outcome { end, error })
            }
            Step::AcquireConnection => self.acquire_connection(service, parent, start),
            Step::Parallel(steps) => steps.iter().fold(Outcome { end: start, error: None }, |all, step| {
                let Outcome { end, error } =
                    self.run(visit, service, step, parent, start + self.latency(0.1));
                Outcome { end: end.max(all.end), error: error.or(all.error) }
            }),
            Step::Repeat(count, step) => {
                self.run_in_order(visit, service, vec![step; count as usize], parent, start)
            }
        }
    }

    fn acquire_connection(&mut self, service: &'static str, parent: &Span, start: u64) -> Outcome {
        let mut span = self.child(parent, SpanKind::Internal, "acquire connection", start);
        let release = self.release(service);
        span.attributes = vec![integer("db.client.connection.max", release.pool_size)];
        let wait = self.latency(if release == BAD_RELEASE { 1750.0 } else { 0.2 });
        let end = start + wait.min(POOL_TIMEOUT_MS * MILLISECOND);
        let mut error = None;
        if end < start + wait {
            let message = format!(
                "connection pool exhausted: all {} connections still in use after {POOL_TIMEOUT_MS} ms",
                release.pool_size
            );
            let attributes =
                vec![text("exception.type", "PoolTimeoutError"), text("exception.message", &message)];
            span.events.push(Event {
                time_unix_nano: end,
                name: "exception".into(),
                attributes,
                ..Event::default()
            });
            error = Some(message);
        } else if wait > SECOND {
            let message = format!("waited {} ms for a database connection", wait / MILLISECOND);
            self.process(service).log(&span, end, Severity::Warn, &message);
        }
        self.finish(service, span, Outcome { end, error })
    }

    fn child(&self, parent: &Span, kind: SpanKind, name: &str, start: u64) -> Span {
        Span {
            trace_id: parent.trace_id.clone(),
            span_id: self.random.next_u64().to_be_bytes().into(),
            parent_span_id: parent.span_id.clone(),
            name: name.into(),
            kind: kind.into(),
            start_time_unix_nano: start,
            ..Span::default()
        }
    }

    fn finish(&mut self, service: &'static str, span: Span, outcome: Outcome) -> Outcome {
        let status = outcome.error.clone().map(|message| Status { message, code: StatusCode::Error.into() });
        self.process(service).spans.push(Span { end_time_unix_nano: outcome.end, status, ..span });
        outcome
    }

    /// Returns a roughly log-normal duration.
    fn latency(&self, median_ms: f64) -> u64 {
        let deviation = self.uniform() + self.uniform() + self.uniform() - 1.5;
        (median_ms * (0.7 * deviation).exp() * MILLISECOND as f64) as u64
    }

    fn uniform(&self) -> f64 {
        self.random.next_u64() as f64 / u64::MAX as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_nest_and_the_pool_times_out_only_during_incidents() {
        let mut shop = Shop::new(Random::from_seed(1), 600);
        for (minute, is_incident) in
            [(8, false), (10, true), (38, true), (40, false), (108, false), (110, true)]
        {
            let resources = shop.simulate(minute * 60..(minute + 2) * 60).traces.resource_spans;
            let spans = resources.iter().flat_map(|resource| &resource.scope_spans[0].spans);
            let spans = BTreeMap::from_iter(spans.map(|span| (&span.span_id, span)));
            for span in spans.values().filter(|span| !span.parent_span_id.is_empty()) {
                let parent = spans[&span.parent_span_id];
                assert!(parent.start_time_unix_nano < span.start_time_unix_nano);
                assert!(span.end_time_unix_nano < parent.end_time_unix_nano);
                assert!(span.status.is_none() || parent.status.is_some(), "failures propagate");
            }
            assert_eq!(spans.values().any(|span| !span.events.is_empty()), is_incident, "minute {minute}");
        }
    }
}
