//! Converts the ids of applied requests and of uploads to and from protobuf.

use oteld_columnar::model::{Shard, Signal, Window};
use oteld_rpc::node::{AppliedId as WireId, UploadId as WireUploadId};
use oteld_store::UploadId;
use oteld_store::segment::AppliedId;

use crate::peers::envelope::{request_id_bytes, request_id_of};

pub fn id_to_wire(id: &AppliedId) -> WireId {
    let shards = id.shards.iter().map(|shard| shard.0).collect();
    WireId { request: request_id_bytes(id.request), digest: id.digest, shards }
}

/// Returns `None` if the id is malformed.
pub fn id_from_wire(id: &WireId) -> Option<AppliedId> {
    let shards = id.shards.iter().copied().map(Shard).collect();
    Some(AppliedId { request: request_id_of(&id.request)?, digest: id.digest, shards })
}

pub fn upload_id_to_wire(id: &UploadId) -> WireUploadId {
    WireUploadId {
        signal: id.signal.code().into(),
        window: id.window.0,
        applied: Some(id_to_wire(&id.applied)),
    }
}

/// Returns `None` if the id is malformed.
pub fn upload_id_from_wire(id: &WireUploadId) -> Option<UploadId> {
    let signal = Signal::from_code(id.signal.try_into().ok()?)?;
    Some(UploadId { signal, window: Window(id.window), applied: id_from_wire(id.applied.as_ref()?)? })
}
