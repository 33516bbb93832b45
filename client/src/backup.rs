//! Backup, restore and object repair requests, which transfer whole files and can take long.

use reqwest::{Body, header};

use super::download::Download;
use super::{Client, ClientError};
use oteld_api::admin::ChangeResponse;
use oteld_api::admin::backup::{
    BackupSources, COMPLETED_PATH, CompletedBackup, ExportSegments, ExportedSegments, RESTORE_PATH,
    RestoreParameters, RestoreProgress, SEGMENT_TYPE, SNAPSHOTS_PATH, SOURCES_PATH, SegmentFile,
    StoreSnapshot, TakeSnapshot,
};
use oteld_api::admin::objects::{
    FORGET_PATH, ForgetObjects, OBJECTS_PATH, ObjectInventory, VERIFY_PATH, VerifiedObject, VerifyObject,
};
use oteld_api::admin::settings::{
    EXPORT_SETTINGS_PATH, ExportedSettings, RESTORE_SETTINGS_PATH, RestoreSettings, RestoredSettings,
};
use oteld_types::check_edition;

impl Client {
    /// Lists the cluster's objects and their last known state.
    pub async fn object_inventory(&self) -> Result<ObjectInventory, ClientError> {
        self.get(OBJECTS_PATH, &[]).await
    }

    /// Makes a node download an object and verify its checksum.
    pub async fn verify_object(&self, request: &VerifyObject) -> Result<VerifiedObject, ClientError> {
        self.post(VERIFY_PATH, request).await
    }

    /// Permanently gives up the rows of lost objects.
    pub async fn forget_objects(&self, request: &ForgetObjects) -> Result<ChangeResponse, ClientError> {
        self.post(FORGET_PATH, request).await
    }

    /// Returns the stores to back up from, if possible without the nodes named in `avoid`.
    ///
    /// # Errors
    /// [`ClientError::Unexpected`] if the server has another format edition: this build could not restore its files.
    pub async fn backup_sources(&self, avoid: &[String]) -> Result<BackupSources, ClientError> {
        let sources: BackupSources = self.get(SOURCES_PATH, &[("avoid", avoid.join(","))]).await?;
        check_edition(sources.edition).map_err(|foreign| ClientError::Unexpected {
            url: self.url(SOURCES_PATH).into(),
            cause: format!("the server is {foreign}; use the otelctl of that build"),
        })?;
        Ok(sources)
    }

    /// Returns all settings of the cluster, including the secret ones.
    pub async fn export_settings(&self) -> Result<ExportedSettings, ClientError> {
        self.post(EXPORT_SETTINGS_PATH, &()).await
    }

    /// Plans or performs a restore of settings. The endpoint must be a front.
    pub async fn restore_settings(&self, request: &RestoreSettings) -> Result<RestoredSettings, ClientError> {
        self.post(RESTORE_SETTINGS_PATH, request).await
    }

    pub async fn take_snapshot(&self, request: &TakeSnapshot) -> Result<StoreSnapshot, ClientError> {
        self.post(SNAPSHOTS_PATH, request).await
    }

    /// Asks for files without duplicate or expired rows. Invalidates the snapshot's previous export.
    pub async fn export_segments(
        &self,
        node: &str,
        snapshot: &StoreSnapshot,
        request: &ExportSegments,
    ) -> Result<Vec<SegmentFile>, ClientError> {
        let path = format!("{SNAPSHOTS_PATH}/{node}/{}", snapshot.id);
        let ExportedSegments { segments, error } = self.post(&path, request).await?;
        let failed = |message| ClientError::Refused { url: self.url(&path).into(), status: 500, message };
        error.map_or(Ok(segments), |message| Err(failed(message)))
    }

    /// Unpins a snapshot, which otherwise keeps its files for a few minutes after its last use.
    pub async fn release_snapshot(&self, node: &str, snapshot: &StoreSnapshot) -> Result<(), ClientError> {
        self.post(&format!("{SNAPSHOTS_PATH}/{node}/{}/release", snapshot.id), &()).await
    }

    /// Records that the backup which started at `unix_nano` is complete.
    pub async fn record_backup(&self, unix_nano: u64) -> Result<(), ClientError> {
        self.post(COMPLETED_PATH, &CompletedBackup { unix_nano }).await
    }

    /// Starts downloading a segment file of a snapshot. The caller must check the length against
    /// `segment.bytes`.
    pub async fn segment_file(
        &self,
        node: &str,
        snapshot: &StoreSnapshot,
        segment: &SegmentFile,
    ) -> Result<Download, ClientError> {
        let url = self.url(&format!("{SNAPSHOTS_PATH}/{node}/{}/{}", snapshot.id, segment.segment));
        Download::start_expecting_ok(self.http.get(url.clone()), &url).await
    }

    /// Uploads a segment file and restores its selected rows into the cluster.
    pub async fn restore(
        &self,
        parameters: &RestoreParameters,
        file: impl Into<Body>,
    ) -> Result<RestoreProgress, ClientError> {
        let url = self.url(RESTORE_PATH);
        let request = self.uploads.post(url.clone()).query(parameters);
        let request = request.header(header::CONTENT_TYPE, SEGMENT_TYPE).body(file);
        let mut answer = Download::start_expecting_ok(request, &url).await?;
        let mut line = Vec::new();
        while let Some(chunk) = answer.next_piece().await? {
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if !part.ends_with(b"\n") {
                    continue;
                }
                let so_far: RestoreProgress =
                    serde_json::from_slice(&line).map_err(|error| answer.unexpected(error))?;
                line.clear();
                if let Some(message) = so_far.error {
                    return Err(ClientError::Refused { url: url.into(), status: 500, message });
                }
                if so_far.done {
                    return Ok(so_far);
                }
            }
        }
        Err(answer.unexpected("the response ended before the restore finished"))
    }
}
