//! Three real stores, with a model of the write quorum, of pulls and of the read barrier.

use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::identity::{series_id, stream_id};
use oteld_columnar::model::{
    LogRecord, LogRow, Metric, MetricKind, MetricRow, Point, PointValue, RequestId, Resource, Rows, Scope,
    Series, Shard, Signal, Span, SpanRow, Stream, Temporality, Tenant,
};
use oteld_columnar::scan::ScanBudget;
use oteld_env::Random;
use oteld_query_foundation::{LeafContext, Limits};
use oteld_query_testing::{TestStore, pick};
use oteld_store::{Floors, Pin, Store, StoreOptions};
use oteld_types::tombstone::{Deletion, Tombstone, Tombstones};

use super::{DELETION_MATCHER, nanos};
use crate::Request;

const COUNTER: MetricKind = MetricKind::Sum { monotonic: true, temporality: Temporality::Cumulative };
const DELTA: MetricKind = MetricKind::Sum { monotonic: true, temporality: Temporality::Delta };

const SHARDS: [Shard; 2] = [Shard(0), Shard(1)];

struct Replica {
    data: TestStore,
    /// The indexes of the batches that it has.
    held: Vec<usize>,
}

pub(super) struct Replicas {
    replicas: Vec<Replica>,
    batches: Vec<Batch>,
    tombstones: Tombstones,
    random: Random,
}

/// The snapshots that serve one query.
pub(super) struct Reader(Vec<(Shard, Pin)>);

impl Reader {
    pub(super) fn run<R: Request>(&self, request: R) -> Vec<R::Reply> {
        let leaf = |(shard, scan): &(Shard, Pin)| {
            let budget = &ScanBudget::unlimited();
            let shards = Arc::new([*shard].into());
            let context =
                LeafContext { scan, tenant: Tenant::default(), shards, budget, limits: &Limits::default() };
            request.execute(&context).unwrap()
        };
        self.0.iter().map(leaf).collect()
    }
}

impl Replicas {
    pub(super) async fn new(seed: u64) -> Self {
        let mut replicas = Vec::new();
        for _ in 0..3 {
            let options = StoreOptions {
                record_classifier: Some(oteld_logql::LEVEL_CLASSIFIER),
                deletion_matcher: Some(DELETION_MATCHER),
                ..StoreOptions::default()
            };
            replicas.push(Replica { data: TestStore::with_options(options).await, held: Vec::new() });
        }
        Replicas {
            replicas,
            batches: Vec::new(),
            tombstones: Tombstones::default(),
            random: Random::from_seed(!seed),
        }
    }

    pub(super) fn any(&self) -> &Store {
        &self.replicas[self.order()[0]].data.store
    }

    /// Returns the indexes of the replicas in a random order.
    fn order(&self) -> [usize; 3] {
        pick(&self.random, &[[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]])
    }

    /// Writes a gauge, two counters, a delta sum, a log record and a span for each minute, to so many replicas. Existing points
    /// may be superseded.
    pub(super) async fn write(
        &mut self,
        job: &str,
        minutes: impl Iterator<Item = i64> + Clone,
        copies: usize,
    ) {
        let request = RequestId(self.random.next_u128());
        let shard = SHARDS[usize::from(job == "b")];
        for rows in rows_of(&self.random, request, job, minutes) {
            let signal = rows.signal();
            let part = PartRows { request, digest: 1, tenant: Tenant::default(), shard, epoch: 0, rows };
            self.batches.push(Batch::encode(signal, vec![part]));
            for replica in &self.order()[..copies] {
                self.append(*replica, self.batches.len() - 1).await;
            }
        }
    }

    async fn append(&mut self, replica: usize, batch: usize) {
        let Replica { data, held } = &mut self.replicas[replica];
        if !held.contains(&batch) {
            data.store.append(&self.batches[batch], &[0]).await.unwrap();
            held.push(batch);
        }
    }

    async fn pull(&mut self, replica: usize, peer: usize) {
        for batch in self.replicas[peer].held.clone() {
            self.append(replica, batch).await;
        }
        let [store, peer] = [replica, peer].map(|index| &self.replicas[index].data.store);
        store
            .advance_cursor(peer.replica(), &SHARDS.map(|shard| (shard, 0)).into(), peer.published())
            .await
            .unwrap();
    }

    pub(super) async fn pull_any(&mut self) {
        let [replica, peer, _] = self.order();
        self.pull(replica, peer).await;
    }

    /// Lets every replica catch up with the others, as they do within a few seconds.
    pub(super) async fn synchronize(&mut self) {
        for (replica, peer) in [(0, 1), (0, 2), (1, 0), (2, 0), (0, 1), (0, 2), (1, 2), (2, 1)] {
            self.pull(replica, peer).await;
        }
    }

    /// Chooses a replica for each shard, and passes its read barrier with one peer. The third replica keeps lagging.
    pub(super) async fn reader(&mut self) -> Reader {
        let mut pins = Vec::new();
        for shard in SHARDS {
            let [replica, peer, _] = self.order();
            self.pull(replica, peer).await;
            pins.push((shard, self.replicas[replica].data.store.pin()));
            self.pull(peer, replica).await;
        }
        Reader(pins)
    }

    /// Deletes the rows of a job in all signals.
    pub(super) async fn delete(&mut self, job: &str, minutes: Range<i64>) {
        for (signal, query) in [
            (Signal::Metrics, format!(r#"{{job="{job}"}}"#)),
            (Signal::Logs, format!(r#"{{service_name="{job}"}}"#)),
            (Signal::Traces, format!(r#"{{ resource.service.name = "{job}" }}"#)),
        ] {
            self.tombstones.version.revision += 1;
            let tenant = Tenant::default().0.to_string();
            let time_unix_nano = nanos(minutes.start)..nanos(minutes.end);
            let deletion = Deletion { tenant, signal, query, time_unix_nano, ..Deletion::default() };
            self.tombstones.list.push(Tombstone {
                id: self.tombstones.version.revision,
                deletion,
                ..Tombstone::default()
            });
        }
        for replica in &self.replicas {
            replica.data.store.apply_tombstones(&self.tombstones).await.unwrap();
        }
    }

    /// Raises the retention floor of all signals to a minute.
    pub(super) async fn expire(&self, minute: i64) {
        for replica in &self.replicas {
            let everyone = Signal::ALL.map(|signal| (signal, nanos(minute))).into();
            let floors = Floors { everyone, version: minute as u64, ..Floors::default() };
            replica.data.store.raise_floors(floors).await.unwrap();
        }
    }
}

fn rows_of(
    random: &Random,
    request: RequestId,
    job: &str,
    minutes: impl Iterator<Item = i64> + Clone,
) -> [Rows; 3] {
    let tenant = Tenant::default();
    let resource = Arc::new(Resource {
        attributes: [("service.name", job)].into_iter().collect(),
        ..Resource::default()
    });
    let scope = Arc::new(Scope::default());
    let mut points = Vec::new();
    for (name, kind) in
        [("level", MetricKind::Gauge), ("jobs", COUNTER), ("failures", COUNTER), ("events", DELTA)]
    {
        let (unit, description, metadata, attributes) = Default::default();
        let metric = Arc::new(Metric { name: name.into(), unit, description, kind, metadata });
        let id = series_id(&tenant, &resource, &scope, &metric, &attributes);
        let series =
            Arc::new(Series { id, resource: resource.clone(), scope: scope.clone(), metric, attributes });
        // This counter appears long after its start time.
        let exported = minutes.clone().filter(|minute| name != "failures" || minute % 100 >= 50);
        points.extend(exported.map(|minute| {
            let point = Point {
                time_unix_nano: nanos(minute),
                start_time_unix_nano: nanos(minute - minute % 100) - 1_000_000_000,
                flags: 0,
                value: PointValue::Int(random.in_range(0..1000) as i64),
                exemplars: Vec::new(),
            };
            MetricRow { series: series.clone(), point }
        }));
    }
    let stream = Arc::new(Stream { id: stream_id(&tenant, &resource, &scope), resource, scope });
    let log = |(minute, ordinal)| {
        let record = LogRecord { time_unix_nano: nanos(minute), body: "line".into(), ..LogRecord::default() };
        LogRow { stream: stream.clone(), request, ordinal, record }
    };
    let span = |minute| {
        let span = Span {
            trace_id: random.next_u128().to_be_bytes(),
            span_id: random.next_u64().to_be_bytes(),
            name: format!("op{}", random.in_range(0..1 + minute as u64 % 300)).into(),
            start_time_unix_nano: nanos(minute),
            end_time_unix_nano: nanos(minute) + random.in_range(1..2_000_000_000),
            ..Span::default()
        };
        SpanRow { stream: stream.clone(), span }
    };
    let logs = minutes.clone().zip(0..).map(log).collect();
    [Rows::Metrics(points), Rows::Logs(logs), Rows::Traces(minutes.map(span).collect())]
}
