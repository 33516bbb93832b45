//! The inverted index: for each resource, scope, metric and term, the entries of the series that have it.

use std::ops::Range;

use roaring::RoaringBitmap;

use super::{Dictionary, SeriesView};
use crate::column::FormatError;
use crate::column::postings::{PostingWriter, find_run};

/// Names a posting list by an index into the [`Dictionary`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostingKey {
    Resource(u32),
    Scope(u32),
    Metric(u32),
    Term(u32),
}

impl Dictionary {
    /// Yields the keys of all posting lists in storage order.
    pub fn posting_keys(&self) -> impl Iterator<Item = PostingKey> {
        let resources = (0..self.resources.len() as u32).map(PostingKey::Resource);
        let scopes = (0..self.scopes.len() as u32).map(PostingKey::Scope);
        let metrics = (0..self.metrics.len() as u32).map(PostingKey::Metric);
        let terms = self.keys.iter().flat_map(|key| &key.terms).copied().map(PostingKey::Term);
        resources.chain(scopes).chain(metrics).chain(terms)
    }

    /// Numbers the posting lists consecutively. For a decoded dictionary, this is the storage order.
    pub fn posting_position(&self, key: PostingKey) -> usize {
        let [resources, scopes, metrics] = [self.resources.len(), self.scopes.len(), self.metrics.len()];
        match key {
            PostingKey::Resource(index) => index as usize,
            PostingKey::Scope(index) => resources + index as usize,
            PostingKey::Metric(index) => resources + scopes + index as usize,
            PostingKey::Term(index) => resources + scopes + metrics + index as usize,
        }
    }

    pub fn posting_list_count(&self) -> usize {
        self.posting_position(PostingKey::Term(self.terms.len() as u32))
    }
}

/// A posting list that grows at its end.
pub trait PostingList: Default {
    /// Appends an entry, which must follow the previous ones or repeat the last.
    fn append(&mut self, entry: u32);
}

impl PostingList for RoaringBitmap {
    #[inline]
    fn append(&mut self, entry: u32) {
        // `try_push` is far slower for common labels (findings/roaring-push-scans-dense-containers.sh).
        self.insert(entry);
    }
}

/// A posting list that is encoded as it grows. An append touches less memory than one to a bitmap, which is searched.
#[derive(Debug, Default)]
pub struct EncodedPostingList {
    writer: PostingWriter,
    len: u64,
}

impl PostingList for EncodedPostingList {
    #[inline]
    fn append(&mut self, entry: u32) {
        let entry = entry as usize;
        self.len += u64::from(entry >= self.writer.end());
        self.writer.push(entry..entry + 1);
    }
}

impl EncodedPostingList {
    /// Appends the list to `out`, in the form that [`decode_postings`] reads. Returns the number of its entries.
    pub fn finish(self, out: &mut Vec<u8>) -> u64 {
        self.writer.finish(out);
        self.len
    }
}

/// In-memory posting lists of consecutively numbered series.
#[derive(Debug, Default)]
pub struct Postings<L = RoaringBitmap> {
    resources: Vec<L>,
    scopes: Vec<L>,
    metrics: Vec<L>,
    terms: Vec<L>,
    len: u32,
}

impl<L: PostingList> Postings<L> {
    /// Returns the number of indexed series.
    #[inline]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Indexes `view` as the next entry.
    pub fn push(&mut self, view: SeriesView<'_>) {
        let add = |lists: &mut Vec<L>, index: u32| {
            if lists.len() <= index as usize {
                lists.resize_with(index as usize + 1, L::default);
            }
            lists[index as usize].append(self.len);
        };
        add(&mut self.resources, view.owner.resource);
        add(&mut self.scopes, view.owner.scope);
        add(&mut self.metrics, view.owner.metric);
        view.terms.iter().for_each(|term| add(&mut self.terms, *term));
        self.len += 1;
    }

    /// Returns a posting list; `None` if no indexed series has the key.
    pub fn get(&self, key: PostingKey) -> Option<&L> {
        match key {
            PostingKey::Resource(index) => self.resources.get(index as usize),
            PostingKey::Scope(index) => self.scopes.get(index as usize),
            PostingKey::Metric(index) => self.metrics.get(index as usize),
            PostingKey::Term(index) => self.terms.get(index as usize),
        }
    }

    /// Same as [`Postings::get`], but leaves an empty list.
    pub fn take(&mut self, key: PostingKey) -> Option<L> {
        let list = match key {
            PostingKey::Resource(index) => self.resources.get_mut(index as usize),
            PostingKey::Scope(index) => self.scopes.get_mut(index as usize),
            PostingKey::Metric(index) => self.metrics.get_mut(index as usize),
            PostingKey::Term(index) => self.terms.get_mut(index as usize),
        };
        list.map(std::mem::take)
    }
}

/// Decodes a posting list. Fails unless all entries are below `entry_count`.
pub fn decode_postings(bytes: &[u8], entry_count: usize) -> Result<RoaringBitmap, FormatError> {
    let mut entries = RoaringBitmap::new();
    find_in_postings(bytes, entry_count, |run| {
        match run.len() {
            1 => drop(entries.try_push(run.start)),
            _ => drop(entries.insert_range(run)),
        }
        None
    })?;
    Ok(entries)
}

/// Passes the runs of a posting list to `find` until it returns an entry, and decodes no further.
#[inline]
pub fn find_in_postings(
    bytes: &[u8],
    entry_count: usize,
    mut find: impl FnMut(Range<u32>) -> Option<u32>,
) -> Result<Option<u32>, FormatError> {
    find_run(bytes, entry_count, |run| find(run.start as u32..run.end as u32))
}
