//! Generates log records and spans that are regular enough for templates, split attributes and skip indexes.

use oteld_columnar::column::canonical::{attributes_bytes, row_bytes};
use oteld_columnar::model::{AnyValue, Attributes, LogRow, Rows, Signal, SpanRow, Stream, Tenant, Window};
use oteld_columnar::scan::{ColumnBatch, Projection};
use oteld_env::Random;

use crate::world::{Request, START, World};

/// A log record or span.
#[derive(Clone, Debug)]
pub(crate) enum Row {
    Log(LogRow),
    Span(SpanRow),
}

impl Row {
    pub(crate) fn of_request(request: &Request) -> Vec<Row> {
        let rows = request.parts.iter().flat_map(|(_, rows)| match rows.clone() {
            Rows::Logs(rows) => rows.into_iter().map(Row::Log).collect(),
            Rows::Traces(rows) => rows.into_iter().map(Row::Span).collect(),
            Rows::Metrics(_) => Vec::new(),
        });
        rows.collect()
    }

    pub(crate) fn of_batch(batch: &ColumnBatch<'_>, signal: Signal, projection: &Projection<'_>) -> Vec<Row> {
        match signal {
            Signal::Logs => batch.logs(projection).unwrap().into_iter().map(Row::Log).collect(),
            _ => batch.spans(projection).unwrap().into_iter().map(Row::Span).collect(),
        }
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        match self {
            Row::Log(row) => row_bytes(row),
            Row::Span(row) => row_bytes(row),
        }
    }

    pub(crate) fn time(&self) -> u64 {
        match self {
            Row::Log(row) => row.record.effective_time_unix_nano(),
            Row::Span(row) => row.span.start_time_unix_nano,
        }
    }

    pub(crate) fn stream(&self) -> &Stream {
        match self {
            Row::Log(row) => &row.stream,
            Row::Span(row) => &row.stream,
        }
    }

    pub(crate) fn attributes(&self) -> &Attributes {
        match self {
            Row::Log(row) => &row.record.attributes,
            Row::Span(row) => &row.span.attributes,
        }
    }

    pub(crate) fn trace_id(&self) -> [u8; 16] {
        match self {
            Row::Log(row) => row.record.trace_id,
            Row::Span(row) => row.span.trace_id,
        }
    }
}

/// The kind of log bodies, which determines their encoding.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Bodies {
    Mixed,
    Templated,
    Repeated,
    Plain,
}

/// Creates a world that accepts large requests.
pub(crate) fn world(seed: u64) -> World {
    let mut world = World::new(seed);
    world.options.memtable_bytes_max = 64 << 20;
    world.options.wal_file_bytes = 4 << 20;
    world
}

pub(crate) fn pick<'a, T>(random: &Random, items: &'a [T]) -> &'a T {
    &items[random.in_range(0..items.len() as u64) as usize]
}

/// Returns a random substring of `text`, regardless of token boundaries.
pub(crate) fn substring(random: &Random, text: &str) -> String {
    let start = random.in_range(0..text.chars().count() as u64 + 1) as usize;
    text.chars().skip(start).take(*pick(random, &[1, 3, 4, 6, 9, 20, 200])).collect()
}

/// Returns the canonical bytes of a value, so that NaNs compare equal.
pub(crate) fn bits(value: &AnyValue) -> Vec<u8> {
    attributes_bytes(&[("", value.clone())].into_iter().collect())
}

/// Generates a request of the default tenant in one window. Event times are unique and identify the rows.
pub(crate) fn request(random: &Random, signal: Signal, count: usize, bodies: Bodies) -> Request {
    let mut request = Request::sample(random, signal, count, START..START + Window::NANOS);
    request.tenant = Tenant::default();
    for (shard, rows) in &mut request.parts {
        match rows {
            Rows::Logs(rows) => {
                for LogRow { record, .. } in rows {
                    record.attributes.0.extend(attributes(random, shard.0).0);
                    record.severity_number = record.severity_number % 4 + 8 * shard.0 as u8;
                    if let Some(body) = body(random, bodies) {
                        record.body = body.into();
                    }
                }
            }
            Rows::Traces(rows) => {
                let mut previous = rows[0].span.clone();
                for SpanRow { span, .. } in rows {
                    span.attributes.0.extend(attributes(random, shard.0).0);
                    if let Some(event) = span.events.first_mut() {
                        event.attributes.0.extend(attributes(random, shard.0).0);
                    }
                    if shard.0 > 0 {
                        span.end_time_unix_nano = span.start_time_unix_nano + random.in_range(0..3) + 1000;
                    }
                    if random.in_range(0..2) == 0 {
                        (span.trace_id, span.parent_span_id) = (previous.trace_id, previous.span_id);
                    }
                    (previous.trace_id, previous.span_id) = (span.trace_id, span.span_id);
                }
            }
            Rows::Metrics(_) => unreachable!(),
        }
    }
    request
}

/// Generates attributes with one type per key. Their ranges differ between shards, and hence between pages.
fn attributes(random: &Random, shard: u32) -> Attributes {
    let integers = [[i64::MIN, i64::MIN + 1], [(1 << 53) + 1, (1 << 53) + 3], [i64::MAX - 1, i64::MAX]];
    let doubles = [[f64::NAN, -0.0], [1e300, f64::INFINITY], [-1e19, -0.5]];
    let pairs: [(&str, AnyValue); 6] = [
        ("session", format!("{:032x}", random.next_u128()).into()),
        ("status", (i64::from(shard) * 100 + random.in_range(0..3) as i64).into()),
        ("ratio", (f64::from(shard) - *pick(random, &[0.25, 0.75])).into()),
        ("integer", (*pick(random, &integers[shard as usize])).into()),
        ("double", (*pick(random, &doubles[shard as usize])).into()),
        ("cached", (random.in_range(0..2) == 0).into()),
    ];
    pairs.into_iter().take(random.in_range(2..8) as usize).collect()
}

fn body(random: &Random, bodies: Bodies) -> Option<String> {
    let word = pick(random, &["", "Größe überschritten", "CONNECTION refused", "接続できません"]);
    let letters: Vec<char> = "abcdefXYZ0189éÉ語-._ /".chars().collect();
    Some(match bodies {
        Bodies::Mixed => return None,
        Bodies::Templated => {
            format!("{word} from 10.0.{}.7 id={:016x}", random.in_range(0..256), random.next_u64())
        }
        Bodies::Repeated => (*word).to_owned(),
        Bodies::Plain => (0..random.in_range(0..140)).map(|_| pick(random, &letters)).collect(),
    })
}
