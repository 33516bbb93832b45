//! The group commit task, the only writer of the WAL. It collects queued writes into a group, syncs the group
//! and publishes it.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use oteld_env::Stage;
use oteld_types::LogPosition;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::change_log::Commit;
use crate::engine::Engine;
use crate::engine::log_index::IndexEntry;
use crate::engine::queue::{Command, Install, QueuedAppend, ReceivedSegments};
use crate::engine::request_ids::Origin;
use crate::engine::state::{FrozenMemtable, WriteState};
use crate::error::{AppendError, StoreError};
use crate::manifest::log_gaps::{InstallOrigin, InstallRecord};
use crate::memtable::Memtable;
use crate::segment::SegmentMeta;
use crate::wal::record::{CursorAdvance, Record};
use crate::wal::writer::{WalWriter, WriteFailure};

/// How long cursors wait for the fsync of an append. No caller waits for them, and an fsync of their own would delay that
/// append.
const CURSOR_DELAY_MAX: Duration = Duration::from_millis(100);

/// The appends and cursor updates that share one fsync.
#[derive(Default)]
struct Group {
    appends: Vec<QueuedAppend>,
    cursors: Vec<CursorAdvance>,
    bytes: u64,
}

/// Runs the group commit task until [`Command::Close`]. A panic makes the store read-only until a restart.
pub(crate) async fn run(engine: Arc<Engine>, queue: mpsc::Receiver<Command>, wal: WalWriter) {
    if AssertUnwindSafe(run_commands(&engine, queue, wal)).catch_unwind().await.is_err() {
        engine.state.lock().fail("the task that writes the WAL panicked, which is a bug: please report it");
    }
}

async fn run_commands(engine: &Arc<Engine>, mut queue: mpsc::Receiver<Command>, wal: WalWriter) {
    let mut wal = Some(wal);
    let mut next = None;
    loop {
        let command = match next.take() {
            Some(command) => command,
            None => match queue.recv().await {
                Some(command) => command,
                None => return,
            },
        };
        match command {
            Command::Freeze(reply) => {
                let _ = reply.send(freeze(engine, &mut wal).await);
            }
            Command::Install(Install { arrived, loading, reply }) => {
                let installed = install(engine, &mut wal, arrived).await;
                drop(loading);
                let _ = reply.send(installed);
            }
            Command::Close(reply) => {
                engine.state.lock().writes.send_replace(WriteState::Closed);
                let _ = reply.send(());
                return;
            }
            Command::Append(_) | Command::Cursor(_) => {
                let mut group = Group::default();
                group.add(command);
                next = group.fill(&mut queue, engine.options.wal_group_bytes_max).await;
                write(engine, &mut wal, group).await;
            }
        }
    }
}

impl Group {
    fn add(&mut self, command: Command) {
        match command {
            Command::Append(append) => {
                self.bytes += append.batch.bytes().len() as u64;
                self.appends.push(append);
            }
            Command::Cursor(cursor) => self.cursors.push(cursor),
            Command::Freeze(_) | Command::Install(_) | Command::Close(_) => {
                unreachable!("fill() stops at these")
            }
        }
    }

    /// Adds already queued commands to the commit group, up to `bytes_max`. A group of only cursors also waits
    /// for an append. Returns the first command that does not belong in it.
    async fn fill(&mut self, queue: &mut mpsc::Receiver<Command>, bytes_max: u64) -> Option<Command> {
        let deadline = Instant::now() + CURSOR_DELAY_MAX;
        while self.bytes < bytes_max {
            let command = if self.appends.is_empty() {
                timeout_at(deadline, queue.recv()).await.ok()??
            } else {
                queue.try_recv().ok()?
            };
            match command {
                Command::Append(append) if self.bytes + append.batch.bytes().len() as u64 > bytes_max => {
                    return Some(Command::Append(append));
                }
                command @ (Command::Append(_) | Command::Cursor(_)) => self.add(command),
                command => return Some(command),
            }
        }
        None
    }

    /// Builds the commit group's WAL records. Definitions precede the batch that references them
    /// (PROTOCOL, A3). Cursors come last, after the appends that they cover.
    fn records(&self) -> Vec<Record> {
        let parts = self.appends.iter().flat_map(|append| {
            let named = append.batch.omitted_definitions().cloned().map(Record::Definition);
            named.chain([Record::Parts {
                batch: append.batch.bytes().clone(),
                accepted: append.accepted.iter().map(|part| *part as u32).collect(),
            }])
        });
        parts.chain(self.cursors.iter().cloned().map(Record::Cursor)).collect()
    }
}

/// Writes and syncs a commit group, then publishes it. On failure, rejects every append in the group.
async fn write(engine: &Arc<Engine>, wal: &mut Option<WalWriter>, group: Group) {
    if let Err(error) = engine.check_writable() {
        return refuse(group, &error);
    }

    let has_cursors = !group.cursors.is_empty();
    if has_cursors {
        engine.env.disk.crash_point("cursor.before_write");
    }
    let records = group.records();
    let syncing = engine.env.stages.time(Stage::Fsync);
    let starts = with_wal(engine, wal, move |wal| wal.write(&records)).await;
    drop(syncing);

    // Exhaustion is temporary, and the next successful group ends it. After any other failure the WAL's
    // contents are unknown, so the store rejects writes until a restart (PROTOCOL, A3).
    match starts {
        Ok(starts) => {
            if has_cursors {
                engine.env.disk.crash_point("cursor.written");
            }
            accept_appends_again(engine);
            publish(engine, wal, group, &starts);
        }
        Err(WriteFailure::Exhausted(reason)) => {
            {
                let state = engine.state.lock();
                let should_log = *state.writes.borrow() == WriteState::Open;
                if should_log {
                    tracing::warn!(reason, "rejecting appends until disk resources are available");
                    state.writes.send_replace(WriteState::Exhausted(reason.clone()));
                    // A flush may free disk space.
                    engine.wake_flush.notify_one();
                }
            }
            let (pulled, appends) = group.appends.into_iter().partition(|of| of.origin == Origin::Peer);
            refuse(Group { appends, ..Group::default() }, &AppendError::ReadOnly { reason });
            write_into_reserve(engine, wal, Group { appends: pulled, ..Group::default() }).await;
        }
        Err(WriteFailure::Failed(reason)) => {
            engine.state.lock().fail(&reason);
            refuse(group, &AppendError::ReadOnly { reason });
        }
    }
}

fn accept_appends_again(engine: &Engine) {
    let state = engine.state.lock();
    if state.is_exhausted() {
        tracing::info!("accepting appends again");
        state.writes.send_replace(WriteState::Open);
    }
}

/// Writes the pulled parts of a group for which the disk is too full. Read barriers wait for them, whereas clients can retry.
/// The store still counts as read-only.
async fn write_into_reserve(engine: &Arc<Engine>, wal: &mut Option<WalWriter>, group: Group) {
    if group.appends.is_empty() {
        return;
    }
    let records = group.records();
    let reason = match with_wal(engine, wal, move |wal| wal.write_into_reserve(&records)).await {
        Ok(starts) => return publish(engine, wal, group, &starts),
        Err(WriteFailure::Exhausted(reason)) => reason,
        Err(WriteFailure::Failed(reason)) => {
            engine.state.lock().fail(&reason);
            reason
        }
    };
    refuse(group, &AppendError::ReadOnly { reason });
}

fn refuse(group: Group, error: &AppendError) {
    for append in group.appends {
        drop(append.reservation);
        let _ = append.reply.send(Err(error.clone()));
    }
}

/// Runs `work` with the WAL writer on the write thread pool. The data directory stays locked until `work`
/// finishes, even if the store is dropped.
async fn with_wal<T: Send + 'static>(
    engine: &Arc<Engine>,
    wal: &mut Option<WalWriter>,
    work: impl FnOnce(&mut WalWriter) -> T + Send + 'static,
) -> T {
    let mut writer = wal.take().expect("one use of the WAL at a time");
    let held = engine.clone();
    let run = move || {
        let result = work(&mut writer);
        drop(held);
        (writer, result)
    };
    let (writer, result) = engine.env.tasks.blocking_write(run).await;
    *wal = Some(writer);
    result
}

/// Makes a synced WAL commit group visible to readers: its rows, request ids and log position appear
/// atomically.
fn publish(engine: &Arc<Engine>, wal: &Option<WalWriter>, mut group: Group, starts: &[u64]) {
    let _timer = engine.env.stages.time(Stage::Publish);
    let wal = wal.as_ref().expect("with_wal() restores the writer");
    let now = engine.env.clock.now_unix_nanos();
    let commit = Commit { sequence: wal.last_sequence(), now_unix_nano: now };
    for append in group.appends.iter().filter(|_| !oteld_env::mutant("write-not-in-change-log")) {
        engine.changes.add_parts(&append.batch, &append.accepted, commit);
    }
    let mut state = engine.state.lock();

    // The writer may have rotated to a new file for this group.
    if state.log.newest_seq() != Some(wal.end().seq) {
        let n = state.position.sequence;
        state.log.start_file(wal.current(n));
    }

    for (append, start) in group.appends.iter_mut().zip(starts) {
        let batch_offset = start + Record::batch_offset(append.accepted.len()) as u64;
        let accepted = append.accepted.iter().copied();
        IndexEntry::of(&append.batch, accepted, batch_offset).for_each(|entry| state.log.push(entry));
        state.memtable.insert(&append.batch, &append.accepted, now);
        append.reservation.publish(&mut state);
    }
    state.position = LogPosition { boot: engine.boot.counter, sequence: wal.last_sequence() };
    assert_eq!(state.position, state.log.end(), "every position has an entry");
    state.wal_end = wal.end();
    state.counters.wal_groups += 1;
    let position = state.position;
    let is_large = engine.is_memtable_full(&state) || engine.are_memtables_crowded(&state);
    drop(state);

    // Notify last, so that a reader that learns of the write also finds its rows (PROTOCOL, A4).
    engine.position.send_replace(position);
    if is_large {
        engine.wake_flush.notify_one();
    }
    for append in group.appends {
        let _ = append.reply.send(Ok(()));
    }
}

/// Rotates the WAL and freezes the active memtable, so that all of its request parts are in sealed WAL files.
async fn freeze(
    engine: &Arc<Engine>,
    wal: &mut Option<WalWriter>,
) -> Result<Arc<FrozenMemtable>, StoreError> {
    engine.check_writable().map_err(|error| StoreError::ReadOnly { reason: error.to_string() })?;
    match with_wal(engine, wal, |wal| wal.rotate(0)).await {
        Ok(()) => {}
        Err(WriteFailure::Exhausted(reason)) => return Err(StoreError::ReadOnly { reason }),
        Err(WriteFailure::Failed(reason)) => {
            engine.state.lock().fail(&reason);
            return Err(StoreError::ReadOnly { reason });
        }
    }
    let wal = wal.as_ref().expect("with_wal() restores the writer");
    let mut state = engine.state.lock();
    let n = state.position.sequence;
    state.log.start_file(wal.current(n));
    state.wal_end = wal.end();
    let memtable: Memtable = std::mem::take(&mut state.memtable);
    let frozen = Arc::new(FrozenMemtable { memtable, wal_floor: wal.end().seq, written: Mutex::default() });
    state.frozen.push(frozen.clone());
    Ok(frozen)
}

/// Commits and publishes received segments at a dedicated log position, and records their origin. See
/// [`crate::manifest::log_gaps`] for the rationale.
async fn install(
    engine: &Arc<Engine>,
    wal: &mut Option<WalWriter>,
    arrived: ReceivedSegments,
) -> Result<LogPosition, StoreError> {
    let ReceivedSegments { segments, origin } = arrived;
    let refused = |reason: String| Err(StoreError::ReadOnly { reason });
    if let Err(error) = engine.check_writable() {
        return refused(error.to_string());
    }

    // Installed rows have no WAL entry. A position of their own keeps a peer's cursor from covering them
    // unnoticed.
    let n = match with_wal(engine, wal, WalWriter::skip_position).await {
        Ok(n) => n,
        Err(WriteFailure::Exhausted(reason)) => return refused(reason),
        Err(WriteFailure::Failed(reason)) => {
            engine.state.lock().fail(&reason);
            return refused(reason);
        }
    };

    let position = LogPosition { boot: engine.boot.counter, sequence: n };
    let is_snapshot = matches!(origin, InstallOrigin::Snapshot(_));
    let record = InstallRecord { position, origin };
    let record = (!oteld_env::mutant("installed-rows-not-announced")).then_some(record);
    let recorded = record.clone();
    let segments = segments.into_segments();
    let metas: Vec<SegmentMeta> = segments.iter().map(|segment| segment.meta.clone()).collect();
    let commit = Commit { sequence: n, now_unix_nano: engine.env.clock.now_unix_nanos() };
    metas.iter().for_each(|meta| engine.changes.add_segment(&meta.info, commit));
    let (file, wal_end) = {
        let wal = wal.as_ref().expect("with_wal() restores the writer");
        (wal.current(n), wal.end())
    };

    // Rows, position and install record appear atomically, so a scan that sees the rows is pinned at or after
    // the position.
    let staging = engine.home.staging.clone();
    engine.env.disk.crash_point("install.before_commit");
    let committed = engine.commit(
        move |manifest| {
            for meta in metas {
                manifest.next_segment = manifest.next_segment.max(meta.id + 1);
                manifest.segments.push(meta);
            }
            manifest.gaps.installs.extend(recorded);
            true
        },
        move |state| {
            if is_snapshot {
                state.counters.segments_installed += segments.len() as u64;
            }
            let infos: Vec<_> = segments.iter().map(|segment| segment.meta.info.clone()).collect();
            Arc::make_mut(&mut state.write_times).add_segments(&segments);
            state.segments = Arc::new(state.segments.replace(&BTreeSet::new(), segments));
            // Unstage last, so that the objects are always referenced by the staging area or the segment set.
            infos.iter().for_each(|info| drop(staging.take(info)));
            state.log.start_file(file);
            if let Some(record) = record {
                state.log.install(record);
            }
            state.position = position;
            state.wal_end = wal_end;
        },
    );
    if let Err(error) = committed.await {
        // The outcome of the commit is unknown, and the WAL has already skipped the install's position, so no
        // later position may be published.
        engine.state.lock().fail(&format!("cannot install received segments: {error}"));
        return Err(error);
    }
    engine.env.disk.crash_point("install.after_commit");
    engine.position.send_replace(position);
    Ok(position)
}
