//! Receives the requests of `otelctl import`.
//!
//! A log record is normally identified by its request's body, but the last request of a text file changes when the
//! file grows. With a record offset, the identity depends only on the idempotency key, the position and the record's first
//! line. If a stack trace has gained lines since the last import, the longer body then wins (PROTOCOL, failure 14).

use axum::Router;
use axum::extract::{Request, State};
use axum::routing::post;
use http::HeaderMap;
use oteld_api::import::{BLOCK_RECORDS, IMPORT_PATH, RECORD_OFFSET_HEADER};
use oteld_columnar::model::{RequestId, Signal};
use oteld_columnar::page::{LogKey, Records};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::failure::Failure;
use super::http::handle;
use super::{ReceiveState, idempotency_key};

/// The low bits of an ordinal, which hold a hash of the record. The client derives the key from the start of a file and of
/// the block, so without them, files that start alike would hide each other's lines.
const HASH_BITS: u32 = u32::BITS - BLOCK_RECORDS.ilog2();

/// The import routes. Unlike `/v1/logs`, they accept a record offset.
pub fn import_router(state: ReceiveState) -> Router {
    let add = |router: Router<ReceiveState>, signal: Signal| {
        let handler = move |State(state): State<ReceiveState>, request: Request| async move {
            handle(&state, signal, request).await
        };
        router.route(&format!("{IMPORT_PATH}/{}", signal.name()), post(handler))
    };
    Signal::ALL.into_iter().fold(Router::new(), add).with_state(state)
}

pub(super) fn record_offset(headers: &HeaderMap) -> Result<Option<u32>, Failure> {
    let Some(value) = headers.get(RECORD_OFFSET_HEADER) else { return Ok(None) };
    match value.to_str().ok().and_then(|text| text.parse().ok()) {
        Some(offset) if idempotency_key(headers)?.is_some() => Ok(Some(offset)),
        _ => Err(Failure::invalid(format!(
            "{RECORD_OFFSET_HEADER} must be a number, and needs an idempotency key"
        ))),
    }
}

/// Identifies `records` as those from `offset` of the block with the id `block`. Returns the id of the request, which
/// differs between ranges but keeps the low bits that select the shard (PROTOCOL, failure 8).
pub(super) fn identify(
    records: &mut Records,
    block: RequestId,
    offset: u32,
    digest: u64,
) -> Result<RequestId, Failure> {
    let rows = Vec::from_iter(records.log_keys().zip(records.log_times_unix_nano()));
    for (index, (key, time)) in rows.into_iter().enumerate() {
        let position = offset.saturating_add(key.ordinal);
        if position >= BLOCK_RECORDS || time == 0 {
            return Err(Failure::invalid(format!(
                "with {RECORD_OFFSET_HEADER}, a log record needs a time_unix_nano and a position below {BLOCK_RECORDS}"
            )));
        }
        let body = records.log_body(index).text();
        let first_line = body.split('\n').next().unwrap_or_default();
        let hash = xxh3_64_with_seed(first_line.as_bytes(), time ^ records.stream(index).id.0 as u64);
        let ordinal = position << HASH_BITS | (hash >> (u64::BITS - HASH_BITS)) as u32;
        records.set_log_key(index, LogKey { request: block, ordinal });
    }
    Ok(RequestId(block.0 ^ u128::from(xxh3_64_with_seed(&offset.to_le_bytes(), digest)) << 64))
}
