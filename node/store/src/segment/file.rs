//! Low-level access to a segment file: its page directory, request ids and raw bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::slice;
use std::sync::Arc;

use oteld_columnar::column::{FormatError, compression, zeroed_buffer};
use oteld_columnar::format::{SEGMENT, checksum_matches};
use oteld_columnar::index::TraceFilter;
use oteld_columnar::model::{RequestId, Shard, Signal, Tenant};
use oteld_columnar::page::{ColumnRole, column_name};
use oteld_env::{Disk, DiskFile};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::definitions::{self, SegmentDictionary};
use super::directory::{Directory, FOOTER_LEN, Footer, HEADER_LEN, Section, header};
use super::location::SegmentLocation;
use super::row_ends::RowEnds;
use super::series_index::StoredSeries;
use super::{AppliedId, Group, PageInfo, SegmentError, SegmentInfo, TenantShare, ids, writer};

/// Chunk size in bytes for copying or verifying a file.
const CHUNK_BYTES: u64 = 1 << 20;

/// Verifying a tiered segment prefetches this many bytes ahead.
const VERIFY_PREFETCH_BYTES: u64 = 8 << 20;

/// A series index of less than this many bytes is prefetched with its dictionary.
const SMALL_INDEX_BYTES: u64 = 4 << 20;

/// A decoded dictionary is roughly this many times as large as its encoding.
const DICTIONARY_EXPANSION: u64 = 8;

/// A segment file with its page directory in memory; all other sections are read on demand.
///
/// No file descriptor is kept between reads. Clients that send widely scattered timestamps can create far
/// more segments than the descriptor limit allows.
#[derive(Debug)]
pub struct SegmentFile {
    pub(super) location: SegmentLocation,
    info: SegmentInfo,
    pub(super) directory: Directory,
    row_ends: RowEnds,
    last_end_unix_nano: u64,
}

/// Reads and validates the footer, and returns it with its file offset.
fn read_footer(file: &dyn DiskFile, path: &Path) -> Result<(Footer, u64), SegmentError> {
    let len = file.len().map_err(SegmentError::io("read", path))?;
    let start = len.checked_sub(FOOTER_LEN).filter(|start| *start >= HEADER_LEN);
    let start =
        start.ok_or_else(|| SegmentError::corrupt(path)(FormatError::Truncated { what: "segment" }))?;
    let mut footer = [0; FOOTER_LEN as usize];
    file.read_exact_at(start, &mut footer).map_err(SegmentError::io("read", path))?;
    match Footer::decode(&footer) {
        Ok(footer) => Ok((footer, start)),
        Err(FormatError::Incompatible(source)) => {
            Err(SegmentError::Incompatible { path: path.to_owned(), source })
        }
        Err(source) => Err(SegmentError::corrupt(path)(source)),
    }
}

impl SegmentFile {
    /// Returns whether the file's length and the checksum in its footer match `info`. Reads only the footer.
    pub(crate) fn footer_matches(place: &SegmentLocation, info: &SegmentInfo) -> Result<bool, SegmentError> {
        let file = place.open().map_err(SegmentError::io("open", place.path()))?;
        let (footer, start) = read_footer(&*file, place.path())?;
        Ok(start + FOOTER_LEN == info.bytes && footer.file_checksum == info.checksum)
    }

    /// Fails if another build wrote the segment or index file at `path`. An incomplete or corrupt file passes.
    pub(crate) fn check_format(disk: &dyn Disk, path: &Path) -> Result<(), SegmentError> {
        let check = || {
            let file = disk.open(path, false).map_err(SegmentError::io("open", path))?;
            let mut first = [0; HEADER_LEN as usize];
            file.read_exact_at(0, &mut first).map_err(SegmentError::io("read", path))?;
            // An incomplete file of this build can end with user data that mimics a footer.
            if SEGMENT.check(&first[..4], first[4]).is_ok() {
                return Ok(());
            }
            read_footer(&*file, path).map(drop)
        };
        check().or_else(|error| if error.is_loss() { Ok(()) } else { Err(error) })
    }

    /// Opens a file and reads its footer and directory.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, SegmentError> {
        SegmentFile::open_at(&SegmentLocation::file(disk, path))
    }

    /// Same as [`SegmentFile::open`], for a segment on local disk or in the object store.
    pub(crate) fn open_at(place: &SegmentLocation) -> Result<Self, SegmentError> {
        let path = place.path();
        let file = place.open().map_err(SegmentError::io("open", path))?;
        let corrupt = |source| SegmentError::Corrupt { path: path.to_owned(), source };
        let (footer, footer_start) = read_footer(&*file, path)?;
        let Some(directory_start) =
            footer_start.checked_sub(footer.directory.len).filter(|start| *start >= HEADER_LEN)
        else {
            return Err(corrupt(FormatError::Truncated { what: "directory" }));
        };
        let bytes = read_section(&*file, path, directory_start, footer.directory, "directory")?;
        let mut directory = Directory::decode(&bytes).map_err(corrupt)?;
        let mut first = [0; HEADER_LEN as usize];
        file.read_exact_at(0, &mut first).map_err(SegmentError::io("read", path))?;
        if first != header(directory.signal) {
            return Err(corrupt(FormatError::Magic { what: "a segment" }));
        }
        // Sections must be contiguous, so that a checksum covers every byte.
        let lengths = [directory.definitions.len, directory.ids.len, directory.trace_filter.bytes()];
        let end = lengths.into_iter().try_fold(directory.definitions_offset(), u64::checked_add);
        if end != Some(directory_start) {
            return Err(corrupt(FormatError::Invalid { what: "section lengths" }));
        }
        let info = writer::info(&directory, footer_start + FOOTER_LEN, footer.file_checksum);
        let row_ends = RowEnds::new(&directory.groups, &directory.entry_rows);
        directory.entry_rows = Vec::new();
        directory.column_chunks = Vec::new();
        let last_end_unix_nano = directory.pages.iter().map(|page| page.last_end_unix_nano).max();
        Ok(SegmentFile {
            location: place.clone(),
            info,
            row_ends,
            directory,
            last_end_unix_nano: last_end_unix_nano.unwrap_or_default(),
        })
    }

    /// Opens the file. The handle can be reused to read several pages.
    pub(crate) fn file(&self) -> Result<Box<dyn DiskFile>, SegmentError> {
        self.location.open().map_err(SegmentError::io("open", self.path()))
    }

    pub fn info(&self) -> &SegmentInfo {
        &self.info
    }

    /// Returns the maximum [`PageInfo::last_end_unix_nano`] over all pages; 0 if there are no rows.
    pub fn last_end_unix_nano(&self) -> u64 {
        self.last_end_unix_nano
    }

    pub fn path(&self) -> &Path {
        self.location.path()
    }

    /// Returns the stored size of the definitions of the series or streams.
    pub(crate) fn definitions_bytes(&self) -> u64 {
        self.directory.definitions.len
    }

    /// Estimates roughly how much memory the dictionary of series or streams takes, in bytes, without reading it.
    pub(crate) fn expected_dictionary_bytes(&self) -> u64 {
        let unpacked_bytes = self.definitions_bytes().max(self.directory.compressed.unwrap_or_default());
        unpacked_bytes.saturating_mul(DICTIONARY_EXPANSION)
    }

    /// Returns the byte range that a query reads first: the definitions, and a small series index, of which it
    /// would otherwise fetch several parts one after the other.
    pub(crate) fn dictionary_range(&self) -> Range<u64> {
        let definitions = self.directory.definitions_offset();
        let with_index = self.has_series_index() && self.directory.indexes.len() < SMALL_INDEX_BYTES;
        let start = if with_index { self.directory.pages_end() } else { definitions };
        start..definitions + self.directory.definitions.len
    }

    /// Returns the byte ranges of the columns of a page that have one of `roles`.
    pub(crate) fn column_ranges(&self, page: usize, roles: &BTreeSet<ColumnRole>) -> Vec<Range<u64>> {
        let page = &self.pages()[page];
        let is_all = roles.contains(&ColumnRole::All);
        if is_all && !page.is_chunked() {
            return vec![page.range()];
        }
        let has_role = |id| is_all || roles.contains(&ColumnRole::of(self.info.signal, &page.summary, id));
        page.column_ranges().filter(|(_, column)| has_role(column.id)).map(|(range, _)| range).collect()
    }

    /// Prefetches a page of a tiered segment and its neighbours.
    pub(crate) fn prefetch_around(&self, page: usize) {
        self.location.prefetch_around(self.pages()[page].range(), 0..self.directory.pages_end());
    }

    /// Reads the dictionary of series or streams that the segment's rows reference.
    pub(super) fn read_dictionary(&self) -> Result<SegmentDictionary, SegmentError> {
        let bytes = self.read_definitions()?;
        let count = self.directory.dictionary_len();
        let dictionary = if self.has_series_index() {
            StoredSeries::decode(
                &bytes,
                count,
                self.directory.pages_end()..self.directory.definitions_offset(),
            )
            .map(|stored| SegmentDictionary::Series(Box::new(stored)))
        } else {
            definitions::decode(&bytes, count)
        };
        dictionary.map_err(SegmentError::corrupt(self.path()))
    }

    fn has_series_index(&self) -> bool {
        self.info.signal == Signal::Metrics
    }

    fn read_definitions(&self) -> Result<Vec<u8>, SegmentError> {
        let start = self.directory.definitions_offset();
        let definitions = self.directory.definitions;
        let bytes = read_section(&*self.file()?, self.path(), start, definitions, "definitions")?;
        match self.directory.compressed {
            None | Some(0) => Ok(bytes),
            Some(len) => {
                compression::decompress_column(&bytes, len).map_err(SegmentError::corrupt(self.path()))
            }
        }
    }

    /// Returns the file size with all pages decompressed; 0 if the segment is not compressed.
    pub(super) fn uncompressed_bytes(&self) -> u64 {
        if !self.is_compressed() {
            return 0;
        }
        let more = self.pages().iter().map(|page| page.uncompressed_bytes() - page.bytes);
        more.fold(self.info.bytes, u64::saturating_add)
    }

    /// Returns whether the segment was written with zstd compression enabled.
    pub(crate) fn is_compressed(&self) -> bool {
        self.directory.compressed.is_some()
    }

    /// Returns the segment's write request deduplication records, sorted by (request id, body digest). Reads
    /// the file on every call.
    pub fn ids(&self) -> Result<Vec<AppliedId>, SegmentError> {
        self.ids_of(|_| true)
    }

    /// Same as [`SegmentFile::ids`], restricted to requests for which `take` returns true.
    pub fn ids_of(&self, take: impl Fn(RequestId) -> bool) -> Result<Vec<AppliedId>, SegmentError> {
        let bytes = self.read_ids()?;
        let count = self.directory.id_count;
        ids::decode(&bytes, count, take).map_err(SegmentError::corrupt(self.path()))
    }

    /// Returns the segment's sorted request ids, without digests or shards. An id is repeated if it was used
    /// with several bodies.
    pub fn requests(&self) -> Result<Vec<RequestId>, SegmentError> {
        let bytes = self.read_ids()?;
        let count = self.directory.id_count;
        ids::decode_requests(&bytes, count).map_err(SegmentError::corrupt(self.path()))
    }

    fn read_ids(&self) -> Result<Vec<u8>, SegmentError> {
        let start = self.directory.definitions_offset() + self.directory.definitions.len;
        read_section(&*self.file()?, self.path(), start, self.directory.ids, "applied ids")
    }

    /// Returns the file offset and the dimensions of the trace filter; `None` if the segment has no spans.
    pub(super) fn trace_filter(&self) -> Option<(u64, TraceFilter)> {
        let Directory { definitions, ids, trace_filter, .. } = self.directory;
        let offset = self.directory.definitions_offset() + definitions.len + ids.len;
        (!trace_filter.is_absent()).then_some((offset, trace_filter))
    }

    /// Returns the segment's (shard, tenant) groups, in row order.
    pub fn groups(&self) -> &[Group] {
        &self.directory.groups
    }

    /// Returns the metadata of each page, including its id and time ranges, in file order.
    pub fn pages(&self) -> &[PageInfo] {
        &self.directory.pages
    }

    /// Returns the earliest and the latest event time in one of the segment's groups, in Unix nanoseconds.
    pub fn times_of(&self, group: &Group) -> RangeInclusive<u64> {
        let times = self.pages()[group.pages.clone()].iter().map(|page| &page.time_unix_nano);
        let first = times.clone().map(|time| *time.start()).min().unwrap_or_default();
        first..=times.map(|time| *time.end()).max().unwrap_or_default()
    }

    /// Returns the stored size of the pages of one of the segment's groups.
    pub(super) fn bytes_of(&self, group: &Group) -> u64 {
        self.pages()[group.pages.clone()].iter().map(|page| page.bytes).sum()
    }

    /// Returns the row groups that belong to `tenant` and one of `shards`.
    pub fn groups_of<'a>(
        &'a self,
        tenant: &'a Tenant,
        shards: &'a BTreeSet<Shard>,
    ) -> impl Iterator<Item = &'a Group> {
        self.groups().iter().filter(move |group| group.tenant == *tenant && shards.contains(&group.shard))
    }

    /// Returns the pages of `tenant` in `shards`, each with its index in [`SegmentFile::pages`].
    pub fn pages_of<'a>(
        &'a self,
        tenant: &'a Tenant,
        shards: &'a BTreeSet<Shard>,
    ) -> impl Iterator<Item = (usize, &'a PageInfo)> {
        let pages = self.groups_of(tenant, shards).flat_map(|group| group.pages.clone());
        pages.map(|page| (page, &self.directory.pages[page]))
    }

    /// Returns where each series' or stream's rows end within its (shard, tenant) group.
    /// If several dictionary entries have the same id, their rows are interleaved and
    /// only the last entry's end is meaningful.
    pub(crate) fn row_ends(&self) -> &RowEnds {
        &self.row_ends
    }

    /// Returns the number of series or streams in the segment's dictionary.
    pub(crate) fn dictionary_len(&self) -> usize {
        self.directory.dictionary_len()
    }

    /// Returns the row count and stored size of each tenant, sorted by tenant.
    pub(super) fn tenant_shares(&self) -> Vec<TenantShare> {
        let mut shares: BTreeMap<&Tenant, (u64, u64)> = BTreeMap::new();
        for group in self.groups() {
            let (rows, bytes) = shares.entry(&group.tenant).or_default();
            *rows += group.rows;
            *bytes += self.bytes_of(group);
        }
        let share =
            |(tenant, (rows, bytes)): (&Tenant, _)| TenantShare { tenant: tenant.clone(), rows, bytes };
        shares.into_iter().map(share).collect()
    }

    /// Breaks down the file size into (label, bytes) pairs, one per column and metadata section.
    pub fn size_breakdown(&self) -> Vec<(String, u64)> {
        let mut columns: BTreeMap<u32, u64> = BTreeMap::new();
        for column in self.pages().iter().flat_map(|page| page.columns.iter()) {
            *columns.entry(column.id).or_default() += column.bytes;
        }
        let in_columns: u64 = columns.values().sum();
        let in_pages: u64 = self.pages().iter().map(|page| page.bytes).sum();
        let named = if self.info.signal == Signal::Metrics { "series" } else { "streams" };
        let Directory { indexes, definitions, ids, trace_filter, .. } = &self.directory;
        let rest =
            self.info.bytes - in_pages - indexes.len() - definitions.len - ids.len - trace_filter.bytes();
        let mut shares: Vec<(String, u64)> = Vec::new();
        for (id, bytes) in columns {
            let name = column_name(self.info.signal, id);
            match shares.iter_mut().find(|(other, _)| *other == name) {
                Some((_, total)) => *total += bytes,
                None => shares.push((name, bytes)),
            }
        }
        shares.extend([
            ("column offsets".to_owned(), in_pages - in_columns),
            (format!("{named} and resources"), definitions.len),
            (
                (if self.has_series_index() { "series index" } else { "skip indexes" }).to_owned(),
                indexes.len(),
            ),
            ("request ids".to_owned(), ids.len),
            ("trace filter".to_owned(), trace_filter.bytes()),
            ("page directory".to_owned(), rest),
        ]);
        shares.retain(|(_, bytes)| *bytes > 0);
        shares
    }

    /// Returns the stored size of each shard's pages in bytes, in the order of [`SegmentInfo::shards`].
    pub(crate) fn shard_bytes(&self) -> Vec<u64> {
        let of = |shard: &Shard| {
            let groups = self.groups().iter().filter(|group| group.shard == *shard);
            groups.flat_map(|group| &self.pages()[group.pages.clone()]).map(|page| page.bytes).sum()
        };
        self.info.shards.iter().map(of).collect()
    }

    /// Estimates the memory usage of the loaded directory in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let page = |page: &PageInfo| {
            size_of::<PageInfo>()
                + page.layout.heap_bytes()
                + page.columns.heap_bytes()
                + page.summary.heap_bytes()
        };
        let group = |group: &Group| size_of::<Group>() + group.tenant.0.len();
        size_of::<SegmentFile>()
            + self.pages().iter().map(page).sum::<usize>()
            + self.groups().iter().map(group).sum::<usize>()
            + self.row_ends.memory_bytes()
            + self.directory.indexes.memory_bytes()
    }

    /// Reads up to `len` raw bytes at `offset`. Returns an empty vector at the end of the file.
    pub fn read_file(&self, offset: u64, len: u64) -> Result<Vec<u8>, SegmentError> {
        let end = offset.saturating_add(len).min(self.info.bytes);
        let mut bytes = vec![0; end.saturating_sub(offset) as usize];
        self.file()?.read_exact_at(offset, &mut bytes).map_err(SegmentError::io("read", self.path()))?;
        Ok(bytes)
    }

    /// Writes the header and segment index (request ids, trace filter, directory, footer) to `path`, as the local file of a
    /// tiered segment. Returns the offset of the index within the segment.
    pub(crate) fn write_index(&self, disk: &dyn Disk, path: &Path) -> std::io::Result<u64> {
        let from = self.file().map_err(std::io::Error::other)?;
        let to = disk.open(path, true)?;
        let start = self.directory.definitions_offset() + self.directory.definitions.len;
        to.write_all_at(0, &header(self.info.signal))?;
        let mut at = start;
        while at < self.info.bytes {
            let mut piece = vec![0; (self.info.bytes - at).min(CHUNK_BYTES) as usize];
            from.read_exact_at(at, &mut piece)?;
            to.write_all_at(HEADER_LEN + at - start, &piece)?;
            at += piece.len() as u64;
        }
        to.sync_data()?;
        Ok(start)
    }

    /// Returns whether both files have the same bytes. Reads them only if their sizes and checksums are equal.
    pub(crate) fn has_same_bytes(&self, other: &SegmentFile) -> Result<bool, SegmentError> {
        if (self.info.bytes, self.info.checksum) != (other.info.bytes, other.info.checksum) {
            return Ok(false);
        }
        for at in (0..self.info.bytes).step_by(CHUNK_BYTES as usize) {
            let read = |file: &SegmentFile| {
                file.location.prefetch(slice::from_ref(&(at..at + VERIFY_PREFETCH_BYTES)));
                file.read_file(at, CHUNK_BYTES)
            };
            if read(self)? != read(other)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads the whole file and verifies its checksum. Used when a segment is copied.
    pub fn verify(&self) -> Result<(), SegmentError> {
        let file = self.file()?;
        let end = self.info.bytes - FOOTER_LEN;
        let mut hash = Xxh3::new();
        let mut at = 0;
        while at < end {
            self.location.prefetch(slice::from_ref(&(at..at + VERIFY_PREFETCH_BYTES)));
            let mut piece = vec![0; (end - at).min(CHUNK_BYTES) as usize];
            file.read_exact_at(at, &mut piece).map_err(SegmentError::io("read", self.path()))?;
            hash.update(&piece);
            at += piece.len() as u64;
        }
        if checksum_matches(hash.digest(), self.info.checksum) {
            Ok(())
        } else {
            // Otherwise the cache would outlive a repair of the object.
            file.invalidate_cached(0, self.info.bytes);
            Err(SegmentError::corrupt(self.path())(FormatError::Checksum { what: "segment" }))
        }
    }
}

/// Reads a section and verifies its checksum. The caller must ensure that the section lies within the file.
pub(super) fn read_section(
    file: &dyn DiskFile,
    path: &Path,
    offset: u64,
    section: Section,
    what: &'static str,
) -> Result<Vec<u8>, SegmentError> {
    let mut bytes = zeroed_buffer(section.len as usize);
    file.read_exact_at(offset, &mut bytes).map_err(SegmentError::io("read", path))?;
    let is_right = |bytes: &[u8]| checksum_matches(xxh3_64(bytes), section.checksum);
    if !is_right(&bytes) && file.invalidate_cached(offset, section.len) {
        file.read_exact_at(offset, &mut bytes).map_err(SegmentError::io("read", path))?;
    }
    if is_right(&bytes) || oteld_env::mutant("page-checksum-unchecked") {
        Ok(bytes)
    } else {
        Err(SegmentError::corrupt(path)(FormatError::Checksum { what }))
    }
}
