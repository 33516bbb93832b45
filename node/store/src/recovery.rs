//! Startup recovery: loads the manifest, opens the segments, replays the WAL and commits a new boot (process
//! run) before serving.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;

use oteld_columnar::batch::definition_cache::DefinitionCache;
use oteld_columnar::batch::{Batch, Definition, FormatError};
use oteld_columnar::model::Shard;
use oteld_env::{Disk, Env};
use oteld_types::{Boot, LogPosition, ReplicaId};
use tokio::sync::watch;

use crate::engine::directory::DirectoryLock;
use crate::engine::log_index::{IndexEntry, LogIndex};
use crate::engine::quarantine;
use crate::engine::read_back::read_back;
use crate::engine::request_ids::RequestIds;
use crate::engine::state::{Counters, State, WriteState};
use crate::engine::{segments_dir, wal_dir};
use crate::error::{OpenError, lost_text};
use crate::manifest::cursor::Cursor;
use crate::manifest::log::ManifestLog;
use crate::manifest::{BootRecord, FileSummary, Manifest};
use crate::memtable::Memtable;
use crate::options::StoreOptions;
use crate::scan::WriteTimes;
use crate::segment::location::objects_folder;
use crate::segment::open::{OpenSegment, SegmentContext};
use crate::segment::paths::{file_number, is_received, local_path};
use crate::segment::set::SegmentSet;
use crate::segment::trace_id_cache::TraceIdCache;
use crate::segment::{BlockCache, SegmentError, SegmentFile, SegmentMeta, is_missing_or_truncated};
use crate::wal::definitions::DefinitionLocation;
use crate::wal::file::{self as wal_file, Group};
use crate::wal::record::{Record, RecordError};
use crate::wal::replay::{ReplayVisitor, WalFacts, replay};
use crate::wal::writer::{WalFile, WalOptions, WalWriter};

/// The components of a store after recovery.
pub(crate) struct RecoveredStore {
    pub state: State,
    pub manifest: ManifestLog,
    /// The WAL writer, or `None` if the replica has lost synced data.
    pub wal: Option<WalWriter>,
    pub boot: Boot,
    pub definitions: DefinitionCache,
    pub home: SegmentContext,
    pub lock: DirectoryLock,
}

/// Recovers the store in `options.dir`, or creates one. Blocking.
///
/// # Errors
/// Fails if the directory is locked, unreadable, corrupt or of another build; see [`OpenError`]. Acknowledged
/// data is left unchanged.
pub(crate) fn recover(env: &Env, options: &StoreOptions) -> Result<RecoveredStore, OpenError> {
    let disk = &env.disk;
    let lock = prepare_directory(&**disk, options)?;
    let begun_unix_nano = env.clock.now_unix_nanos();

    // The manifest determines which files must exist. A loss recorded in it is permanent (PROTOCOL, LOSS).
    let mut manifest = open_manifest(env, options)?;
    let current = manifest.current().clone();
    if let Some(what) = &current.lost {
        return Err(OpenError::loss(what));
    }

    let objects = options.tiering.as_ref().map(|tiering| tiering.objects.clone());
    let home = SegmentContext::new(disk.clone(), options.segment_cache_bytes_max, objects);
    *home.faults.0.lock() = current.faults();
    let (segments, first_free) = open_segments(&home, options, &current)?;

    // Rebuild the memtable, the log index and the cursors from the WAL. The manifest's record of synced
    // positions helps to distinguish a torn tail from lost data.
    let mut rebuild = Rebuild::new(env, options, &current);
    let facts = WalFacts {
        replica: current.replica,
        floor: current.wal_floor,
        end: current.wal_end,
        boots: current.boots.iter().map(|(counter, record)| (*counter, record.nonce)).collect(),
    };
    let replayed = replay(&**disk, &wal_dir(options), &facts, &mut rebuild)?;
    if replayed.torn_bytes > 0 {
        tracing::info!(bytes = replayed.torn_bytes, "truncated a torn, unacknowledged write from the WAL");
    }

    // Start a new boot, so that no position from before the restart is assigned again (PROTOCOL, failure 5).
    // Its WAL file must exist before the manifest references it.
    let boot = Boot {
        counter: current.last_boot().map_or(0, |boot| boot.counter) + 1,
        nonce: env.random.next_u64(),
    };
    let boot = match current.last_boot() {
        Some(last) if oteld_env::mutant("boot-not-advanced") => last,
        _ => boot,
    };
    let wal_options = WalOptions {
        dir: wal_dir(options),
        replica: current.replica,
        boot,
        file_bytes: options.wal_file_bytes,
        min_free_bytes: options.min_free_bytes,
    };
    let wal = WalWriter::create(disk.clone(), wal_options, replayed.end.seq + 1, replayed.end)
        .map_err(OpenError::io("cannot create a WAL file"))?;
    rebuild.log.start_file(wal.current(0));
    rebuild.log.recover(current.gaps.clone(), current.wal_kept);
    let quarantined =
        quarantine::count(&**disk, options).map_err(OpenError::io("cannot list quarantined batches"))?;

    // One commit ends the earlier boots and records the new one, before the store publishes any position.
    let mut next = current;
    end_boots(&mut next, &replayed.ends)?;
    next.boots.insert(boot.counter, BootRecord { nonce: boot.nonce, end: None });
    next.next_segment = next.next_segment.max(first_free);
    next.cursors = rebuild.cursors.clone();
    next.wal_end = wal.end();
    next.gaps = rebuild.log.gaps().clone();
    next.wal_flushed = rebuild.log.summaries(next.wal_kept, next.wal_floor);
    disk.crash_point("boot.before_commit");
    manifest.commit(next.clone()).map_err(OpenError::io("cannot write the manifest"))?;
    disk.crash_point("boot.recorded");

    // Request ids need no loading: unflushed ids are in the memtable, and segments are searched on demand.
    let state = State {
        ids: RequestIds::default(),
        memtable: rebuild.memtable,
        frozen: Vec::new(),
        trace_id_cache: Arc::new(TraceIdCache::new(options.segment_cache_bytes_max)),
        block_cache: Arc::new(BlockCache::new(options.segment_cache_bytes_max)),
        write_times: Arc::new(WriteTimes::of_segments(&segments.0)),
        segments: Arc::new(segments),
        log: rebuild.log,
        position: LogPosition { boot: boot.counter, sequence: 0 },
        floors: Arc::new(next.floors.clone()),
        tombstones: Arc::new(next.tombstones.clone()),
        durable_tombstones: next.tombstones.version,
        erased: next.erased,
        erasure_checkpoint: None,
        are_late_rows_flushed: false,
        unsettled: BTreeSet::new(),
        dropped: Arc::new(next.dropped.clone()),
        entries: next.entries.clone(),
        ends: next.ends(),
        nonces: next.nonces(),
        cursors: Arc::new(rebuild.cursors),
        cluster: next.cluster,
        writes: watch::Sender::new(WriteState::Open),
        wal_end: wal.end(),
        wal_floor: next.wal_floor,
        counters: Counters { torn_bytes: replayed.torn_bytes, quarantined, ..Counters::default() },
    };

    let rows: u64 = state.memtable.rows().values().sum();
    let took = env.clock.now_unix_nanos().saturating_sub(begun_unix_nano);
    tracing::info!(
        replica = %next.replica,
        segments = state.segments.0.len(),
        wal_bytes = state.log.bytes(),
        unflushed_rows = rows,
        ms = took / 1_000_000,
        "the store is open: segments loaded and WAL replayed"
    );
    let definitions = rebuild.definitions;
    Ok(RecoveredStore { state, manifest, wal: Some(wal), boot, definitions, home, lock })
}

/// Opens only the manifest of a replica that has lost synced data, to recover its identity. Blocking.
///
/// # Errors
/// Fails if the directory is locked or the manifest is missing or corrupt.
pub(crate) fn recover_lost(
    env: &Env,
    options: &StoreOptions,
    what: &str,
) -> Result<RecoveredStore, OpenError> {
    let lock = prepare_directory(&*env.disk, options)?;
    let manifest = ManifestLog::open(env.disk.clone(), &options.dir)?;
    let manifest = manifest.ok_or_else(|| OpenError::loss("the manifest"))?;
    let current = manifest.current();
    let boot = current.last_boot().unwrap_or(Boot { counter: 0, nonce: 0 });
    let state = State {
        ids: RequestIds::default(),
        memtable: Memtable::default(),
        frozen: Vec::new(),
        trace_id_cache: Arc::new(TraceIdCache::new(options.segment_cache_bytes_max)),
        block_cache: Arc::new(BlockCache::new(options.segment_cache_bytes_max)),
        write_times: Arc::default(),
        segments: Arc::default(),
        log: LogIndex::default(),
        position: LogPosition { boot: boot.counter, sequence: 0 },
        floors: Arc::new(current.floors.clone()),
        tombstones: Arc::new(current.tombstones.clone()),
        durable_tombstones: current.tombstones.version,
        erased: current.erased,
        erasure_checkpoint: None,
        are_late_rows_flushed: false,
        unsettled: BTreeSet::new(),
        dropped: Arc::new(current.dropped.clone()),
        entries: current.entries.clone(),
        ends: current.ends(),
        nonces: current.nonces(),
        cursors: Arc::new(current.cursors.clone()),
        cluster: current.cluster,
        writes: watch::Sender::new(WriteState::Failed(lost_text(what))),
        wal_end: current.wal_end,
        wal_floor: current.wal_floor,
        counters: Counters::default(),
    };
    let definitions = DefinitionCache::new(options.definitions_bytes_max);
    let home = SegmentContext::new(env.disk.clone(), 0, None);
    home.loss.send_replace(Some(what.to_owned()));
    Ok(RecoveredStore { state, manifest, wal: None, boot, definitions, home, lock })
}

fn prepare_directory(disk: &dyn Disk, options: &StoreOptions) -> Result<DirectoryLock, OpenError> {
    for dir in [options.dir.clone(), wal_dir(options), segments_dir(options)] {
        disk.create_dir_all(&dir).map_err(OpenError::io(format!("cannot create {}", dir.display())))?;
    }
    // Sync the parent too, so that a crash cannot lose the data directory itself.
    let parent =
        options.dir.parent().map(|parent| if parent == Path::new("") { Path::new(".") } else { parent });
    for dir in [Some(options.dir.as_path()), parent].into_iter().flatten() {
        disk.sync_dir(dir).map_err(OpenError::io(format!("cannot sync {}", dir.display())))?;
    }
    match disk.lock(&options.dir.join("LOCK")) {
        Ok(lock) => Ok(DirectoryLock(lock)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(OpenError::Locked { dir: options.dir.display().to_string() })
        }
        Err(source) => Err(OpenError::Io { what: format!("cannot lock {}", options.dir.display()), source }),
    }
}

/// Opens or creates the manifest, unless the directory has files of another build.
fn open_manifest(env: &Env, options: &StoreOptions) -> Result<ManifestLog, OpenError> {
    let opened = ManifestLog::open(env.disk.clone(), &options.dir);
    // This check takes precedence, because a missing or corrupt manifest gets the directory quarantined.
    let segments = if let Ok(Some(log)) = &opened { &log.current().segments[..] } else { &[] };
    check_formats(&*env.disk, options, segments)?;
    let opened = opened?;

    let what = format!("cannot remove temporary files in {}", options.dir.display());
    env.disk.remove_interrupted(&options.dir).map_err(OpenError::io(what))?;
    opened.map_or_else(|| first_manifest(env, options), Ok)
}

/// Fails if another build wrote a file that recovery might truncate or delete. Skips the manifest's `segments`, which
/// are checked when they are opened.
fn check_formats(disk: &dyn Disk, options: &StoreOptions, segments: &[SegmentMeta]) -> Result<(), OpenError> {
    let list = |dir: &Path| disk.list(dir).map_err(OpenError::io(format!("cannot list {}", dir.display())));
    for path in list(&wal_dir(options))?.iter().filter(|path| wal_file::seq_of(path).is_some()) {
        wal_file::check_format(disk, path)?;
    }
    let dir = segments_dir(options);
    let referenced: BTreeSet<_> = segments.iter().map(|meta| local_path(&dir, meta)).collect();
    for path in list(&dir)?.iter().filter(|path| !referenced.contains(*path)) {
        SegmentFile::check_format(disk, path).map_err(|error| open_error(error, path))?;
    }
    Ok(())
}

/// Creates the first manifest, with a new replica id. Fails if WAL or segment files already exist.
fn first_manifest(env: &Env, options: &StoreOptions) -> Result<ManifestLog, OpenError> {
    for dir in [wal_dir(options), segments_dir(options)] {
        let files = env.disk.list(&dir).map_err(OpenError::io(format!("cannot list {}", dir.display())))?;
        if !files.is_empty() {
            return Err(OpenError::NoManifest { dir: options.dir.display().to_string() });
        }
    }
    let replica = ReplicaId(env.random.next_u128());
    ManifestLog::create(env.disk.clone(), &options.dir, Manifest::new(replica))
        .map_err(OpenError::io("cannot write the first manifest"))
}

/// Opens the manifest's segments and deletes unreferenced files. Returns the segments and the first unused
/// file number. Reads only each file's footer, since there may be very many.
fn open_segments(
    home: &SegmentContext,
    options: &StoreOptions,
    manifest: &Manifest,
) -> Result<(SegmentSet, u64), OpenError> {
    let dir = segments_dir(options);
    let disk = &home.disk;
    let tiered = manifest.segments.iter().filter(|meta| meta.tiered.is_some()).count();
    if tiered > 0 && home.objects.is_none() {
        return Err(OpenError::NoObjects { segments: tiered });
    }

    // A segment is synced before the manifest references it, so a mismatch cannot be a torn write.
    let mut segments = Vec::new();
    let mut named = BTreeSet::new();
    for meta in &manifest.segments {
        let path = local_path(&dir, meta);
        named.insert(path.clone());
        let is_there = SegmentFile::footer_matches(&home.location(meta, &path), &meta.info);
        if !is_there.map_err(|error| open_error(error, &path))? {
            return Err(OpenError::loss(format!(
                "segment {} does not match its manifest entry",
                path.display()
            )));
        }
        segments.push(Arc::new(OpenSegment::new(meta.clone(), path, home.clone())));
    }

    // Unreferenced files are left over from interrupted work. Received and staged segments stay, so that a
    // catch-up can resume. The numbers of deleted files are skipped too.
    let mut first_free = manifest.next_segment;
    let cluster = manifest.cluster.filter(|_| home.objects.is_some());
    let folder = cluster.map(|cluster| objects_folder(cluster, manifest.replica));
    let files = disk.list(&dir).map_err(OpenError::io(format!("cannot list {}", dir.display())))?;
    for file in files {
        first_free = first_free.max(file_number(&file).map_or(0, |number| number + 1));
        if named.contains(&file) || is_received(&file) {
            continue;
        }
        let is_staged =
            folder.as_ref().map_or(Ok(false), |folder| home.staging.recover(&**disk, &file, folder));
        if !is_staged.map_err(OpenError::io(format!("cannot read {}", file.display())))? {
            remove(&**disk, &file)?;
        }
    }
    Ok((SegmentSet::new(segments), first_free))
}

/// Classifies an error from opening a segment. Transient I/O errors and unsupported format versions are not
/// data loss.
fn open_error(error: SegmentError, path: &Path) -> OpenError {
    match error {
        SegmentError::Io { source, .. } if !is_missing_or_truncated(&source) => {
            OpenError::Io { what: format!("cannot read segment {}", path.display()), source }
        }
        SegmentError::Incompatible { source, .. } => OpenError::incompatible(path, source),
        error => OpenError::loss(format!("segment {}: {error}", path.display())),
    }
}

fn remove(disk: &dyn Disk, file: &Path) -> Result<(), OpenError> {
    disk.remove_file(file).map_err(OpenError::io(format!("cannot remove {}", file.display())))
}

/// Fills in each boot's final sequence number from the WAL if the manifest does not have it yet.
fn end_boots(manifest: &mut Manifest, ends: &BTreeMap<u64, u64>) -> Result<(), OpenError> {
    for (counter, record) in &mut manifest.boots {
        if record.end.is_none() {
            let end = ends.get(counter);
            record.end =
                Some(*end.ok_or_else(|| OpenError::loss(format!("no WAL file from process run {counter}")))?);
        }
    }
    Ok(())
}

/// The in-memory state that WAL replay rebuilds.
struct Rebuild {
    disk: Arc<dyn Disk>,
    now_unix_nano: u64,
    memtable: Memtable,
    log: LogIndex,
    cursors: BTreeMap<ReplicaId, BTreeMap<Shard, Cursor>>,
    /// The manifest's summaries of flushed WAL files, keyed by file number.
    flushed: BTreeMap<u64, FileSummary>,
    definitions: DefinitionCache,
    /// Definitions read so far from the current WAL file, keyed by hash.
    in_file: HashMap<u128, Arc<Definition>>,
    file: Option<WalFile>,
}

impl Rebuild {
    fn new(env: &Env, options: &StoreOptions, manifest: &Manifest) -> Self {
        Rebuild {
            disk: env.disk.clone(),
            definitions: DefinitionCache::new(options.definitions_bytes_max),
            in_file: HashMap::new(),
            file: None,
            now_unix_nano: env.clock.now_unix_nanos(),
            memtable: Memtable::default(),
            log: LogIndex::default(),
            cursors: manifest.cursors.clone(),
            flushed: manifest.wal_flushed.clone(),
        }
    }

    fn parts(&mut self, batch: bytes::Bytes, accepted: &[u32], batch_offset: u64) -> Result<(), RecordError> {
        let batch = Batch::parse(batch).map_err(RecordError::Batch)?;
        let accepted: Vec<usize> = accepted.iter().map(|part| *part as usize).collect();
        if let Some(part) = accepted.iter().find(|part| **part >= batch.parts().len()) {
            return Err(RecordError::MissingPart { part: *part, parts: batch.parts().len() });
        }

        // Index the parts even if the batch cannot be decoded, because every position needs an entry.
        IndexEntry::of(&batch, accepted.iter().copied(), batch_offset).for_each(|entry| self.log.push(entry));
        let resolved = self.resolve(&batch).unwrap_or_else(|error| {
            // The checksums match, so a restart would not help. The next flush quarantines the batch.
            tracing::error!(%error, "cannot decode a batch in the WAL");
            batch
        });
        self.memtable.insert(&resolved, &accepted, self.now_unix_nano);
        if oteld_env::mutant("ids-forgotten-at-restart") {
            self.memtable.forget_requests();
        }
        Ok(())
    }

    fn resolve(&mut self, batch: &Batch) -> Result<Batch, FormatError> {
        let Rebuild { definitions, in_file, .. } = self;
        batch.resolve(|hash, carried| match in_file.get(&hash) {
            Some(known) => Some(known.clone()),
            None => carried
                .map(|carried| definitions.find(hash).unwrap_or_else(|| definitions.insert_copy(carried))),
        })
    }

    fn definition(&mut self, definition: &Definition, offset: u64) {
        if let Some(file) = &self.file {
            file.definitions.insert(definition.hash, DefinitionLocation::of(definition, offset));
        }
        self.in_file.insert(definition.hash, self.definitions.insert_copy(definition));
    }
}

impl ReplayVisitor for Rebuild {
    fn flushed(&mut self, file: WalFile, end: u64) -> io::Result<()> {
        let summary = match self.flushed.remove(&file.seq) {
            Some(summary) => Some(summary),
            // The manifest released the file, but it was not deleted before the restart.
            None => read_back(&*self.disk, &file, end)?.map(|read| read.summary()),
        };
        match summary {
            Some(summary) => self.log.add_flushed(file, summary),
            None => {
                tracing::warn!(path = %file.path.display(), "a flushed WAL file is corrupt; peers cannot tail it");
                // Earlier files are no longer contiguous with the rest of the log.
                self.log.clear();
            }
        }
        Ok(())
    }

    fn file(&mut self, file: WalFile) {
        self.in_file.clear();
        self.file = Some(file.clone());
        self.log.start_file(file);
    }

    fn group(&mut self, group: Group) -> Result<(), RecordError> {
        group.each_record(|start, record| {
            match record {
                Record::Parts { batch, accepted } => {
                    let offset = start + Record::batch_offset(accepted.len()) as u64;
                    self.parts(batch, &accepted, offset)?;
                }
                Record::Definition(definition) => self.definition(&definition, start),
                Record::Cursor(cursor) => {
                    let cursors = self.cursors.entry(cursor.peer).or_default();
                    for (shard, since) in cursor.shards {
                        cursors.entry(shard).or_default().advance(Cursor { since, held: cursor.to });
                    }
                }
            }
            Ok(())
        })
    }
}
