//! The stored form of a text index (`docs/format/segment.md`): a dictionary, and posting lists in checksummed chunks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::OnceLock;

use foldhash::HashMap;
use memchr::memmem::Finder;
use xxhash_rust::xxh3::xxh3_64;

use super::builder::{PagePostings, PageRuns};
use super::{SEPARATOR, TermPattern};
use crate::column::compression::{ColumnCompressor, decompress_column};
use crate::column::postings::for_each_run;
use crate::column::{Effort, FormatError, Reader, Selection, gather, integers, put_varint};

/// The posting list of the split rows.
pub const SPLIT_LIST: usize = 0;

/// Consecutive lists share a checksum up to this size.
const CHUNK_BYTES_MAX: usize = 8 << 10;

const INVALID: FormatError = FormatError::Invalid { what: "text index" };

/// Encodes terms with their posting lists. Returns the dictionary, and the concatenated lists.
pub(super) fn encode(
    mut terms: Vec<(&[u8], &[u8])>,
    split: &[u8],
    unindexed: &[u8],
    compressor: Option<&mut ColumnCompressor>,
) -> (Vec<u8>, Vec<u8>) {
    // The fragments of one format string have the same rows, and share a list.
    terms.sort_unstable();
    let mut lists = vec![split];
    let mut numbers = HashMap::default();
    let mut text = vec![SEPARATOR];
    let mut list_of_term = Vec::new();
    for (term, list) in terms {
        text.extend(term.iter().chain([&SEPARATOR]));
        list_of_term.push(*numbers.entry(list).or_insert_with(|| {
            lists.push(list);
            lists.len() as i64 - 1
        }));
    }

    let postings = lists.concat();
    let mut chunks: Vec<(usize, Range<usize>)> = Vec::new();
    for list in &lists {
        match chunks.last_mut() {
            Some((count, bytes)) if bytes.len() + list.len() <= CHUNK_BYTES_MAX => {
                *count += 1;
                bytes.end += list.len();
            }
            last => {
                let start = last.map_or(0, |(_, bytes)| bytes.end);
                chunks.push((1, start..start + list.len()));
            }
        }
    }

    let mut plain = Vec::new();
    for count in [text.len(), lists.len(), chunks.len(), unindexed.len()] {
        put_varint(&mut plain, count as u64);
    }
    plain.extend(text);
    plain.extend(unindexed);
    integers::encode(&mut plain, Effort::Small, list_of_term);
    integers::encode(&mut plain, Effort::Small, lists.iter().map(|list| list.len() as i64));
    integers::encode(&mut plain, Effort::Small, chunks.iter().map(|(count, _)| *count as i64));
    let checksums = chunks.into_iter().map(|(_, bytes)| xxh3_64(&postings[bytes]));
    integers::encode_u64(&mut plain, Effort::Small, checksums);

    let compressed = compressor.and_then(|compressor| compressor.compress(&plain));
    let mut stored = Vec::new();
    put_varint(&mut stored, if compressed.is_some() { plain.len() as u64 } else { 0 });
    stored.extend(compressed.unwrap_or(plain));
    (stored, postings)
}

/// Posting lists that are read and verified together.
#[derive(Clone, Debug)]
pub struct Chunk {
    /// The byte range within the posting lists.
    pub bytes: Range<u64>,
    pub checksum: u64,
}

/// A decoded dictionary.
#[derive(Debug)]
pub struct TextDictionary {
    /// The sorted terms, each between two [`SEPARATOR`]s.
    text: Vec<u8>,
    lowercase_text: OnceLock<Vec<u8>>,
    list_of_term: Vec<u32>,
    /// The offset of each list, followed by the end of the last.
    offsets: Vec<u64>,
    chunks: Vec<Chunk>,
    /// The posting list of the rows that have no postings.
    pub unindexed: Vec<u8>,
}

impl TextDictionary {
    /// Decodes a dictionary whose posting lists take `postings_bytes`.
    pub fn decode(stored: &[u8], postings_bytes: u64) -> Result<Self, FormatError> {
        let mut reader = Reader::new(stored, "text index");
        let plain_len = reader.varint()?;
        let decompressed;
        if plain_len > 0 {
            decompressed = decompress_column(reader.take(reader.remaining())?, plain_len)?;
            reader = Reader::new(&decompressed, "text index");
        }
        let text_len = reader.length()?;
        let list_count = reader.count()?;
        let chunk_count = reader.count()?;
        let unindexed_len = reader.length()?;
        let text = reader.take(text_len)?.to_vec();
        let unindexed = reader.take(unindexed_len)?.to_vec();
        if list_count == 0 || text.first() != Some(&SEPARATOR) || text.last() != Some(&SEPARATOR) {
            return Err(INVALID);
        }
        let list_of_term = gather::all_indices(&mut reader, separators(&text) - 1, list_count)?;

        let mut offsets = vec![0_u64];
        offsets.reserve_exact(list_count);
        for len in integers::decode_as::<u32>(&mut reader, &Selection::all(list_count))? {
            offsets.push(offsets[offsets.len() - 1] + u64::from(len));
        }
        let counts = integers::decode_as::<u32>(&mut reader, &Selection::all(chunk_count))?;
        let checksums = integers::decode_u64(&mut reader, &Selection::all(chunk_count))?;
        let mut end = 0;
        let chunk = |(count, checksum): (u32, u64)| {
            let start = end;
            end += count as usize;
            Ok(Chunk { bytes: offsets[start]..*offsets.get(end).ok_or(INVALID)?, checksum })
        };
        let chunks = counts.into_iter().zip(checksums).map(chunk).collect::<Result<_, FormatError>>()?;
        if end != list_count || offsets[end] != postings_bytes || !offsets.is_sorted_by(|a, b| a < b) {
            return Err(INVALID);
        }
        reader.finish()?;
        Ok(TextDictionary { text, lowercase_text: OnceLock::new(), list_of_term, offsets, chunks, unindexed })
    }

    /// Returns the distinct lists of the terms that match `pattern`, in storage order.
    pub fn find(&self, pattern: &TermPattern) -> Vec<usize> {
        let lowercase = || self.lowercase_text.get_or_init(|| self.text.to_ascii_lowercase());
        let text = if pattern.ignores_case { lowercase() } else { &self.text };
        let finder = Finder::new(&pattern.bytes);
        let mut lists = Vec::new();
        // `start` is the separator before the term with the index `term`.
        let mut start = 0;
        let mut term = 0;
        while let Some(found) = finder.find(&text[start..]).map(|offset| start + offset) {
            term += separators(&text[start..=found]);
            lists.push(self.list_of_term[term - 1] as usize);
            let rest = memchr::memchr(SEPARATOR, &text[found + 1..]);
            start = found + 1 + rest.expect("a pattern does not start with the last separator");
        }
        lists.sort_unstable();
        lists.dedup();
        lists
    }

    /// Returns the byte range of a list within the posting lists.
    pub fn list_range(&self, list: usize) -> Range<u64> {
        self.offsets[list]..self.offsets[list + 1]
    }

    /// Returns the chunk that holds a list.
    pub fn chunk_of(&self, list: usize) -> &Chunk {
        &self.chunks[self.chunks.partition_point(|chunk| chunk.bytes.end <= self.offsets[list])]
    }

    pub fn chunks(&self) -> &[Chunk] {
        &self.chunks
    }

    pub fn memory_bytes(&self) -> usize {
        2 * self.text.len()
            + size_of_val(&*self.list_of_term)
            + size_of_val(&*self.offsets)
            + size_of_val(&*self.chunks)
            + self.unindexed.len()
    }

    /// Divides the index among `pages`. `postings` has all lists, and `starts` comes from [`super::page_starts`].
    pub fn split_by_page(
        &self,
        postings: &[u8],
        starts: &[usize],
        pages: impl Iterator<Item = usize>,
    ) -> Result<BTreeMap<usize, PagePostings>, FormatError> {
        let mut result = BTreeMap::from_iter(pages.map(|page| (page, PagePostings::default())));
        let wanted = Vec::from_iter(result.keys().map(|page| (*page, starts[*page]..starts[page + 1])));
        let limit = starts[starts.len() - 1];
        let mut terms_of_list = vec![Vec::new(); self.offsets.len() - 1];
        let terms = self.text[1..].split(|byte| *byte == SEPARATOR).zip(&self.list_of_term);
        terms.for_each(|(term, list)| terms_of_list[*list as usize].push(Rc::<[u8]>::from(term)));

        for (page, runs) in runs_by_page(&self.unindexed, limit, &wanted)? {
            result.entry(page).or_default().unindexed = runs;
        }
        for (list, terms) in terms_of_list.into_iter().enumerate() {
            let Range { start, end } = self.list_range(list);
            for (page, runs) in runs_by_page(&postings[start as usize..end as usize], limit, &wanted)? {
                let page = result.entry(page).or_default();
                page.terms.extend(terms.iter().map(|term| (term.clone(), runs.clone())));
                if list == SPLIT_LIST {
                    page.split = runs;
                }
            }
        }
        // A term that was listed twice would get its runs out of order.
        let terms =
            self.text[1..].split_inclusive(|byte| *byte == SEPARATOR).map(|term| &term[..term.len() - 1]);
        if terms.is_sorted_by(|a, b| a < b) { Ok(result) } else { Err(INVALID) }
    }
}

fn separators(text: &[u8]) -> usize {
    memchr::memchr_iter(SEPARATOR, text).count()
}

/// Returns the runs of a posting list within each of `pages`, which are page indices with their positions.
fn runs_by_page(
    list: &[u8],
    limit: usize,
    mut pages: &[(usize, Range<usize>)],
) -> Result<Vec<(usize, PageRuns)>, FormatError> {
    let mut runs = Vec::new();
    for_each_run(list, limit, |run| {
        while pages.first().is_some_and(|(_, positions)| positions.end <= run.start) {
            pages = &pages[1..];
        }
        for (page, positions) in pages.iter().take_while(|(_, positions)| positions.start < run.end) {
            let row =
                |position: usize| (position.clamp(positions.start, positions.end) - positions.start) as u16;
            runs.push((*page, row(run.start)..row(run.end)));
        }
    })?;
    let of_page =
        |runs: &[(usize, Range<u16>)]| (runs[0].0, runs.iter().map(|(_, run)| run.clone()).collect());
    Ok(runs.chunk_by(|a, b| a.0 == b.0).map(of_page).collect())
}
