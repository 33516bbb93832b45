//! The command queue that feeds the group commit task.

use std::sync::Arc;

use oteld_columnar::batch::Batch;
use oteld_types::LogPosition;
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, mpsc, oneshot, watch};

use crate::engine::request_ids::Origin;
use crate::engine::state::{FrozenMemtable, State};
use crate::error::{AppendError, StoreError};
use crate::manifest::log_gaps::InstallOrigin;
use crate::memtable::PartId;
use crate::segment::trash::PendingSegments;
use crate::wal::record::CursorAdvance;

/// A command for the group commit task, which runs them in order.
#[derive(Debug)]
pub(crate) enum Command {
    Append(QueuedAppend),
    Cursor(CursorAdvance),
    /// Atomically rotate the WAL and freeze the active memtable.
    Freeze(oneshot::Sender<Result<Arc<FrozenMemtable>, StoreError>>),
    /// Commit received segments and make them visible. The install takes up one log position.
    Install(Install),
    /// Reject further writes and stop the group commit task.
    Close(oneshot::Sender<()>),
}

/// An append waiting for group commit. Its request ids are already reserved, so concurrent duplicates wait
/// for it.
#[derive(Debug)]
pub(crate) struct QueuedAppend {
    pub batch: Batch,
    pub accepted: Vec<usize>,
    pub origin: Origin,
    pub reservation: Reservation,
    pub reply: oneshot::Sender<Result<(), AppendError>>,
    /// The append's share of the queue's byte budget, released once the append is committed.
    #[expect(dead_code, reason = "held, not used")]
    pub room: OwnedSemaphorePermit,
}

/// Marks the request parts of an append as in flight, so that duplicates wait. If the append fails, dropping
/// the reservation lets a retry proceed.
#[derive(Debug)]
pub(crate) struct Reservation {
    state: Arc<Mutex<State>>,
    ids: Vec<PartId>,
    outcome: watch::Sender<bool>,
}

impl Reservation {
    pub(crate) fn new(state: Arc<Mutex<State>>) -> Self {
        Reservation { state, ids: Vec::new(), outcome: watch::channel(false).0 }
    }

    pub(crate) fn reserve(&mut self, state: &mut State, id: PartId) {
        state.ids.reserve(&id, self.outcome.subscribe());
        self.ids.push(id);
    }

    /// Releases the reserved ids and wakes waiting duplicates. Call under the same lock that inserts the
    /// request parts into the memtable.
    pub(crate) fn publish(&mut self, state: &mut State) {
        for id in self.ids.drain(..) {
            state.ids.release(&id);
        }
        self.outcome.send_replace(true);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.ids.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for id in &self.ids {
            state.ids.release(id);
        }
    }
}

/// Segments received from a peer or a front, at their final paths and ready to commit.
#[derive(Debug)]
pub(crate) struct ReceivedSegments {
    pub segments: PendingSegments,
    pub origin: InstallOrigin,
}

/// A request to the group commit task to commit and publish received segments.
#[derive(Debug)]
pub(crate) struct Install {
    pub arrived: ReceivedSegments,
    /// Prevents shards from being dropped until the segments are committed, even if the caller is cancelled.
    pub loading: OwnedMutexGuard<()>,
    pub reply: oneshot::Sender<Result<LogPosition, StoreError>>,
}

/// Returns the capacity of the WAL queue in KiB.
pub(crate) fn queue_units_max(bytes_max: u64) -> u64 {
    (bytes_max / 1024).clamp(1, u64::from(u32::MAX >> 4))
}

/// Creates the bounded command queue of the group commit task.
pub(crate) fn queue(appends_max: usize) -> (mpsc::Sender<Command>, mpsc::Receiver<Command>) {
    mpsc::channel(appends_max.max(1))
}
