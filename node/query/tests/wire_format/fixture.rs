//! A store with the [`rows`], and with the service statistics and rollups that a front derives from them.

use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::batch::{Batch, PartRows};
use oteld_columnar::model::{RequestId, Resolution, Rows, Shard, Signal, Tenant, Window};
use oteld_columnar::scan::ScanBudget;
use oteld_env::{Env, Random};
use oteld_query::analysis::admission::AdmittedNames;
use oteld_query::analysis::statistics::Minute;
use oteld_query::analysis::statistics::checkpoints::{Checkpoint, Checkpoints};
use oteld_query::analysis::statistics::compute::ComputeRequest;
use oteld_query::analysis::statistics::fingerprints::FingerprintsRequest;
use oteld_query::promql::rollup::{BuildRequest, CoverageRequest, Day, rollup_tenant};
use oteld_query::{LeafContext, LeafReply, LeafRequest, Limits, QueryError, Request};
use oteld_store::{Store, StoreOptions};

use crate::rows::{self, TIME};

pub(crate) const SHARD: Shard = Shard(0);

pub(crate) struct Fixture {
    store: Store,
    last_request: RequestId,
    _dir: tempfile::TempDir,
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        // Replies contain replica ids and write times, which must be the same in every run. The offset holds the clock at 0.
        let env = Env { random: Random::from_seed(1), ..Env::real() };
        env.clock.set_offset_nanos(i64::MIN);
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            dir: dir.path().to_owned(),
            min_free_bytes: 0,
            background: false,
            full_compaction_after: Duration::ZERO,
            ..StoreOptions::default()
        };
        let store = Store::open(env, options).await.unwrap();
        let mut fixture = Fixture { store, last_request: RequestId(0), _dir: dir };
        for rows in [rows::metrics(), rows::logs(), rows::spans()] {
            fixture.append(Tenant::default(), rows).await;
        }
        // Rollups come first, so that they do not include the many series of the statistics.
        fixture.add_rollups().await;
        fixture.add_statistics().await;
        // Only compacted segments count towards size limits.
        fixture.store.compact().await.unwrap();
        fixture
    }

    async fn add_rollups(&mut self) {
        let owner = Tenant::default();
        let resolution = Resolution::Hour;
        let blocks = self.reply(&build_request());
        let mut rows = self.reply(&coverage_request()).checkpoint_rows(&owner, resolution, day(), &blocks, 1);
        rows.extend(blocks.rows(&owner, resolution).map(|(row, _)| row));
        self.append(rollup_tenant(&owner, resolution), Rows::Metrics(rows)).await;
    }

    async fn add_statistics(&mut self) {
        let tenant = Tenant::default();
        let signal = Signal::Traces;
        let fingerprints = self.reply(&FingerprintsRequest { signal, time_unix_nano: TIME });
        let request = compute_request();
        let aggregates = self.reply(&request);
        let minutes = Vec::from_iter(request.minutes);
        let mut checkpoints = Checkpoints::of_minutes(
            &minutes,
            &fingerprints,
            &aggregates.clone().into_first_update().counts(),
            TIME.end,
        );
        checkpoints.windows.insert(window(), Checkpoint::of_window(TIME.end, Some(minutes.len())));
        let mut rows = checkpoints.to_rows(&tenant, signal);
        rows.extend(aggregates.into_first_update().into_rows(&tenant));
        self.append(tenant, Rows::Metrics(rows)).await;
    }

    /// Writes a segment, because requests for sizes and rollup coverage do not count the rows of memtables.
    async fn append(&mut self, tenant: Tenant, rows: Rows) {
        self.last_request.0 += 1;
        let signal = rows.signal();
        let part = PartRows { request: self.last_request, digest: 1, tenant, shard: SHARD, epoch: 0, rows };
        self.store.append(&Batch::encode(signal, vec![part]), &[0]).await.unwrap();
        self.store.flush().await.unwrap();
    }

    pub(crate) fn execute(&self, request: &LeafRequest, limits: &Limits) -> Result<LeafReply, QueryError> {
        let context = LeafContext {
            scan: &self.store.pin(),
            tenant: Tenant::default(),
            shards: Arc::new([SHARD].into()),
            budget: &ScanBudget::unlimited(),
            limits,
        };
        oteld_query::leaf(&context, request)
    }

    /// Same as [`Fixture::execute`], with the default limits and a typed reply.
    pub(crate) fn reply<R: Request>(&self, request: &R) -> R::Reply {
        let reply = self.execute(&request.clone().into(), &Limits::default()).unwrap();
        R::replies(vec![reply]).unwrap().remove(0)
    }
}

/// Returns the window of all rows.
pub(crate) fn window() -> Window {
    Window::of(TIME.start)
}

/// Returns the day of all rows.
pub(crate) fn day() -> Day {
    Day::of(window())
}

pub(crate) fn build_request() -> BuildRequest {
    let resolutions = vec![Resolution::Hour];
    BuildRequest {
        windows: day().windows(),
        shard: SHARD,
        slice: 0,
        slices: 1,
        resolutions,
        births: Default::default(),
    }
}

pub(crate) fn coverage_request() -> CoverageRequest {
    CoverageRequest { days: day()..Day(day().0 + 1), resolutions: Resolution::ALL.into() }
}

/// Returns the request for the statistics of the minutes that have spans.
pub(crate) fn compute_request() -> ComputeRequest {
    let first = Minute::of(TIME.start);
    ComputeRequest {
        signal: Signal::Traces,
        minutes: [first, Minute(first.0 + 1)].into(),
        by_minute: true,
        names: AdmittedNames::default(),
        with_internal_roots: true,
    }
}
