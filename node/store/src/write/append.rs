//! The append path: reserves request part ids, queues the parts for group commit, and returns once they are
//! published (PROTOCOL, A1 to A4).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::batch::{Batch, FormatError};
use oteld_columnar::model::{AppliedBodies, RequestId, Signal, Window};
use oteld_types::tombstone::{Tombstone, Tombstones};
use tokio::sync::{oneshot, watch};

use super::backpressure::Backpressure;
use crate::engine::Engine;
use crate::engine::queue::{Command, QueuedAppend, Reservation, queue_units_max};
use crate::engine::request_ids::{AbsentRequests, Check, Origin, RequestKey};
use crate::engine::state::State;
use crate::error::{AppendError, StoreError};
use crate::manifest::dropped_shards::DroppedShards;
use crate::memtable::MemPart;
use crate::segment::SegmentError;
use crate::segment::open::OpenSegment;

/// An append updates the heads once the new series lists of the memtable reach this fraction of its size, or this many bytes
/// if that is more.
const UNMEASURED_LISTS_DIVISOR: u64 = 256;
const UNMEASURED_LIST_BYTES_MIN: u64 = 64 << 10;
/// How long it waits for that. A query can hold a head for much longer.
const MEASUREMENT_WAIT_MAX: Duration = Duration::from_millis(100);

/// The outcome of appending one request part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The request part was new and is now durable and visible to readers.
    Applied,
    /// The request part was already durable and visible to readers.
    Duplicate,
    /// The request part was discarded because all of its rows are below the retention floor.
    BelowFloor,
    /// The request part was rejected: its request id was already used with a different body. Never returned
    /// for writes pulled from a peer.
    Conflict,
}

/// The result of one round of duplicate checks over the request parts of an append that have no outcome yet.
struct Round {
    /// The new request parts that were queued for the WAL, as indexes into the append's `parts`. `reply`
    /// delivers their outcome.
    reserved: Vec<usize>,
    reply: Option<oneshot::Receiver<Result<(), AppendError>>>,
    /// The request parts that must wait for another in-flight append: an index into this append's `parts`,
    /// and a receiver for the other append's outcome.
    waiting: Vec<(usize, watch::Receiver<bool>)>,
    /// The request parts whose duplicate check must read segments: an index into the append's `parts`, and
    /// the request to look up.
    unread: Vec<(usize, RequestKey)>,
}

impl Engine {
    /// Durably appends request parts from a client or a peer; see [`crate::Store::append`] and
    /// [`crate::Store::append_pulled`].
    pub(crate) async fn append(
        self: &Arc<Self>,
        batch: &Batch,
        parts: &[usize],
        origin: Origin,
        revision: u64,
    ) -> Result<Vec<AppendOutcome>, AppendError> {
        let resolved = self.definitions.lock().resolve(batch);
        let batch = &resolved.map_err(|error| match error {
            FormatError::MissingDefinitions(hashes) => AppendError::MissingDefinitions(hashes),
            error => AppendError::Format(error.to_string()),
        })?;
        let count = batch.parts().len();
        if let Some(part) = parts.iter().find(|part| **part >= count) {
            return Err(AppendError::Format(format!("part index {part} is out of range for {count} parts")));
        }

        // Pulled parts are not throttled, because read barriers wait for them.
        if origin == Origin::Client {
            self.throttle(batch).await;
        }

        // A part stays open if its id is reserved by another append, or must be looked up in segments.
        // Neither can be awaited under the state lock, so the part is checked again in the next round.
        let mut answers: Vec<Option<AppendOutcome>> = vec![None; parts.len()];
        let mut open: Vec<usize> = (0..parts.len()).collect();
        while !open.is_empty() {
            self.check_writable()?;
            let round = self.reserve_round(batch, parts, &open, origin, revision, &mut answers).await?;
            open.clear();
            if let Some(reply) = round.reply {
                reply.await.map_err(|_| AppendError::Closed)??;
                round.reserved.iter().for_each(|place| answers[*place] = Some(AppendOutcome::Applied));
            }

            // A duplicate is acknowledged only after its original is published (PROTOCOL, A1).
            for (place, mut outcome) in round.waiting {
                // An error means that the other append failed. Either way, check the id again.
                let _ = outcome.wait_for(|published| *published).await;
                open.push(place);
            }

            if !round.unread.is_empty() {
                let requests = round.unread.iter().map(|(_, request)| *request).collect();
                let read = self.look_up(requests).await;
                read.map_err(|error| AppendError::ReadOnly { reason: error.to_string() })?;
                open.extend(round.unread.iter().map(|(place, _)| *place));
            }
        }
        if batch.signal() == Signal::Metrics {
            self.measure_heads().await;
        }
        Ok(answers.into_iter().map(|answer| answer.expect("every part has an outcome")).collect())
    }

    /// Delays an append while a flush is running and a write stall is near. Without this, a fast sender would fill the
    /// memtable at full speed and then wait for the rest of the flush at once, which can exceed its timeout.
    async fn throttle(&self, batch: &Batch) {
        let delay = Backpressure::of(self, &self.state.lock(), batch, Origin::Client).delay();
        if !delay.is_zero() {
            self.state.lock().counters.throttled_appends += 1;
            let _ = tokio::time::timeout(delay, self.until_flush_ends()).await;
        }
    }

    /// Adds new series to the heads, if there are many. Only that reveals their size, which for long unique labels is dozens
    /// of times the estimate. The background task would be too late, and pauses during a flush.
    async fn measure_heads(&self) {
        let bytes_min =
            UNMEASURED_LIST_BYTES_MIN.max(self.options.memtable_bytes_max / UNMEASURED_LISTS_DIVISOR);
        let buckets = self.state.lock().memtable.take_unmeasured(bytes_min);
        if !buckets.is_empty() {
            let update =
                move || buckets.iter().for_each(|pinned| drop(pinned.bucket.head(pinned.len, false)));
            let _ = tokio::time::timeout(MEASUREMENT_WAIT_MAX, self.env.tasks.blocking(update)).await;
        }
    }

    /// Checks the request parts that have no outcome yet (`open`) for duplicates. Marks the new ones as in
    /// flight and queues them for the WAL.
    async fn reserve_round(
        self: &Arc<Self>,
        batch: &Batch,
        parts: &[usize],
        open: &[usize],
        origin: Origin,
        revision: u64,
        answers: &mut [Option<AppendOutcome>],
    ) -> Result<Round, AppendError> {
        // Acquire queue capacity first: there must be no await between reserving and queueing.
        let units = self.queue_units(batch.bytes().len());
        let room = self.queue_bytes.clone().acquire_many_owned(units);
        let room = room.await.map_err(|_| AppendError::Closed)?;
        let slot = self.queue.reserve().await.map_err(|_| AppendError::Closed)?;

        // Check and reserve under one lock, so that concurrent appends cannot both find an id new
        // (PROTOCOL, A3).
        let mut round = Round { reserved: Vec::new(), reply: None, waiting: Vec::new(), unread: Vec::new() };
        let mut in_no_segment = AbsentRequests::default();
        let mut reservation = Reservation::new(self.state.clone());
        let mut accepted = Vec::new();
        let mut state = self.state.lock();
        if let Some(id) = settled_deletion_after(revision, batch, &state) {
            return Err(AppendError::PrecedesDeletion(id));
        }
        let behind = Backpressure::of(self, &state, batch, origin).stall();
        for &place in open {
            let part = MemPart { batch: batch.clone(), index: parts[place] };
            let header = part.header();
            if header.max_time_unix_nano < state.floors.of(batch.signal(), &header.tenant) {
                answers[place] = Some(AppendOutcome::BelowFloor);
                continue;
            }
            let id = part.id();
            match state.check(&id, origin, &mut in_no_segment) {
                Check::Applied => answers[place] = Some(AppendOutcome::Duplicate),
                Check::Conflict => answers[place] = Some(AppendOutcome::Conflict),
                Check::Wait(_) if oteld_env::mutant("duplicate-acknowledged-early") => {
                    answers[place] = Some(AppendOutcome::Duplicate);
                }
                Check::Wait(outcome) => round.waiting.push((place, outcome)),
                Check::Unread(request) => round.unread.push((place, request)),
                Check::New => {
                    reservation.reserve(&mut state, id);
                    accepted.push(part.index);
                    round.reserved.push(place);
                }
            }
        }
        let tombstones = (accepted.len() < batch.parts().len()).then(|| state.tombstones.clone());
        drop(state);

        // Duplicates need no write, so they succeed even during a stall. On rejection, dropping the
        // reservation releases the ids.
        if accepted.is_empty() {
            return Ok(round);
        }
        if let Some(reason) = behind {
            self.wake_flush.notify_one();
            return Err(AppendError::Busy { reason });
        }

        // The WAL stores whole batches, but erasure learns only of the parts that reach the memtable.
        let mut batch = batch.clone();
        if tombstones.is_some_and(|tombstones| may_have_other_deleted_rows(&batch, &accepted, &tombstones)) {
            batch = batch.select(&accepted).map_err(|error| AppendError::Format(error.to_string()))?;
            accepted = (0..batch.parts().len()).collect();
        }

        let (reply, receiver) = oneshot::channel();
        slot.send(Command::Append(QueuedAppend { batch, accepted, origin, reservation, reply, room }));
        round.reply = Some(receiver);
        Ok(round)
    }

    /// Returns the digests stored under request ids; see [`crate::Store::request_digests`].
    pub(crate) async fn request_digests(&self, requests: &[RequestKey]) -> Result<BTreeSet<u64>, StoreError> {
        loop {
            let mut digests = BTreeSet::new();
            let mut unread = BTreeSet::new();
            for key @ (signal, window, request) in requests {
                let state = self.state.lock();
                let in_memory = state.memtables().filter_map(|memtable| memtable.bodies(key));
                digests.extend(in_memory.flat_map(AppliedBodies::digests));
                let segments = state.segments.of(*signal, *window).iter();
                for segment in segments.filter(|segment| segment.may_have(*request) != Some(false)) {
                    match state.ids.looked_up(segment.meta.id, *request) {
                        Some(bodies) => digests.extend(bodies.digests()),
                        None => drop(unread.insert(*key)),
                    }
                }
            }
            if unread.is_empty() {
                return Ok(digests);
            }
            self.look_up(unread).await?;
        }
    }

    /// Looks up request ids in the segments whose filters match, and caches the results.
    pub(crate) async fn look_up(&self, requests: BTreeSet<RequestKey>) -> Result<(), StoreError> {
        // Block shard drops, so that ids of a dropped shard cannot end up in the cache.
        let _loading = self.loading.lock().await;
        let mut windows: BTreeMap<(Signal, Window), BTreeSet<RequestId>> = BTreeMap::new();
        for (signal, window, request) in requests {
            windows.entry((signal, window)).or_default().insert(request);
        }
        let (segments, dropped) = {
            let state = self.state.lock();
            let of = |((signal, window), requests)| (state.segments.of(signal, window).to_vec(), requests);
            (windows.into_iter().map(of).collect::<Vec<_>>(), state.dropped.clone())
        };
        let read = move || {
            let mut found: HashMap<(u64, RequestId), AppliedBodies> = HashMap::new();
            for (segments, requests) in segments {
                for segment in segments {
                    look_up_in_segment(&segment, &requests, &dropped, &mut found).map_err(|error| {
                        let what = segment.path().display().to_string();
                        StoreError::Corrupt { what, reason: error.to_string() }
                    })?;
                }
            }
            Ok(found)
        };
        let found = self.env.tasks.blocking(read).await?;
        self.state.lock().ids.cache_lookups(found);
        Ok(())
    }

    /// Returns the number of WAL queue semaphore permits for a batch of `bytes` bytes. Permit counts are only
    /// 32-bit, so one permit stands for 1 KiB.
    fn queue_units(&self, bytes: usize) -> u32 {
        let units = (bytes as u64).div_ceil(1024).clamp(1, queue_units_max(self.options.wal_queue_bytes_max));
        units as u32
    }
}

/// Yields the deletion requests, lifted or not, that cover times of a part.
fn requests_covering<'a>(
    batch: &'a Batch,
    part: usize,
    tombstones: &'a Tombstones,
) -> impl Iterator<Item = &'a Tombstone> {
    let part = &batch.parts()[part];
    let times = part.min_time_unix_nano..part.max_time_unix_nano.saturating_add(1);
    let covering = tombstones.covering(&part.tenant.0, batch.signal(), times);
    covering.map(|(tombstone, _)| tombstone).filter(|of| of.deletion.is_request())
}

/// Returns the id of a settled deletion request that is newer than `revision`, and covers times of a batch.
fn settled_deletion_after(revision: u64, batch: &Batch, state: &State) -> Option<u64> {
    if revision >= state.tombstones.version.revision {
        return None;
    }
    let requests =
        (0..batch.parts().len()).flat_map(|part| requests_covering(batch, part, &state.tombstones));
    requests.map(|of| of.id).find(|id| *id > revision && !state.unsettled.contains(id))
}

/// Returns whether a deletion request covers times of a part that is not among the `accepted` ones.
fn may_have_other_deleted_rows(batch: &Batch, accepted: &[usize], tombstones: &Tombstones) -> bool {
    let accepted = BTreeSet::from_iter(accepted);
    let others = (0..batch.parts().len()).filter(|part| !accepted.contains(part));
    others.flat_map(|part| requests_covering(batch, part, tombstones)).any(|of| of.lift.is_none())
}

/// Looks up `requests` in one segment and adds the results to `found`, skipping ids that the segment's filter
/// rules out.
fn look_up_in_segment(
    segment: &OpenSegment,
    requests: &BTreeSet<RequestId>,
    dropped: &DroppedShards,
    found: &mut HashMap<(u64, RequestId), AppliedBodies>,
) -> Result<(), SegmentError> {
    let filter = segment.filter()?;
    let number = segment.meta.id;
    let hits: BTreeSet<RequestId> = requests.iter().copied().filter(|id| filter.may_have(*id)).collect();
    if hits.is_empty() {
        return Ok(());
    }
    found.extend(hits.iter().map(|request| ((number, *request), AppliedBodies::default())));
    for id in dropped.ids(&segment.meta, segment.ids_of(&hits)?) {
        let bodies = found.entry((number, id.request)).or_default();
        id.shards.iter().for_each(|shard| bodies.insert(id.digest, *shard));
    }
    Ok(())
}
