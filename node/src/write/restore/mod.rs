//! Restores a segment from a backup or an object store into a cluster of any size, next to its existing data. Rows are
//! deduplicated by their keys.
//!
//! A (shard, tenant) group whose rows all belong to one shard here is *adopted*: the replicas install its pages as they
//! are (`docs/design/cluster.md`). Other rows go through the normal write path.

mod error;
mod resent;
mod sampled;
mod selection;
mod spool;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, header};
use oteld_api::admin::backup::{RESTORE_PATH, RestoreParameters, RestoreProgress, SEGMENT_TYPE};
use oteld_columnar::model::{Rows, Shard, Signal, Splits, Tenant};
use oteld_env::Env;
use oteld_ingest::route::{equivalent_shard, route_restored};
use oteld_store::segment::{Group, PageInfo, Segment, SegmentError};
use oteld_types::ReplicaId;
use oteld_types::internal_tenant::owner_of;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster_view::ClusterView;
use crate::peers::connections::Peers;
use crate::read::leaf_client::ReadState;
use crate::write::deleted::{Coverage, remove_deleted};
use crate::write::request::{Ingest, Restored, WriteError, WriteRequest};
use error::{Refusal, RestoreError};
use selection::Selection;
use spool::SpooledSegment;

/// Maximum number of pages restored concurrently.
const PAGES_MAX: usize = 8;

/// How long a write is retried, and the backoff between attempts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Maximum time between two progress reports. They keep the connection alive, and reveal a disconnected client.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// State of the restore endpoint. Cheap to clone.
#[derive(Clone)]
pub struct Restore {
    pub env: Env,
    pub ingest: Arc<dyn Ingest>,
    /// Its queries must fail if the result is partial.
    pub read: ReadState,
    pub view: ClusterView,
    pub peers: Peers,
    /// The replicas that recently missed an upload, each with the time of the miss.
    pub stragglers: Arc<Mutex<BTreeMap<ReplicaId, Instant>>>,
    /// Temporary directory for uploaded segments. Files left by an earlier run can be deleted.
    pub dir: PathBuf,
    /// Free disk space that an upload must leave, in bytes.
    pub min_free_bytes: u64,
}

/// Builds the HTTP route that accepts segment uploads.
pub fn router(restore: Restore) -> Router {
    Router::new().route(RESTORE_PATH, post(receive)).with_state(restore)
}

async fn receive(
    State(restore): State<Restore>,
    Query(parameters): Query<RestoreParameters>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Refusal> {
    // CSRF protection: browsers cannot send this content type without a preflight.
    if headers.get(header::CONTENT_TYPE).is_none_or(|found| found != SEGMENT_TYPE) {
        return Err(Refusal::ContentType);
    }
    let selection = Selection::parse(parameters)?;
    let file = restore.spool(body).await?;
    let checksum = format!("{:016x}", file.segment.info().checksum);
    if selection.parameters.checksum.as_ref().is_some_and(|expected| *expected != checksum) {
        return Err(Refusal::WrongChecksum);
    }
    let (lines, outbound) = mpsc::channel(1);
    restore.env.tasks.spawn(restore.clone().run(file, selection, lines));
    let progress = Body::from_stream(ReceiverStream::new(outbound).map(Ok::<Bytes, io::Error>));
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], progress).into_response())
}

fn retain_times(rows: &mut Rows, times: &Range<u64>) {
    match rows {
        Rows::Metrics(rows) => rows.retain(|row| times.contains(&row.point.time_unix_nano)),
        Rows::Logs(rows) => rows.retain(|row| times.contains(&row.record.effective_time_unix_nano())),
        Rows::Traces(rows) => rows.retain(|row| times.contains(&row.span.start_time_unix_nano)),
    }
}

/// How the selected rows of a file are restored.
struct RestorePlan {
    /// The groups to adopt: their shard in this cluster and their index, sorted by that shard and by tenant.
    groups: Vec<(Shard, usize)>,
    /// The pages to decode and write as rows.
    pages: Vec<usize>,
}

impl Restore {
    /// Restores the selected rows, streaming progress to `lines` as JSON. Stops if the client disconnects.
    async fn run(self, file: Arc<SpooledSegment>, selection: Selection, lines: mpsc::Sender<Bytes>) {
        let _pin = self.view.pin_tombstones();
        let selection = Arc::new(selection);
        let unsampled = self.unsampled_tenants(&file.segment, &selection);
        let plan = {
            let restore = self.clone();
            let file = file.clone();
            let selection = selection.clone();
            move || restore.plan(&file.segment, &selection)
        };
        let RestorePlan { groups, pages } = self.env.tasks.blocking(plan).await;
        let rewrites = pages.into_iter().map(|page| self.write_page(file.clone(), page, &selection));
        let adoption = stream::once(self.adopt(&file, groups, &selection));
        let mut writes = pin!(adoption.chain(stream::iter(rewrites).buffer_unordered(PAGES_MAX)));

        let signal = file.segment.info().signal.name().to_owned();
        let mut so_far = RestoreProgress { signal, ..RestoreProgress::default() };
        loop {
            let next = timeout(PROGRESS_INTERVAL, writes.try_next()).await;
            match next.unwrap_or_else(|_| Ok(Some(RestoreProgress::default()))) {
                Ok(Some(page)) => {
                    so_far.rows += page.rows;
                    so_far.expired += page.expired;
                    so_far.deleted += page.deleted;
                    so_far.sampled_out += page.sampled_out;
                    so_far.unreadable += page.unreadable;
                }
                Ok(None) => match self.finish(&unsampled, &file.segment, &selection).await {
                    Ok(()) => so_far.done = true,
                    Err(error) => so_far.error = Some(error.to_string()),
                },
                Err(error) => so_far.error = Some(error.to_string()),
            }
            let mut line = serde_json::to_vec(&so_far).expect("restore progress is serializable");
            line.push(b'\n');
            if lines.send(line.into()).await.is_err() || so_far.done || so_far.error.is_some() {
                return;
            }
        }
    }

    /// Returns the tenants with selected spans in a segment whose window has not been tail sampled here.
    fn unsampled_tenants(&self, segment: &Segment, selection: &Selection) -> BTreeSet<Tenant> {
        let info = segment.info();
        if info.signal != Signal::Traces {
            return BTreeSet::new();
        }
        let mut owners =
            BTreeSet::from_iter(selection.tenants(segment).map(|of| Tenant::new(owner_of(&of.0))));
        owners.retain(|owner| info.min_time_unix_nano >= self.ingest.floor(owner, Signal::Traces));
        owners
    }

    /// Completes a file whose rows are written.
    async fn finish(
        &self,
        unsampled: &BTreeSet<Tenant>,
        segment: &Segment,
        selection: &Selection,
    ) -> Result<(), RestoreError> {
        for tenant in unsampled {
            self.ingest.confirm_open(tenant, segment.info().min_time_unix_nano).await?;
        }
        self.mark_resent(segment, selection).await
    }

    /// Decides which groups are adopted. Blocking.
    fn plan(&self, segment: &Segment, selection: &Selection) -> RestorePlan {
        let mut pages = selection.pages(segment);
        // Only decoding salvages the intact pages of a corrupt file.
        if segment.verify().is_err() {
            return RestorePlan { groups: Vec::new(), pages };
        }
        let mut groups = BTreeMap::new();
        for index in BTreeSet::from_iter(pages.iter().map(|page| segment.pages()[*page].group)) {
            let group = &segment.groups()[index];
            if self.is_restored_whole(segment, group, selection)
                && !self.may_have_deleted_rows(segment, group, selection)
                && let Some(splits) = self.view.splits(&group.tenant)
                && let Some(shard) = shard_of_group(segment, group, selection, &splits)
            {
                // With fewer shards than in the source, several groups can have the same destination.
                groups.entry((shard, &group.tenant)).or_insert(index);
            }
        }
        let adopted: BTreeSet<usize> = groups.values().copied().collect();
        pages.retain(|page| !adopted.contains(&segment.pages()[*page].group));
        RestorePlan { groups: groups.into_iter().map(|((shard, _), index)| (shard, index)).collect(), pages }
    }

    /// Returns whether all rows of a group are selected, unexpired, and keep their tenant.
    fn is_restored_whole(&self, segment: &Segment, group: &Group, selection: &Selection) -> bool {
        let signal = segment.info().signal;
        let times = segment.times_of(group);
        [*times.start(), *times.end()].into_iter().all(|time| {
            selection.times(&group.tenant).contains(&time)
                && time >= self.ingest.floor(&group.tenant, signal)
                && self.destination(group.tenant.clone(), signal, time) == group.tenant
        })
    }

    /// Returns false if no tombstone selects a row of a group. Blocking.
    fn may_have_deleted_rows(&self, segment: &Segment, group: &Group, selection: &Selection) -> bool {
        let state = self.view.state();
        let signal = segment.info().signal;
        group.pages.clone().any(|page| {
            let (first, last) = segment.pages()[page].time_unix_nano.clone().into_inner();
            let times = first..last.saturating_add(1);
            let coverage = Coverage::new(&state, &group.tenant, signal, times, &selection.written);
            let is_live = |rows| coverage.select(&rows, |_| true).is_ok_and(|mask| !mask.contains(&true));
            !coverage.is_empty() && !segment.page(page).is_ok_and(is_live)
        })
    }

    /// Returns the tenant that holds a row in this cluster. For a span, it depends on whether its window has been tail
    /// sampled here, regardless of the source cluster.
    fn destination(&self, source: Tenant, signal: Signal, time_unix_nano: u64) -> Tenant {
        if signal != Signal::Traces {
            return source;
        }
        let owner = Tenant::new(owner_of(&source.0));
        let is_sampled = time_unix_nano < self.ingest.floor(&owner, Signal::Traces);
        if is_sampled { owner.sampled() } else { owner }
    }

    /// Restores one segment page as one write request, and returns its row counts.
    async fn write_page(
        &self,
        file: Arc<SpooledSegment>,
        page: usize,
        selection: &Selection,
    ) -> Result<RestoreProgress, RestoreError> {
        let PageInfo { group, bytes, rows: unreadable, .. } = file.segment.pages()[page];
        let Group { shard, tenant: source, .. } = file.segment.groups()[group].clone();
        let (mut id, digest) = selection.request(&file.segment, &[page]);
        let mut rows = match self.env.tasks.blocking(move || file.segment.page(page)).await {
            Ok(rows) => rows,
            Err(SegmentError::Corrupt { .. }) => {
                return Ok(RestoreProgress { unreadable, ..Default::default() });
            }
            Err(error) => return Err(error.into()),
        };
        retain_times(&mut rows, &selection.times(&source));
        if rows.is_empty() {
            return Ok(RestoreProgress::default());
        }
        let selected = rows.len() as u64;
        let tenant = self.destination(source.clone(), rows.signal(), rows.event_time_unix_nano(0));
        // If the window was sampled since an earlier attempt, this one must not count as its duplicate.
        id.0 ^= u128::from(tenant != source) << 127;
        let floor = self.ingest.floor(&tenant, rows.signal());
        retain_times(&mut rows, &(floor..u64::MAX));
        let expired = selected - rows.len() as u64;
        let mut is_retained = None;
        if let Rows::Traces(spans) = &rows
            && tenant == source.sampled()
        {
            is_retained = self.select_retained(&source, spans).await?;
        }
        let restored = Some(Restored { split: selection.split(&tenant), shard });
        let mut request = WriteRequest {
            tenant,
            id,
            digest,
            bytes: bytes as usize,
            age: Duration::ZERO,
            restored,
            rows: rows.into(),
        };
        let sampled_out = is_retained.iter().flatten().filter(|is_retained| !**is_retained).count() as u64;
        is_retained.iter().for_each(|is_retained| request.retain(is_retained));
        let (request, deleted) =
            remove_deleted(&self.env.tasks, &*self.ingest, request, selection.written.clone()).await?;
        let counts = RestoreProgress {
            rows: request.rows.len() as u64,
            expired: expired + deleted.as_ref().map_or(0, |deleted| deleted.by_rules),
            deleted: deleted.map_or(0, |deleted| deleted.by_requests),
            sampled_out,
            ..Default::default()
        };
        self.write(request).await.map(|()| counts)
    }

    /// Writes a request, with retries.
    async fn write(&self, request: WriteRequest) -> Result<(), RestoreError> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.ingest.write(request.clone()).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Unavailable { .. }) if Instant::now() < deadline => {
                    sleep(RETRY_BACKOFF).await
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Returns the shard of this cluster to which all rows of a group belong; `None` if they belong to several. Unless the
/// source is known to have the same layout, this routes every row. Blocking.
fn shard_of_group(segment: &Segment, group: &Group, selection: &Selection, splits: &Splits) -> Option<Shard> {
    let source = selection.split(&group.tenant);
    equivalent_shard(source, group.shard, splits.at(segment.info().min_time_unix_nano)).or_else(|| {
        let mut shards = BTreeSet::new();
        for page in group.pages.clone() {
            let keys = segment.page_keys(page).ok()?.into();
            shards.extend(route_restored(&group.tenant, source, group.shard, splits, keys).into_keys());
            if shards.len() > 1 {
                return None;
            }
        }
        shards.pop_first()
    })
}
