//! Handles a write on a storage node: checks the shard epochs, appends the batch, and returns one result per
//! request and shard (PROTOCOL, A1 to A4 and E).

use std::sync::Arc;

use bytes::Bytes;
use oteld_columnar::batch::Batch;
use oteld_env::{Stage, Stages};
use oteld_rpc::node::part_reply::Outcome;
use oteld_rpc::node::refusal::Reason;
use oteld_rpc::node::{AppendReply, AppendRequest, PartReply, Refusal};
use oteld_store::{AppendError, AppendOutcome, Store};
use oteld_types::Epoch;

use crate::peers::compression::decompress;
use crate::peers::envelope::refuse;
use crate::storage::clock_lag::SlowestClock;
use crate::storage::fence::{Fence, Verdict};

/// Appends batches to the node's store, for both local and remote callers.
#[derive(Clone)]
pub struct Appender {
    stages: Arc<Stages>,
    store: Store,
    fence: Arc<Fence>,
    clock: Arc<SlowestClock>,
}

impl Appender {
    pub fn new(stages: Arc<Stages>, store: Store, fence: Arc<Fence>, clock: Arc<SlowestClock>) -> Self {
        Appender { stages, store, fence, clock }
    }

    /// Appends a batch. Returns once all rows that the reply acknowledges are durable on this node.
    pub async fn append(&self, request: AppendRequest) -> AppendReply {
        let _timer = self.stages.time(Stage::Append);
        let _in_flight = oteld_env::WriteInFlight::begin();
        self.clock.read();
        let sequence = request.sequence;
        match self.try_append(request).await {
            Ok(parts) => AppendReply { sequence, refusal: None, parts },
            Err(refusal) => AppendReply { sequence, refusal: Some(refusal), parts: Vec::new() },
        }
    }

    async fn try_append(&self, request: AppendRequest) -> Result<Vec<PartReply>, Refusal> {
        let envelope = request.envelope.unwrap_or_default();
        self.fence.admit(&envelope).await?;
        let bytes = request.compressed_batch.as_ref().map_or(Ok(request.batch), decompress);
        let bytes = bytes.map_err(|error| refuse(Reason::Malformed, error.to_string()))?;
        let batch = Batch::parse(bytes).map_err(|error| refuse(Reason::Malformed, error.to_string()))?;

        // From here until the rows are published no epoch changes.
        let epochs = self.fence.lock_epochs().await;
        let mut replies: Vec<PartReply> = Vec::with_capacity(batch.parts().len());
        let mut admitted: Vec<usize> = Vec::with_capacity(batch.parts().len());
        for (index, part) in batch.parts().iter().enumerate() {
            // Parts are fenced individually, so that one stale shard does not fail the whole batch.
            let mut verdict = self.fence.check_rows(part.shard, Epoch(part.epoch), part.max_time_unix_nano);
            if matches!(verdict, Verdict::Stale(_)) && oteld_env::mutant("stale-epoch-accepted") {
                verdict = Verdict::Ok;
            }
            if part.epoch > 1 && oteld_env::mutant("moved-shard-takes-nothing") {
                verdict = Verdict::NotMember;
            }
            if verdict == Verdict::Ok {
                admitted.push(index);
            }
            replies.push(reply_of(verdict, part.epoch));
        }

        // The lock is held across the append, so the position that a later fence returns covers every part
        // admitted here (PROTOCOL, M2).
        let mut epochs = Some(epochs);
        if oteld_env::mutant("append-not-fenced") {
            epochs.take();
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
        let revision = envelope.tombstone_revision.unwrap_or(u64::MAX);
        let outcomes =
            self.store.append_prepared_at(revision, &batch, &admitted).await.map_err(refusal_of)?;
        drop(epochs);

        for (index, outcome) in admitted.into_iter().zip(outcomes) {
            replies[index].was_there = outcome == AppendOutcome::Duplicate;
            let outcome = match outcome {
                // Rows below the retention floor are discarded everywhere, so they can be acknowledged.
                AppendOutcome::Applied | AppendOutcome::Duplicate | AppendOutcome::BelowFloor => {
                    Outcome::Acknowledged
                }
                AppendOutcome::Conflict if oteld_env::mutant("conflict-acknowledged") => {
                    Outcome::Acknowledged
                }
                AppendOutcome::Conflict => Outcome::Conflict,
            };
            replies[index].outcome = outcome.into();
        }
        Ok(replies)
    }
}

fn reply_of(verdict: Verdict, epoch: u64) -> PartReply {
    let (outcome, entry) = match verdict {
        Verdict::Ok => (Outcome::Unspecified, Bytes::new()),
        Verdict::Stale(entry) => (Outcome::Stale, Bytes::from(entry.encode())),
        Verdict::NeedConfig => (Outcome::NeedEntry, Bytes::new()),
        Verdict::NotMember => (Outcome::NotMember, Bytes::new()),
    };
    PartReply { outcome: outcome.into(), epoch, entry, was_there: false }
}

fn refusal_of(error: AppendError) -> Refusal {
    let reason = match &error {
        AppendError::ReadOnly { .. } => Reason::ReadOnly,
        AppendError::Busy { .. } => Reason::Overloaded,
        AppendError::MissingDefinitions(_) => Reason::MissingDefinitions,
        AppendError::PrecedesDeletion(_) => Reason::NotReady,
        AppendError::Format(_) => Reason::Malformed,
        _ => Reason::Internal,
    };
    refuse(reason, error.to_string())
}
