//! Runs a fixed set of leaf queries and prints their names, so that `.ci/instructions` can count the
//! instructions of each.

#![allow(clippy::unwrap_used, reason = "a tool for measuring")]

use std::sync::Arc;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::*;
use oteld_columnar::scan::ScanBudget;
use oteld_env::Env;
use oteld_query::logql::{self, QueryParameters, QueryTime};
use oteld_query::traceql::{self, SearchRequest};
use oteld_query::{LeafContext, LeafRequest, Limits, promql};
use oteld_store::scan::Pin;
use oteld_store::{Store, StoreOptions};

const START: u64 = 235_000 * Window::NANOS;
const SECOND: u64 = 1_000_000_000;
const SERVICES: u64 = 8;
const REQUESTS: u64 = 20;
/// Number of rows per write request, for each signal.
const ROWS: u64 = 500;

fn resource(service: u64) -> Arc<Resource> {
    let name = format!("service-{service}");
    let attributes = [("service.name", name.as_str()), ("service.instance.id", "i1")].into_iter().collect();
    Arc::new(Resource { attributes, ..Resource::default() })
}

fn rows(signal: Signal, request: RequestId, number: u64) -> Rows {
    let tenant = Tenant::default();
    let scope = Arc::new(Scope::default());
    let time = START + number * 15 * SECOND;
    let resources: Vec<_> = (0..SERVICES).map(resource).collect();
    let streams = resources.iter().map(|resource| {
        let id = stream_id(&tenant, resource, &scope);
        Arc::new(Stream { id, resource: resource.clone(), scope: scope.clone() })
    });
    let streams: Vec<Arc<Stream>> = streams.collect();
    let of = |row: u64| (row % SERVICES) as usize;
    let trace_id = |row: u64| u128::from((number * ROWS + row) / 4 + 1).to_be_bytes();
    let attributes = |row: u64| {
        let route = format!("/api/{}", row % 20);
        Attributes(vec![
            ("http.route".into(), AnyValue::String(route.into())),
            (
                "http.response.status_code".into(),
                AnyValue::Int(if row.is_multiple_of(50) { 500 } else { 200 }),
            ),
        ])
    };
    match signal {
        Signal::Metrics => {
            let metric = Arc::new(Metric {
                name: "requests".into(),
                unit: "".into(),
                description: "".into(),
                kind: MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative },
                metadata: Attributes::default(),
            });
            let row = |row: u64| {
                let resource = resources[of(row)].clone();
                let attributes = Attributes(vec![("n".into(), AnyValue::Int(row as i64))]);
                let id = series_id(&tenant, &resource, &scope, &metric, &attributes);
                let series =
                    Series { id, resource, scope: scope.clone(), metric: metric.clone(), attributes };
                let value = PointValue::Double((number * (row % 7)) as f64);
                let point = Point {
                    time_unix_nano: time + row,
                    start_time_unix_nano: START,
                    flags: 0,
                    value,
                    exemplars: Vec::new(),
                };
                MetricRow { series: Arc::new(series), point }
            };
            Rows::Metrics((0..ROWS).map(row).collect())
        }
        Signal::Logs => {
            let row = |row: u64| LogRow {
                stream: streams[of(row)].clone(),
                request,
                ordinal: row as u32,
                record: LogRecord {
                    time_unix_nano: time + row * 1_000_000,
                    severity_number: if row.is_multiple_of(50) { 17 } else { 9 },
                    body: AnyValue::String(
                        format!("GET /api/{} answered 200 in {} ms", row % 20, row * number % 977).into(),
                    ),
                    attributes: attributes(row),
                    trace_id: trace_id(row),
                    ..LogRecord::default()
                },
            };
            Rows::Logs((0..ROWS).map(row).collect())
        }
        Signal::Traces => {
            let row = |row: u64| SpanRow {
                stream: streams[of(row)].clone(),
                span: Span {
                    trace_id: trace_id(row),
                    span_id: (row + 1).to_be_bytes(),
                    name: "GET".into(),
                    kind: 2,
                    start_time_unix_nano: time + row * 1_000_000,
                    end_time_unix_nano: time + row * 1_000_000 + row % 97 * 1_000,
                    attributes: attributes(row),
                    ..Span::default()
                },
            };
            Rows::Traces((0..ROWS).map(row).collect())
        }
    }
}

/// Builds the measured leaf requests, in the order of [`COUNTED`].
fn requests() -> Vec<LeafRequest> {
    let limits = Limits::default();
    let end = START + (REQUESTS + 1) * 15 * SECOND;
    let millis = (end / 1_000_000) as i64;
    let prom = |query: &str| {
        let plan = promql::Plan::instant(query, millis, promql::LOOKBACK_MS, &limits).unwrap();
        LeafRequest::Samples(plan.leaf_request().unwrap())
    };
    let log = |query: &str| {
        let kind = QueryTime::Range { start_unix_nano: START, end_unix_nano: end, step_nanos: 60 * SECOND };
        let parameters = QueryParameters { kind, limit: 100, direction: Default::default() };
        match logql::plan(query, parameters, &limits).unwrap() {
            logql::Plan::Entries(request) => LeafRequest::LogEntries(request),
            logql::Plan::Metric(plan) => LeafRequest::LogSamples(plan.request().unwrap()),
        }
    };
    let trace = |query: &str| {
        let query = traceql::parse(query, 1000).unwrap();
        let request = SearchRequest {
            query,
            time_unix_nano: START..end,
            trace_duration_nanos: (0, u64::MAX),
            limit: 20,
            spans_per_trace: 3,
        };
        LeafRequest::Search(request)
    };
    vec![
        prom("sum by (job) (rate(requests_total[5m]))"),
        prom(r#"requests_total{job="service-1", n="9"}"#),
        log(r#"sum by (service_name) (count_over_time({service_name=~".+"}[1m]))"#),
        log(r#"sum(count_over_time({service_name=~".+"} |= "answered 200 in 7" [1m]))"#),
        log(r#"{service_name=~".+"} | http_route="/api/7""#),
        log(r#"{service_name=~".+"}"#),
        trace("{ span.http.response.status_code = 500 }"),
        trace("{ duration > 95us }"),
    ]
}

#[inline(never)]
fn execute(pin: &Pin, request: &LeafRequest) -> usize {
    let budget = ScanBudget::unlimited();
    let limits = Limits::default();
    let context = LeafContext {
        scan: pin,
        tenant: Tenant::default(),
        shards: Arc::new([Shard(0)].into()),
        budget: &budget,
        limits: &limits,
    };
    std::hint::black_box(oteld_query::leaf(&context, request).unwrap());
    budget.rows() as usize
}

/// Defines one function per query, so that the profiler reports each query's cost under its own name.
macro_rules! counted {
    ($($name:ident)*) => {
        mod counted {
            use super::{LeafRequest, Pin, execute};
            $(#[inline(never)]
            pub(super) fn $name(pin: &Pin, request: &LeafRequest) -> usize {
                std::hint::black_box(execute(pin, request))
            })*
        }
        const COUNTED: &[(&str, fn(&Pin, &LeafRequest) -> usize)] = &[$((stringify!($name), counted::$name)),*];
    };
}
counted! {
    metrics_rate_by_job metrics_one_series
    logs_count_by_service logs_count_of_a_phrase logs_by_an_attribute logs_newest
    spans_by_an_attribute spans_by_duration
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        dir: dir.path().to_owned(),
        min_free_bytes: 0,
        background: false,
        ..StoreOptions::default()
    };
    let store = Store::open(Env::real(), options).await.unwrap();
    for number in 0..REQUESTS {
        for signal in Signal::ALL {
            let request = RequestId(u128::from(number) * 3 + signal as u128 + 1);
            let part = PartRows {
                request,
                digest: 1,
                tenant: Tenant::default(),
                shard: Shard(0),
                epoch: 0,
                rows: rows(signal, request, number),
            };
            store.append(&Batch::encode(signal, vec![part]), &[0]).await.unwrap();
        }
    }
    store.flush().await.unwrap();
    let pin = store.pin();
    for ((name, execute_counted), request) in COUNTED.iter().zip(requests()) {
        // Warm up, so that one-time initialization is not counted.
        execute(&pin, &request);
        println!("{name}: {} rows scanned", execute_counted(&pin, &request));
    }
    drop(pin);
    store.close().await;
}
