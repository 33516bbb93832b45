//! In-memory series tables: a growing one with an inverted index, and the immutable list that batches define.

use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use hashbrown::HashTable;

use super::{Dictionary, DictionaryBuilder, LabelIndexCache, Postings, Remapping, SeriesColumns, SeriesView};
use crate::column::{Effort, FormatError, Reader, put_varint};
use crate::model::Series;

/// An append-only table of series. Variants of a series, which have the same id but differ in attribute order or
/// description, are separate entries.
#[derive(Debug, Default)]
pub struct SeriesTable {
    builder: DictionaryBuilder,
    entries: Entries,
    postings: Postings,
    label_indexes: LabelIndexCache,
}

#[derive(Debug, Default)]
struct Entries {
    columns: SeriesColumns,
    /// Pairs of hash and entry. Storing the hash avoids random reads of `columns` when the table grows.
    by_content: HashTable<(u32, u32)>,
    hasher: RandomState,
}

impl Entries {
    fn find_or_push(&mut self, view: SeriesView<'_>) -> u32 {
        let spread = |hash: u32| u64::from(hash) << 32 | u64::from(hash);
        let hash = self.hasher.hash_one(view) as u32;
        let next = self.columns.len() as u32;
        let is_same =
            |(other, entry): &(u32, u32)| *other == hash && self.columns.get(*entry as usize) == view;
        let slot = self.by_content.entry(spread(hash), is_same, |(hash, _)| spread(*hash));
        let (_, entry) = *slot.or_insert((hash, next)).get();
        if entry == next {
            self.columns.push(view);
        }
        entry
    }
}

impl SeriesTable {
    #[inline]
    pub fn len(&self) -> usize {
        self.entries.columns.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn dictionary(&self) -> &Dictionary {
        self.builder.dictionary()
    }

    pub fn get(&self, entry: u32) -> SeriesView<'_> {
        self.entries.columns.get(entry as usize)
    }

    /// Returns the entry of `series`, adding it if it is new.
    pub fn insert(&mut self, series: &Series) -> u32 {
        self.entries.find_or_push(self.builder.add(series))
    }

    /// Adds `series` as a new entry, even if the table has it.
    pub fn push(&mut self, series: &Series) {
        self.entries.columns.push(self.builder.add(series));
    }

    /// Adds a copy of `entry`, and returns the new entry.
    pub fn duplicate(&mut self, entry: u32) -> u32 {
        let view = self.get(entry);
        let id = view.id;
        let owner = view.owner;
        let terms = &view.terms.to_vec();
        self.entries.columns.push(SeriesView { id, owner, terms });
        self.len() as u32 - 1
    }

    /// Returns the entry of each series of `list`, adding those that are new.
    pub fn import(&mut self, list: &SeriesList) -> Vec<u32> {
        let mut remapping = Remapping::default();
        let import =
            |view| self.entries.find_or_push(self.builder.import(&list.dictionary, &mut remapping, view));
        list.columns.iter().map(import).collect()
    }

    /// Brings [`SeriesTable::postings`] up to date. A table that is only flushed never needs them.
    pub fn update_postings(&mut self) {
        (self.postings.len()..self.len())
            .for_each(|entry| self.postings.push(self.entries.columns.get(entry)));
    }

    pub fn postings(&self) -> &Postings {
        &self.postings
    }

    pub fn label_indexes(&self) -> &LabelIndexCache {
        &self.label_indexes
    }

    pub fn into_list(self) -> SeriesList {
        SeriesList { dictionary: self.builder.into_dictionary(), columns: self.entries.columns }
    }
}

/// Series with their own dictionary.
#[derive(Debug, Default)]
pub struct SeriesList {
    pub dictionary: Dictionary,
    pub columns: SeriesColumns,
}

impl SeriesList {
    /// Encodes the series count, the dictionary and the columns.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.columns.len() as u64);
        self.dictionary.encode(&mut out, Effort::Small);
        self.columns.encode(&mut out, Effort::Small, &self.dictionary);
        out.shrink_to_fit();
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let mut reader = Reader::new(bytes, "series list");
        let count = reader.count()?;
        let dictionary = Dictionary::decode(&mut reader)?;
        let columns = SeriesColumns::decode(&mut reader, count, &dictionary)?;
        reader.finish()?;
        Ok(SeriesList { dictionary, columns })
    }
}
