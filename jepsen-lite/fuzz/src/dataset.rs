//! Deterministic rows for the seeds, and for fuzzed queries to read.

use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::sample::Sample;
use oteld_columnar::model::*;
use oteld_env::Random;

pub const MINUTE_NANOS: u64 = 60_000_000_000;
/// The window of the store's golden files.
const START_UNIX_NANO: u64 = 235_000 * Window::NANOS;
pub const TIME_UNIX_NANO: Range<u64> = START_UNIX_NANO..START_UNIX_NANO + 4 * MINUTE_NANOS;

pub const LINES: [&str; 4] = [
    r#"{"level":"error","status":500,"took":"1.5s","a":{"b":[1,"\u00e9\n",null]},"_entry":"x"}"#,
    r#"level=info status=200 took=1h2ms size=1.5KiB addr=10.0.0.1 msg="größe \"x\"" flag"#,
    "10.0.0.2 ::1 [2024-01-02T03:04:05.678+01:00] \x1b[31mWARN\x1b[0m GET /a%20b 404",
    "",
];

/// Returns random rows of all value types. Metrics are named `m` and `n`, and spans form trees.
pub fn rows(signal: Signal, seed: u64, count: usize) -> Rows {
    let tenant = Tenant::default();
    let sample =
        Sample { tenant: tenant.clone(), time_unix_nano: TIME_UNIX_NANO, request: RequestId(seed.into()) };
    let mut rows = sample.rows(&Random::from_seed(seed), signal, count);
    match &mut rows {
        Rows::Metrics(rows) => {
            for row in rows {
                let Series { id, resource, scope, metric, attributes } = Arc::make_mut(&mut row.series);
                let metric = Arc::make_mut(metric);
                (metric.name, metric.unit) = (["m", "n"][id.0 as usize % 2].into(), "".into());
                *id = identity::series_id(&tenant, resource, scope, metric, attributes);
            }
        }
        Rows::Logs(_) => {}
        Rows::Traces(rows) => {
            for (SpanRow { span, .. }, index) in rows.iter_mut().zip(0_u64..) {
                let id = index % 4 + 1;
                span.trace_id = u128::from(index / 4 + 1).to_be_bytes();
                (span.span_id, span.parent_span_id) = (id.to_be_bytes(), (id / 2).to_be_bytes());
                span.attributes.0.push(("a".into(), AnyValue::Int(index as i64)));
            }
        }
    }
    rows
}

/// Returns one log record per line, in the stream `{service_name="a"}`.
pub fn log_rows(lines: &[&str]) -> Rows {
    let attributes = [("service.name", "a")].into_iter().collect();
    let resource = Arc::new(Resource { attributes, ..Resource::default() });
    let scope = Arc::default();
    let stream =
        Arc::new(Stream { id: identity::stream_id(&Tenant::default(), &resource, &scope), resource, scope });
    let row = |(line, ordinal): (&&str, u32)| {
        let time_unix_nano = START_UNIX_NANO + MINUTE_NANOS - u64::from(ordinal);
        let record = LogRecord { time_unix_nano, body: (*line).into(), ..LogRecord::default() };
        LogRow { stream: stream.clone(), request: RequestId(0), ordinal, record }
    };
    Rows::Logs(lines.iter().zip(0..).map(row).collect())
}

/// Encodes `rows` as the only part of a batch.
pub fn batch(request: u64, rows: Rows) -> Batch {
    let signal = rows.signal();
    let request = RequestId(request.into());
    let part = PartRows { request, digest: 1, tenant: Tenant::default(), shard: Shard(0), epoch: 0, rows };
    Batch::encode(signal, vec![part])
}
