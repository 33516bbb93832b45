//! Decodes an attribute once per request. Its items repeat most attributes byte for byte, so a lookup replaces parsing,
//! UTF-8 validation, redaction and allocation.

use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use oteld_columnar::model::AnyValue;

/// Maximum size of a cached `KeyValue` message. It is too short to reach the nesting limit, so it is valid in any item.
const ENCODED_BYTES_MAX: usize = 160;
/// The room for encoded attributes, per entry.
const ENCODED_BYTES_TYPICAL: usize = 48;
/// An upper bound on the size of the hash table, per entry.
const INDEX_BYTES: usize = 8;

/// The cache has one entry for this many bytes of the request. A request with too few repeats too little to need it.
const REQUEST_BYTES_PER_ENTRY: usize = 256;
const ENTRIES_MIN: usize = 64;
const ENTRIES_MAX: usize = 8192;

type Attribute = (Arc<str>, AnyValue);

/// Redacted attributes, by the protobuf encoding of their original. The cache is emptied when it is full.
#[derive(Default)]
pub(super) struct AttributeCache {
    hasher: RandomState,
    /// Indices into `entries`.
    index: HashTable<u16>,
    entries: Vec<Entry>,
    encoded: Vec<u8>,
}

struct Entry {
    encoded: Range<u32>,
    attribute: Attribute,
}

impl Entry {
    fn key<'a>(&self, encoded: &'a [u8]) -> &'a [u8] {
        &encoded[self.encoded.start as usize..self.encoded.end as usize]
    }
}

impl AttributeCache {
    pub(super) fn for_request(request_bytes: usize) -> Self {
        let capacity = (request_bytes / REQUEST_BYTES_PER_ENTRY).min(ENTRIES_MAX);
        if capacity < ENTRIES_MIN {
            return AttributeCache::default();
        }
        AttributeCache {
            hasher: RandomState::default(),
            index: HashTable::with_capacity(capacity),
            entries: Vec::with_capacity(capacity),
            encoded: Vec::with_capacity(capacity * ENCODED_BYTES_TYPICAL),
        }
    }

    /// Returns the size of the cache without its strings, which it shares with rows. The size is constant.
    pub(super) fn memory_bytes(&self) -> usize {
        self.entries.capacity() * (size_of::<Entry>() + INDEX_BYTES) + self.encoded.capacity()
    }

    fn accepts(&self, encoded: &[u8]) -> bool {
        self.entries.capacity() > 0 && encoded.len() <= ENCODED_BYTES_MAX
    }

    #[inline]
    pub(super) fn get(&self, encoded: &[u8]) -> Option<&Attribute> {
        if !self.accepts(encoded) {
            return None;
        }
        let entry = |index: &u16| &self.entries[usize::from(*index)];
        let is_match = |index: &u16| entry(index).key(&self.encoded) == encoded;
        self.index.find(self.hasher.hash_one(encoded), is_match).map(|index| &entry(index).attribute)
    }

    /// Adds an attribute that the cache lacks, unless cloning it would allocate memory that the request is not charged for.
    pub(super) fn insert(&mut self, encoded: &[u8], attribute: &Attribute) {
        let allocates =
            matches!(attribute.1, AnyValue::Bytes(_) | AnyValue::Array(_) | AnyValue::KeyValues(_));
        if allocates || !self.accepts(encoded) {
            return;
        }
        if self.entries.len() == self.entries.capacity()
            || self.encoded.len() + encoded.len() > self.encoded.capacity()
        {
            self.index.clear();
            self.entries.clear();
            self.encoded.clear();
        }
        let rehash = |index: &u16| self.hasher.hash_one(self.entries[usize::from(*index)].key(&self.encoded));
        self.index.insert_unique(self.hasher.hash_one(encoded), self.entries.len() as u16, rehash);
        let start = self.encoded.len() as u32;
        self.encoded.extend_from_slice(encoded);
        self.entries.push(Entry { encoded: start..self.encoded.len() as u32, attribute: attribute.clone() });
    }
}
