//! The data and the harness of the engines' `*_cost` examples, whose instructions `.ci/instructions` counts.

use std::hint::black_box;
use std::sync::Arc;

use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::*;
use oteld_columnar::scan::ScanBudget;
use oteld_query_foundation::{LeafContext, Limits};
use oteld_store::Pin;

use crate::{Leaf, START, TestStore};

pub const SECOND: u64 = 1_000_000_000;
const SERVICES: u64 = 8;
const REQUESTS: u64 = 20;
/// A time after all rows, in Unix nanoseconds.
pub const END: u64 = START + (REQUESTS + 1) * 15 * SECOND;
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

/// A flushed store with 10,000 rows of each signal.
pub struct Benchmark {
    pin: Pin,
    _store: TestStore,
}

impl Benchmark {
    pub async fn load() -> Self {
        let store = TestStore::empty().await;
        for number in 0..REQUESTS {
            for signal in Signal::ALL {
                let request = RequestId(u128::from(number) * 3 + signal as u128 + 1);
                store.append(request, [(Shard(0), rows(signal, request, number))]).await;
            }
        }
        store.store.flush().await.unwrap();
        Benchmark { pin: store.store.pin(), _store: store }
    }

    /// Runs a request inside [`counted`], and prints its name and the number of rows that it scanned.
    pub fn measure<Q, R>(&self, name: &str, leaf: Leaf<Q, R>, request: &Q) {
        // Warm up, so that one-time initialization is not counted.
        self.execute(leaf, request);
        let rows = counted(&|| self.execute(leaf, request));
        println!("{name}: {rows} rows scanned");
    }

    fn execute<Q, R>(&self, leaf: Leaf<Q, R>, request: &Q) -> u64 {
        let budget = ScanBudget::unlimited();
        let context = LeafContext {
            scan: &self.pin,
            tenant: Tenant::default(),
            shards: Arc::new([Shard(0)].into()),
            budget: &budget,
            limits: &Limits::default(),
        };
        black_box(leaf(&context, request).unwrap());
        budget.rows()
    }
}

/// Callgrind counts the instructions of each call of this function.
#[inline(never)]
pub fn counted(query: &dyn Fn() -> u64) -> u64 {
    black_box(query())
}
