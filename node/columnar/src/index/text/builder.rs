//! Builds the text index of a segment, one page at a time.

use std::cmp::Reverse;
use std::ops::Range;
use std::rc::Rc;

use foldhash::HashMap;

use super::{PAGE_ALIGNMENT, dictionary, is_indexed, words};
use crate::column::compression::ColumnCompressor;
use crate::column::postings::PostingWriter;
use crate::column::tokens::for_each_variable;
use crate::index::ngrams::{self, NgramSet};

/// The dictionary may grow by `1 / CREDIT_DIVISOR` of each page's stored size, after this many initial bytes.
const INITIAL_CREDIT_BYTES: usize = 32 << 10;
const CREDIT_DIVISOR: usize = 8;

/// Every search scans the whole dictionary. The second half of it is reserved for terms that occur at least
/// [`COMMON_COUNT_MIN`] times in a page, so that unique text cannot displace the formats of later pages.
const DICTIONARY_BYTES_MAX: usize = 1 << 20;
const COMMON_COUNT_MIN: usize = 4;

/// The stored size of a term and its shortest posting list, without the text.
const TERM_BYTES: usize = 12;

/// The lists that precede those of the terms.
const SPLIT: u32 = 0;
const UNINDEXED: u32 = 1;

/// A term, and the row that has it.
type Occurrence<'a> = (u32, &'a [u8]);

/// The part of a text index that concerns one page, for copying it to another segment.
#[derive(Debug, Default)]
pub struct PagePostings {
    pub(super) terms: Vec<(Rc<[u8]>, PageRuns)>,
    pub(super) split: PageRuns,
    pub(super) unindexed: PageRuns,
}

/// Runs of rows within a page.
pub(super) type PageRuns = Rc<[Range<u16>]>;

/// Accumulates the dictionary and the posting lists.
#[derive(Debug)]
pub struct TextIndexBuilder {
    /// The index into `lists` of each term.
    terms: HashMap<Box<[u8]>, u32>,
    lists: Vec<PostingWriter>,
    /// The size of the dictionary, and the size that the pages so far allow.
    bytes: usize,
    credit_bytes: usize,
    /// The position of the next page.
    start: usize,
    /// The (row, list) pairs of the current page.
    postings: Vec<(u32, u32)>,
}

impl Default for TextIndexBuilder {
    fn default() -> Self {
        let (terms, bytes, start, postings) = Default::default();
        let lists = vec![PostingWriter::default(), PostingWriter::default()];
        TextIndexBuilder { terms, lists, bytes, credit_bytes: INITIAL_CREDIT_BYTES, start, postings }
    }
}

impl TextIndexBuilder {
    /// Indexes the bodies of the next page, which takes `page_bytes` on disk. Adds the words that the dictionary does not
    /// cover to `uncovered`.
    pub(crate) fn add_page(&mut self, bodies: &[&str], page_bytes: usize, uncovered: &mut NgramSet) {
        self.credit_bytes += page_bytes / CREDIT_DIVISOR;
        let mut unknown = Vec::new();
        for (row, body) in (0..).zip(bodies) {
            self.add_body(row, body, &mut unknown, uncovered);
        }

        // Fragments leave a quarter of the credit to the words of the others.
        let reserve = self.credit_bytes.saturating_sub(self.bytes) / 4;
        let fragments = self.admit(unknown, self.credit_bytes - reserve);
        self.postings.extend(fragments.iter().map(|(row, _)| (*row, SPLIT)));
        let of_row = |(row, fragment)| words(fragment).map(move |word| (row, word));
        let mut words = Vec::from_iter(fragments.into_iter().flat_map(of_row));
        // The postings of free text would take as much space as the text.
        if words.len() <= page_bytes / 2 {
            words.retain(|word| !self.post(*word));
            words = self.admit(words, self.credit_bytes);
        }
        words.into_iter().for_each(|(_, word)| ngrams::add_word(word, uncovered));

        self.postings.sort_by_key(|(row, _)| *row);
        for (row, list) in self.postings.drain(..) {
            let position = self.start + row as usize;
            self.lists[list as usize].push(position..position + 1);
        }
        self.start += bodies.len().next_multiple_of(PAGE_ALIGNMENT);
    }

    fn add_body<'a>(
        &mut self,
        row: u32,
        body: &'a str,
        unknown: &mut Vec<Occurrence<'a>>,
        uncovered: &mut NgramSet,
    ) {
        if ngrams::has_folding_letter(body) {
            return self.postings.push((row, UNINDEXED));
        }
        let body = body.as_bytes();
        let mut add = |fragment: &'a [u8]| {
            if is_indexed(fragment) && !self.post((row, fragment)) {
                unknown.push((row, fragment));
            }
        };
        let mut end = 0;
        for_each_variable(body, |variable, is_hex| {
            add(&body[end..variable.start]);
            end = variable.end;
            if !is_hex {
                words(&body[variable]).for_each(|word| ngrams::add_word(word, uncovered));
            }
        });
        add(&body[end..]);
    }

    /// Records an occurrence if its term is in the dictionary, and returns whether it is.
    #[inline]
    fn post(&mut self, (row, term): Occurrence<'_>) -> bool {
        self.terms.get(term).map(|list| self.postings.push((row, *list))).is_some()
    }

    /// Adds the most frequent of the `unknown` terms until the dictionary has `bytes_max`. Returns the others.
    fn admit<'a>(&mut self, mut unknown: Vec<Occurrence<'a>>, bytes_max: usize) -> Vec<Occurrence<'a>> {
        let mut counts = HashMap::<&[u8], usize>::default();
        unknown.iter().for_each(|(_, term)| *counts.entry(term).or_default() += 1);
        let limit = |count: usize| {
            bytes_max.min(DICTIONARY_BYTES_MAX / if count >= COMMON_COUNT_MIN { 1 } else { 2 })
        };
        let mut counts = Vec::from_iter(counts.into_iter().filter(|(_, count)| self.bytes < limit(*count)));
        counts.sort_unstable_by_key(|(term, count)| (Reverse(*count), *term));
        for (term, count) in counts {
            if self.bytes + term.len() + TERM_BYTES <= limit(count) {
                self.insert(term);
            }
        }
        unknown.retain(|occurrence| !self.post(*occurrence));
        unknown
    }

    fn insert(&mut self, term: &[u8]) -> u32 {
        let list = self.lists.len() as u32;
        self.bytes += term.len() + TERM_BYTES;
        self.terms.insert(term.into(), list);
        self.lists.push(PostingWriter::default());
        list
    }

    /// Adds the next page with the postings that it had in another segment. Without them, its rows are unindexed.
    pub fn copy_page(&mut self, rows: usize, postings: Option<PagePostings>) {
        let all = 0..rows as u16;
        let page = postings.unwrap_or_else(|| PagePostings { unindexed: [all].into(), ..Default::default() });
        let mut lists = vec![(SPLIT, page.split), (UNINDEXED, page.unindexed)];
        for (term, runs) in page.terms {
            lists.push((self.terms.get(&*term).copied().unwrap_or_else(|| self.insert(&term)), runs));
        }
        for (list, runs) in lists {
            for run in runs.iter() {
                let [start, end] = [run.start, run.end].map(|row| self.start + usize::from(row));
                self.lists[list as usize].push(start..end);
            }
        }
        self.start += rows.next_multiple_of(PAGE_ALIGNMENT);
    }

    /// Returns the encoded dictionary and posting lists.
    pub fn finish(self, compressor: Option<&mut ColumnCompressor>) -> (Vec<u8>, Vec<u8>) {
        let encode = |writer: PostingWriter| {
            let mut bytes = Vec::new();
            writer.finish(&mut bytes);
            bytes
        };
        let lists = Vec::from_iter(self.lists.into_iter().map(encode));
        let terms = self.terms.iter().map(|(term, list)| (&**term, &*lists[*list as usize]));
        dictionary::encode(terms.collect(), &lists[SPLIT as usize], &lists[UNINDEXED as usize], compressor)
    }
}
