//! Restores a segment from a backup or an object store by sending its rows through the normal write path. A restore
//! therefore works for any cluster size and merges with existing data; rows are deduplicated by their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, StatusCode, header};
use oteld_api::admin::ErrorBody;
use oteld_api::admin::backup::{RESTORE_PATH, RestoreParameters, RestoreProgress, SEGMENT_TYPE};
use oteld_env::Env;
use oteld_store::model::{RequestId, Rows, Shard, Signal, Split, Tenant};
use oteld_store::segment::{Group, PageInfo, Segment, SegmentError};
use oteld_types::internal_tenant::{find_floor, owner_of, sampled_tenant};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use xxhash_rust::xxh3::xxh3_128;

use crate::write::request::{Ingest, Restored, WriteError, WriteRequest};

/// Maximum number of pages restored concurrently.
const PAGES_MAX: usize = 8;

/// How long the write of a page is retried, and the backoff between attempts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The free disk space is checked each time an upload has grown by this many bytes.
const SPACE_CHECK_BYTES: u64 = 8 << 20;

/// State of the restore endpoint. Cheap to clone.
#[derive(Clone)]
pub struct Restore {
    pub env: Env,
    pub ingest: Arc<dyn Ingest>,
    /// Temporary directory for uploaded segments. Files left by an earlier run can be deleted.
    pub dir: PathBuf,
    /// Free disk space that an upload must leave, in bytes.
    pub min_free_bytes: u64,
}

/// Builds the HTTP route that accepts segment uploads.
pub fn router(restore: Restore) -> Router {
    Router::new().route(RESTORE_PATH, post(receive)).with_state(restore)
}

type Refusal = (StatusCode, String);

/// The validated [`RestoreParameters`].
struct Selection {
    parameters: RestoreParameters,
    shards: Option<BTreeSet<Shard>>,
    tenant_floors: BTreeMap<Tenant, u64>,
}

impl Selection {
    fn parse(parameters: RestoreParameters) -> Result<Self, Refusal> {
        let invalid = |what: &str| (StatusCode::BAD_REQUEST, format!("cannot restore: {what}"));
        let shards = parameters
            .shards
            .as_ref()
            .map(|list| list.split(',').map(|shard| shard.parse().map(Shard)).collect());
        let shards = shards.transpose().map_err(|_| invalid("`shards` must be a list of numbers"))?;
        let floor = |pair: &str| {
            let (tenant, floor) = pair.split_once(':')?;
            Some((Tenant::new(tenant), floor.parse().ok()?))
        };
        let tenant_floors = parameters.tenant_floors.split_terminator(',').map(floor).collect::<Option<_>>();
        let tenant_floors =
            tenant_floors.ok_or_else(|| invalid("`tenant_floors` must be a list of TENANT:TIME"))?;
        Ok(Selection { parameters, shards, tenant_floors })
    }

    /// Returns the selected event times of a tenant, without those that had expired in the source cluster.
    fn times(&self, tenant: &Tenant) -> Range<u64> {
        let RestoreParameters { start_unix_nano, end_unix_nano, floor_unix_nano, .. } = self.parameters;
        let floor =
            find_floor(&tenant.0, |name| self.tenant_floors.get(name).copied()).unwrap_or(floor_unix_nano);
        start_unix_nano.max(floor)..end_unix_nano.unwrap_or(u64::MAX)
    }

    /// Returns the indices of the pages that may have selected rows.
    fn pages(&self, segment: &Segment) -> Vec<usize> {
        let RestoreParameters { tenant, signal, .. } = &self.parameters;
        let is_selected = |page: &usize| {
            let PageInfo { group, time_unix_nano, .. } = &segment.pages()[*page];
            let group = &segment.groups()[*group];
            let times = self.times(&group.tenant);
            self.shards.as_ref().is_none_or(|shards| shards.contains(&group.shard))
                && tenant.as_ref().is_none_or(|tenant| tenant == owner_of(&group.tenant.0))
                && signal.as_ref().is_none_or(|signal| signal == segment.info().signal.name())
                && *time_unix_nano.start() < times.end
                && *time_unix_nano.end() >= times.start
        };
        (0..segment.pages().len()).filter(is_selected).collect()
    }

    fn split(&self) -> Option<Split> {
        let RestoreParameters { split_version, first_shard, shard_count, .. } = self.parameters;
        Some(Split { version: split_version?, first: Shard(first_shard?), shards: shard_count? })
    }
}

async fn receive(
    State(restore): State<Restore>,
    Query(parameters): Query<RestoreParameters>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let answer = async {
        // CSRF protection: browsers cannot send this content type without a preflight.
        if headers.get(header::CONTENT_TYPE).is_none_or(|found| found != SEGMENT_TYPE) {
            return Err((
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                format!("the Content-Type of a restore request has to be {SEGMENT_TYPE}"),
            ));
        }
        let selection = Selection::parse(parameters)?;
        let file = restore.spool(body).await?;
        let checksum = format!("{:016x}", file.segment.info().checksum);
        if selection.parameters.checksum.as_ref().is_some_and(|expected| *expected != checksum) {
            return Err(corrupt("it is not the segment that the backup lists"));
        }
        let (lines, outbound) = mpsc::channel(1);
        restore.env.tasks.spawn(restore.clone().run(file, selection, lines));
        Ok(Body::from_stream(ReceiverStream::new(outbound).map(Ok::<Bytes, io::Error>)))
    };
    match answer.await {
        Ok(lines) => ([(header::CONTENT_TYPE, "application/x-ndjson")], lines).into_response(),
        Err((status, error)) => (status, Json(ErrorBody { error })).into_response(),
    }
}

fn corrupt(reason: impl std::fmt::Display) -> Refusal {
    (StatusCode::UNPROCESSABLE_ENTITY, format!("the file is corrupt: {reason}"))
}

fn retain_times(rows: &mut Rows, times: &Range<u64>) {
    match rows {
        Rows::Metrics(rows) => rows.retain(|row| times.contains(&row.point.time_unix_nano)),
        Rows::Logs(rows) => rows.retain(|row| times.contains(&row.record.effective_time_unix_nano())),
        Rows::Traces(rows) => rows.retain(|row| times.contains(&row.span.start_time_unix_nano)),
    }
}

/// An uploaded segment in a temporary file, which is deleted on drop.
struct UploadedSegment {
    segment: Segment,
    env: Env,
    path: PathBuf,
}

impl Drop for UploadedSegment {
    fn drop(&mut self) {
        // If this fails, the directory is cleaned at the next startup.
        let _ = self.env.disk.remove_file(&self.path);
    }
}

impl Restore {
    /// Deletes temporary files left by an earlier run of the node.
    pub async fn clean_up(&self) {
        let disk = self.env.disk.clone();
        let dir = self.dir.clone();
        let remove = move || {
            if disk.exists(&dir)? {
                disk.list(&dir)?.iter().try_for_each(|left| disk.remove_file(left))
            } else {
                Ok(())
            }
        };
        if let Err(error) = self.env.tasks.blocking(remove).await {
            tracing::warn!(%error, dir = %self.dir.display(), "cannot delete temporary restore files");
        }
    }

    /// Writes the body to a temporary file and opens it as a segment. Pages are verified when they are read, so that
    /// a corrupt page does not cost the whole file.
    async fn spool(&self, body: Body) -> Result<Arc<UploadedSegment>, Refusal> {
        let path = self.dir.join(format!("{:032x}", self.env.random.next_u128()));
        let kept = self.write_file(&path, body).await;
        let env = self.env.clone();
        let opened = path.clone();
        let open = move || {
            let segment = Segment::open(env.disk.clone(), &opened)?;
            Ok::<_, SegmentError>(Arc::new(UploadedSegment { segment, env, path: opened }))
        };
        let received = match kept {
            Ok(()) => self.env.tasks.blocking(open).await.map_err(|error| match error {
                SegmentError::Corrupt { source, .. } => corrupt(source),
                SegmentError::Incompatible { source, .. } => {
                    (StatusCode::BAD_REQUEST, format!("cannot restore the file: {source}"))
                }
                error => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
            }),
            Err(refusal) => Err(refusal),
        };
        if received.is_err() {
            let _ = self.env.disk.remove_file(&path);
        }
        received
    }

    async fn write_file(&self, path: &Path, body: Body) -> Result<(), Refusal> {
        let full = |error: io::Error| {
            (StatusCode::INSUFFICIENT_STORAGE, format!("cannot write a temporary restore file: {error}"))
        };
        let disk = self.env.disk.clone();
        let dir = self.dir.clone();
        let path = path.to_owned();
        let create = move || {
            disk.create_dir_all(&dir)?;
            disk.open(&path, true)
        };
        let file: Arc<dyn oteld_env::DiskFile> = self.env.tasks.blocking(create).await.map_err(full)?.into();
        let mut offset = 0;
        let mut room = 0;
        let mut written = Ok(());
        let mut chunks = body.into_data_stream();
        // Read the body to its end even after a failure. Otherwise the client may not receive the response.
        while let Some(chunk) = chunks.next().await {
            let chunk =
                chunk.map_err(|error| (StatusCode::BAD_REQUEST, format!("cannot read the body: {error}")))?;
            let start = offset;
            let len = chunk.len() as u64;
            offset += len;
            if written.is_ok() && room < len {
                written = self.check_space(SPACE_CHECK_BYTES.max(len)).await;
                room = SPACE_CHECK_BYTES.max(len);
            }
            if written.is_ok() {
                let file = file.clone();
                written = self.env.tasks.blocking(move || file.write_all_at(start, &chunk)).await;
                room -= len;
            }
        }
        written.map_err(full)
    }

    /// Fails unless the disk has room for `bytes` beyond its reserve.
    async fn check_space(&self, bytes: u64) -> io::Result<()> {
        let disk = self.env.disk.clone();
        let dir = self.dir.clone();
        let free = self.env.tasks.blocking(move || disk.free_bytes(&dir)).await?;
        if free >= self.min_free_bytes.saturating_add(bytes) {
            Ok(())
        } else {
            Err(io::Error::other("the front's disk has reached `storage.min_free_bytes`; free some space"))
        }
    }

    /// Restores the selected rows, streaming progress to `lines` as JSON. Stops if the client disconnects.
    async fn run(self, file: Arc<UploadedSegment>, selection: Selection, lines: mpsc::Sender<Bytes>) {
        let pages = selection.pages(&file.segment);
        let writes = pages.into_iter().map(|page| self.write_page(file.clone(), page, &selection));
        let mut writes = stream::iter(writes).buffer_unordered(PAGES_MAX);
        let signal = file.segment.info().signal.name().to_owned();
        let mut so_far = RestoreProgress { signal, ..RestoreProgress::default() };
        loop {
            match writes.try_next().await {
                Ok(Some(page)) => {
                    so_far.rows += page.rows;
                    so_far.expired += page.expired;
                    so_far.unreadable += page.unreadable;
                }
                Ok(None) => so_far.done = true,
                Err(error) => so_far.error = Some(error),
            }
            let mut line = serde_json::to_vec(&so_far).expect("restore progress is serializable");
            line.push(b'\n');
            if lines.send(line.into()).await.is_err() || so_far.done || so_far.error.is_some() {
                return;
            }
        }
    }

    /// Returns the tenant that holds the rows of a page in this cluster. For spans, it depends on whether their window has
    /// been tail sampled here, regardless of the source cluster.
    fn destination(&self, source: Tenant, rows: &Rows) -> Tenant {
        if rows.signal() != Signal::Traces || rows.is_empty() {
            return source;
        }
        let owner = Tenant::new(owner_of(&source.0));
        let is_sampled = rows.event_time_unix_nano(0) < self.ingest.floor(&owner, Signal::Traces);
        if is_sampled { Tenant::new(&sampled_tenant(&owner.0)) } else { owner }
    }

    /// Restores one segment page as one write request, and returns its row counts.
    async fn write_page(
        &self,
        file: Arc<UploadedSegment>,
        page: usize,
        selection: &Selection,
    ) -> Result<RestoreProgress, String> {
        let PageInfo { group, bytes, rows: unreadable, .. } = file.segment.pages()[page];
        let Group { shard, tenant, .. } = file.segment.groups()[group].clone();
        let digest = file.segment.info().checksum;
        // Resending a page within a run is idempotent. Another run must not count as a retry: the rows of the first
        // may have been lost while their request ids survived.
        let id = RequestId(xxh3_128(format!("{}/{digest}/{page}", selection.parameters.run).as_bytes()));
        let mut rows = match self.env.tasks.blocking(move || file.segment.page(page)).await {
            Ok(rows) => rows,
            Err(SegmentError::Corrupt { .. }) => {
                return Ok(RestoreProgress { unreadable, ..Default::default() });
            }
            Err(error) => return Err(error.to_string()),
        };
        retain_times(&mut rows, &selection.times(&tenant));
        let selected = rows.len() as u64;
        let tenant = self.destination(tenant, &rows);
        let floor = self.ingest.floor(&tenant, rows.signal());
        retain_times(&mut rows, &(floor..u64::MAX));
        let counts = RestoreProgress {
            rows: rows.len() as u64,
            expired: selected - rows.len() as u64,
            ..Default::default()
        };
        let restored = Some(Restored { split: selection.split(), shard });
        let request = WriteRequest {
            tenant,
            id,
            digest,
            bytes: bytes as usize,
            age: Duration::ZERO,
            restored,
            rows: rows.convert(),
        };
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.ingest.write(request.clone()).await {
                Ok(_) => return Ok(counts),
                Err(WriteError::Unavailable { .. }) if Instant::now() < deadline => {
                    sleep(RETRY_BACKOFF).await
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}
