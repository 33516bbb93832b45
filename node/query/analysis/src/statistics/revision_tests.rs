//! Tests that the stored statistics follow late, deleted and corrected spans, on a real store of metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_columnar::model::{MetricRow, RequestId, Rows, Series, Shard, Signal, Span, SpanRow, Tenant};
use oteld_columnar::scan::{PointProjection, Scan, ScanBudget, ScanScope, ValueRef};
use oteld_env::Random;
use oteld_query_testing::{START, TestStore, pick};

use super::super::admission::{AdmittedNames, OVERFLOW};
use super::super::peers::PEERS;
use super::super::tests::{in_memory, run, stream};
use super::checkpoints::{self, Checkpoints, CheckpointsRequest};
use super::compute::{self, ComputeRequest};
use super::fingerprints::FingerprintsRequest;
use super::revisions::{Losses, StoredPointsRequest, stored_points};
use super::test_models::TIME;
use super::tests::{count_uncached, fingerprint_uncached};
use super::{Minute, SECOND_NANOS};

const SIGNAL: Signal = Signal::Traces;
const ADDRESS: &str = "pay.internal";
const SPAN_METRICS: [&str; 3] = [
    "traces_spanmetrics_calls_total",
    "traces_spanmetrics_latency",
    "traces_spanmetrics_duration_milliseconds",
];
const CALL_METRICS: [&str; 3] = [
    "traces_service_graph_request_total",
    "traces_service_graph_request_server_seconds",
    "traces_service_graph_request_client_seconds",
];

/// The counts other than zero, by metric, by span name or server, and by minute.
type Table = BTreeMap<(String, String, Minute), u64>;

/// Returns a call of the shop, or the span of the service that receives it.
fn span(trace: u64, is_callee: bool, name: &str) -> SpanRow {
    let start_time_unix_nano = START - 2 * Minute::NANOS + trace % 4 * Minute::NANOS + trace;
    let mut span = Span {
        trace_id: u128::from(trace + 1).to_be_bytes(),
        span_id: [1; 8],
        name: name.into(),
        kind: 3,
        attributes: [("server.address", ADDRESS)].into_iter().collect(),
        start_time_unix_nano,
        end_time_unix_nano: start_time_unix_nano + SECOND_NANOS,
        ..Span::default()
    };
    if is_callee {
        span = Span { span_id: [2; 8], parent_span_id: [1; 8], kind: 2, ..span };
    }
    SpanRow { stream: stream(if is_callee { "payment" } else { "shop" }), span }
}

fn model(spans: &[SpanRow]) -> Table {
    let mut table = Table::new();
    for SpanRow { span, .. } in spans {
        let minute = Minute::of(span.start_time_unix_nano);
        for metric in SPAN_METRICS {
            *table.entry((metric.to_owned(), span.name.to_string(), minute)).or_default() += 1;
        }
        if span.kind == 3 {
            let has_callee = spans.iter().any(|of| of.span.trace_id == span.trace_id && of.span.kind == 2);
            for metric in CALL_METRICS {
                let server = if has_callee { "payment" } else { ADDRESS };
                *table.entry((metric.to_owned(), server.to_owned(), minute)).or_default() += 1;
            }
        }
    }
    table
}

/// The metrics of a tenant, and the steps of the job that writes them.
struct Metrics {
    store: TestStore,
    writes: u128,
    now_unix_nano: u64,
    lift_unix_nano: u64,
    /// The names with which the next round computes.
    names: AdmittedNames,
}

impl Metrics {
    async fn new() -> Self {
        Metrics {
            store: TestStore::empty().await,
            writes: 0,
            now_unix_nano: 1_800_000_000 * SECOND_NANOS,
            lift_unix_nano: 0,
            names: AdmittedNames::default(),
        }
    }

    async fn write(&mut self, rows: Vec<MetricRow>) {
        self.writes += 1;
        if !rows.is_empty() {
            self.store.append(RequestId(self.writes), [(Shard(0), Rows::Metrics(rows))]).await;
        }
    }

    /// Returns the points that a round would write, and the checkpoints that it would write after them.
    fn round(&mut self, spans: &[SpanRow], losses: &Losses) -> [Vec<MetricRow>; 2] {
        self.now_unix_nano += 5 * SECOND_NANOS;
        let stored = &self.store.store.pin();
        let spans = &in_memory([Rows::Traces(spans.to_vec())]);
        let mut checkpoints =
            run(stored, checkpoints::leaf, CheckpointsRequest { signal: SIGNAL, time_unix_nano: TIME });
        let request = checkpoints.counts_request(SIGNAL, &TIME);
        let counts = request.map(|request| run(stored, count_uncached, request)).unwrap_or_default();
        checkpoints.verify(&counts, &TIME);
        checkpoints.discard_exceeded(&counts, &TIME);
        for range in &losses.deleted {
            checkpoints.discard_before_lift(range, self.lift_unix_nano);
        }
        let current =
            run(spans, fingerprint_uncached, FingerprintsRequest { signal: SIGNAL, time_unix_nano: TIME });
        let minutes = checkpoints.outdated_after(losses, &current);

        let points =
            run(stored, stored_points, StoredPointsRequest { signal: SIGNAL, minutes: minutes.clone() });
        let request = ComputeRequest {
            signal: SIGNAL,
            minutes: minutes.clone(),
            by_minute: true,
            names: self.names.clone(),
            with_internal_roots: true,
        };
        let update = points.revise(run(spans, compute::leaf, request), losses);
        let checkpoints =
            Checkpoints::of_minutes(&Vec::from_iter(minutes), &current, &update.counts(), self.now_unix_nano);
        let tenant = &Tenant::default();
        [update.into_rows(tenant).collect(), checkpoints.to_rows(tenant, SIGNAL)]
    }

    /// Runs a round, and checks that the next one has nothing to do.
    async fn update(&mut self, spans: &[SpanRow], losses: &Losses) {
        let rows = self.round(spans, losses).concat();
        self.write(rows).await;
        assert_eq!(self.round(spans, losses).concat(), []);
    }

    fn table(&self) -> Table {
        let shards = Arc::new([Shard(0)].into());
        let scope = &ScanScope { tenant: Tenant::default(), shards, time_unix_nano: 0..u64::MAX };
        let mut table = Table::new();
        let select = &mut |series: &Series| !series.metric.name.starts_with("oteld_");
        let pin = self.store.store.pin();
        pin.samples(scope, &ScanBudget::unlimited(), PointProjection::Values, select, &mut |samples| {
            let labels = &samples.series.attributes;
            let subject = labels.get_str("span_name").or(labels.get_str("server")).unwrap();
            for (row, time) in samples.times_unix_nano.iter().enumerate() {
                let count = match samples.value(row) {
                    ValueRef::Int(count) => count as u64,
                    ValueRef::Histogram(histogram) => histogram.count,
                    ValueRef::ExponentialHistogram(histogram) => histogram.count,
                    other => panic!("{other:?}"),
                };
                let key = (samples.series.metric.name.to_string(), subject.to_owned(), Minute::of(time - 1));
                *table.entry(key).or_default() += count;
            }
            ControlFlow::Continue(())
        })
        .unwrap();
        table.retain(|_, count| *count > 0);
        table
    }
}

/// Sends a few spans, or deletes some. Each deletion is lifted at once, so its spans can return with other names.
fn change_spans(random: &Random, spans: &mut Vec<SpanRow>, losses: &mut Losses) {
    let name = pick(random, &["x", "y", "z"]);
    if random.in_range(0..3) == 0 {
        let start = random.in_range(START - 4 * Minute::NANOS..START + Minute::NANOS);
        let range = start..start + random.in_range(1..6 * Minute::NANOS);
        let deletes_all = random.in_range(0..3) == 0;
        spans.retain(|SpanRow { span, .. }| {
            !(range.contains(&span.start_time_unix_nano) && (deletes_all || *span.name == *name))
        });
        losses.deleted.push(range);
        return;
    }
    for _ in 0..5 {
        let new = span(random.in_range(0..8), random.in_range(0..2) == 0, name);
        if spans
            .iter()
            .all(|old| (old.span.trace_id, old.span.span_id) != (new.span.trace_id, new.span.span_id))
        {
            spans.push(new);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_statistics_follow_late_deleted_and_corrected_spans() {
    for seed in 0..24 {
        let random = &Random::from_seed(seed);
        let mut metrics = Metrics::new().await;
        let mut spans = Vec::new();
        let mut losses = Losses::default();
        for step in 0..14 {
            change_spans(random, &mut spans, &mut losses);
            metrics.lift_unix_nano = metrics.now_unix_nano;
            match random.in_range(0..10) {
                0 | 4 | 5 => continue,
                1 => {
                    // A front dies before it writes the checkpoints.
                    let [points, _] = metrics.round(&spans, &losses);
                    metrics.write(points).await;
                }
                2 => metrics.store.store.flush().await.unwrap(),
                3 => metrics.store.store.compact().await.unwrap(),
                _ => {}
            }
            metrics.update(&spans, &losses).await;
            assert_eq!(metrics.table(), model(&spans), "seed {seed}, step {step}");
            losses.deleted.clear();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_write_of_an_earlier_computation_is_repaired() {
    let mut metrics = Metrics::new().await;
    let losses = &Losses::default();
    let spans = [span(0, false, "x"), span(0, true, "y")];
    let slow = metrics.round(&spans[..1], losses).concat();
    metrics.update(&spans, losses).await;
    metrics.write(slow).await;
    assert_ne!(metrics.table(), model(&spans));
    metrics.update(&spans, losses).await;
    assert_eq!(metrics.table(), model(&spans));
}

/// Returns the names of a window that has no room beyond `names` of the shop.
fn admitted(names: &[&str]) -> AdmittedNames {
    let mut admitted = AdmittedNames::default();
    admitted.insert(PEERS, Some(ADDRESS));
    names.iter().for_each(|name| admitted.insert("shop", Some(name)));
    admitted.frozen()
}

#[tokio::test(flavor = "multi_thread")]
async fn spans_count_once_after_two_fronts_admit_different_names() {
    let losses = &Losses::default();
    for seed in 0..24 {
        let random = &Random::from_seed(seed);
        let names = ["a", "b", "c", "d", "e"];
        let mut spans = Vec::from_iter((0..40).map(|trace| span(trace, false, pick(random, &names))));
        let [first, second] = [(); 2].map(|()| [(); 2].map(|()| pick(random, &names)));
        let mut metrics = Metrics::new().await;
        metrics.names = admitted(&first);
        let slow = metrics.round(&spans, losses).concat();
        metrics.names = admitted(&second);
        metrics.update(&spans, losses).await;
        metrics.write(slow).await;

        let stored = [first, second].concat();
        metrics.names = admitted(&stored);
        metrics.update(&spans, &Losses { has_other_writer: true, ..Losses::default() }).await;
        for row in spans.iter_mut().filter(|row| !stored.contains(&&*row.span.name)) {
            row.span.name = OVERFLOW.into();
        }
        assert_eq!(metrics.table(), model(&spans), "seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn overflow_outlives_spans_that_no_request_has_deleted() {
    let spans =
        [(0, "a"), (4, "b"), (8, "c"), (12, "d"), (16, "e")].map(|(trace, name)| span(trace, false, name));
    // Beside another writer, a span with a name must be missing, or more spans than have a name.
    for (remaining, has_other_writer) in [
        (&spans[..4], false),
        (&spans[1..4], false),
        (&spans[..2], false),
        (&spans[1..4], true),
        (&spans[..2], true),
    ] {
        let mut metrics = Metrics::new().await;
        metrics.names = admitted(&["a"]);
        metrics.update(&spans, &Losses::default()).await;
        let before = metrics.table();
        metrics.update(remaining, &Losses { has_other_writer, ..Losses::default() }).await;
        assert_eq!(metrics.table(), before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_outlive_spans_that_no_request_has_deleted() {
    let spans = [span(0, true, "y"), span(0, false, "x"), span(4, false, "x")];
    let pruned = BTreeSet::from([Minute::of(spans[0].span.start_time_unix_nano)]);
    for losses in [Losses::default(), Losses { deleted: vec![TIME], pruned, ..Losses::default() }] {
        let mut metrics = Metrics::new().await;
        metrics.update(&spans, &Losses::default()).await;
        metrics.update(&spans[..2], &losses).await;
        assert_eq!(metrics.table(), model(&spans));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_outlive_their_expired_callers() {
    let mut spans = [span(2, false, "x"), span(2, true, "y")];
    spans[0].span.start_time_unix_nano = START - 1;
    let mut metrics = Metrics::new().await;
    metrics.update(&spans, &Losses::default()).await;
    let before = metrics.table();
    assert_eq!(before[&(CALL_METRICS[0].to_owned(), "payment".to_owned(), Minute::of(START))], 1);
    metrics.update(&spans[1..], &Losses { floor_unix_nano: START, ..Losses::default() }).await;
    assert_eq!(metrics.table(), before);
}
