//! Locates and reads the Bloom filter stripes, dictionaries and posting lists of a segment.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::ops::Range;
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::column::{FormatError, Reader, put_varint};
use oteld_columnar::index::bloom::{STRIPES, stripe_of};
use oteld_columnar::index::dictionaries::{self, Listing, StoredDictionaries};
use oteld_columnar::index::text::{PagePostings, TextDictionary, page_starts};
use oteld_columnar::index::{FILTER_KINDS, FilterKind, PageFilters};
use oteld_columnar::model::Signal;
use oteld_env::DiskFile;

use super::directory::Section;
use super::file::read_section;
use super::open::OpenSegment;
use super::{PageInfo, SegmentError, SegmentFile};

/// Maximum size of the stripes that one reader keeps in memory, in bytes.
const CACHED_BYTES_MAX: usize = 2 << 20;

/// The directory's description of the skip indexes: the stripes of each filter kind, the dictionaries, and the posting
/// lists of a text index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IndexSections {
    /// For each filter kind, the offset of each page's partition in a stripe, followed by the stripe's length.
    /// Derived from the page summaries; empty if no page has such a filter.
    offsets: [Vec<u64>; FILTER_KINDS],
    /// The checksums of the non-empty stripes.
    checksums: Vec<u64>,
    /// The listings of a trace segment, the text dictionary of a log segment, or the series index.
    dictionaries: Section,
    pub(super) postings_len: u64,
}

impl IndexSections {
    pub(super) fn new(pages: &[PageInfo], checksums: Vec<u64>, dictionaries: Section) -> Self {
        let offsets = std::array::from_fn(|kind| {
            let mut offsets = vec![0];
            for (index, page) in pages.iter().enumerate() {
                offsets.push(offsets[index] + u64::from(page.summary.filters[kind].width));
            }
            if offsets.last() == Some(&0) { Vec::new() } else { offsets }
        });
        IndexSections { offsets, checksums, dictionaries, postings_len: 0 }
    }

    /// Yields the stripe length of each of the first `kinds` filter kinds that the segment has.
    fn stripe_lengths(&self, kinds: usize) -> impl Iterator<Item = u64> {
        self.offsets[..kinds].iter().filter_map(|offsets| offsets.last().copied())
    }

    fn filters_len(&self, kinds: usize) -> u64 {
        self.stripe_lengths(kinds).sum::<u64>() * STRIPES as u64
    }

    /// Returns the stored size of all skip indexes in bytes.
    pub(super) fn len(&self) -> u64 {
        self.postings_offset().saturating_add(self.postings_len)
    }

    fn postings_offset(&self) -> u64 {
        self.filters_len(FILTER_KINDS).saturating_add(self.dictionaries.len)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.offsets.iter().chain([&self.checksums]).map(|numbers| size_of_val(&**numbers)).sum()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>, signal: Signal) {
        if signal == Signal::Logs {
            put_varint(out, self.postings_len);
        }
        put_varint(out, self.dictionaries.len);
        let of_dictionaries = (self.dictionaries.len > 0).then_some(&self.dictionaries.checksum);
        out.extend(
            of_dictionaries.into_iter().chain(&self.checksums).flat_map(|checksum| checksum.to_le_bytes()),
        );
    }

    pub(super) fn decode(
        reader: &mut Reader<'_>,
        signal: Signal,
        pages: &[PageInfo],
    ) -> Result<Self, FormatError> {
        let postings_len = if signal == Signal::Logs { reader.varint()? } else { 0 };
        let len = reader.varint()?;
        let dictionaries = Section { len, checksum: if len > 0 { reader.u64()? } else { 0 } };
        let sections = IndexSections::new(pages, Vec::new(), dictionaries);
        let stripes = sections.stripe_lengths(FILTER_KINDS).count() * STRIPES;
        Ok(IndexSections {
            checksums: (0..stripes).map(|_| reader.u64()).collect::<Result<_, _>>()?,
            postings_len,
            ..sections
        })
    }
}

impl SegmentFile {
    /// Reassembles the Bloom filters of `pages` from all stripes.
    pub(super) fn read_filters(
        &self,
        file: &dyn DiskFile,
        pages: impl Iterator<Item = usize>,
    ) -> Result<BTreeMap<usize, PageFilters>, SegmentError> {
        let sections = &self.directory.indexes;
        let mut filters: BTreeMap<_, _> = pages.map(|page| (page, PageFilters::default())).collect();
        let mut checksums = sections.checksums.iter().copied();
        let mut offset = 0;
        for (kind, offsets) in sections.offsets.iter().enumerate() {
            let Some(&len) = offsets.last() else { continue };
            for checksum in checksums.by_ref().take(STRIPES) {
                let stripe = self.read_in_sequence(file, offset, Section { len, checksum })?;
                offset += len;
                for (&page, of_page) in &mut filters {
                    of_page[kind]
                        .extend_from_slice(&stripe[offsets[page] as usize..offsets[page + 1] as usize]);
                }
            }
        }
        Ok(filters)
    }

    /// Reads all dictionaries of a trace segment.
    pub(super) fn read_dictionaries(&self, file: &dyn DiskFile) -> Result<StoredDictionaries, SegmentError> {
        let sections = &self.directory.indexes;
        if sections.dictionaries.len == 0 {
            return Ok(StoredDictionaries::default());
        }
        let bytes = self.read_in_sequence(file, sections.filters_len(FILTER_KINDS), sections.dictionaries)?;
        StoredDictionaries::decode(&bytes).map_err(SegmentError::corrupt(self.path()))
    }

    /// Reads the text index of a log segment, and returns the postings of `pages`; none if it has no such index.
    pub(super) fn read_postings(
        &self,
        file: &dyn DiskFile,
        pages: impl Iterator<Item = usize>,
    ) -> Result<BTreeMap<usize, PagePostings>, SegmentError> {
        let sections = &self.directory.indexes;
        if sections.postings_len == 0 {
            return Ok(BTreeMap::new());
        }
        let corrupt = || SegmentError::corrupt(self.path());
        let bytes = self.read_in_sequence(file, sections.filters_len(FILTER_KINDS), sections.dictionaries)?;
        let dictionary = TextDictionary::decode(&bytes, sections.postings_len).map_err(corrupt())?;
        let mut postings = Vec::new();
        for chunk in dictionary.chunks() {
            let section = Section { len: chunk.bytes.end - chunk.bytes.start, checksum: chunk.checksum };
            postings.extend(self.read_in_sequence(
                file,
                sections.postings_offset() + chunk.bytes.start,
                section,
            )?);
        }
        let starts = page_starts(self.pages().iter().map(|page| page.rows as usize));
        dictionary.split_by_page(&postings, &starts, pages).map_err(corrupt())
    }

    /// Reads a section at `offset` from the start of the skip indexes, and prefetches its neighbours.
    fn read_in_sequence(
        &self,
        file: &dyn DiskFile,
        offset: u64,
        section: Section,
    ) -> Result<Vec<u8>, SegmentError> {
        let indexes = self.directory.pages_end()..self.directory.definitions_offset();
        let start = indexes.start + offset;
        self.location.prefetch_around(start..start + section.len, indexes);
        read_section(file, self.path(), start, section, "skip index")
    }
}

/// Reads the skip indexes of one segment on demand.
pub(crate) struct IndexReader<'a> {
    source: Source<'a>,
    /// Recently read stripes, by filter kind and index.
    stripes: HashMap<(usize, usize), Vec<u8>>,
    cached_bytes: usize,
}

struct Source<'a> {
    segment: &'a OpenSegment,
    directory: &'a SegmentFile,
    file: Option<Box<dyn DiskFile>>,
    bytes_read: u64,
}

impl Source<'_> {
    /// Reads a section at `offset` from the start of the skip indexes.
    fn read(&mut self, offset: u64, section: Section) -> Result<Vec<u8>, SegmentError> {
        let file = match self.file.take() {
            Some(file) => file,
            None => self.segment.check_loss(self.directory.file())?,
        };
        self.bytes_read += section.len;
        let offset = self.directory.directory.pages_end() + offset;
        self.segment.read_section(&**self.file.insert(file), offset, section, "skip index")
    }
}

impl<'a> IndexReader<'a> {
    pub(crate) fn new(segment: &'a OpenSegment, directory: &'a SegmentFile) -> Self {
        IndexReader {
            source: Source { segment, directory, file: None, bytes_read: 0 },
            stripes: HashMap::default(),
            cached_bytes: 0,
        }
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.source.bytes_read
    }

    /// Returns the byte range of the stripe of a key; `None` if the segment has no such filters.
    pub(crate) fn stripe_range(&self, kind: FilterKind, hash: u64) -> Option<Range<u64>> {
        let directory = &self.source.directory.directory;
        let len = directory.indexes.offsets[kind as usize].last()?;
        let start = directory.pages_end()
            + directory.indexes.filters_len(kind as usize)
            + stripe_of(hash) as u64 * len;
        Some(start..start + len)
    }

    /// Omits those of `pages` whose filter proves that they lack the key. Testing the same key again needs no further I/O.
    pub(crate) fn pages_with_key(
        &mut self,
        mut pages: Vec<usize>,
        kind: FilterKind,
        hash: u64,
    ) -> Result<Vec<usize>, SegmentError> {
        let directory = &self.source.directory.directory;
        let kind = kind as usize;
        let stripe = stripe_of(hash);
        let shape = |page: &usize| directory.pages[*page].summary.filters[kind];
        let sections = &directory.indexes;
        let has_filter = pages.iter().any(|page| shape(page).width > 0);
        let Some(&len) = sections.offsets[kind].last().filter(|_| has_filter) else { return Ok(pages) };
        if self.cached_bytes > CACHED_BYTES_MAX && !self.stripes.contains_key(&(kind, stripe)) {
            self.stripes.clear();
            self.cached_bytes = 0;
        }
        let bytes = match self.stripes.entry((kind, stripe)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let checksum = sections.checksums[sections.stripe_lengths(kind).count() * STRIPES + stripe];
                self.cached_bytes += len as usize;
                entry.insert(
                    self.source
                        .read(sections.filters_len(kind) + stripe as u64 * len, Section { len, checksum })?,
                )
            }
        };
        pages.retain(|page| {
            let partition = &bytes[sections.offsets[kind][*page] as usize..];
            shape(page).width == 0 || shape(page).may_contain(partition, hash)
        });
        Ok(pages)
    }

    /// Returns the byte range of the text dictionary; `None` if it is cached or the segment has no text index.
    pub(crate) fn text_dictionary_range(&self) -> Option<Range<u64>> {
        let sections = &self.source.directory.directory.indexes;
        let end = self.postings_range(0..0).start;
        (sections.postings_len > 0 && self.source.segment.cached_text_dictionary().is_none())
            .then(|| end - sections.dictionaries.len..end)
    }

    /// Reads the dictionary of the text index; `None` if the segment has none.
    pub(crate) fn text_dictionary(&mut self) -> Result<Option<Arc<TextDictionary>>, SegmentError> {
        let segment = self.source.segment;
        let sections = &self.source.directory.directory.indexes;
        let cached = segment.cached_text_dictionary();
        if cached.is_some() || sections.postings_len == 0 {
            return Ok(cached);
        }
        let bytes = self.source.read(sections.filters_len(FILTER_KINDS), sections.dictionaries)?;
        let dictionary = TextDictionary::decode(&bytes, sections.postings_len);
        let dictionary = Arc::new(dictionary.map_err(SegmentError::corrupt(segment.path()))?);
        segment.cache_text_dictionary(&dictionary);
        Ok(Some(dictionary))
    }

    /// Converts a byte range of the posting lists to one of the file.
    pub(crate) fn postings_range(&self, bytes: Range<u64>) -> Range<u64> {
        let directory = &self.source.directory.directory;
        let start = directory.pages_end() + directory.indexes.postings_offset();
        start + bytes.start..start + bytes.end
    }

    /// Reads a chunk of posting lists.
    pub(crate) fn postings(&mut self, bytes: Range<u64>, checksum: u64) -> Result<Vec<u8>, SegmentError> {
        let offset = self.source.directory.directory.indexes.postings_offset() + bytes.start;
        self.source.read(offset, Section { len: bytes.end - bytes.start, checksum })
    }

    /// Reads a dictionary as [`dictionaries::read`] does; `None` if the segment cannot answer the listing.
    pub(crate) fn dictionary(
        &mut self,
        listing: &Listing,
        is_selected: &[bool],
    ) -> Result<Option<Vec<Vec<u8>>>, SegmentError> {
        let sections = &self.source.directory.directory.indexes;
        if sections.dictionaries.len == 0 {
            return Ok(None);
        }
        let bytes = self.source.read(sections.filters_len(FILTER_KINDS), sections.dictionaries)?;
        dictionaries::read(&bytes, listing, is_selected)
            .map_err(SegmentError::corrupt(self.source.segment.path()))
    }
}
