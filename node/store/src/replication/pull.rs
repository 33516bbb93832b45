//! Pull replication: serves this store's log to peers and tracks its cursors into their logs (PROTOCOL, T1).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use oteld_columnar::batch::Batch;
use oteld_columnar::model::{RequestId, Shard, Signal, Window};
use oteld_env::Disk;
use oteld_types::{LogPosition, LogPrefix, ReplicaId};

use crate::engine::log_index::{LogLocation, PageError, TailEntry, TailPage};
use crate::engine::queue::Command;
use crate::engine::request_ids::{AbsentRequests, Check, Origin};
use crate::engine::state::{State, WriteState};
use crate::error::{StoreError, TailError};
use crate::manifest::cursor::Cursor;
use crate::manifest::log_gaps::{InstallRecord, TailInstall};
use crate::memtable::PartId;
use crate::segment::is_missing_or_truncated;
use crate::store::Store;
use crate::wal::record::CursorAdvance;

/// Maximum number of request parts looked up per acquisition of the state lock.
const LOOKUPS_PER_LOCK: usize = 1024;

impl Store {
    /// Returns up to `entries_max` log entries of `shards` after `after`, oldest first, with the snapshot
    /// installs in that range. A short page need not be the last: continue from its `covered` until that
    /// reaches the store's position.
    ///
    /// # Errors
    /// Fails if the entries were truncated or are unreadable, `after` is not a prefix of this log, or the
    /// store has lost data.
    pub async fn tail(
        &self,
        after: LogPrefix,
        shards: &BTreeSet<Shard>,
        entries_max: usize,
    ) -> Result<TailPage, TailError> {
        if let Some(reason) = self.lost() {
            return Err(TailError::Lost { reason });
        }
        let look = |state: &State| match page(state, after, shards, entries_max) {
            Ok(page) => Ok(Ok(page)),
            Err(PageError::Tail(error)) => Ok(Err(error)),
            Err(PageError::Unloaded(unread)) => Err(unread),
        };
        let page = self.engine().with_log(look).await;
        page.map_err(|error| TailError::Unreadable { reason: error.to_string() })?
    }

    /// Reads the request parts at the given log positions from the WAL. Parts that were written in the same
    /// batch are returned together in one batch.
    ///
    /// # Errors
    /// Fails if a position is not in the log or the WAL cannot be read.
    pub async fn read_parts(&self, positions: &[LogPosition]) -> Result<Vec<Batch>, StoreError> {
        // Group the positions by batch, so that each batch is read once, in WAL order.
        let locate = |state: &State| {
            let mut by_batch: BTreeMap<(u64, u64), (LogLocation, Vec<usize>)> = BTreeMap::new();
            for position in positions {
                let Some(location) = state.log.locate(*position)? else {
                    return Ok(Err(StoreError::NoSuchPosition(*position)));
                };
                let part = location.part as usize;
                let key = (location.wal.seq, location.batch_offset);
                by_batch.entry(key).or_insert_with(|| (location, Vec::new())).1.push(part);
            }
            Ok(Ok(by_batch))
        };
        let by_batch = self.engine().with_log(locate).await??;

        let disk = self.engine().env.disk.clone();
        let read = move || {
            let one = |(location, parts): (LogLocation, _)| {
                read_parts(&*disk, &location, parts).map_err(|error| (location.wal.seq, error))
            };
            by_batch.into_values().map(one).collect::<Result<_, _>>()
        };
        match self.engine().env.tasks.blocking(read).await {
            Ok(batches) => Ok(batches),
            // A concurrent flush deleted the file. The peer's next tail request will report the truncation.
            Err((seq, _)) if !self.engine().state.lock().log.has_file(seq) => {
                Err(StoreError::NoSuchPosition(positions.first().copied().unwrap_or_default()))
            }
            Err((seq, error)) => {
                // Stop serving a corrupt file, so that peers fall back to a snapshot instead of retrying.
                if matches!(error, StoreError::Corrupt { .. }) {
                    self.abandon_log(seq).await?;
                }
                Err(error)
            }
        }
    }

    /// Returns true if the given request part is durable and visible to readers in this store. `window` is
    /// the time window of its first row.
    ///
    /// # Errors
    /// Fails if the window's request ids cannot be read.
    pub async fn has_part(
        &self,
        signal: Signal,
        window: Window,
        request: RequestId,
        digest: u64,
        shard: Shard,
    ) -> Result<bool, StoreError> {
        let part = PartId { signal, window, request, digest, shard };
        Ok(matches!(self.check_parts(&[part]).await?[..], [Check::Applied]))
    }

    /// Looks up each request part. Never returns [`Check::Unread`].
    async fn check_parts(&self, parts: &[PartId]) -> Result<Vec<Check>, StoreError> {
        loop {
            let mut checks = Vec::with_capacity(parts.len());
            for some in parts.chunks(LOOKUPS_PER_LOCK) {
                let state = self.engine().state.lock();
                let mut in_no_segment = AbsentRequests::default();
                checks.extend(some.iter().map(|part| state.check(part, Origin::Peer, &mut in_no_segment)));
            }
            let unread = checks.iter().filter_map(|check| match check {
                Check::Unread(request) => Some(*request),
                _ => None,
            });
            let unread = BTreeSet::from_iter(unread);
            if unread.is_empty() {
                return Ok(checks);
            }
            self.engine().look_up(unread).await?;
        }
    }

    /// Filters `entries` from a peer's log down to the writes that this store does not have yet. First waits for
    /// those that it is already appending.
    ///
    /// # Errors
    /// Fails if request ids cannot be read from a segment.
    pub async fn missing_parts(&self, entries: &[TailEntry]) -> Result<Vec<TailEntry>, StoreError> {
        let parts: Vec<PartId> = entries.iter().map(TailEntry::id).collect();
        let missing = entries.iter().zip(self.await_parts(&parts).await?).filter(|(_, is_held)| !is_held);
        Ok(missing.map(|(entry, _)| *entry).collect())
    }

    /// Returns whether each part is stored, after waiting for those in flight.
    pub(super) async fn await_parts(&self, parts: &[PartId]) -> Result<Vec<bool>, StoreError> {
        let mut are_held = Vec::with_capacity(parts.len());
        for check in self.check_parts(parts).await? {
            are_held.push(match check {
                Check::Applied => true,
                Check::Wait(mut outcome) => outcome.wait_for(|is_committed| *is_committed).await.is_ok(),
                Check::New | Check::Conflict | Check::Unread(_) => false,
            });
        }
        Ok(are_held)
    }

    /// Returns how much of `peer`'s log this store has durably replicated for `shard`. `since` is the epoch
    /// at which this store became a replica of the shard.
    pub fn cursor(&self, peer: ReplicaId, shard: Shard, since: u64) -> LogPrefix {
        self.engine().state.lock().cursor(peer, shard, since)
    }

    /// Records that `peer`'s log has been replicated up to `to` for `shards` (PROTOCOL, T1). `shards` maps
    /// each shard to the epoch at which this store joined the shard's replica set.
    ///
    /// Cursors never regress for the same epoch. The update is persisted by a later group commit; if it is
    /// lost, the entries are pulled again.
    ///
    /// # Errors
    /// Fails if the store is read-only or closed.
    pub async fn advance_cursor(
        &self,
        peer: ReplicaId,
        shards: &BTreeMap<Shard, u64>,
        to: LogPrefix,
    ) -> Result<(), StoreError> {
        let engine = self.engine();
        let slot = engine.queue.reserve().await.map_err(|_| StoreError::Closed)?;
        let mut advanced = Vec::new();
        {
            let mut state = engine.state.lock();
            match &*state.writes.borrow() {
                WriteState::Failed(reason) => return Err(StoreError::ReadOnly { reason: reason.clone() }),
                WriteState::Closed => return Err(StoreError::Closed),
                WriteState::Open | WriteState::Exhausted(_) => {}
            }
            let cursors = Arc::make_mut(&mut state.cursors).entry(peer).or_default();
            for (shard, since) in shards {
                if cursors.entry(*shard).or_default().advance(Cursor { since: *since, held: to }) {
                    advanced.push((*shard, *since));
                }
            }
        }
        if !advanced.is_empty() {
            slot.send(Command::Cursor(CursorAdvance { peer, to, shards: advanced }));
        }
        Ok(())
    }

    /// Flushes, then removes a corrupt WAL file and all earlier files from the log index. Peers then catch up
    /// from a snapshot instead of requesting the file repeatedly.
    async fn abandon_log(&self, seq: u64) -> Result<(), StoreError> {
        tracing::error!(file = seq, "a WAL file is corrupt; peers will catch up from a snapshot instead");
        self.flush().await?;
        self.engine().state.lock().log.abandon(seq);
        Ok(())
    }
}

/// Returns one page of replication log entries for a peer; see [`Store::tail`].
fn page(
    state: &State,
    after: LogPrefix,
    shards: &BTreeSet<Shard>,
    entries_max: usize,
) -> Result<TailPage, PageError> {
    let own = |position| state.prefix(position).expect("the boot of an own position is known");
    if !state.has_published(&after) {
        let end = state.ends.get(&after.boot).map(|end| LogPosition { boot: after.boot, sequence: *end });
        return Err(TailError::BeyondEnd { end: own(end.unwrap_or(state.position)) }.into());
    }
    // The end of one boot is the start of the next.
    let mut after = after.position();
    while after.boot < state.position.boot
        && state.ends.get(&after.boot).is_none_or(|end| *end == after.sequence)
    {
        after = LogPosition { boot: after.boot + 1, sequence: 0 };
    }
    let page = state.log.page(after, shards, entries_max)?;
    let installs = page.installs.into_iter().map(|InstallRecord { position, origin }| {
        // Cannot underflow: an install takes the next sequence number, which is at least 1.
        let before = own(LogPosition { sequence: position.sequence - 1, ..position });
        TailInstall { before, origin }
    });
    let installs = installs.collect();
    Ok(TailPage { entries: page.entries, installs, covered: own(page.covered), has_more: page.has_more })
}

/// Reads one batch from the WAL and selects the given request parts.
fn read_parts(disk: &dyn Disk, location: &LogLocation, mut parts: Vec<usize>) -> Result<Batch, StoreError> {
    let what = || format!("WAL file {} at offset {}", location.wal.seq, location.batch_offset);
    let io = |error: io::Error| {
        if is_missing_or_truncated(&error) {
            StoreError::Corrupt { what: what(), reason: error.to_string() }
        } else {
            StoreError::Io { what: format!("read {}", what()), reason: error.to_string() }
        }
    };
    let mut bytes = vec![0; location.batch_len as usize];
    let file = disk.open(&location.wal.path, false).map_err(io)?;
    file.read_exact_at(location.batch_offset, &mut bytes).map_err(io)?;
    let corrupt = |reason: String| StoreError::Corrupt { what: what(), reason };
    let batch = Batch::parse(bytes.into()).map_err(|error| corrupt(error.to_string()))?;
    let mut failed = None;
    let batch = batch.resolve(|hash, carried| {
        let read = || match location.wal.definitions.read(&*file, hash) {
            Ok(found) => found.map(Arc::new),
            Err(error) => {
                failed = Some(error.to_string());
                None
            }
        };
        carried.cloned().or_else(read)
    });
    let batch = batch.map_err(|error| corrupt(failed.unwrap_or_else(|| error.to_string())))?;
    parts.sort_unstable();
    parts.dedup();
    let selected = catch_unwind(AssertUnwindSafe(|| batch.select(&parts)));
    selected
        .map_err(|_| corrupt("the decoder panicked".to_owned()))?
        .map_err(|error| corrupt(error.to_string()))
}
