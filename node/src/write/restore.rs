//! Restores a backed-up segment by sending its rows through the normal write path. A restore therefore works
//! for any cluster size, merges with existing data and is idempotent.

use std::collections::BTreeSet;
use std::io;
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
use oteld_client::admin::ErrorBody;
use oteld_client::admin::backup::{RESTORE_PATH, RestoreProgress, SEGMENT_TYPE};
use oteld_env::Env;
use oteld_store::model::{RequestId, Rows, Shard, Split};
use oteld_store::segment::{Group, PageInfo, Segment, SegmentError};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;
use xxhash_rust::xxh3::xxh3_64;

use crate::write::request::{Ingest, WriteError, WriteRequest};

/// Maximum number of pages restored concurrently.
const PAGES_MAX: usize = 8;

/// How long the write of a page is retried, and the backoff between attempts.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// State of the restore endpoint. Cheap to clone.
#[derive(Clone)]
pub struct Restore {
    pub env: Env,
    pub ingest: Arc<dyn Ingest>,
    /// Temporary directory for uploaded segments. Files left by an earlier run can be deleted.
    pub dir: PathBuf,
}

/// Builds the HTTP route that accepts segment uploads.
pub fn router(restore: Restore) -> Router {
    Router::new().route(RESTORE_PATH, post(receive)).with_state(restore)
}

/// Query parameters: the shards to restore, and the shard layout at the time of the backup.
#[derive(Deserialize)]
struct Parameters {
    shards: String,
    split_version: u32,
    #[serde(default)]
    first_shard: u32,
    shard_count: u32,
}

type Refusal = (StatusCode, String);

async fn receive(
    State(restore): State<Restore>,
    Query(Parameters { shards, split_version, first_shard, shard_count }): Query<Parameters>,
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
        let shards: Result<BTreeSet<Shard>, _> =
            shards.split(',').map(|shard| shard.parse().map(Shard)).collect();
        let shards =
            shards.map_err(|_| (StatusCode::BAD_REQUEST, "`shards` must be a list of numbers".to_owned()))?;
        let split = Split { version: split_version, first: Shard(first_shard), shards: shard_count };
        let file = restore.spool(body).await?;
        let (lines, outbound) = mpsc::channel(1);
        restore.env.tasks.spawn(restore.clone().run(file, split, shards, lines));
        Ok(Body::from_stream(ReceiverStream::new(outbound).map(Ok::<Bytes, io::Error>)))
    };
    match answer.await {
        Ok(lines) => ([(header::CONTENT_TYPE, "application/x-ndjson")], lines).into_response(),
        Err((status, error)) => (status, Json(ErrorBody { error })).into_response(),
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
        let (disk, dir) = (self.env.disk.clone(), self.dir.clone());
        let remove = move || match disk.exists(&dir)? {
            true => disk.list(&dir)?.iter().try_for_each(|left| disk.remove_file(left)),
            false => Ok(()),
        };
        if let Err(error) = self.env.tasks.blocking(remove).await {
            tracing::warn!(%error, dir = %self.dir.display(), "cannot delete temporary restore files");
        }
    }

    /// Writes the body to a temporary file and verifies that it is a valid segment.
    async fn spool(&self, body: Body) -> Result<Arc<UploadedSegment>, Refusal> {
        let path = self.dir.join(format!("{:032x}", self.env.random.next_u128()));
        let kept = self.write_file(&path, body).await;
        let (env, opened) = (self.env.clone(), path.clone());
        let open = move || {
            let segment = Segment::open(env.disk.clone(), &opened)?;
            segment.verify()?;
            Ok::<_, SegmentError>(Arc::new(UploadedSegment { segment, env, path: opened }))
        };
        let received = match kept {
            Ok(()) => self
                .env
                .tasks
                .blocking(open)
                .await
                .map_err(|error| (StatusCode::BAD_REQUEST, error.to_string())),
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
        let (disk, dir, path) = (self.env.disk.clone(), self.dir.clone(), path.to_owned());
        let create = move || {
            disk.create_dir_all(&dir)?;
            disk.open(&path, true)
        };
        let file: Arc<dyn oteld_env::DiskFile> = self.env.tasks.blocking(create).await.map_err(full)?.into();
        let mut offset = 0;
        let mut chunks = body.into_data_stream();
        while let Some(chunk) = chunks.next().await {
            let chunk =
                chunk.map_err(|error| (StatusCode::BAD_REQUEST, format!("cannot read the body: {error}")))?;
            let (file, start) = (file.clone(), offset);
            offset += chunk.len() as u64;
            self.env.tasks.blocking(move || file.write_all_at(start, &chunk)).await.map_err(full)?;
        }
        Ok(())
    }

    /// Restores the rows of `shards`, streaming progress to `lines` as JSON. Stops if the client disconnects.
    async fn run(
        self,
        file: Arc<UploadedSegment>,
        split: Split,
        shards: BTreeSet<Shard>,
        lines: mpsc::Sender<Bytes>,
    ) {
        let groups = file.segment.groups().iter().filter(|group| shards.contains(&group.shard));
        let pages: Vec<usize> = groups.flat_map(|group| group.pages.clone()).collect();
        let writes = pages.into_iter().map(|page| self.write_page(file.clone(), page, split));
        let mut writes = stream::iter(writes).buffer_unordered(PAGES_MAX);
        let mut so_far = RestoreProgress::default();
        loop {
            match writes.try_next().await {
                Ok(Some((rows, expired))) => {
                    so_far.rows += rows;
                    so_far.expired += expired;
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

    /// Restores one segment page as one write request. Returns the number of rows stored and the number
    /// dropped as older than the retention period.
    async fn write_page(
        &self,
        file: Arc<UploadedSegment>,
        page: usize,
        split: Split,
    ) -> Result<(u64, u64), String> {
        let PageInfo { group, bytes, .. } = file.segment.pages()[page];
        let Group { shard, tenant, .. } = file.segment.groups()[group].clone();
        let digest = file.segment.info().checksum;
        // The id is deterministic, so resending a page is idempotent. If the layout changed, the low 64 bits
        // select the shard of log records. They are always 0, so a row restored from two backups lands in one
        // shard.
        let id = xxh3_64(&[digest.to_le_bytes(), (page as u64).to_le_bytes()].concat());
        let id = RequestId(u128::from(id) << 64);
        let read = move || file.segment.page(page);
        let rows: Rows = self.env.tasks.blocking(read).await.map_err(|error| error.to_string())?;
        let floor = self.ingest.floor(&tenant, rows.signal());
        let expired = (0..rows.len()).filter(|row| rows.event_time_unix_nano(*row) < floor).count() as u64;
        let all = rows.len() as u64;
        let restored = Some((split, shard));
        let request =
            WriteRequest { tenant, id, digest, bytes: bytes as usize, age: Duration::ZERO, restored, rows };
        let patient_until = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.ingest.write(request.clone()).await {
                Ok(_) => return Ok((all - expired, expired)),
                Err(WriteError::Unavailable { .. }) if Instant::now() < patient_until => {
                    sleep(RETRY_BACKOFF).await
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}
