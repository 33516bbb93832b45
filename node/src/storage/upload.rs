//! Handles the upload of a restored segment on a storage node (PROTOCOL, U).

use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::Shard;
use oteld_env::Env;
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{Envelope, Refusal, UploadRequest};
use oteld_store::{SegmentUpload, Store, UploadId};
use oteld_types::Epoch;
use tokio::time::timeout;
use tonic::Streaming;

use crate::peers::envelope::refuse;
use crate::peers::ids::upload_id_from_wire;
use crate::storage::fence::{Fence, Verdict};
use crate::storage::replication::snapshots::refusal_of;

/// An upload fails if the front sends nothing for this long. Until then, tailing may be waiting for it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Receives and installs a segment. On success, its rows are durable at the epochs of the request.
pub(super) async fn handle_upload(
    env: &Env,
    store: &Store,
    fence: &Arc<Fence>,
    mut messages: Streaming<UploadRequest>,
) -> Result<(), Refusal> {
    let UploadRequest { envelope, id, bytes, .. } = next(&mut messages).await?;
    let envelope = envelope.unwrap_or_default();
    let shards = fence.admit_all(&envelope).await?;
    let id = id.as_ref().and_then(upload_id_from_wire).filter(|id| id.applied.shards == shards);
    let id = id.ok_or_else(|| refuse(Reason::Malformed, "the upload has an invalid id".into()))?;

    let Some(upload) = store.begin_upload(id.clone(), bytes).await.map_err(refusal_of)? else {
        return check_epochs(fence, &envelope, &id);
    };
    let mut upload = receive(env, upload, messages, bytes).await?;

    // A task of its own completes the install and keeps the lock even if the front stops waiting.
    let fence = fence.clone();
    let tasks = env.tasks.clone();
    let install = env.tasks.spawn(async move {
        let upload = tasks.blocking(move || upload.verify().map(|()| upload)).await.map_err(refusal_of)?;
        // As in an append, no epoch changes between the check and the publication (PROTOCOL, M2).
        let _epochs = fence.lock_epochs().await;
        check_epochs(&fence, &envelope, &id)?;
        upload.install().await.map_err(refusal_of)
    });
    install.await.map_err(|error| refuse(Reason::Internal, format!("cannot install the segment: {error}")))?
}

/// Writes `bytes` bytes from `messages` to the upload's file.
async fn receive(
    env: &Env,
    mut upload: SegmentUpload,
    mut messages: Streaming<UploadRequest>,
    bytes: u64,
) -> Result<SegmentUpload, Refusal> {
    let mut received = 0;
    while received < bytes {
        let data = next(&mut messages).await?.data;
        received += data.len() as u64;
        upload =
            env.tasks.blocking(move || upload.write(&data).map(|()| upload)).await.map_err(refusal_of)?;
    }
    Ok(upload)
}

async fn next(messages: &mut Streaming<UploadRequest>) -> Result<UploadRequest, Refusal> {
    let cause = match timeout(IDLE_TIMEOUT, messages.message()).await {
        Ok(Ok(Some(message))) => return Ok(message),
        Ok(Ok(None)) => "the stream ended early".to_owned(),
        Ok(Err(status)) => status.message().to_owned(),
        Err(_) => "the front sent no data in time".to_owned(),
    };
    Err(refuse(Reason::Internal, format!("cannot receive the segment: {cause}")))
}

fn check_epochs(fence: &Fence, envelope: &Envelope, id: &UploadId) -> Result<(), Refusal> {
    let last_time = id.window.end_unix_nano().saturating_sub(1);
    for message in &envelope.shards {
        if fence.check_rows(Shard(message.shard), Epoch(message.epoch), last_time) != Verdict::Ok {
            let message = format!("the configuration of shard {} changed during the upload", message.shard);
            return Err(refuse(Reason::Stale, message));
        }
    }
    Ok(())
}
