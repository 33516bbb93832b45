//! Backup and restore requests, which stream segment files.

use std::time::Duration;

use bytes::Bytes;
use reqwest::{Body, Response, StatusCode, Url, header};

use super::{Client, ClientError, message_of, root_cause};
use crate::admin::backup::{
    BackupSources, RESTORE_PATH, RestoreProgress, SEGMENT_TYPE, SNAPSHOTS_PATH, SOURCES_PATH, SegmentFile,
    StoreSnapshot, TakeSnapshot,
};

impl Client {
    /// Like [`Client::new`], but for long transfers: there is no overall timeout, only a read timeout of
    /// `silence`.
    pub fn for_files(endpoint: &str, silence: Duration) -> Result<Client, ClientError> {
        Client::build(endpoint, |builder| {
            builder.read_timeout(silence).connect_timeout(Duration::from_secs(30))
        })
    }

    /// Returns the stores to back up from. Ties are broken in favour of the store ids in `prefer`.
    pub async fn backup_sources(&self, prefer: &[String]) -> Result<BackupSources, ClientError> {
        self.get(SOURCES_PATH, &[("prefer", prefer.join(","))]).await
    }

    pub async fn take_snapshot(&self, node: &str, shards: &[u32]) -> Result<StoreSnapshot, ClientError> {
        self.post(SNAPSHOTS_PATH, &TakeSnapshot { node: node.to_owned(), shards: shards.to_vec() }).await
    }

    /// Starts downloading a segment file of a snapshot. The caller must check the length against
    /// `segment.bytes`.
    pub async fn segment_file(
        &self,
        node: &str,
        snapshot: &StoreSnapshot,
        segment: &SegmentFile,
    ) -> Result<Incoming, ClientError> {
        let url = self.url(&format!("{SNAPSHOTS_PATH}/{node}/{}/{}", snapshot.id, segment.segment));
        Incoming::of(self.http.get(url.clone()).send().await, url).await
    }

    /// Uploads a segment file and restores its rows into the cluster. Calls `tell` with each progress update.
    pub async fn restore(
        &self,
        from: &BackupSources,
        segment: &SegmentFile,
        file: impl Into<Body>,
        mut tell: impl FnMut(&RestoreProgress),
    ) -> Result<RestoreProgress, ClientError> {
        let mut url = self.url(RESTORE_PATH);
        // A segment covers one window and layouts start at window boundaries, so exactly one layout applies.
        let layout = from.layout_at(segment.min_time_unix_nano);
        let shards: Vec<String> = segment.shards.iter().map(ToString::to_string).collect();
        url.query_pairs_mut()
            .append_pair("shards", &shards.join(","))
            .append_pair("split_version", &from.split_version.to_string())
            .append_pair("first_shard", &layout.first_shard.to_string())
            .append_pair("shard_count", &layout.shards.to_string());
        let request = self.http.post(url.clone()).header(header::CONTENT_TYPE, SEGMENT_TYPE);
        let request = request.header(header::CONTENT_LENGTH, segment.bytes).body(file);
        let mut answer = Incoming::of(request.send().await, url).await?;
        let mut line = Vec::new();
        while let Some(chunk) = answer.chunk().await? {
            for part in chunk.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if !part.ends_with(b"\n") {
                    continue;
                }
                let so_far: RestoreProgress =
                    serde_json::from_slice(&line).map_err(|error| answer.unexpected(error))?;
                line.clear();
                if let Some(message) = so_far.error {
                    return Err(answer.refused(StatusCode::INTERNAL_SERVER_ERROR, message));
                }
                if so_far.done {
                    return Ok(so_far);
                }
                tell(&so_far);
            }
        }
        Err(answer.unexpected("the response ended before the restore finished"))
    }
}

/// Streaming body of a successful response.
#[derive(Debug)]
pub struct Incoming {
    response: Response,
    url: Url,
}

impl Incoming {
    async fn of(answer: reqwest::Result<Response>, url: Url) -> Result<Self, ClientError> {
        let no_answer = |error: reqwest::Error| ClientError::NoResponse {
            url: url.to_string(),
            cause: root_cause(&error),
        };
        let response = answer.map_err(no_answer)?;
        let status = response.status();
        if status == StatusCode::OK {
            return Ok(Incoming { response, url });
        }
        let body = response.bytes().await.map_err(no_answer)?;
        Err(ClientError::Refused { url: url.into(), status: status.as_u16(), message: message_of(&body) })
    }

    /// Returns the next chunk of the body, or `None` at the end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, ClientError> {
        let chunk = self.response.chunk().await;
        chunk
            .map_err(|error| ClientError::NoResponse { url: self.url.to_string(), cause: root_cause(&error) })
    }

    fn unexpected(&self, cause: impl ToString) -> ClientError {
        ClientError::Unexpected { url: self.url.to_string(), cause: cause.to_string() }
    }

    fn refused(&self, status: StatusCode, message: String) -> ClientError {
        ClientError::Refused { url: self.url.to_string(), status: status.as_u16(), message }
    }
}
