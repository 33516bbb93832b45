//! Tests that the traces that cross a change of the shard count are evaluated and sampled as a whole.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use oteld_env::Random;
use serde_json::{Value, json};

use crate::power::Alone;
use crate::process::{PATIENCE, until, until_within};
use crate::send::{Export, Front, Way, spans};
use crate::senders::{self, SECOND};

const TRACES: usize = 60;
const HOUR: u64 = 3600 * SECOND;

/// Builds span `id` of a chain: a client in `shop`, a server in `db`, and a task in `db` that fails in every other trace.
fn span(trace: usize, id: u64, start: u64) -> Export {
    let mut export = spans(if id == 1 { "shop" } else { "db" }, trace as u128 + 1, [(id, start)]);
    let Export::Traces(request) = &mut export else { unreachable!() };
    let span = &mut request.resource_spans[0].scope_spans[0].spans[0];
    span.kind = 4 - id as i32;
    if id > 1 {
        span.parent_span_id = (id - 1).to_be_bytes().to_vec();
    }
    if id == 3 && trace.is_multiple_of(2) {
        span.status.get_or_insert_default().code = 2;
    }
    export
}

/// Stores traces before, across and after a change. A server can start before its client, and a task much later.
async fn store_traces(front: &Front, change: u64) {
    let random = Random::from_seed(1);
    for trace in 0..TRACES {
        let client = change - 20 * SECOND + random.in_range(0..30 * SECOND);
        let server = client - 4 * SECOND + random.in_range(0..20 * SECOND);
        let task = server + random.in_range(0..if trace.is_multiple_of(3) { HOUR } else { SECOND });
        for (id, start) in (1..).zip([client, server, task]) {
            front.store(&span(trace, id, start), Way::HttpProtobuf).await;
        }
    }
}

/// Returns the time of the change, which is in the past.
async fn change_shard_count(alone: &Alone) -> u64 {
    let front = &alone.front;
    // A change takes a day, so it is made two days ago.
    alone.say(r#"{"do":"clock","offset_ms":-172800000}"#);
    front.expect_ctl("shards count 3", 0, &[]);
    alone.say(r#"{"do":"clock","offset_ms":0}"#);
    let layouts: Value = serde_json::from_str(&front.expect_ctl("-o json shards width", 0, &[])).unwrap();
    let change = layouts[1]["from_unix_nano"].as_u64().unwrap();
    until("the new shards are open", async || {
        front.send(&spans("probe", 999, [(1, change + 5 * HOUR)]), Way::HttpProtobuf).await
    })
    .await;
    change
}

/// The two hours on each side of a change.
struct Surroundings<'a> {
    front: &'a Front,
    change: u64,
}

impl Surroundings<'_> {
    async fn ask(&self, path: &str, parameters: &[(&str, &str)]) -> Value {
        let [start, end] =
            [self.change - 2 * HOUR, self.change + 2 * HOUR].map(|time| (time / SECOND).to_string());
        let range = [("start", start.as_str()), ("end", end.as_str())];
        self.front.ask(path, &[&range[..], parameters].concat()).await.unwrap()
    }

    async fn search(&self, query: &str) -> Vec<Value> {
        let body = self.ask("/tempo/api/search", &[("q", query), ("limit", "100")]).await;
        body["traces"].as_array().cloned().unwrap_or_default()
    }

    /// Returns the client, the server and the number of calls of each edge of the service graph.
    async fn edges(&self) -> Value {
        let body = self.ask("/api/v1/services/stats", &[]).await;
        let edges = body["dependencies"].as_array().unwrap().iter();
        edges.map(|edge| json!([edge["client"], edge["server"], edge["calls"]])).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn traces_stay_whole_across_a_change_of_the_shard_count() {
    let alone = Alone::with_settings(&["meta.shards=4", "sampling.interval=1s"]);
    let _process = alone.start().await;
    let front = &alone.front;
    let change = change_shard_count(&alone).await;
    store_traces(front, change).await;

    let around = Surroundings { front, change };
    for (query, expected) in [
        ("{ kind = client } >> { status = error }", TRACES / 2),
        ("{ status = error } << { kind = client }", TRACES / 2),
        ("{ kind = client } && { kind = internal }", TRACES),
        ("{ kind = client } !> { kind = server }", 0),
        ("{} | count() = 3", TRACES),
        ("{} | count() < 3", 0),
        ("{ kind = internal }", TRACES),
    ] {
        let traces = around.search(query).await;
        assert_eq!(traces.len(), expected, "{query}");
        assert!(traces.iter().all(|trace| trace["rootServiceName"] == "shop"), "{query}: {traces:?}");
    }
    // These traces have two roots, far from the change.
    for trace in 1000..1008 {
        for (service, id, start) in [("early", 1, change - 5 * HOUR), ("late", 2, change + 4 * HOUR)] {
            front.store(&spans(service, trace, [(id, start)]), Way::HttpProtobuf).await;
        }
    }
    for (service, middle) in [("early", change - 5 * HOUR), ("late", change + 4 * HOUR)] {
        let query = format!(r#"{{ resource.service.name = "{service}" }}"#);
        let traces = Surroundings { front, change: middle }.search(&query).await;
        let whole = traces.iter().filter(|trace| trace["durationMs"].as_u64() >= Some(9 * 3_600_000));
        assert_eq!(whole.count(), 8, "{traces:?}");
    }
    let query = r#"{ trace:rootService = "shop" } | count_over_time()"#;
    let body = around.ask("/tempo/api/metrics/query", &[("q", query)]).await;
    assert_eq!(body["series"][0]["value"].as_f64(), Some(3.0 * TRACES as f64), "{body}");
    // The report warns that its baseline is empty.
    let [start, end] = [around.change - 2 * HOUR, around.change + 2 * HOUR].map(|time| time / SECOND);
    let url = format!("{}/api/v1/anomalies?start={start}&end={end}", around.front.query);
    let report: Value = around.front.http.get(url).send().await.unwrap().json().await.unwrap();
    assert_eq!(report["window"]["traces"], TRACES, "{report}");
    let edges = json!([["shop", "db", TRACES]]);
    assert_eq!(around.edges().await, edges);

    // The cluster does not accept the leap of its clock by itself.
    front.expect_ctl("retention confirm-time --yes", 0, &[]);
    front.expect_ctl("sampling tail 0 --after 1h --yes --now", 0, &[]);
    until_within(5 * PATIENCE, "the windows are sampled", async || {
        let status = front.ask("/api/v1/admin/sampling", &[]).await?[0].take();
        let is_sampled = status["tail_until_unix_nano"].as_u64() > Some(change + 2 * HOUR);
        if is_sampled && around.search("{}").await.len() < TRACES {
            Ok(())
        } else {
            Err(status.to_string().into())
        }
    })
    .await;
    assert_eq!(around.search("{ kind = client } >> { status = error }").await.len(), TRACES / 2);
    assert_eq!(around.search("{} | count() < 3").await, Vec::<Value>::new());
    assert_eq!(around.edges().await, edges);
}

/// A span of the model. Its id is its position in its trace, from 1.
struct ModelSpan {
    name: &'static str,
    /// 0 for a root.
    parent: u64,
    start: u64,
}

/// Returns a trace whose spans are up to 20 hours apart, and that can have several roots.
fn distant_trace(random: &Random, change: u64) -> Vec<ModelSpan> {
    let span = |position| ModelSpan {
        name: ["a", "b"][random.in_range(0..2) as usize],
        parent: random.in_range(0..position),
        // No span overlaps a whole second, at which the ranges begin and end.
        start: change - 10 * HOUR + random.in_range(0..20 * 3600) * SECOND + random.in_range(1..SECOND / 2),
    };
    (1..random.in_range(2..6)).map(span).collect()
}

fn has_parent_a(trace: &[ModelSpan], span: &ModelSpan) -> bool {
    span.parent > 0 && trace[span.parent as usize - 1].name == "a"
}

/// A query through whose every span a trace is found, and the spans that it selects.
type Case = (&'static str, fn(&[ModelSpan], &ModelSpan) -> bool);

const CASES: [Case; 4] = [
    (r#"{ name = "a" } > { name = "b" }"#, |trace, span| span.name == "b" && has_parent_a(trace, span)),
    (r#"{ name = "a" } && { name = "b" }"#, |trace, span| trace.iter().any(|other| other.name != span.name)),
    (r#"{ name = "a" } !> { name = "b" }"#, |trace, span| span.name == "b" && !has_parent_a(trace, span)),
    (r#"{ name =~ "a|b" } | count() < 3"#, |trace, _| trace.len() < 3),
];

/// Returns the numbers of the newest traces that match, which count from 1.
fn model_search(
    traces: &[Vec<ModelSpan>],
    (_, selects): Case,
    time: &Range<u64>,
    limit: usize,
) -> BTreeSet<u128> {
    let matching = traces.iter().zip(1..).filter(|(trace, _)| trace.iter().any(|span| selects(trace, span)));
    let mut ranks = Vec::from_iter(matching.filter_map(|(trace, number)| {
        let latest = trace.iter().map(|span| span.start).filter(|start| time.contains(start)).max()?;
        Some((Reverse(latest), number))
    }));
    ranks.sort_unstable();
    ranks.into_iter().take(limit).map(|(_, number)| number).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_traces_and_several_roots_match_as_without_a_change() {
    let alone = Alone::with_settings(&["meta.shards=4"]);
    let _process = alone.start().await;
    let front = &alone.front;
    let change = change_shard_count(&alone).await;
    let random = Random::from_seed(2);
    let traces = Vec::from_iter((0..120).map(|_| distant_trace(&random, change)));
    let items = traces.iter().zip(1..).flat_map(|(trace, number)| {
        let spans = trace.iter().zip(1..);
        spans
            .map(move |(span, id)| senders::span((number, id, span.parent), span.name, span.start, json!({})))
    });
    senders::send(front, "traces", &[("service.name", "shop")], items.collect()).await;

    for middle in [change - 6 * HOUR, change, change + 6 * HOUR] {
        let around = Surroundings { front, change: middle };
        // The end of a search includes the second that it names.
        let searched = middle - 2 * HOUR..middle + 2 * HOUR + SECOND;
        for case @ (query, selects) in CASES {
            for limit in [3, 200] {
                let body =
                    around.ask("/tempo/api/search", &[("q", query), ("limit", &limit.to_string())]).await;
                let number =
                    |trace: &Value| u128::from_str_radix(trace["traceID"].as_str().unwrap(), 16).unwrap();
                let found = BTreeSet::from_iter(body["traces"].as_array().into_iter().flatten().map(number));
                assert_eq!(found, model_search(&traces, case, &searched, limit), "{query}, limit {limit}");
            }
            let spans = traces.iter().flat_map(|trace| trace.iter().filter(move |span| selects(trace, span)));
            let count = spans.filter(|span| span.start.abs_diff(middle) < 2 * HOUR).count();
            let body = around
                .ask("/tempo/api/metrics/query", &[("q", &format!("{query} | count_over_time()"))])
                .await;
            assert_eq!(body["series"][0]["value"].as_f64().unwrap_or(0.0), count as f64, "{query}: {body}");
        }
    }
}
