//! A workload that writes numbered items of every signal, retries each request until it is acknowledged, and
//! verifies that every item is stored exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::process::{PATIENCE, until};
use crate::send::{Export, Front, Way, logs, metrics, now, spans};

/// Number of items per request. Items are numbered consecutively and are one millisecond apart.
const ITEMS: u64 = 5;

/// Number of concurrent writers per signal.
const WRITERS: u64 = 2;

/// One in this many requests is sent to two fronts concurrently.
const TWICE: usize = 5;

const MILLI: u64 = 1_000_000;

/// Number of spans per trace.
const TRACE_SPANS: u64 = 200;

pub(crate) struct Load {
    fronts: Vec<Front>,
    start: u64,
    acknowledged: Arc<AtomicU64>,
    retries: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    /// The writer tasks. Each returns its signal, its index and the number of items written.
    writers: JoinSet<(Signal, u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Signal {
    Metrics,
    Logs,
    Traces,
}

impl Signal {
    fn service(self, writer: u64) -> String {
        format!("load-{writer}")
    }

    /// Builds the export request whose items are numbered from `first`.
    fn export(self, start: u64, writer: u64, first: u64) -> Export {
        let numbers = first..first + ITEMS;
        let time = |n: u64| start + n * MILLI;
        let service = self.service(writer);
        match self {
            Signal::Logs => logs(&service, numbers.map(|n| (time(n), format!("item {n}")))),
            Signal::Metrics => metrics(&service, "load.item", false, numbers.map(|n| (time(n), n as f64))),
            Signal::Traces => spans(&service, trace(writer, first), numbers.map(|n| (n + 1, time(n)))),
        }
    }
}

fn trace(writer: u64, number: u64) -> u128 {
    u128::from(writer + 1) << 64 | u128::from(number / TRACE_SPANS)
}

impl Load {
    pub(crate) fn start(fronts: &[&Front]) -> Load {
        let fronts: Vec<Front> = fronts.iter().map(|front| (*front).clone()).collect();
        // Align to Prometheus's millisecond resolution, and start early enough to avoid future timestamps.
        let start = (now() / MILLI - 120_000) * MILLI;
        let mut load = Load {
            fronts,
            start,
            acknowledged: Arc::default(),
            retries: Arc::default(),
            stop: Arc::default(),
            writers: JoinSet::new(),
        };
        for signal in [Signal::Metrics, Signal::Logs, Signal::Traces] {
            for writer in 0..WRITERS {
                let fronts = load.fronts.clone();
                let acknowledged = load.acknowledged.clone();
                let retries = load.retries.clone();
                let stop = load.stop.clone();
                load.writers.spawn(async move {
                    let mut first = 0;
                    while !stop.load(Ordering::Relaxed) {
                        let export = signal.export(start, writer, first);
                        let tries = write(&fronts, &export, (writer + first / ITEMS) as usize).await;
                        retries.fetch_add(tries - 1, Ordering::Relaxed);
                        acknowledged.fetch_add(1, Ordering::Relaxed);
                        first += ITEMS;
                        // A few hundred items per second and signal ensure that a fault hits in-flight
                        // requests.
                        tokio::time::sleep(Duration::from_millis(5)).await;
                    }
                    (signal, writer, first)
                });
            }
        }
        load
    }

    /// Waits until `more` additional requests are acknowledged.
    pub(crate) async fn acknowledges(&self, more: u64, when: &str) {
        let from = self.acknowledged.load(Ordering::Relaxed);
        until(&format!("{more} acknowledgements {when}"), async || {
            let now = self.acknowledged.load(Ordering::Relaxed) - from;
            if now >= more { Ok(()) } else { Err(format!("{now}").into()) }
        })
        .await;
    }

    /// Waits until every front answers listings, aggregations and searches of the first items, completely.
    pub(crate) async fn answers(&self, when: &str) {
        let start = (self.start / MILLI / 1000).to_string();
        let end = (now() / MILLI / 1000).to_string();
        let first_lines =
            "sum by (service_name) (count_over_time({service_name=~\".+\"} |~ \"^item 0$\" [1h]))";
        let queries = [
            (
                "/prometheus/api/v1/query",
                vec![("query", "sum by (job) (rate(load_item[1h]))")],
                "/data/result",
            ),
            ("/prometheus/api/v1/series", vec![("match[]", "load_item")], "/data"),
            ("/loki/api/v1/query", vec![("query", first_lines)], "/data/result"),
            ("/loki/api/v1/label/service_name/values", vec![], "/data"),
            (
                "/tempo/api/search",
                vec![("q", "{ name = \"span 1\" }"), ("start", &start), ("end", &end)],
                "/traces",
            ),
            ("/jaeger/api/services", vec![], "/data"),
        ];
        for front in &self.fronts {
            for (path, parameters, pointer) in &queries {
                until(&format!("{path} has one result per writer {when}"), async || {
                    let body = front.ask(path, parameters).await?;
                    let results = body.pointer(pointer).and_then(|results| results.as_array()).map(Vec::len);
                    (results == Some(WRITERS as usize)).then_some(()).ok_or(body.to_string().into())
                })
                .await;
            }
        }
    }

    /// Stops the writers and asserts that queries to `front` return exactly the written items.
    pub(crate) async fn finish(self, front: &Front) {
        self.stop().await.compare(front).await;
    }

    /// Stops the writers once their in-flight requests are acknowledged.
    pub(crate) async fn stop(mut self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        let mut writers = Vec::new();
        while let Some(written) = self.writers.join_next().await {
            writers.push(written.unwrap());
        }
        let retries = self.retries.load(Ordering::Relaxed);
        assert!(retries > 0, "no request was sent again");
        println!("{} items, {retries} requests sent again", writers.iter().map(|one| one.2).sum::<u64>());
        Written { start: self.start, writers }
    }
}

/// A summary of the items written by a finished workload.
pub(crate) struct Written {
    start: u64,
    /// The signal, index and item count of each writer.
    writers: Vec<(Signal, u64, u64)>,
}

impl Written {
    /// Asserts that queries to `front` return each written item exactly once.
    pub(crate) async fn compare(&self, front: &Front) {
        for (signal, writer, items) in &self.writers {
            match signal {
                Signal::Logs => self.expect_logs(front, *writer, *items).await,
                Signal::Metrics => self.expect_metrics(front, *writer, *items).await,
                Signal::Traces => self.expect_spans(front, *writer, *items).await,
            }
        }
    }

    async fn expect_logs(&self, front: &Front, writer: u64, items: u64) {
        const PAGE: u64 = 2_000;
        for from in (0..items + PAGE).step_by(PAGE as usize) {
            let time = self.start + from * MILLI..self.start + (from + PAGE) * MILLI;
            let lines = front.lines(&Signal::Logs.service(writer), time).await.unwrap();
            let expected = (from..items.min(from + PAGE)).map(|n| (format!("item {n}"), 1));
            same("log lines", lines, expected.collect());
        }
    }

    async fn expect_metrics(&self, front: &Front, writer: u64, items: u64) {
        let selector = format!("load_item{{job=\"{}\"}}[1h]", Signal::Metrics.service(writer));
        let mut samples = BTreeMap::new();
        for (milliseconds, value) in front.samples(&selector).await.unwrap() {
            *samples.entry((milliseconds, value as u64)).or_insert(0) += 1;
        }
        let expected = (0..items).map(|n| ((self.start / MILLI + n, n), 1));
        same("samples", samples, expected.collect());
    }

    async fn expect_spans(&self, front: &Front, writer: u64, items: u64) {
        for from in (0..items).step_by(TRACE_SPANS as usize) {
            let spans = front.jaeger_spans(trace(writer, from)).await.unwrap();
            let expected = (from..items.min(from + TRACE_SPANS)).map(|n| (format!("span {}", n + 1), 1));
            same("spans", spans, expected.collect());
        }
    }
}

/// Sends `export` to the fronts in round-robin order, starting at `first`, until one acknowledges it. Some
/// requests go to two fronts concurrently to simulate a premature client timeout. Returns the number of
/// attempts.
async fn write(fronts: &[Front], export: &Export, first: usize) -> u64 {
    let deadline = Instant::now() + PATIENCE;
    let mut sent = 0;
    loop {
        let front = |number: usize| &fronts[number % fronts.len()];
        let one = front(first + sent as usize);
        sent += 1;
        let outcome = if first.is_multiple_of(TWICE) {
            sent += 1;
            let two = front(first + sent as usize);
            // Without an idempotency key, both copies of the log records would be stored.
            let (a, b) = tokio::join!(one.send_named(export), two.send_named(export));
            a.or(b)
        } else {
            one.send(export, Way::HttpProtobuf).await
        };
        let Err(error) = outcome else { return sent };
        assert!(Instant::now() < deadline, "no front acknowledged within {PATIENCE:?}: {error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn same<K: Ord + std::fmt::Debug>(what: &str, shown: BTreeMap<K, usize>, expected: BTreeMap<K, usize>) {
    let missing: Vec<&K> = expected.keys().filter(|key| !shown.contains_key(key)).collect();
    let surplus: Vec<(&K, &usize)> =
        shown.iter().filter(|(key, count)| expected.get(key) != Some(count)).collect();
    assert!(
        missing.is_empty() && surplus.is_empty(),
        "{what}: {} of {} missing, such as {:?}; {} too many, such as {:?}",
        missing.len(),
        expected.len(),
        &missing[..missing.len().min(3)],
        surplus.len(),
        &surplus[..surplus.len().min(3)],
    );
}
