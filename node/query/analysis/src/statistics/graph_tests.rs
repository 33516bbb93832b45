//! Tests the edges of the service graph to databases, brokers, outside hosts and linked consumers.

use std::collections::BTreeSet;

use oteld_columnar::model::{Rows, Shard, Signal, Span, SpanLink, SpanRow, Tenant};
use oteld_columnar::scan::Scan;
use oteld_env::Random;
use oteld_query_testing::{SHARDS, START, TestStore, pick};
use proptest::prelude::*;

use super::super::admission::{AdmittedNames, OVERFLOW, SERVICE_NAMES_MAX};
use super::super::tests::{in_memory, run, stream};
use super::super::trace::{KIND_CLIENT, KIND_CONSUMER, KIND_PRODUCER, KIND_SERVER};
use super::compute::ComputeRequest;
use super::fingerprints::FingerprintsRequest;
use super::links::{LINKS_MAX, LinkedCallsRequest, Links, LinksRequest};
use super::series::StoredRequest;
use super::summary::{Edge, Summary};
use super::tests::{compute_within_limits, fingerprint_uncached};
use super::*;
use super::{compute, links, series};

/// Returns the span `id` of a trace. It starts `id` seconds after [`START`].
fn span(
    service: &str,
    kind: u8,
    (trace, id, parent): (u64, u64, u64),
    attributes: &[(&str, &str)],
) -> SpanRow {
    let span = Span {
        trace_id: u128::from(trace).to_be_bytes(),
        span_id: id.to_be_bytes(),
        parent_span_id: parent.to_be_bytes(),
        name: "x".into(),
        kind,
        start_time_unix_nano: START + id * SECOND_NANOS,
        end_time_unix_nano: START + id * SECOND_NANOS + 1000,
        attributes: attributes.iter().copied().collect(),
        ..Span::default()
    };
    SpanRow { stream: stream(service), span }
}

fn failed(mut row: SpanRow) -> SpanRow {
    row.span.status_code = Span::STATUS_ERROR;
    row
}

fn linked(mut row: SpanRow, targets: impl IntoIterator<Item = (u64, u64)>) -> SpanRow {
    let link = |(trace, id): (u64, u64)| SpanLink {
        trace_id: u128::from(trace).to_be_bytes(),
        span_id: id.to_be_bytes(),
        ..SpanLink::default()
    };
    row.span.links = targets.into_iter().map(link).collect();
    row
}

fn request() -> ComputeRequest {
    let minutes = (0..3).map(|minute| Minute::of(START + minute * Minute::NANOS)).collect();
    ComputeRequest {
        signal: Signal::Traces,
        minutes,
        by_minute: true,
        names: AdmittedNames::default(),
        with_internal_roots: true,
    }
}

/// Runs the rounds of a front.
fn compute(leaves: &[&dyn Scan]) -> Aggregates {
    compute_minutes(leaves, request().minutes)
}

fn compute_minutes(leaves: &[&dyn Scan], minutes: BTreeSet<Minute>) -> Aggregates {
    let request = || ComputeRequest { minutes: minutes.clone(), ..request() };
    let mut aggregates =
        Merge::merge_all(leaves.iter().map(|leaf| run(*leaf, compute::leaf, request())).collect());
    let links = Links::merge_all(
        leaves.iter().map(|leaf| run(*leaf, links::links, LinksRequest(request()))).collect(),
    );
    if !aggregates.has_messages() {
        return aggregates;
    }
    for leaf in leaves {
        aggregates.merge(run(
            *leaf,
            links::linked_calls,
            LinkedCallsRequest { compute: request(), links: links.clone() },
        ));
    }
    aggregates
}

fn edges(aggregates: &Aggregates) -> Vec<String> {
    let describe = |(Edge { client, server, connection_type, virtual_node }, (calls, failed))| {
        format!("{client}>{server} {connection_type}/{virtual_node} {calls} {failed}")
    };
    Summary::of(aggregates).dependencies.into_iter().map(describe).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_and_consumers_have_edges_wherever_their_spans_are_stored() {
    let postgres =
        [("db.system.name", "postgresql"), ("db.namespace", "stock"), ("server.address", "pg-main")];
    let kafka = [("messaging.system", "kafka")];
    let client = |id, parent, attributes: &[_]| span("shop", KIND_CLIENT, (1, id, parent), attributes);
    let rows = vec![
        span("shop", KIND_SERVER, (1, 1, 0), &[("server.address", "shop.example")]),
        client(2, 1, &postgres),
        failed(client(3, 1, &postgres)),
        // The driver's request within a query.
        client(4, 3, &[("server.address", "pg-main")]),
        client(5, 1, &[("db.system", "redis"), ("db.namespace", "0")]),
        client(6, 1, &[("db.system", "h2"), ("db.name", "orders")]),
        failed(client(7, 1, &[("http.url", "https://key@api.example.com/v1/1")])),
        client(8, 1, &[("gen_ai.provider.name", "openai")]),
        // A step of that call.
        span("shop", 1, (1, 14, 8), &[]),
        client(9, 1, &[]),
        // This callee sends spans.
        client(10, 1, &[("server.address", "10.0.0.1")]),
        span("cart", KIND_SERVER, (1, 11, 10), &[]),
        span("shop", KIND_PRODUCER, (1, 12, 1), &kafka),
        linked(span("mail", KIND_CONSUMER, (1, 13, 12), &kafka), [(1, 12)]),
        span("cart", KIND_PRODUCER, (2, 1, 0), &[]),
        failed(linked(span("billing", KIND_CONSUMER, (3, 20, 0), &kafka), [(1, 12), (2, 1), (9, 9)])),
        // The same messages again.
        linked(span("billing", KIND_CONSUMER, (3, 21, 20), &[]), [(1, 12), (1, 12), (2, 1)]),
        // Out of the reach of a span that is no producer, and within the producer's own service.
        linked(span("late", KIND_CONSUMER, (4, 80, 0), &[]), [(1, 9)]),
        linked(span("shop", KIND_CONSUMER, (5, 20, 0), &[]), [(1, 12)]),
    ];
    let expected = [
        "cart>billing messaging_system/ 1 1",
        "kafka>billing messaging_system/client 1 1",
        "shop>api.example.com virtual_node/server 1 1",
        "shop>billing messaging_system/ 1 1",
        "shop>cart / 1 0",
        "shop>kafka messaging_system/server 1 0",
        "shop>mail messaging_system/ 1 0",
        "shop>openai virtual_node/server 1 0",
        "shop>orders database/server 1 0",
        "shop>pg-main database/server 2 1",
        "shop>redis database/server 1 0",
        "user>shop virtual_node/client 1 0",
    ];
    let (first, others): (Vec<_>, Vec<_>) = rows.iter().cloned().partition(|row| row.span.trace_id[15] == 1);
    let aggregates = compute(&[&in_memory([Rows::Traces(first)]), &in_memory([Rows::Traces(others)])]);
    assert_eq!(edges(&aggregates), expected);

    let points =
        in_memory([Rows::Metrics(aggregates.into_first_update().into_rows(&Tenant::default()).collect())]);
    let minutes = Minute::of(START)..Minute::of(START + 3 * Minute::NANOS);
    let stored = StoredRequest {
        signal: Signal::Traces,
        minutes,
        except: BTreeSet::new(),
        rolled_up: None,
        only_calls: false,
    };
    assert_eq!(edges(&run(&points, series::leaf, stored).0), expected);

    // The test store duplicates rows, and splits traces between segments.
    for seed in 0..4 {
        let parts = rows.iter().map(|row| {
            (Shard(SHARDS - 1 - u32::from(row.span.trace_id[15]) % 2), Rows::Traces(vec![row.clone()]))
        });
        let store = TestStore::new(&Random::from_seed(seed), parts).await;
        assert_eq!(edges(&compute(&[&store.store.pin()])), expected, "seed {seed}");
    }
}

#[test]
fn waiting_consumer_has_one_call_in_the_minute_of_its_message() {
    let kafka = [("messaging.system.name", "kafka")];
    for waited_seconds in [90, 3 * 3600] {
        let waiting = |mut row: SpanRow| {
            row.span.start_time_unix_nano = START + 100 * SECOND_NANOS - waited_seconds * SECOND_NANOS;
            row.span.end_time_unix_nano = START + 101 * SECOND_NANOS;
            row
        };
        let mut ended = waiting(linked(span("ended", KIND_CONSUMER, (4, 1, 0), &[]), [(1, 100)]));
        ended.span.end_time_unix_nano = START + 90 * SECOND_NANOS;
        let rows = in_memory([Rows::Traces(vec![
            span("shop", KIND_PRODUCER, (1, 100, 0), &kafka),
            span("shop", KIND_CLIENT, (1, 99, 0), &[("server.service.name", "bank")]),
            waiting(span("mail", KIND_CONSUMER, (1, 2, 100), &[])),
            waiting(linked(span("billing", KIND_CONSUMER, (3, 1, 0), &[]), [(1, 100)])),
            ended,
        ])]);
        let expected = [
            "shop>bank virtual_node/server 1 0",
            "shop>billing messaging_system/ 1 0",
            "shop>kafka messaging_system/server 1 0",
            "shop>mail messaging_system/ 1 0",
        ];
        assert_eq!(edges(&compute(&[&rows])), expected);
        let sent = Minute::of(START + 100 * SECOND_NANOS);
        assert_eq!(edges(&compute_minutes(&[&rows], [sent].into())), expected);
        assert!(edges(&compute_minutes(&[&rows], &request().minutes - &[sent].into())).is_empty());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_consumers_have_calls_even_if_their_producer_arrives_last() {
    for (lag_seconds, is_call) in [(90, true), (1800, true), (3659, true), (3660, false)] {
        let producer = vec![span("shop", KIND_PRODUCER, (1, 59, 0), &[])];
        let taken = 59 + lag_seconds;
        let consumers = vec![
            failed(span("mail", KIND_CONSUMER, (1, taken, 59), &[])),
            linked(span("billing", KIND_CONSUMER, (2, taken, 0), &[]), [(1, 59)]),
        ];
        let minute = Minute::of(START + taken * SECOND_NANOS);
        let all = [Rows::Traces(consumers.clone()), Rows::Traces(producer)];
        let store = TestStore::new(
            &Random::from_seed(lag_seconds),
            all.clone().map(|rows| (Shard(SHARDS - 1), rows)),
        )
        .await;
        let calls = ["shop>billing messaging_system/ 1 0", "shop>mail messaging_system/ 1 1"];
        for minutes in [[minute].into(), [Minute::of(START), minute].into()] {
            assert_eq!(
                edges(&compute_minutes(&[&store.store.pin()], minutes)),
                calls[..2 * usize::from(is_call)],
                "{lag_seconds} s"
            );
        }

        let request = FingerprintsRequest {
            signal: Signal::Traces,
            time_unix_nano: minute.start_unix_nano()..minute.end_unix_nano(),
        };
        let [before, after] = [in_memory([Rows::Traces(consumers)]), in_memory(all)]
            .map(|rows| run(&rows, fingerprint_uncached, request.clone()).hash(minute));
        assert!(before != after || !is_call, "{lag_seconds} s");
    }
}

proptest! {
    /// The store keeps the highest count, so only the edges to outside hosts can be too high after late spans.
    #[test]
    fn late_spans_lower_only_the_calls_to_outside_hosts(seed: u64) {
        let random = &Random::from_seed(seed);
        let mut rows = Vec::new();
        for trace in 1..=6 {
            let sent = random.in_range(1..7);
            let (kind, attribute) = pick(random, &[
                (KIND_CLIENT, ("db.system", "redis")),
                (KIND_CLIENT, ("server.address", "b")),
                (KIND_PRODUCER, ("messaging.system", "kafka")),
            ]);
            rows.push(span("a", kind, (trace, 1, 0), &[attribute]));
            rows.push(span("b", kind + 1 - 2 * u8::from(kind == KIND_CLIENT), (trace, 2, 1), &[]));
            rows.push(linked(span("c", KIND_CONSUMER, (10 + trace, random.in_range(1..90), 0), &[attribute]), [(sent, 1)]));
        }
        rows.sort_by_cached_key(|_| random.next_u64());
        let counts = |rows: &[SpanRow]| Summary::of(&compute(&[&in_memory([Rows::Traces(rows.to_vec())])])).dependencies;
        let all = counts(&rows);
        for (edge, (calls, _)) in counts(&rows[..random.in_range(1..18) as usize]) {
            prop_assert!(edge.connection_type == "virtual_node" || calls <= all[&edge].0, "{edge:?}");
        }
    }
}

#[test]
fn too_many_links_are_sampled_regardless_of_their_shards() {
    let count = 3 * LINKS_MAX as u64;
    let producers = (1..=count).map(|id| {
        let mut row = span("shop", KIND_PRODUCER, (1 + id / 64, 1, 0), &[]);
        row.span.span_id = id.to_be_bytes();
        row
    });
    let producers = in_memory([Rows::Traces(producers.collect())]);
    let consumer = |batch: u64| {
        let targets = (1..=1024).map(|index| 1024 * batch + index).map(|id| (1 + id / 64, id));
        linked(span("mail", KIND_CONSUMER, (count + batch, 2, 0), &[]), targets)
    };
    let consumers = |batches: Range<u64>| in_memory([Rows::Traces(batches.map(consumer).collect())]);
    let whole = compute(&[&producers, &consumers(0..count / 1024)]);
    assert_eq!(edges(&whole), edges(&compute(&[&consumers(0..7), &producers, &consumers(7..count / 1024)])));
    let (calls, _) = Summary::of(&whole).dependencies.into_values().next().unwrap();
    assert!(calls != count && calls.abs_diff(count) < count / 50, "{calls} of {count}");
}

#[test]
fn too_many_hosts_overflow_without_displacing_services_or_span_names() {
    let crawl =
        |id: u64| span("crawler", KIND_CLIENT, (id, 2, 0), &[("server.address", &format!("host-{id}"))]);
    let database = span("shop", KIND_CLIENT, (9999, 1, 0), &[("db.system", "redis")]);
    let leaves = [(1..800).map(crawl).collect(), (800..1600).map(crawl).chain([database]).collect()];
    let leaves = leaves.map(|rows| in_memory([Rows::Traces(rows)]));
    let first = compute_within_limits(&leaves, &Aggregates::default(), Minute::of(START));
    assert_eq!(first, compute_within_limits(&leaves, &first, Minute::of(START)));
    let Summary { services, dependencies } = Summary::of(&first);
    assert_eq!(Vec::from_iter(services.values().map(|service| service.operations.len())), [1, 1]);
    assert_eq!(dependencies.len(), SERVICE_NAMES_MAX + 1);
    assert_eq!(dependencies.values().map(|(calls, _)| calls).sum::<u64>(), 1600);
    assert!(["redis", OVERFLOW].iter().all(|name| dependencies.keys().any(|edge| edge.server == *name)));
}
