//! Reads the series and posting lists of a segment on demand, or those of an in-memory table.

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use oteld_columnar::ByteCache;
use oteld_columnar::column::{FormatError, Reader, Selection, integers};
use oteld_columnar::series::{
    Dictionary, LabelIndex, LabelIndexCache, PostingKey, SeriesColumns, SeriesLabel, SeriesTable, SeriesView,
    decode_postings, find_in_postings,
};
use oteld_env::DiskFile;
use roaring::RoaringBitmap;

use super::cache::auxiliary_bytes_max;
use super::directory::Section;
use super::file::read_section;
use super::{SegmentError, SegmentFile};

/// The id and the checksum of a segment.
type SegmentKey = [u64; 2];

/// The decoded blocks of series of one store, by their segment and their offset. Rules and dashboards read the same
/// few series of a block again and again.
#[derive(Debug)]
pub(crate) struct BlockCache(ByteCache<(SegmentKey, u64), SeriesColumns>);

impl BlockCache {
    /// Creates the cache of a store whose segment cache has `segment_cache_bytes_max`.
    pub(crate) fn new(segment_cache_bytes_max: usize) -> Self {
        BlockCache(ByteCache::new(auxiliary_bytes_max(segment_cache_bytes_max) as u64))
    }
}

/// The resident part of a segment's series index: the dictionary, and the locations of everything else.
#[derive(Debug)]
pub(super) struct StoredSeries {
    dictionary: Dictionary,
    len: usize,
    block_series: usize,
    /// File offset and section of each block of series, and of each chunk of posting lists.
    blocks: Vec<(u64, Section)>,
    chunks: Vec<(u64, Section)>,
    lists: Vec<StoredList>,
    resource_times: Vec<(u64, u64)>,
    label_indexes: LabelIndexCache,
}

#[derive(Debug)]
struct StoredList {
    entries: u64,
    chunk: usize,
    /// The list's position in its chunk.
    bytes: Range<usize>,
}

impl StoredSeries {
    /// Decodes the definitions section of a segment with `len` series, whose series index is at `index` in the file.
    pub(super) fn decode(bytes: &[u8], len: usize, index: Range<u64>) -> Result<Self, FormatError> {
        let mut reader = Reader::new(bytes, "definitions");
        let dictionary = Dictionary::decode(&mut reader)?;
        let block_series = reader.varint()?.max(1) as usize;
        let chunk_count = reader.count()?;
        let invalid = reader.invalid();
        let mut pairs = |count: usize| -> Result<Vec<(u64, u64)>, FormatError> {
            let all = Selection::all(count);
            let firsts = integers::decode_u64(&mut reader, &all)?;
            Ok(firsts.into_iter().zip(integers::decode_u64(&mut reader, &all)?).collect())
        };
        let blocks = pairs(len.div_ceil(block_series))?;
        let lists = pairs(dictionary.posting_list_count())?;
        let chunks = pairs(chunk_count)?;
        let resource_times = pairs(dictionary.resources.len())?;
        reader.finish()?;

        let mut end = index.start;
        let mut locate = |len: u64, checksum| {
            let offset = end;
            end = end.checked_add(len).filter(|end| *end <= index.end).ok_or_else(|| invalid.clone())?;
            Ok::<_, FormatError>((offset, Section { len, checksum }))
        };
        let blocks =
            blocks.into_iter().map(|(len, checksum)| locate(len, checksum)).collect::<Result<_, _>>()?;
        let mut stored = StoredSeries {
            dictionary,
            len,
            block_series,
            blocks,
            chunks: Vec::new(),
            lists: Vec::with_capacity(lists.len()),
            resource_times,
            label_indexes: LabelIndexCache::default(),
        };
        let mut rest = &lists[..];
        for (chunk, (count, checksum)) in chunks.into_iter().enumerate() {
            let mut chunk_len = 0_u64;
            for &(entries, len) in rest.split_off(..count as usize).ok_or_else(|| invalid.clone())? {
                let start = chunk_len as usize;
                chunk_len = chunk_len.saturating_add(len);
                stored.lists.push(StoredList { entries, chunk, bytes: start..chunk_len as usize });
            }
            stored.chunks.push(locate(chunk_len, checksum)?);
        }
        if rest.is_empty() && end == index.end { Ok(stored) } else { Err(invalid) }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let locations = size_of_val(&*self.blocks) + size_of_val(&*self.chunks) + size_of_val(&*self.lists);
        let dictionary = self.dictionary.memory_bytes() + LabelIndexCache::capacity_bytes(&self.dictionary);
        dictionary + locations + size_of_val(&*self.resource_times)
    }

    fn list(&self, key: PostingKey) -> &StoredList {
        &self.lists[self.dictionary.posting_position(key)]
    }
}

/// Reads series by entry, and posting lists by key. Ascending entries and keys are the fastest.
pub(crate) struct SeriesReader<'a>(Source<'a>);

enum Source<'a> {
    Memory(&'a SeriesTable),
    Stored(Box<StoredReader<'a>>),
}

struct StoredReader<'a> {
    stored: &'a StoredSeries,
    segment: &'a SegmentFile,
    /// Opened on first use.
    file: Option<Box<dyn DiskFile>>,
    /// The most recently read block and chunk, each with its number.
    block: Option<(usize, Arc<SeriesColumns>)>,
    chunk: Option<(usize, Vec<u8>)>,
    cache: Option<(&'a BlockCache, SegmentKey)>,
}

impl StoredReader<'_> {
    fn read(&mut self, (offset, section): (u64, Section)) -> Result<Vec<u8>, SegmentError> {
        let file = match &mut self.file {
            Some(file) => file,
            unopened => unopened.insert(self.segment.file()?),
        };
        let SegmentFile { location, directory, .. } = self.segment;
        let index = directory.pages_end()..directory.definitions_offset();
        location.prefetch_around(offset..offset + section.len, index);
        read_section(&**file, self.segment.path(), offset, section, "series index")
    }

    fn series(&mut self, entry: usize) -> Result<SeriesView<'_>, SegmentError> {
        let block_series = self.stored.block_series;
        let number = entry / block_series;
        if self.block.as_ref().is_none_or(|(cached, _)| *cached != number) {
            self.block = Some((number, self.load_block(number)?));
        }
        Ok(self.block.as_ref().expect("read above").1.get(entry % block_series))
    }

    fn load_block(&mut self, number: usize) -> Result<Arc<SeriesColumns>, SegmentError> {
        let StoredSeries { dictionary, len, block_series, blocks, .. } = self.stored;
        let cached = self.cache.map(|(BlockCache(cache), segment)| (cache, (segment, blocks[number].0)));
        if let Some(columns) = cached.and_then(|(cache, key)| cache.get(&key)) {
            return Ok(columns);
        }
        let bytes = self.read(blocks[number])?;
        let count = (len - number * block_series).min(*block_series);
        let columns = SeriesColumns::decode(&mut Reader::new(&bytes, "series block"), count, dictionary);
        let columns = Arc::new(columns.map_err(SegmentError::corrupt(self.segment.path()))?);
        if let Some((cache, key)) = cached {
            cache.insert(key, columns.clone(), columns.heap_bytes());
        }
        Ok(columns)
    }

    /// Passes an encoded posting list and the number of series to `decode`.
    fn with_postings<T>(
        &mut self,
        key: PostingKey,
        decode: impl FnOnce(&[u8], usize) -> Result<T, FormatError>,
    ) -> Result<T, SegmentError> {
        let stored = self.stored;
        let list = self.stored.list(key);
        if self.chunk.as_ref().is_none_or(|(cached, _)| *cached != list.chunk) {
            self.chunk = Some((list.chunk, self.read(stored.chunks[list.chunk])?));
        }
        let bytes = &self.chunk.as_ref().expect("read above").1[list.bytes.clone()];
        decode(bytes, stored.len).map_err(SegmentError::corrupt(self.segment.path()))
    }
}

impl<'a> SeriesReader<'a> {
    /// The posting lists of `table` must be up to date if they are read.
    pub(crate) fn of_table(table: &'a SeriesTable) -> Self {
        SeriesReader(Source::Memory(table))
    }

    pub(super) fn of_segment(stored: &'a StoredSeries, segment: &'a SegmentFile) -> Self {
        SeriesReader(Source::Stored(Box::new(StoredReader {
            stored,
            segment,
            file: None,
            block: None,
            chunk: None,
            cache: None,
        })))
    }

    /// Shares the blocks of `segment` through `cache`.
    pub(crate) fn use_cache(&mut self, cache: &'a BlockCache, segment: SegmentKey) {
        if let Source::Stored(reader) = &mut self.0 {
            reader.cache = Some((cache, segment));
        }
    }

    pub(crate) fn dictionary(&self) -> &'a Dictionary {
        match &self.0 {
            Source::Memory(table) => table.dictionary(),
            Source::Stored(reader) => &reader.stored.dictionary,
        }
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            Source::Memory(table) => table.len(),
            Source::Stored(reader) => reader.stored.len,
        }
    }

    /// # Panics
    /// If `entry` is out of range.
    #[inline]
    pub(crate) fn series(&mut self, entry: u32) -> Result<SeriesView<'_>, SegmentError> {
        match &mut self.0 {
            Source::Memory(table) => Ok(table.get(entry)),
            Source::Stored(reader) => reader.series(entry as usize),
        }
    }

    /// Returns the length of a posting list without reading it.
    pub(crate) fn posting_count(&self, key: PostingKey) -> u64 {
        match &self.0 {
            Source::Memory(table) => table.postings().get(key).map_or(0, RoaringBitmap::len),
            Source::Stored(reader) => reader.stored.list(key).entries,
        }
    }

    pub(crate) fn postings(&mut self, key: PostingKey) -> Result<Cow<'a, RoaringBitmap>, SegmentError> {
        match &mut self.0 {
            Source::Memory(table) => Ok(table.postings().get(key).map_or_else(Cow::default, Cow::Borrowed)),
            Source::Stored(reader) => reader.with_postings(key, decode_postings).map(Cow::Owned),
        }
    }

    /// Passes ascending ranges of a posting list to `find` until it returns an entry.
    pub(crate) fn find_posting(
        &mut self,
        key: PostingKey,
        mut find: impl FnMut(Range<u32>) -> Option<u32>,
    ) -> Result<Option<u32>, SegmentError> {
        match &mut self.0 {
            Source::Memory(table) => {
                Ok(table.postings().get(key).into_iter().flatten().find_map(|entry| find(entry..entry + 1)))
            }
            Source::Stored(reader) => {
                reader.with_postings(key, |bytes, len| find_in_postings(bytes, len, find))
            }
        }
    }

    /// Returns the index of a label's values. Blocks while it is built.
    pub(crate) fn label_index(&self, label: &dyn SeriesLabel) -> Arc<LabelIndex> {
        let cache = match &self.0 {
            Source::Memory(table) => table.label_indexes(),
            Source::Stored(reader) => &reader.stored.label_indexes,
        };
        cache.get(self.dictionary(), label)
    }

    /// Returns bounds of the event times of a resource's points.
    pub(crate) fn resource_times(&self, resource: u32) -> RangeInclusive<u64> {
        match &self.0 {
            Source::Memory(_) => 0..=u64::MAX,
            Source::Stored(reader) => {
                let (first, last) = reader.stored.resource_times[resource as usize];
                first..=last
            }
        }
    }
}
