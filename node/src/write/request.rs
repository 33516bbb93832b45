//! A decoded write request, and the trait by which receivers hand it on to routing and replication.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use oteld_cluster::state::ClusterState;
use oteld_columnar::batch::WriteRows;
use oteld_columnar::model::{RequestId, Shard, Signal, Split, Tenant, Window};
use oteld_ingest::decode::WrittenCounts;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster_view::TombstonePin;
use crate::quota::{Discard, DiscardReason};

/// A decoded export request, ready to be routed.
#[derive(Clone, Debug, PartialEq)]
pub struct WriteRequest {
    pub tenant: Tenant,
    pub id: RequestId,
    /// `xxh3_64` of the uncompressed body. Reusing an id with a different digest is a conflict.
    pub digest: u64,
    /// Length of the uncompressed body.
    pub bytes: usize,
    /// Time since the request started to arrive. Deducted from the write timeout, so that the response is
    /// sent before the client times out.
    pub age: Duration,
    /// Set for rows that were stored before, and now come from a backup or an imported object.
    pub restored: Option<Restored>,
    pub rows: WriteRows,
}

impl WriteRequest {
    /// Removes the rows that are not kept. The id changes with them (PROTOCOL, failure 8).
    pub(super) fn retain(&mut self, is_kept: &[bool]) {
        self.rows.retain(is_kept);
        self.id.0 ^= u128::from(xxh3_64(&Vec::from_iter(is_kept.iter().copied().map(u8::from)))) << 64;
    }
}

/// The origin of restored rows. They must reach the shard that may already hold them, to be deduplicated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The sharding rule of the source cluster, if known.
    pub split: Option<Split>,
    pub shard: Shard,
}

/// A sink for write requests. In production it routes and replicates them; tests keep them in memory.
#[async_trait]
pub trait Ingest: Send + Sync {
    /// Returns once every row is durable on a majority of its replicas (P1). An error says nothing about what
    /// was stored: the caller sends the same request again, with the same id.
    async fn write(&self, request: WriteRequest) -> Result<WriteOutcome, WriteError>;

    /// Checks that tail sampling will read the spans that were just written, of which the oldest starts at the given time. They
    /// must not be acknowledged before that.
    async fn confirm_open(&self, _tenant: &Tenant, _start_unix_nano: u64) -> Result<(), WriteError> {
        Ok(())
    }

    /// Returns the digests under which the id of a log request is already stored. Covers every acknowledged
    /// attempt whose parts begin in one of `windows`.
    async fn stored_digests(
        &self,
        _request: &WriteRequest,
        _windows: &BTreeSet<Window>,
    ) -> Result<BTreeSet<u64>, WriteError> {
        Ok(BTreeSet::new())
    }

    /// Returns the tenant's retention floor in Unix nanoseconds: older rows are acknowledged but discarded.
    /// Used only to inform the client, never for routing.
    fn floor(&self, tenant: &Tenant, signal: Signal) -> u64;

    /// Returns the metadata whose tombstones apply to new rows; `None` if there is none.
    fn metadata(&self) -> Option<Arc<ClusterState>> {
        None
    }

    /// Returns the pin that a write holds from before it applies the tombstones until it ends; `None` without metadata.
    fn pin_tombstones(&self) -> Option<TombstonePin> {
        None
    }

    /// The latest time that the cluster's nodes agreed on, in Unix nanoseconds; up to a few hours old, or 0
    /// if unknown.
    fn agreed_unix_nano(&self) -> u64 {
        0
    }
}

/// Result of a write that reached a quorum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteOutcome {
    /// The rows that every replica in their quorum had already stored under this request id.
    pub duplicate_rows: u64,
}

/// Reasons why a request was not acknowledged.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum WriteError {
    /// No quorum was reached in time, or the shard map is not known yet. The client should retry (P9).
    #[error("unavailable: {reason}")]
    Unavailable { reason: String },
    /// The encoded request exceeds the message size limit between nodes. The client should split it.
    #[error("{reason}")]
    TooLarge { reason: String },
    /// A different body is already stored under this request id. Not retryable.
    #[error("conflict: {reason}")]
    Conflict { reason: String },
}

/// The outcome of an acknowledged request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngestOutcome {
    /// Number of accepted points, log records or spans, including duplicates.
    pub accepted: u64,
    /// The rejected and the duplicate items. An element without items is a warning.
    pub discards: Vec<Discard>,
    /// The accepted items by kind; only for remote write.
    pub written: Option<WrittenCounts>,
}

/// The rejected items of an acknowledged request, for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialRejection {
    /// If 0, the message is a warning.
    pub rejected: u64,
    pub message: String,
}

impl IngestOutcome {
    /// Moves the items of `discard` from the accepted to the rejected ones.
    pub fn reject(&mut self, discard: Discard) {
        self.accepted -= discard.items;
        self.discards.push(discard);
    }

    /// Summarizes the rejections and warnings; `None` if there are none.
    pub fn rejection(&self) -> Option<PartialRejection> {
        let rejections = || self.discards.iter().filter(|discard| discard.reason != DiscardReason::Duplicate);
        rejections().next().map(|_| PartialRejection {
            rejected: rejections().map(|discard| discard.items).sum(),
            message: Vec::from_iter(rejections().map(|discard| discard.message.as_str())).join("; "),
        })
    }
}
