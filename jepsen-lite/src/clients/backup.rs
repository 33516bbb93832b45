//! A simulated operator that takes a backup into memory, and restores it.
//!
//! `otelctl` needs a real network and an object store, so this client sends its admin requests instead. It has no
//! manifest, and neither reuses files nor settles for an incomplete backup.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use hyper::Request;
use oteld_api::admin::backup::{
    BackupSources, BackupStore, ExportSegments, ExportedSegments, RESTORE_PATH, RestoreParameters,
    RestoreProgress, SEGMENT_TYPE, SNAPSHOTS_PATH, SOURCES_PATH, SegmentFile, StoreSnapshot, TakeSnapshot,
};
use oteld_api::admin::settings::{
    EXPORT_SETTINGS_PATH, ExportedSettings, RESTORE_SETTINGS_PATH, RestoreSettings, RestoreStep,
    RestoredSettings, Setting,
};
use oteld_types::Window;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::time::{Instant, sleep};

use super::{Front, Shared};

/// The pause after the snapshot of each node, in which clients and jobs write to the other nodes.
const SNAPSHOT_PAUSE_MS: Range<u64> = 0..3_000;
const RETRY_BACKOFF: Duration = Duration::from_millis(300);
/// Bounds the retries of each step of a backup. It is longer than the faults and the recovery together.
const RETRY_TIMEOUT: Duration = Duration::from_secs(100);
/// Short, so that a backup can finish between faults.
const BACKUP_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const RESTORE_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum concurrent uploads.
const UPLOADS_MAX: usize = 4;

/// A complete backup.
pub(super) struct Backup {
    /// The state of the cluster before the first snapshot.
    cluster: BackupSources,
    settings: Vec<Setting>,
    files: Vec<(SegmentFile, Bytes)>,
}

/// A part of a file to restore.
pub(super) struct Selection {
    /// `None` selects all tenants.
    pub(super) tenant: Option<String>,
    pub(super) shards: Vec<u32>,
}

/// A failed step of a backup or a restore. The steps of a backup fail routinely during faults.
#[derive(Debug, thiserror::Error)]
pub(super) enum BackupError {
    #[error("cannot request {path} from {front}: {cause}")]
    Request { path: String, front: String, cause: String },
    #[error("cannot parse an admin response: {0}")]
    Json(serde_json::Error),
    #[error("the settings may be stale")]
    StaleSettings,
    #[error("shards {0:?} have no reachable replica")]
    Unreachable(BTreeSet<u32>),
    /// Has the message of the node that could not export its segments.
    #[error("{0}")]
    Export(String),
    #[error("a download has the wrong length")]
    WrongLength,
    /// The retries of a step have timed out. Has the last failure.
    #[error("cannot back up: {0}")]
    TimedOut(Box<BackupError>),
    #[error("cannot restore {}", .0.join("; "))]
    SettingsDropped(Vec<String>),
    /// Has the last progress report.
    #[error("cannot restore a file: {0:?}")]
    FileNotRestored(Option<serde_json::Result<RestoreProgress>>),
}

/// Takes a backup of the cluster under test. Retries each step through any front.
pub(super) async fn create(shared: &Shared) -> Result<Backup, BackupError> {
    let cluster: BackupSources = retry(shared, async |admin| admin.get(SOURCES_PATH).await).await?;
    let settings = retry(shared, async |admin| {
        let exported: ExportedSettings = admin.post(EXPORT_SETTINGS_PATH, &()).await?;
        if exported.may_be_stale { Err(BackupError::StaleSettings) } else { Ok(exported) }
    });
    let settings = settings.await?.for_backup(&cluster);

    let mut files = copy_all(shared, &cluster).await?;
    let now: BackupSources = retry(shared, async |admin| admin.get(SOURCES_PATH).await).await?;
    if now.has_sampled_since(&cluster) {
        files.retain(|(file, _)| file.signal != "metrics");
        files.extend(
            copy_all(shared, &cluster).await?.into_iter().filter(|(file, _)| file.signal == "metrics"),
        );
    }
    // The order in which `otelctl` restores them.
    files.sort_by_key(|(file, _)| Reverse(window_of(file)));
    Ok(Backup { cluster, settings, files })
}

async fn copy_all(
    shared: &Shared,
    cluster: &BackupSources,
) -> Result<Vec<(SegmentFile, Bytes)>, BackupError> {
    let shards = cluster.stores.iter().flat_map(|store| &store.shards).chain(&cluster.unreachable_shards);
    let mut remaining: BTreeSet<u32> = shards.copied().collect();
    let mut files = Vec::new();
    while !remaining.is_empty() {
        // Shards move and nodes fail, so each attempt selects its source again.
        let (shards, copied) = retry(shared, async |admin| admin.copy_one_store(&remaining).await).await?;
        remaining.retain(|shard| !shards.contains(shard));
        files.extend(copied);
        sleep(Duration::from_millis(shared.env.random.in_range(SNAPSHOT_PAUSE_MS))).await;
    }
    Ok(files)
}

async fn retry<T>(
    shared: &Shared,
    step: impl AsyncFn(Admin<'_>) -> Result<T, BackupError>,
) -> Result<T, BackupError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let front = &shared.targets.fronts[shared.some_front()];
        match step(Admin { shared, front, timeout: BACKUP_REQUEST_TIMEOUT }).await {
            Ok(value) => return Ok(value),
            Err(cause) if Instant::now() >= deadline => return Err(BackupError::TimedOut(Box::new(cause))),
            Err(cause) => {
                tracing::info!(target: "jepsen", cause = cause.to_string(), "retrying a step of a backup")
            }
        }
        sleep(RETRY_BACKOFF).await;
    }
}

fn window_of(file: &SegmentFile) -> (Window, String) {
    (Window::of(file.min_time_unix_nano), file.signal.clone())
}

/// Restores the settings, and the parts of each file that `select` returns, into a cluster without faults.
pub(super) async fn restore(
    shared: &Shared,
    backup: &Backup,
    front: &Front,
    select: impl Fn(&SegmentFile) -> Vec<Selection>,
) -> Result<(), BackupError> {
    let admin = Admin { shared, front, timeout: RESTORE_REQUEST_TIMEOUT };
    let deferred = admin.restore_settings(backup, backup.settings.clone(), RestoreStep::BeforeRows).await?;
    admin.upload_all(backup, select).await?;
    admin.restore_settings(backup, deferred, RestoreStep::AfterRows).await.map(drop)
}

/// Restores the rows of a tenant into the cluster under test, through any front.
pub(super) async fn restore_rows(shared: &Shared, backup: &Backup, tenant: &str) -> Result<(), BackupError> {
    let select = |file: &SegmentFile| {
        let has_tenant = file.tenants.iter().any(|of| of == tenant);
        Vec::from_iter(
            has_tenant.then(|| Selection { tenant: Some(tenant.to_owned()), shards: file.shards.clone() }),
        )
    };
    retry(shared, async |admin| {
        Admin { timeout: RESTORE_REQUEST_TIMEOUT, ..admin }.upload_all(backup, select).await
    })
    .await
}

/// The admin API of one front.
struct Admin<'a> {
    shared: &'a Shared,
    front: &'a Front,
    timeout: Duration,
}

impl Admin<'_> {
    /// Takes a snapshot of a store that has some of the `wanted` shards. Returns these shards and their files.
    async fn copy_one_store(
        &self,
        wanted: &BTreeSet<u32>,
    ) -> Result<(Vec<u32>, Vec<(SegmentFile, Bytes)>), BackupError> {
        let BackupSources { mut stores, .. } = self.get(SOURCES_PATH).await?;
        stores.iter_mut().for_each(|store| store.shards.retain(|shard| wanted.contains(shard)));
        let store = stores.into_iter().find(|store| !store.shards.is_empty());
        let BackupStore { node, shards, .. } =
            store.ok_or_else(|| BackupError::Unreachable(wanted.clone()))?;
        let request = TakeSnapshot { node: node.clone(), shards: shards.clone(), eventual: false };
        let snapshot: StoreSnapshot = self.post(SNAPSHOTS_PATH, &request).await?;
        tracing::info!(target: "jepsen", node, ?shards, "took a snapshot for a backup");

        let path = format!("{SNAPSHOTS_PATH}/{node}/{}", snapshot.id);
        let mut windows = BTreeMap::<_, Vec<SegmentFile>>::new();
        snapshot
            .segments
            .into_iter()
            .for_each(|file| windows.entry(window_of(&file)).or_default().push(file));
        // Only the segments of one window can have the same rows, which an export removes.
        let (single, several): (Vec<_>, Vec<_>) = windows.into_values().partition(|files| files.len() == 1);
        let mut files = self.download(&path, single.concat()).await?;
        for window in several {
            let segments = window.iter().map(|file| file.segment).collect();
            let exported: ExportedSegments =
                self.post(&path, &ExportSegments { segments, shards: shards.clone() }).await?;
            exported.error.map_or(Ok(()), Err).map_err(BackupError::Export)?;
            files.extend(self.download(&path, exported.segments).await?);
        }
        // Otherwise, erasure would wait for the snapshot to expire.
        self.post::<Value>(&format!("{path}/release"), &()).await?;
        Ok((shards, files))
    }

    async fn download(
        &self,
        snapshot_path: &str,
        files: Vec<SegmentFile>,
    ) -> Result<Vec<(SegmentFile, Bytes)>, BackupError> {
        let download = async |file: SegmentFile| {
            let request = Request::get(format!("{snapshot_path}/{}", file.segment));
            let content = self.send(request, Bytes::new()).await?;
            // The restore verifies the checksum.
            let is_whole = content.len() as u64 == file.bytes;
            is_whole.then_some((file, content)).ok_or(BackupError::WrongLength)
        };
        try_join_all(files.into_iter().map(download)).await
    }

    /// Returns the deferred settings. Fails if any setting is dropped.
    async fn restore_settings(
        &self,
        backup: &Backup,
        settings: Vec<Setting>,
        step: RestoreStep,
    ) -> Result<Vec<Setting>, BackupError> {
        let cluster_id = backup.cluster.cluster_id.clone();
        let may_overwrite = step == RestoreStep::AfterRows;
        let request = RestoreSettings {
            cluster_id,
            settings,
            tenant: None,
            may_overwrite,
            ancestors: Vec::new(),
            step,
        };
        let RestoredSettings { dropped, deferred, .. } = self.post(RESTORE_SETTINGS_PATH, &request).await?;
        if dropped.is_empty() { Ok(deferred) } else { Err(BackupError::SettingsDropped(dropped)) }
    }

    async fn upload_all(
        &self,
        backup: &Backup,
        select: impl Fn(&SegmentFile) -> Vec<Selection>,
    ) -> Result<(), BackupError> {
        let mut uploads = Vec::new();
        for (file, content) in &backup.files {
            for Selection { tenant, shards } in
                select(file).into_iter().filter(|part| !part.shards.is_empty())
            {
                let parameters = RestoreParameters { run: "1".to_owned(), tenant, ..Default::default() };
                uploads.push((
                    parameters.with_file(&backup.cluster, &SegmentFile { shards, ..file.clone() }),
                    content,
                ));
            }
        }
        for uploads in uploads.chunks(UPLOADS_MAX) {
            try_join_all(uploads.iter().map(|(parameters, content)| self.upload(parameters, content)))
                .await?;
        }
        Ok(())
    }

    /// Fails if rows are unreadable. The workloads check which rows have expired.
    async fn upload(&self, parameters: &RestoreParameters, content: &Bytes) -> Result<(), BackupError> {
        let request = Request::post(format!("{RESTORE_PATH}?{}", query_of(parameters)));
        let lines = self.send(request.header("content-type", SEGMENT_TYPE), content.clone()).await?;
        match serde_json::Deserializer::from_slice(&lines).into_iter().last() {
            Some(Ok(RestoreProgress { done: true, unreadable: 0, .. })) => Ok(()),
            last => Err(BackupError::FileNotRestored(last)),
        }
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, BackupError> {
        parse(&self.send(Request::get(path), Bytes::new()).await?)
    }

    async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, BackupError> {
        let body = serde_json::to_vec(body).expect("admin requests are serializable");
        parse(&self.send(Request::post(path).header("content-type", "application/json"), body.into()).await?)
    }

    async fn send(&self, request: http::request::Builder, body: Bytes) -> Result<Bytes, BackupError> {
        let path = request.uri_ref().map(|uri| uri.path().to_owned()).unwrap_or_default();
        let cause = match self.shared.pool.exchange(&self.front.query, request, body, self.timeout).await {
            Ok(response) if response.status == 200 => return Ok(response.body),
            Ok(response) => String::from_utf8_lossy(&response.body).into_owned(),
            Err(error) => error.to_string(),
        };
        Err(BackupError::Request { path, front: self.front.name.clone(), cause })
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, BackupError> {
    serde_json::from_slice(body).map_err(BackupError::Json)
}

/// Returns the query string. No value has a character that needs escaping.
fn query_of(parameters: &RestoreParameters) -> String {
    let fields = serde_json::to_value(parameters).and_then(serde_json::from_value::<Map<String, Value>>);
    let fields =
        fields.expect("the parameters are a struct").into_iter().filter(|(_, value)| !value.is_null());
    Vec::from_iter(fields.map(|(name, value)| format!("{name}={}", value.to_string().trim_matches('"'))))
        .join("&")
}
