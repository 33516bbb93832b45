//! Sorted label values with their posting lists. They are derived from a dictionary on first use, because only the
//! query language knows which attributes form a label.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{Dictionary, PostingKey};
use crate::cache::ByteCache;
use crate::model::{AnyValue, Resource, value_text};

/// Cache capacity for the fixed size of each index, so that even a tiny dictionary can cache those of a query.
const OVERHEAD_BYTES: usize = 8 << 10;
/// The cache of a dictionary has room for this many entries per resource, and per term.
const ENTRIES_PER_RESOURCE: usize = 12;
const ENTRIES_PER_TERM: usize = 2;

/// The sources of a label. A series' value is its resource's, the text of one attribute with a matching key, or
/// is joined from several such attributes.
pub trait SeriesLabel {
    /// Identifies the label's index. Labels with equal ids must have equal results.
    fn id(&self) -> &str;
    fn resource_value(&self, resource: &Resource) -> Option<Arc<str>>;
    fn matches_key(&self, key: &str) -> bool;
}

/// The part of a series that provides the value of a label.
#[derive(Clone, Copy, Debug)]
pub enum LabelSource<'a> {
    Resource,
    /// The attribute with this key.
    Attribute(&'a str),
}

/// A label that is equal for resources with the same attribute keys, of which the same ones have an empty value.
pub struct ResourceShape;

impl SeriesLabel for ResourceShape {
    fn id(&self) -> &str {
        "resource shape"
    }

    fn resource_value(&self, resource: &Resource) -> Option<Arc<str>> {
        let mut shape = String::new();
        for (key, value) in resource.attributes.iter() {
            let separator = if value_text(value).is_empty() { "-" } else { "=" };
            shape.extend([itoa::Buffer::new().format(key.len()), separator, key]);
        }
        Some(shape.into())
    }

    fn matches_key(&self, _: &str) -> bool {
        false
    }
}

/// A value, and the posting list of a resource or term that provides it.
pub type LabelEntry = (Arc<str>, PostingKey);

/// The non-empty values of one label in one dictionary.
#[derive(Clone, Debug, Default)]
pub struct LabelIndex {
    /// Sorted by value. Equal values share their allocation.
    entries: Vec<LabelEntry>,
    /// The matching attribute keys, as indices into [`Dictionary::keys`].
    keys: Vec<u32>,
    has_resources: bool,
    /// The number of resources and terms that the dictionary had at the last update.
    resource_count: usize,
    term_count: usize,
}

impl LabelIndex {
    pub fn keys(&self) -> &[u32] {
        &self.keys
    }

    /// Returns the source of all values; `None` if a series can have several sources.
    pub fn only_source<'a>(&self, dictionary: &'a Dictionary) -> Option<LabelSource<'a>> {
        let &[key] = &self.keys[..] else { return self.keys.is_empty().then_some(LabelSource::Resource) };
        let key = &dictionary.keys[key as usize];
        (!self.has_resources && !key.is_repeated).then_some(LabelSource::Attribute(&key.name))
    }

    /// Yields the entries of each distinct value, in sort order.
    pub fn values(&self) -> impl Iterator<Item = &[LabelEntry]> {
        self.entries.chunk_by(|a, b| Arc::ptr_eq(&a.0, &b.0))
    }

    /// Returns the entries of one value.
    pub fn get(&self, value: &str) -> &[LabelEntry] {
        let rest = &self.entries[self.entries.partition_point(|(other, _)| **other < *value)..];
        &rest[..rest.partition_point(|(other, _)| **other == *value)]
    }

    fn is_current(&self, dictionary: &Dictionary) -> bool {
        (self.resource_count, self.term_count) == (dictionary.resources.len(), dictionary.terms.len())
    }

    /// Adds the resources and terms that were appended to `dictionary` since the last update.
    fn update(&mut self, dictionary: &Dictionary, label: &dyn SeriesLabel) {
        let mut new: Vec<LabelEntry> = Vec::new();
        for (index, resource) in (0..).zip(&dictionary.resources).skip(self.resource_count) {
            new.extend(label.resource_value(resource).map(|value| (value, PostingKey::Resource(index))));
        }
        self.has_resources |= new.iter().any(|(value, _)| !value.is_empty());
        self.keys.clear();
        for (index, key) in (0..).zip(&dictionary.keys).filter(|(_, key)| label.matches_key(&key.name)) {
            self.keys.push(index);
            let known = key.terms.partition_point(|term| (*term as usize) < self.term_count);
            new.extend(key.terms[known..].iter().map(|term| match &dictionary.terms[*term as usize].value {
                AnyValue::String(text) => (text.clone(), PostingKey::Term(*term)),
                other => (value_text(other).into(), PostingKey::Term(*term)),
            }));
        }
        (self.resource_count, self.term_count) = (dictionary.resources.len(), dictionary.terms.len());
        new.retain(|(value, _)| !value.is_empty());
        if new.is_empty() {
            return;
        }
        self.entries.reserve_exact(new.len());
        self.entries.append(&mut new);
        // The stable sort takes linear time for the entries that are already sorted.
        self.entries.sort_by(|a, b| a.0.cmp(&b.0));
        for equal in self.entries.chunk_by_mut(|a, b| a.0 == b.0) {
            let [(first, _), others @ ..] = equal else { continue };
            others.iter_mut().for_each(|(value, _)| value.clone_from(first));
        }
    }
}

/// The label indexes of one dictionary. The dictionary may grow.
#[derive(Debug)]
pub struct LabelIndexCache {
    indexes: ByteCache<Box<str>, LabelIndex>,
    /// Prevents concurrent callers from building the same index.
    building: Mutex<()>,
}

impl Default for LabelIndexCache {
    fn default() -> Self {
        LabelIndexCache { indexes: ByteCache::new(OVERHEAD_BYTES as u64), building: Mutex::new(()) }
    }
}

impl LabelIndexCache {
    /// Returns the index of `label`. Concurrent callers wait while it is built.
    pub fn get(&self, dictionary: &Dictionary, label: &dyn SeriesLabel) -> Arc<LabelIndex> {
        let _building = self.building.lock();
        let mut index = self.indexes.get(label.id()).unwrap_or_default();
        if !index.is_current(dictionary) {
            // Without the cache's reference, the index is usually extended in place.
            let id: Box<str> = label.id().into();
            self.indexes.remove(&id);
            Arc::make_mut(&mut index).update(dictionary, label);

            let bytes = id.len() + size_of_val(&*index.entries);
            self.indexes.resize((OVERHEAD_BYTES + Self::capacity_bytes(dictionary)) as u64);
            self.indexes.insert(id, index.clone(), bytes);
        }
        index
    }

    /// Returns the size of a full cache's entries in bytes, without the text. Most values share it with the dictionary.
    pub fn capacity_bytes(dictionary: &Dictionary) -> usize {
        let entries =
            ENTRIES_PER_RESOURCE * dictionary.resources.len() + ENTRIES_PER_TERM * dictionary.terms.len();
        entries * size_of::<LabelEntry>()
    }
}
