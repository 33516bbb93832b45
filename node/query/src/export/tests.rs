//! Tests that the pages of an export have each selected row once, on a real store.

use std::sync::Arc;

use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::remote_write::untyped_metric;
use oteld_columnar::model::{
    LogRecord, LogRow, MetricRow, Point, PointValue, Resource, Scope, Series, Shard, Span, SpanRow, Stream,
    Tenant,
};
use oteld_env::Random;
use oteld_query_testing::{START, TestStore, pick};

use super::*;

const SHARDS: [Shard; 4] = [Shard(1), Shard(4), Shard(7), Shard(9)];
const TIMES: Range<u64> = START + 2..START + 40 * Window::NANOS + 2;

/// Returns rows with few distinct times, in windows that are far apart. Half of them belong to the service `x`.
fn random_rows(random: &Random, signal: Signal, shard: Shard) -> Rows {
    let time = |offset| START + pick(random, &[0, 1, 40, 41]) * Window::NANOS + offset;
    let stream = |number: u64| {
        let attributes = [("service.name", ["x", "y"][number as usize % 2])].into_iter().collect();
        let resource = Arc::new(Resource { attributes, ..Resource::default() });
        let scope = Arc::<Scope>::default();
        Arc::new(Stream { id: stream_id(&Tenant::default(), &resource, &scope), resource, scope })
    };
    let record = |number: u64| {
        let record = LogRecord {
            time_unix_nano: time(number % 5),
            body: number.to_string().into(),
            ..LogRecord::default()
        };
        LogRow { stream: stream(number), request: RequestId(shard.0.into()), ordinal: number as u32, record }
    };
    let span = |number: u64| {
        let start_time_unix_nano = time(number % 5);
        // Some ids have only 64 bits, and some spans last into the next window.
        let id = u128::from(number / 4 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        let span = Span {
            trace_id: (id >> (number / 4 % 2 * 64)).to_be_bytes(),
            span_id: (number + 1 + 1000 * u64::from(shard.0)).to_be_bytes(),
            start_time_unix_nano,
            end_time_unix_nano: start_time_unix_nano + pick(random, &[1, Window::NANOS]),
            ..Span::default()
        };
        SpanRow { stream: stream(number), span }
    };
    let point = |number: u64| {
        let stream = stream(number);
        let metric = Arc::new(untyped_metric(["a", "b", "c"][number as usize % 3]));
        let attributes = [("n", i64::from(shard.0) * 100 + number as i64 % 60)].into_iter().collect();
        let id = series_id(&Tenant::default(), &stream.resource, &stream.scope, &metric, &attributes);
        let series =
            Series { id, resource: stream.resource.clone(), scope: stream.scope.clone(), metric, attributes };
        let value = PointValue::Double(number as f64);
        let point = Point {
            time_unix_nano: time(number / 60),
            start_time_unix_nano: 0,
            flags: 0,
            value,
            exemplars: Vec::new(),
        };
        MetricRow { series: Arc::new(series), point }
    };
    match signal {
        Signal::Metrics => Rows::Metrics((0..300).map(point).collect()),
        Signal::Logs => Rows::Logs((0..300).map(record).collect()),
        Signal::Traces => Rows::Traces((0..300).map(span).collect()),
    }
}

/// Formats the rows that start within [`TIMES`] and belong to `x`, or all rows.
fn describe(rows: &Rows, only_selected: bool) -> Vec<String> {
    let all: Vec<String> = match rows {
        Rows::Metrics(rows) => rows.iter().map(|row| format!("{row:?}")).collect(),
        Rows::Logs(rows) => rows.iter().map(|row| format!("{row:?}")).collect(),
        Rows::Traces(rows) => rows.iter().map(|row| format!("{row:?}")).collect(),
    };
    let is_selected = |(index, text): &(usize, String)| {
        !only_selected
            || TIMES.contains(&rows.event_time_unix_nano(*index)) && text.contains(r#"String("x")"#)
    };
    all.into_iter().enumerate().filter(is_selected).map(|(_, text)| text).collect()
}

#[tokio::test]
async fn pages_have_each_selected_row_once_despite_compactions() {
    let queries = [
        (Signal::Metrics, r#"{job="x"}"#),
        (Signal::Logs, r#"{service_name="x"}"#),
        (Signal::Traces, r#"{ resource.service.name = "x" }"#),
    ];
    for (signal, query) in queries {
        for bytes_max in [1, 5000, 1 << 30] {
            let random = Random::from_seed(bytes_max as u64);
            let chunks =
                Vec::from_iter(SHARDS.iter().map(|shard| (*shard, random_rows(&random, signal, *shard))));
            let mut expected = Vec::from_iter(chunks.iter().flat_map(|(_, rows)| describe(rows, true)));
            // Two segments and the memtable have the rows, and a third of them twice.
            let store = TestStore::empty().await;
            for (id, part) in [(1, 0), (2, 1), (3, 2), (4, 0)] {
                let of_shard = |(shard, rows): &(Shard, Rows)| {
                    (*shard, rows.clone().split([100; 3].into_iter()).remove(part))
                };
                store.append(RequestId(id), chunks.iter().map(of_shard)).await;
                if id < 3 {
                    store.store.flush().await.unwrap();
                }
            }
            let budget = || ScanBudget::unlimited();
            let mut found = Vec::new();
            let mut next = Some(Cursor::default());
            while let Some(cursor) = next {
                let cursor = cursor.to_string().parse().unwrap();
                let request = ExportRequest {
                    signal,
                    query: query.to_owned(),
                    time_unix_nano: TIMES,
                    cursor,
                    bytes_max,
                };
                let page =
                    Page::merge_all(store.on_leaves(&budget(), |context| leaf(context, &request).unwrap()));
                assert!(page.rows_bytes <= bytes_max.max(4000), "{query}: {}", page.rows_bytes);
                assert!(page.next.is_none_or(|next| next > cursor));
                found.extend(describe(&page.rows(signal, &budget()).unwrap(), false));
                next = page.next;
                if found.len() > expected.len() / 2 {
                    store.store.flush().await.unwrap();
                    store.store.compact().await.unwrap();
                }
            }
            expected.sort();
            found.sort();
            assert!(
                expected.len() > 100 && found == expected,
                "{query} in pages of {bytes_max}: {} of {}",
                found.len(),
                expected.len()
            );
        }
    }
}

#[test]
fn invalid_cursors_are_rejected() {
    for text in ["", "0-0-0", "0-0-0-0-0", "0-ffffffffff-0-0", "100000000-0-0-0", "0-0-x-0"] {
        text.parse::<Cursor>().unwrap_err();
    }
}
