//! Sets of rows of a segment, by page. Most pages have no row of a set or all, and need no bitmap.

use std::ops::Range;
use std::rc::Rc;

use oteld_columnar::index::text::{PAGE_ALIGNMENT, page_starts};

use crate::segment::SegmentFile;

/// One bit per row of a page, and zeros beyond its rows.
type PageBitmap = Rc<[u64]>;

/// The pages that have rows of the set, in ascending order, each with those rows or `None` for all.
#[derive(Debug, Default)]
pub(super) struct RowBitmaps(Vec<(usize, Option<PageBitmap>)>);

impl RowBitmaps {
    pub(super) fn whole_pages(pages: &[usize]) -> Self {
        RowBitmaps(pages.iter().map(|page| (*page, None)).collect())
    }

    pub(super) fn pages(&self) -> Vec<usize> {
        self.0.iter().map(|(page, _)| *page).collect()
    }

    fn get(&self, page: usize) -> Option<&Option<PageBitmap>> {
        self.0.binary_search_by_key(&page, |(page, _)| *page).ok().map(|index| &self.0[index].1)
    }

    /// Returns the bitmap of a page, which is empty if the set has none of its rows.
    pub(super) fn of_page(&self, page: usize, directory: &SegmentFile) -> PageBitmap {
        self.get(page)
            .map(|rows| rows.clone().unwrap_or_else(|| all_rows(page, directory)))
            .unwrap_or_default()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.0)
            + self.0.iter().flat_map(|(_, rows)| rows).map(|rows| size_of_val(&**rows)).sum::<usize>()
    }

    pub(super) fn intersection(&self, other: &Self) -> Self {
        let of_page = |(page, rows): &(usize, Option<PageBitmap>)| match (rows, other.get(*page)?) {
            (Some(rows), Some(others)) => Some((*page, Some(combine(rows, others, |a, b| a & b)?))),
            (rows, others) => Some((*page, rows.clone().or_else(|| others.clone()))),
        };
        RowBitmaps(self.0.iter().filter_map(of_page).collect())
    }

    pub(super) fn union(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self.0.sort_by_key(|(page, _)| *page);
        self.0.dedup_by(|(page, others), (kept, rows)| {
            if page == kept {
                *rows = rows
                    .take()
                    .zip(others.take())
                    .and_then(|(rows, others)| combine(&rows, &others, |a, b| a | b));
            }
            page == kept
        });
        self
    }

    pub(super) fn difference(&self, other: &Self, directory: &SegmentFile) -> Self {
        let of_page = |(page, rows): &(usize, Option<PageBitmap>)| {
            let Some(others) = other.get(*page) else { return Some((*page, rows.clone())) };
            let others = others
                .as_ref()
                .filter(|others| rows.as_ref().is_none_or(|rows| !Rc::ptr_eq(rows, others)))?;
            Some((*page, Some(combine(&self.of_page(*page, directory), others, |a, b| a & !b)?)))
        };
        RowBitmaps(self.0.iter().filter_map(of_page).collect())
    }
}

/// Returns `None` if the result has no row.
#[inline]
fn combine(a: &[u64], b: &[u64], operator: impl Fn(u64, u64) -> u64) -> Option<PageBitmap> {
    let words = || a.iter().zip(b).map(|(a, b)| operator(*a, *b));
    words().any(|bits| bits != 0).then(|| words().collect())
}

fn all_rows(page: usize, directory: &SegmentFile) -> PageBitmap {
    let rows = directory.pages()[page].rows as usize;
    (0..rows).step_by(64).map(|first| u64::MAX >> (first + 64).saturating_sub(rows)).collect()
}

/// One bit per [position](page_starts) of a segment.
pub(super) struct SegmentBitmap {
    starts: Vec<usize>,
    words: Vec<u64>,
    is_empty: bool,
}

impl SegmentBitmap {
    pub(super) fn new(directory: &SegmentFile) -> Self {
        let starts = page_starts(directory.pages().iter().map(|page| page.rows as usize));
        let len = starts[starts.len() - 1] / PAGE_ALIGNMENT;
        // See `zeroed_buffer` for why this is not `vec!`.
        let mut words = std::hint::black_box(Vec::with_capacity(len));
        words.resize(len, 0);
        SegmentBitmap { starts, words, is_empty: true }
    }

    /// Returns the end of the positions.
    pub(super) fn limit(&self) -> usize {
        self.words.len() * PAGE_ALIGNMENT
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.starts) + size_of_val(&*self.words)
    }

    #[inline]
    pub(super) fn insert(&mut self, run: Range<usize>) {
        if run.is_empty() {
            return;
        }
        self.is_empty = false;
        let [first, last] = [run.start, run.end - 1];
        let from_first = u64::MAX << (first % 64);
        let until_last = u64::MAX >> (63 - last % 64);
        if first / 64 == last / 64 {
            self.words[first / 64] |= from_first & until_last;
        } else {
            self.words[first / 64] |= from_first;
            self.words[first / 64 + 1..last / 64].fill(u64::MAX);
            self.words[last / 64] |= until_last;
        }
    }

    /// Returns the rows of `pages`, and clears all bits.
    pub(super) fn take(&mut self, pages: &[usize], directory: &SegmentFile) -> RowBitmaps {
        if std::mem::replace(&mut self.is_empty, true) {
            return RowBitmaps::default();
        }
        let of_page = |page: &usize| {
            let words =
                &mut self.words[self.starts[*page] / PAGE_ALIGNMENT..self.starts[page + 1] / PAGE_ALIGNMENT];
            // A corrupt list can have positions between two pages.
            *words.last_mut()? &= u64::MAX >> (directory.pages()[*page].rows.wrapping_neg() % 64);
            words.iter().any(|bits| *bits != 0).then(|| (*page, Some(PageBitmap::from(&*words))))
        };
        let rows = RowBitmaps(pages.iter().filter_map(of_page).collect());
        self.words.fill(0);
        rows
    }
}
