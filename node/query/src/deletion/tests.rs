//! Tests which rows the queries of deletions select, on a real store.

use std::sync::Arc;

use oteld_columnar::model::tombstone::{Tombstone, TombstoneVersion, Tombstones};
use oteld_columnar::model::{LogRecord, LogRow, RequestId, Rows, Shard, Span, SpanRow};
use oteld_env::Random;
use oteld_query_testing::{SHARDS, START, TestStore, attributes, padding, pick, stream};

use super::*;

fn deletion(signal: Signal, query: &str) -> Deletion {
    let tenant = "default".to_owned();
    Deletion {
        tenant,
        signal,
        query: query.to_owned(),
        time_unix_nano: 0..START + 1000,
        ..Deletion::default()
    }
}

async fn open() -> TestStore {
    let deletion_matcher = Some(super::match_rows as _);
    TestStore::with_options(oteld_store::StoreOptions { deletion_matcher, ..Default::default() }).await
}

fn count(store: &TestStore, deletion: &Deletion) -> u64 {
    let request = PreviewRequest(deletion.clone());
    Preview::merge_all(
        store.on_leaves(&ScanBudget::unlimited(), |context| preview(context, &request).unwrap()),
    )
    .rows
}

async fn delete(store: &TestStore, deletion: &Deletion) {
    let list = vec![Tombstone { id: 1, created_unix_nano: 0, deletion: deletion.clone() }];
    let version = TombstoneVersion { revision: 1, time_unix_nano: 0 };
    store.store.apply_tombstones(&Tombstones { version, list }).await.unwrap();
}

#[test]
fn queries_are_validated_and_those_that_restrict_nothing_are_recognized() {
    use Signal::{Logs, Metrics, Traces};
    let table = [
        (Logs, r#"{service_name="shop"}"#, Some(false)),
        (Logs, r#"{service_name=~".+"} |= "secret""#, Some(false)),
        (Logs, r#"{service_name=~".+"} | json | status >= 500"#, Some(false)),
        (Logs, r#"{service_name=~".+"} | detected_level="debug""#, Some(false)),
        (Logs, r#"{service_name=~".+"}"#, Some(true)),
        (Logs, r#"{service_name!=""} |= "" |~ ".*" != "x" | json | logfmt"#, Some(true)),
        (Logs, r#"rate({service_name="shop"}[1m])"#, None),
        (Logs, r#"{service_name="shop"} |~ "(""#, None),
        (Logs, "", None),
        (Traces, r#"{ span.user = "42" || trace:id = "0af7651916cd43dd8448eb211c80319c" }"#, Some(false)),
        (Traces, "{ duration < 1ms }", Some(false)),
        (Traces, "{}", Some(true)),
        (Traces, r#"{ resource.service.name =~ ".*" && duration > 0 }"#, Some(true)),
        (Traces, "{ status = error } >> {}", None),
        (Traces, "{ traceDuration > 1s }", None),
        (Traces, "", None),
        (Metrics, "up", Some(false)),
        (Metrics, r#"{__name__=~".+", job="a"}"#, Some(false)),
        (Metrics, r#"{__name__=~".+"}"#, Some(true)),
        (Metrics, r#"latency_bucket{le="1"}"#, None),
        (Metrics, "rate(up[1m])", None),
    ];
    for (signal, query, expected) in table {
        assert_eq!(is_unrestricted(&deletion(signal, query), &Limits::default()).ok(), expected, "{query}");
    }
}

fn random_rows(random: &Random, signal: Signal, shard: u32) -> Rows {
    let keys = ["a", "n"];
    let stream = stream(random, &keys);
    let time = || START + random.in_range(0..2000);
    let record = |ordinal| {
        let body =
            pick(random, &[r#"{"status":500}"#, r#"{"status":200}"#, "token=abc failed", "Token 7"]).into();
        let mut attributes = attributes(random, &keys, 2);
        attributes.0.push(padding(random));
        let record = LogRecord { time_unix_nano: time(), body, attributes, ..LogRecord::default() };
        LogRow { stream: Arc::clone(&stream), request: RequestId(shard.into()), ordinal, record }
    };
    let span = |index: u32| {
        let start_time_unix_nano = time();
        let span = Span {
            trace_id: u128::from(shard << 8 | (index / 3)).to_be_bytes(),
            span_id: u64::from(index + 1).to_be_bytes(),
            start_time_unix_nano,
            end_time_unix_nano: start_time_unix_nano + 500,
            status_code: pick(random, &[0, 2]),
            attributes: attributes(random, &keys, 2),
            ..Span::default()
        };
        SpanRow { stream: Arc::clone(&stream), span }
    };
    match signal {
        Signal::Logs => Rows::Logs((0..30).map(record).collect()),
        _ => Rows::Traces((0..30).map(span).collect()),
    }
}

#[tokio::test]
async fn exactly_the_previewed_rows_are_deleted() {
    let queries = [
        (Signal::Logs, r#"{service_name=~"x|y"} |= "token=""#),
        (Signal::Logs, r#"{service_name=~".+"} |~ "(?i)token" != "abc""#),
        (Signal::Logs, r#"{service_name=~".+"} | json | status >= 500"#),
        (Signal::Logs, r#"{service_name=~".+"} | line_format "{{.a}}" |= "x""#),
        (Signal::Traces, "{ status = error && span.n > 0 }"),
        (Signal::Traces, r#"{ resource.service.name = "x" || span.a = span.n }"#),
    ];
    for ((signal, query), seed) in queries.into_iter().zip(0..) {
        let random = Random::from_seed(seed);
        let chunks =
            Vec::from_iter((0..SHARDS).map(|shard| (Shard(shard), random_rows(&random, signal, shard))));
        let store = open().await.fill(&random, chunks).await;
        let all = if signal == Signal::Logs { r#"{service_name=~".+"}"# } else { "{}" };
        let all = Deletion { time_unix_nano: 0..u64::MAX, ..deletion(signal, all) };
        let selected = Deletion { time_unix_nano: START + 400..START + 1500, ..deletion(signal, query) };
        let expected = count(&store, &all) - count(&store, &selected);
        assert!((1..30 * u64::from(SHARDS)).contains(&expected), "{query}");
        delete(&store, &selected).await;
        for _ in 0..2 {
            assert_eq!([&all, &selected].map(|of| count(&store, of)), [expected, 0], "{query}");
            store.store.flush().await.unwrap();
            store.store.compact().await.unwrap();
        }
    }
}

#[tokio::test]
async fn line_that_a_parser_rejects_is_not_deleted() {
    let random = Random::from_seed(1);
    let Rows::Logs(mut rows) = random_rows(&random, Signal::Logs, 0) else { unreachable!() };
    rows.truncate(2);
    for (row, body) in rows.iter_mut().zip([r#"{"status":500}"#, "not JSON"]) {
        (row.record.time_unix_nano, row.record.body) = (START, body.into());
    }
    let store = open().await;
    store.append(RequestId(1), [(Shard(0), Rows::Logs(rows))]).await;
    let of =
        |stages: &str| count(&store, &deletion(Signal::Logs, &format!(r#"{{service_name=~".+"}} {stages}"#)));
    assert_eq!([of("| json | status >= 500"), of(r#"| json | __error__ != """#), of("")], [1, 1, 2]);
}
