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

/// In-memory posting lists of consecutively numbered series.
#[derive(Debug, Default)]
pub struct Postings {
    resources: Vec<RoaringBitmap>,
    scopes: Vec<RoaringBitmap>,
    metrics: Vec<RoaringBitmap>,
    terms: Vec<RoaringBitmap>,
    len: u32,
}

impl Postings {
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
        let add = |lists: &mut Vec<RoaringBitmap>, index: u32| {
            if lists.len() <= index as usize {
                lists.resize_with(index as usize + 1, RoaringBitmap::new);
            }
            // `try_push` is far slower for common labels (findings/roaring-push-scans-dense-containers.sh).
            lists[index as usize].insert(self.len);
        };
        add(&mut self.resources, view.owner.resource);
        add(&mut self.scopes, view.owner.scope);
        add(&mut self.metrics, view.owner.metric);
        view.terms.iter().for_each(|term| add(&mut self.terms, *term));
        self.len += 1;
    }

    /// Returns a posting list; `None` if no indexed series has the key.
    pub fn get(&self, key: PostingKey) -> Option<&RoaringBitmap> {
        match key {
            PostingKey::Resource(index) => self.resources.get(index as usize),
            PostingKey::Scope(index) => self.scopes.get(index as usize),
            PostingKey::Metric(index) => self.metrics.get(index as usize),
            PostingKey::Term(index) => self.terms.get(index as usize),
        }
    }
}

/// Appends a posting list.
pub fn encode_postings(out: &mut Vec<u8>, entries: &RoaringBitmap) {
    let mut writer = PostingWriter::default();
    entries.iter().for_each(|entry| writer.push(entry as usize..entry as usize + 1));
    writer.finish(out);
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
