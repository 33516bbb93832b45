//! Evaluates a search for substrings with the text index and the Bloom filters of one segment.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use oteld_columnar::column::postings::for_each_run;
use oteld_columnar::index::text::{IndexQuery, RowQuery, SPLIT_LIST, TermPattern, TextDictionary};
use oteld_columnar::page::BodyMatches;
use oteld_env::cancellation_point;

use super::row_bitmaps::{RowBitmaps, SegmentBitmap};
use crate::segment::skip_index::IndexReader;
use crate::segment::{SegmentError, SegmentFile};

/// Maximum number of row sets that are kept, because the two bounds of a query search the same terms.
const CACHED_SETS_MAX: usize = 8;

/// The search of one segment.
pub(super) struct TextSearch<'s, 'a> {
    index: &'s mut IndexReader<'a>,
    directory: &'a SegmentFile,
    /// Loaded on first use. The inner value is `None` if the segment has no text index.
    dictionary: Option<Option<Arc<TextDictionary>>>,
    /// Collects the union of posting lists.
    union: Option<SegmentBitmap>,
    cached: Vec<(TermPattern, Rc<RowBitmaps>)>,
    /// If set, posting lists are not read, and the byte ranges of their chunks are only recorded here.
    planned: Option<BTreeSet<(u64, u64)>>,
}

impl<'s, 'a> TextSearch<'s, 'a> {
    pub(super) fn new(index: &'s mut IndexReader<'a>, directory: &'a SegmentFile) -> Self {
        TextSearch { index, directory, dictionary: None, union: None, cached: Vec::new(), planned: None }
    }

    /// Returns the subset of `pages` with rows that may satisfy `query`, and those rows.
    pub(super) fn run(
        &mut self,
        query: &IndexQuery,
        pages: &[usize],
    ) -> Result<Vec<(usize, BodyMatches)>, SegmentError> {
        let possible = self.evaluate(&query.possible, pages, true)?;
        let certain = self.evaluate(&query.certain, &possible.pages(), false)?;
        let unverified = possible.difference(&certain, self.directory);
        let of_page = |page: usize| {
            let [possible, unverified] =
                [&possible, &unverified].map(|rows| rows.of_page(page, self.directory));
            (page, BodyMatches { possible, unverified })
        };
        Ok(possible.pages().into_iter().map(of_page).collect())
    }

    /// Returns the subset of `pages` that may have a row of `query`.
    pub(super) fn possible_pages(
        &mut self,
        query: &RowQuery,
        pages: &[usize],
    ) -> Result<Vec<usize>, SegmentError> {
        Ok(self.evaluate(query, pages, true)?.pages())
    }

    /// Returns the byte ranges of the file that [`TextSearch::run`] may read after the dictionary and the filters.
    pub(super) fn plan(
        mut self,
        query: &IndexQuery,
        pages: &[usize],
    ) -> Result<Vec<Range<u64>>, SegmentError> {
        self.planned = Some(BTreeSet::new());
        self.run(query, pages)?;
        let chunks = self.planned.unwrap_or_default().into_iter();
        Ok(chunks.map(|(start, end)| self.index.postings_range(start..end)).collect())
    }

    /// Estimates the memory that the search has used.
    pub(super) fn memory_bytes(&self) -> usize {
        let cached = self.cached.iter().map(|(_, rows)| rows.memory_bytes());
        cached.chain(self.union.iter().map(SegmentBitmap::memory_bytes)).sum()
    }

    /// Computes the rows of `pages` that are in the set `query`. If the index cannot tell, the result is a superset if
    /// `is_upper_bound`, and otherwise a subset.
    fn evaluate(
        &mut self,
        query: &RowQuery,
        pages: &[usize],
        is_upper_bound: bool,
    ) -> Result<RowBitmaps, SegmentError> {
        cancellation_point();
        let all = || RowBitmaps::whole_pages(pages);
        let rows = match query {
            _ if pages.is_empty() => None,
            RowQuery::Constant(is_all) => Some(if *is_all { all() } else { RowBitmaps::default() }),
            RowQuery::Filter(kind, keys) => {
                let narrow = |pages, key: &u64| self.index.pages_with_key(pages, *kind, *key);
                Some(RowBitmaps::whole_pages(&keys.iter().try_fold(pages.to_vec(), narrow)?))
            }
            RowQuery::Pages(listed) => Some(all().intersection(&RowBitmaps::whole_pages(listed))),
            RowQuery::Terms(pattern) => {
                self.rows_of_terms(pattern, pages)?.map(|rows| rows.intersection(&all()))
            }
            RowQuery::Split => match self.dictionary()? {
                Some(dictionary) => self.rows_of_lists(&dictionary, &[SPLIT_LIST], pages)?,
                None => None,
            },
            RowQuery::Unindexed => match self.dictionary()? {
                Some(dictionary) => {
                    self.add_list(&dictionary.unindexed)?;
                    Some(self.take_union(pages))
                }
                None => None,
            },
            RowQuery::And(parts) => Some(parts.iter().try_fold(all(), |rows, part| {
                Ok::<_, SegmentError>(rows.intersection(&self.evaluate(
                    part,
                    &rows.pages(),
                    is_upper_bound,
                )?))
            })?),
            RowQuery::Or(parts) => Some(parts.iter().try_fold(RowBitmaps::default(), |rows, part| {
                Ok::<_, SegmentError>(rows.union(self.evaluate(part, pages, is_upper_bound)?))
            })?),
            RowQuery::Not(part) => {
                Some(all().difference(&self.evaluate(part, pages, !is_upper_bound)?, self.directory))
            }
        };
        Ok(rows.unwrap_or_else(|| if is_upper_bound { all() } else { RowBitmaps::default() }))
    }

    fn dictionary(&mut self) -> Result<Option<Arc<TextDictionary>>, SegmentError> {
        if self.dictionary.is_none() {
            self.dictionary = Some(self.index.text_dictionary()?);
        }
        Ok(self.dictionary.clone().flatten())
    }

    /// Returns the rows of the whole segment that have a matching term; `None` if reading `pages` is cheaper.
    fn rows_of_terms(
        &mut self,
        pattern: &TermPattern,
        pages: &[usize],
    ) -> Result<Option<Rc<RowBitmaps>>, SegmentError> {
        if let Some((_, rows)) = self.cached.iter().find(|(cached, _)| cached == pattern) {
            return Ok(Some(rows.clone()));
        }
        let Some(dictionary) = self.dictionary()? else { return Ok(None) };
        if !self.add_lists(&dictionary, &dictionary.find(pattern), pages)? {
            return Ok(None);
        }
        let rows = Rc::new(self.take_union(&Vec::from_iter(0..self.directory.pages().len())));
        if self.cached.len() < CACHED_SETS_MAX {
            self.cached.push((pattern.clone(), rows.clone()));
        }
        Ok(Some(rows))
    }

    fn rows_of_lists(
        &mut self,
        dictionary: &TextDictionary,
        lists: &[usize],
        pages: &[usize],
    ) -> Result<Option<RowBitmaps>, SegmentError> {
        Ok(self.add_lists(dictionary, lists, pages)?.then(|| self.take_union(pages)))
    }

    /// Adds ascending posting lists to the union. Returns false instead if reading `pages` is cheaper, or when planning.
    fn add_lists(
        &mut self,
        dictionary: &TextDictionary,
        lists: &[usize],
        pages: &[usize],
    ) -> Result<bool, SegmentError> {
        let lengths =
            lists.iter().map(|list| dictionary.list_range(*list)).map(|bytes| bytes.end - bytes.start);
        if lengths.sum::<u64>() > pages.iter().map(|page| self.directory.pages()[*page].bytes).sum() {
            return Ok(false);
        }
        let start_of = |list: &usize| dictionary.chunk_of(*list).bytes.start;
        for lists in lists.chunk_by(|a, b| start_of(a) == start_of(b)) {
            cancellation_point();
            let chunk = dictionary.chunk_of(lists[0]);
            if let Some(planned) = &mut self.planned {
                planned.insert((chunk.bytes.start, chunk.bytes.end));
                continue;
            }
            let bytes = self.index.postings(chunk.bytes.clone(), chunk.checksum)?;
            for range in lists.iter().map(|list| dictionary.list_range(*list)) {
                let [start, end] =
                    [range.start, range.end].map(|offset| (offset - chunk.bytes.start) as usize);
                self.add_list(&bytes[start..end])?;
            }
        }
        Ok(self.planned.is_none() || lists.is_empty())
    }

    fn add_list(&mut self, list: &[u8]) -> Result<(), SegmentError> {
        // Most searches find nothing in most segments, and need no bitmap.
        if list == [0] {
            return Ok(());
        }
        let union = self.union.get_or_insert_with(|| SegmentBitmap::new(self.directory));
        for_each_run(list, union.limit(), |run| union.insert(run))
            .map_err(SegmentError::corrupt(self.directory.path()))
    }

    /// Returns the rows of `pages` in the union, and empties it.
    fn take_union(&mut self, pages: &[usize]) -> RowBitmaps {
        self.union.as_mut().map(|union| union.take(pages, self.directory)).unwrap_or_default()
    }
}
