//! The index of the replication log that peers tail. Maps each log position to a committed request part and
//! its location in the WAL.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use oteld_columnar::batch::Batch;
use oteld_columnar::model::{RequestId, Shard, Signal, Window};
use oteld_env::bound;
use oteld_types::{LogPosition, LogPrefix};

use crate::engine::read_back::LoadedEntries;
use crate::error::TailError;
use crate::manifest::FileSummary;
use crate::manifest::log_gaps::{InstallRecord, LogGaps, TailInstall};
use crate::memtable::{MemPart, PartId};
use crate::wal::writer::WalFile;

/// Maximum number of log entries scanned per call, which bounds the lock hold time when few entries match.
const SCANNED_ENTRIES_MAX: usize = 64 << 10;

/// A replication log entry. It identifies one committed request part (a request's rows for one shard).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TailEntry {
    pub position: LogPosition,
    pub signal: Signal,
    /// The time window of the request part's first row.
    pub window: Window,
    pub request: RequestId,
    pub digest: u64,
    pub shard: Shard,
}

impl TailEntry {
    pub(crate) fn id(&self) -> PartId {
        PartId {
            signal: self.signal,
            window: self.window,
            request: self.request,
            digest: self.digest,
            shard: self.shard,
        }
    }
}

/// A page of the replication log, returned to a tailing peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailPage {
    /// Log entries of the requested shards, in position order.
    pub entries: Vec<TailEntry>,
    /// The snapshots that this store installed within this page's log range, for the requested shards, in log
    /// order.
    pub installs: Vec<TailInstall>,
    /// The point up to which the log has been read, including this page. The peer's next request resumes
    /// there.
    pub covered: LogPrefix,
    /// True if the log continues after `covered`.
    pub has_more: bool,
}

/// A page of replication log entries as the index returns it. The caller converts it to a [`TailPage`] for
/// the peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub entries: Vec<TailEntry>,
    pub installs: Vec<InstallRecord>,
    pub covered: LogPosition,
    pub has_more: bool,
}

/// The location of a request part's batch in the WAL.
#[derive(Clone, Debug)]
pub(crate) struct LogLocation {
    pub wal: WalFile,
    pub batch_offset: u64,
    pub batch_len: u32,
    /// Index of the request part within the batch.
    pub part: u32,
}

/// The in-memory form of a log entry. Its log position is implied by its index in the file's entry list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexEntry {
    id: PartId,
    batch_offset: u64,
    batch_len: u32,
    part: u32,
    /// True if all of the request part's rows fall in the same time window.
    is_in_one_window: bool,
}

/// A WAL file whose entries must be loaded from disk before a lookup can proceed.
#[derive(Debug)]
pub(crate) struct UnloadedFile {
    pub wal: WalFile,
    pub positions: u64,
    pub bytes: u64,
}

/// The reason a log page could not be returned.
#[derive(Debug)]
pub(crate) enum PageError {
    Tail(TailError),
    Unloaded(UnloadedFile),
}

impl From<TailError> for PageError {
    fn from(error: TailError) -> Self {
        PageError::Tail(error)
    }
}

/// Indexes the entries of all retained WAL files. Entries of flushed files are loaded only when peers request
/// them.
#[derive(Debug, Default)]
pub(crate) struct LogIndex {
    files: VecDeque<IndexedFile>,
    /// Where the log lacks entries for stored rows: after a truncation or a snapshot install. Each install
    /// starts a new WAL file.
    gaps: LogGaps,
    /// True if all WAL files were removed from the index. The log then starts at the next file added.
    is_cleared: bool,
}

#[derive(Debug)]
struct IndexedFile {
    wal: WalFile,
    summary: FileSummary,
    /// The WAL file's log entries, or `None` if they are not loaded into memory.
    entries: Option<Arc<Vec<IndexEntry>>>,
}

impl IndexedFile {
    fn end(&self) -> LogPosition {
        LogPosition { boot: self.wal.start.boot, sequence: self.wal.start.sequence + self.summary.positions }
    }

    fn entries(&self) -> Result<&[IndexEntry], UnloadedFile> {
        match &self.entries {
            Some(entries) => Ok(entries),
            None if self.summary.positions == 0 => Ok(&[]),
            None => {
                let FileSummary { positions, bytes, .. } = self.summary;
                Err(UnloadedFile { wal: self.wal.clone(), positions, bytes })
            }
        }
    }
}

impl LogIndex {
    /// Adds `wal` as the newest file, to which subsequent entries belong.
    pub(crate) fn start_file(&mut self, wal: WalFile) {
        if std::mem::take(&mut self.is_cleared) {
            self.gaps.truncate_all(wal.start);
        }
        self.files.push_back(IndexedFile {
            wal,
            summary: FileSummary::default(),
            entries: Some(Arc::default()),
        });
    }

    /// Adds a flushed WAL file without loading its entries.
    pub(crate) fn add_flushed(&mut self, wal: WalFile, summary: FileSummary) {
        self.start_file(wal);
        let file = self.files.back_mut().expect("it was just added");
        (file.summary, file.entries) = (summary, None);
    }

    /// Adds the next entry to the newest file.
    pub(crate) fn push(&mut self, entry: IndexEntry) {
        let file = self.files.back_mut().expect("a WAL file is started before a part is written to it");
        entry.add_to(&mut file.summary);
        let entries = file.entries.as_mut().and_then(Arc::get_mut);
        entries.expect("the active WAL file's entries are loaded and not shared").push(entry);
    }

    /// Caches the entries loaded from WAL file `seq`.
    pub(crate) fn fill(&mut self, seq: u64, read: &LoadedEntries) {
        let unread = self.files.iter_mut().find(|file| file.wal.seq == seq && file.entries.is_none());
        if let Some(file) = unread {
            file.wal.definitions = read.definitions.clone();
            file.entries = Some(read.entries.clone());
        }
    }

    /// Evicts the entries of WAL files numbered below `floor`. Returns them so that the caller can free them
    /// outside the lock.
    pub(crate) fn unload(&mut self, floor: u64) -> Vec<LoadedEntries> {
        let flushed = self.files.iter_mut().take_while(|file| file.wal.seq < floor);
        let unloaded = flushed.filter_map(|file| {
            let entries = file.entries.take()?;
            Some(LoadedEntries { entries, definitions: std::mem::take(&mut file.wal.definitions) })
        });
        unloaded.collect()
    }

    /// Returns the summaries of the WAL files numbered `kept..floor`.
    pub(crate) fn summaries(&self, kept: u64, floor: u64) -> BTreeMap<u64, FileSummary> {
        let flushed = self.files.iter().filter(|file| (kept..floor).contains(&file.wal.seq));
        flushed.map(|file| (file.wal.seq, file.summary.clone())).collect()
    }

    /// Restores the log gaps from the manifest. Call after WAL replay, once the new file is started.
    ///
    /// If files numbered `kept` or higher are missing, the log is truncated to the oldest remaining file.
    pub(crate) fn recover(&mut self, known: LogGaps, kept: u64) {
        let gone = self.gaps.gone;
        self.gaps = known;
        self.gaps.truncate_all(gone);
        if self.files.front().is_some_and(|file| file.wal.seq > kept) {
            self.gaps.truncate_all(self.first());
        }
    }

    pub(crate) fn gaps(&self) -> &LogGaps {
        &self.gaps
    }

    /// Records a snapshot install, which peers see when they tail past its position. A new WAL file starts at
    /// that position.
    pub(crate) fn install(&mut self, install: InstallRecord) {
        self.gaps.installs.push(install);
    }

    /// Forgets the log truncations and snapshot installs recorded for the dropped `shards`.
    pub(crate) fn drop_shards(&mut self, shards: &BTreeSet<Shard>) {
        self.gaps.drop_shards(shards);
    }

    /// Returns the ids of the request parts logged after [`LogIndex::start`] whose rows all fall in one time
    /// window.
    pub(crate) fn ids_in_one_window(&self) -> Result<Vec<PartId>, UnloadedFile> {
        let start = self.start();
        let counted = self.files.iter().filter(|file| file.wal.start >= start);
        // Check that every file is loaded before collecting any ids.
        let files: Vec<&[IndexEntry]> = counted.map(IndexedFile::entries).collect::<Result<_, _>>()?;
        let entries = files.into_iter().flatten();
        Ok(entries.filter(|entry| entry.is_in_one_window).map(|entry| entry.id).collect())
    }

    /// Sequence number of the newest WAL file.
    pub(crate) fn newest_seq(&self) -> Option<u64> {
        self.files.back().map(|file| file.wal.seq)
    }

    /// Position of the newest entry, or the start of the newest file if that file is empty.
    pub(crate) fn end(&self) -> LogPosition {
        self.files.back().map(IndexedFile::end).unwrap_or_default()
    }

    /// Returns the position from which the log is complete: the start of the oldest WAL file or the last
    /// snapshot install, whichever is later.
    pub(crate) fn start(&self) -> LogPosition {
        self.first().max(self.last_install())
    }

    /// Returns the position of the last install that peers can still tail past; zero if there is none.
    pub(crate) fn last_install(&self) -> LogPosition {
        self.gaps.installs.last().map(|install| install.position).unwrap_or_default()
    }

    /// Returns the position at which the first WAL file numbered `seq` or higher starts.
    pub(crate) fn start_of(&self, seq: u64) -> LogPosition {
        self.files.iter().find(|file| file.wal.seq >= seq).map(|file| file.wal.start).unwrap_or_default()
    }

    /// The log position at which the oldest WAL file starts.
    pub(crate) fn first(&self) -> LogPosition {
        self.files.front().map(|file| file.wal.start).unwrap_or_default()
    }

    /// Returns up to `entries_max` entries of `shards` after `after`, with the snapshot installs in that
    /// range. The page stops before an unloaded file; if that file comes first, it is returned as an error
    /// for the caller to load.
    pub(crate) fn page(
        &self,
        after: LogPosition,
        shards: &BTreeSet<Shard>,
        entries_max: usize,
    ) -> Result<Page, PageError> {
        if self.gaps.is_truncated(after, shards) {
            return Err(TailError::BelowStart { start: self.start() }.into());
        }

        // Entries of other shards do not fill the page, so a second limit bounds the work. They still advance
        // `covered`, which lets the peer's cursor pass them.
        let mut page = Page { entries: Vec::new(), installs: Vec::new(), covered: after, has_more: false };
        let mut looked_at = 0;
        let looked_at_max = bound("log entries", SCANNED_ENTRIES_MAX);
        'files: for file in self.files.iter().filter(|file| file.end() > after) {
            let entries = match file.entries() {
                Ok(entries) => entries,
                // The summary proves that the file is irrelevant, so it need not be loaded.
                Err(_) if file.summary.shards.is_disjoint(shards) => &[],
                Err(unread) if page.covered == after => return Err(PageError::Unloaded(unread)),
                Err(_) => {
                    page.has_more = true;
                    break;
                }
            };

            let skip = if file.wal.start < after { after.sequence - file.wal.start.sequence } else { 0 };
            for (index, entry) in entries.iter().enumerate().skip(skip as usize) {
                if page.entries.len() >= entries_max || looked_at >= looked_at_max {
                    page.has_more = true;
                    if oteld_env::mutant("rest-of-a-log-page-skipped") {
                        page.covered = file.end();
                    }
                    break 'files;
                }
                looked_at += 1;
                let position = LogPosition {
                    boot: file.wal.start.boot,
                    sequence: file.wal.start.sequence + index as u64 + 1,
                };
                if shards.contains(&entry.id.shard) {
                    page.entries.push(entry.at(position));
                }
                page.covered = position;
            }
            page.covered = file.end();
        }
        page.installs = self.gaps.installs_between(after, page.covered, shards);
        Ok(page)
    }

    /// Returns the WAL location of the request part at `position`, or `None` if it is not in the log.
    pub(crate) fn locate(&self, position: LogPosition) -> Result<Option<LogLocation>, UnloadedFile> {
        let file = self.files.iter().rev().find(|file| file.wal.start < position);
        let Some(file) = file.filter(|file| file.wal.start.boot == position.boot) else { return Ok(None) };
        let entry = file.entries()?.get((position.sequence - file.wal.start.sequence - 1) as usize);
        Ok(entry.map(|entry| LogLocation {
            wal: file.wal.clone(),
            batch_offset: entry.batch_offset,
            batch_len: entry.batch_len,
            part: entry.part,
        }))
    }

    /// Returns true if unflushed WAL files (numbered `floor` or higher) precede the last snapshot install. A
    /// new snapshot must then flush first: peers tail only from that install and would miss the earlier rows.
    pub(crate) fn hides_unflushed(&self, floor: u64) -> bool {
        let unflushed = self.files.iter().find(|file| file.wal.seq >= floor);
        let install = self.gaps.installs.last();
        unflushed.zip(install).is_some_and(|(file, install)| install.position > file.wal.start)
    }

    /// Returns true if WAL file `seq` is still in the index.
    pub(crate) fn has_file(&self, seq: u64) -> bool {
        self.files.iter().any(|file| file.wal.seq == seq)
    }

    pub(crate) fn file_count(&self) -> usize {
        self.files.len()
    }

    /// Applies the retention limits `keep_bytes` and `keep_files` to the flushed WAL files (numbered below
    /// `floor`). Returns the first file number to retain, and the log gaps after deleting the older files.
    pub(crate) fn without_flushed(&self, floor: u64, keep_bytes: u64, keep_files: usize) -> (u64, LogGaps) {
        let flushed = || self.files.iter().filter(|file| file.wal.seq < floor);
        let mut left: u64 = flushed().map(|file| file.summary.bytes).sum();
        let mut left_files = flushed().count();
        let mut gaps = self.gaps.clone();
        for file in flushed() {
            if left <= keep_bytes && left_files <= keep_files {
                return (file.wal.seq, gaps);
            }
            left -= file.summary.bytes;
            left_files -= 1;
            gaps.truncate_to(file.end(), &file.summary.shards);
        }
        (floor, gaps)
    }

    /// Removes the files numbered below `kept`. The manifest must already record the truncation.
    pub(crate) fn drop_files(&mut self, kept: u64) {
        while let Some(file) = self.files.pop_front_if(|file| file.wal.seq < kept) {
            self.gaps.truncate_to(file.end(), &file.summary.shards);
        }
    }

    /// Removes the files up to and including `seq`, except the newest file, and truncates the log for all
    /// shards.
    pub(crate) fn abandon(&mut self, seq: u64) {
        while self.files.len() > 1 && self.files.front().is_some_and(|file| file.wal.seq <= seq) {
            self.files.pop_front();
        }
        self.gaps.truncate_all(self.first());
    }

    /// Removes all files. Peers can then tail only from the next file added.
    pub(crate) fn clear(&mut self) {
        self.files.clear();
        self.is_cleared = true;
    }

    /// Total bytes of the WAL files that have entries of `shards`.
    pub(crate) fn bytes_with(&self, shards: &BTreeSet<Shard>) -> u64 {
        let files = self.files.iter().filter(|file| !file.summary.shards.is_disjoint(shards));
        files.map(|file| file.summary.bytes).sum()
    }

    /// Total bytes written to the indexed WAL files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.summary.bytes).sum()
    }
}

impl IndexEntry {
    /// Creates index entries for `parts` of a batch stored at `batch_offset` in a WAL file.
    pub(crate) fn of(
        batch: &Batch,
        parts: impl Iterator<Item = usize>,
        batch_offset: u64,
    ) -> impl Iterator<Item = IndexEntry> {
        parts.map(move |index| IndexEntry::new(&MemPart { batch: batch.clone(), index }, batch_offset))
    }

    fn new(part: &MemPart, batch_offset: u64) -> Self {
        IndexEntry {
            id: part.id(),
            batch_offset,
            batch_len: part.batch.bytes().len() as u32,
            part: part.index as u32,
            is_in_one_window: Window::of(part.header().max_time_unix_nano) == part.window(),
        }
    }

    /// Adds this entry to its WAL file's summary.
    pub(crate) fn add_to(&self, summary: &mut FileSummary) {
        summary.positions += 1;
        summary.bytes = summary.bytes.max(self.batch_offset + u64::from(self.batch_len));
        summary.shards.insert(self.id.shard);
    }

    fn at(&self, position: LogPosition) -> TailEntry {
        let PartId { signal, window, request, digest, shard } = self.id;
        TailEntry { position, signal, window, request, digest, shard }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use oteld_types::ReplicaId;

    use super::*;
    use crate::manifest::log_gaps::{InstallOrigin, Source};

    fn index(files: &[(u64, u64, u64, u64)]) -> LogIndex {
        let mut index = LogIndex::default();
        for (seq, boot, start, count) in files {
            let before = LogPosition { boot: *boot, sequence: *start };
            index.start_file(WalFile {
                seq: *seq,
                path: "f".into(),
                start: before,
                definitions: Arc::default(),
            });
            for i in 0..*count {
                let id = PartId {
                    signal: Signal::Logs,
                    window: Window(0),
                    request: RequestId(u128::from(start + i)),
                    digest: 0,
                    shard: Shard((i % 2) as u32),
                };
                index.push(IndexEntry {
                    id,
                    batch_offset: 100 * i,
                    batch_len: 100,
                    part: 0,
                    is_in_one_window: true,
                });
            }
        }
        index
    }

    fn at(boot: u64, n: u64) -> LogPosition {
        LogPosition { boot, sequence: n }
    }

    fn positions(page: &Page) -> Vec<(u64, u64)> {
        page.entries.iter().map(|entry| (entry.position.boot, entry.position.sequence)).collect()
    }

    fn locate(index: &LogIndex, position: LogPosition) -> Option<LogLocation> {
        index.locate(position).unwrap()
    }

    #[test]
    fn page_stops_before_unloaded_file() {
        let all = BTreeSet::from([Shard(0), Shard(1)]);
        let mut index = index(&[(1, 1, 0, 2), (2, 1, 2, 3), (3, 2, 0, 0), (4, 2, 0, 2)]);
        let whole = index.page(at(1, 0), &all, 9).unwrap();
        let entries = index.files[1].entries.clone().unwrap();
        assert_eq!(index.unload(2).len(), 1);
        assert!(
            matches!(index.page(at(1, 0), &all, 9), Err(PageError::Unloaded(unread)) if unread.wal.seq == 1)
        );
        assert!(index.locate(at(1, 1)).is_err() && index.ids_in_one_window().is_err());
        assert_eq!(index.page(at(1, 2), &all, 9).unwrap().entries, whole.entries[2..]);
        assert_eq!(index.page(at(1, 0), &BTreeSet::from([Shard(2)]), 9).unwrap().covered, whole.covered);

        assert_eq!(index.unload(4).len(), 2, "the first is unloaded already");
        let read = |entries| LoadedEntries { entries: Arc::new(entries), ..LoadedEntries::default() };
        index.fill(1, &read(entries[..2].to_vec()));
        let page = index.page(at(1, 0), &all, 9).unwrap();
        assert_eq!((page.entries.len(), page.covered, page.has_more), (2, at(1, 2), true));
        assert!(
            matches!(index.page(at(1, 2), &all, 9), Err(PageError::Unloaded(unread)) if unread.positions == 3)
        );
        index.fill(2, &read(entries.to_vec()));
        assert_eq!(index.page(at(1, 2), &all, 9).unwrap().entries, whole.entries[2..]);
        assert_eq!(index.summaries(2, 4).keys().copied().collect::<Vec<_>>(), [2, 3]);
    }

    #[test]
    fn a_peer_follows_across_files_and_boots() {
        let index = index(&[(1, 1, 0, 2), (2, 1, 2, 1), (3, 2, 0, 2), (4, 3, 0, 0)]);
        let all = BTreeSet::from([Shard(0), Shard(1)]);
        let page = index.page(at(1, 0), &all, 100).unwrap();
        assert_eq!(positions(&page), [(1, 1), (1, 2), (1, 3), (2, 1), (2, 2)]);
        assert_eq!((page.covered, page.has_more), (at(3, 0), false));
        let page = index.page(at(1, 2), &all, 2).unwrap();
        assert_eq!((positions(&page), page.covered), (vec![(1, 3), (2, 1)], at(2, 1)));
        assert!(page.has_more);
        let one = BTreeSet::from([Shard(1)]);
        assert_eq!(positions(&index.page(at(1, 1), &one, 100).unwrap()), [(1, 2), (2, 2)]);
    }

    #[test]
    fn a_page_that_reaches_the_scan_limit_sets_has_more() {
        let index = index(&[(1, 1, 0, SCANNED_ENTRIES_MAX as u64 + 1)]);
        let none = BTreeSet::from([Shard(2)]);
        let first = index.page(at(1, 0), &none, 9).unwrap();
        assert_eq!((first.entries.len(), first.has_more), (0, true));
        let rest = index.page(first.covered, &none, 9).unwrap();
        assert_eq!((rest.covered, rest.has_more), (at(1, SCANNED_ENTRIES_MAX as u64 + 1), false));
    }

    #[test]
    fn a_page_reports_the_installs_in_its_range() {
        let mut index = index(&[(1, 1, 0, 2), (2, 1, 2, 2)]);
        let wal = WalFile { seq: 3, start: at(1, 5), ..index.files[0].wal.clone() };
        index.start_file(wal);
        let shards = [(Shard(1), 1)].into();
        let origin =
            InstallOrigin::Snapshot(Source { replica: ReplicaId(7), held: at(3, 9).in_boot(1), shards });
        index.install(InstallRecord { position: at(1, 5), origin: origin.clone() });
        let all = BTreeSet::from([Shard(0), Shard(1)]);
        let other = BTreeSet::from([Shard(0)]);
        let page = index.page(at(1, 1), &all, 9).unwrap();
        assert_eq!((positions(&page), page.covered), (vec![(1, 2), (1, 3), (1, 4)], at(1, 5)));
        assert_eq!(page.installs, [InstallRecord { position: at(1, 5), origin }]);
        assert_eq!(index.page(at(1, 1), &all, 2).unwrap().installs, [], "it is further on");
        assert_eq!(index.page(at(1, 1), &other, 9).unwrap().installs, []);
        assert_eq!(index.page(at(1, 5), &all, 9).unwrap().installs, []);
        assert!(locate(&index, at(1, 4)).is_some() && locate(&index, at(1, 5)).is_none());
        assert_eq!(index.start(), at(1, 5));
        assert_eq!(index.ids_in_one_window().unwrap().len(), 0, "nothing came since");
    }

    #[test]
    fn dropped_files_are_below_the_start() {
        let mut index = index(&[(1, 1, 0, 2), (2, 1, 2, 2), (3, 2, 0, 2)]);
        let (kept, gaps) = index.without_flushed(3, 200, 9);
        assert_eq!(kept, 2);
        index.drop_files(kept);
        assert_eq!(index.gaps, gaps);
        let all = BTreeSet::from([Shard(0), Shard(1)]);
        let PageError::Tail(error) = index.page(at(1, 1), &all, 9).unwrap_err() else { unreachable!() };
        assert_eq!(error, TailError::BelowStart { start: at(1, 2) });
        assert_eq!(positions(&index.page(at(1, 2), &all, 9).unwrap()).len(), 4);
        assert_eq!(positions(&index.page(at(1, 0), &BTreeSet::from([Shard(2)]), 9).unwrap()).len(), 0);
        assert!(locate(&index, at(1, 2)).is_none());
        assert_eq!(locate(&index, at(1, 4)).unwrap().batch_offset, 100);
        assert!(locate(&index, at(1, 5)).is_none() && locate(&index, at(2, 3)).is_none());
        assert_eq!(index.without_flushed(3, 0, 9).0, 3);
        index.abandon(2);
        assert!(index.page(at(1, 2), &BTreeSet::from([Shard(2)]), 9).is_err(), "truncated for all shards");
    }

    #[test]
    fn recovery_restores_log_gaps() {
        let known = LogGaps { gone_of: [(Shard(0), at(1, 2))].into(), ..LogGaps::default() };
        let all = BTreeSet::from([Shard(0), Shard(1)]);
        for (known, kept, forgets, after, is_there) in [
            (known.clone(), 2, false, at(1, 1), false),
            (known.clone(), 2, false, at(1, 2), true),
            (known.clone(), 2, true, at(1, 2), false),
            // A file that should have been retained is missing.
            (known.clone(), 1, false, at(1, 3), false),
            (known, 1, false, at(1, 4), true),
        ] {
            let files = [(2, 1, 0, 2), (3, 1, 2, 2), (4, 1, 4, 0)];
            let mut index = index(if kept == 1 { &files[2..] } else { &files });
            let next = WalFile { seq: 5, start: at(2, 0), ..index.files[0].wal.clone() };
            if forgets {
                index.clear();
            }
            index.start_file(next);
            index.recover(known, kept);
            assert_eq!(index.page(after, &all, 9).is_ok(), is_there, "{after}");
        }
    }
}
