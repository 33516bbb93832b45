//! Estimates the memory that a merge needs for the series, streams and request ids of its inputs.
//!
//! A writer keeps each series, stream, resource and term once, however many inputs have it. A footprint therefore samples
//! these *items* by their hashes, with a probability in proportion to their size. Equal items are sampled in all segments or
//! in none, so the union of the samples estimates the size of the union (Duffield, Lund and Thorup's threshold sampling).

use oteld_columnar::column::canonical::attributes_bytes;
use oteld_columnar::model::{Attributes, Scope, Signal, value_text};
use oteld_columnar::series::PostingKey;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Segment, SegmentError};

/// The writer's memory per series beyond its encoded form, in bytes: its row count, before and while that is encoded.
const SERIES_BYTES: u64 = 16;
/// The same per resource, scope, metric, key or term: its hash table entry, its posting list and their encoding. Its strings
/// are copied twice.
const ITEM_BYTES: u64 = 340;
/// A posting list buffers up to 128 runs of 16 bytes, and rarely has a run for each series.
const BUFFERED_POSTINGS_MAX: u64 = 128;
const BUFFERED_POSTING_BYTES: u64 = 12;

/// The memory per stream in one shard, and per distinct stream, in bytes. Segments share their streams, so unlike
/// the dictionaries of series, the decoded ones count as items too.
const STREAM_ENTRY_BYTES: u64 = 80;
const STREAM_BYTES: u64 = 250;

/// The memory per request id while the ids of all inputs are united, in bytes.
const REQUEST_BYTES: u64 = 256;

/// The part that one segment has in the memory of a merge.
#[derive(Debug)]
pub(crate) struct Footprint {
    /// The bytes that it shares with no other input.
    own_bytes: u64,
    /// The hashes of the sampled items, ascending, each with the bytes that it stands for.
    sample: Vec<(u64, u64)>,
    unit_bytes: u64,
}

impl Footprint {
    /// Measures a segment. The sample has about one item per `unit_bytes`, which must be positive, and the same for all
    /// inputs of a merge. Blocks while it reads the series.
    pub(super) fn of(segment: &Segment, unit_bytes: u64) -> Result<Self, SegmentError> {
        let loaded_bytes = (segment.segment_file().memory_bytes() + segment.memory_bytes()) as u64;
        let own_bytes = segment.directory.id_count.saturating_mul(REQUEST_BYTES).saturating_add(loaded_bytes);
        let mut footprint = Footprint { own_bytes, sample: Vec::new(), unit_bytes };
        if segment.info().signal == Signal::Metrics {
            footprint.add_series(segment)?;
            footprint.add_dictionary(segment);
        } else {
            footprint.add_streams(segment);
        }
        unite(&mut footprint.sample);
        footprint.sample.shrink_to_fit();
        Ok(footprint)
    }

    /// Estimates the memory of a merge of segments with these footprints, in bytes. It excludes the pages in flight.
    pub(crate) fn merge_bytes<'a>(inputs: impl Iterator<Item = &'a Footprint>) -> u64 {
        let mut own_bytes = 0_u64;
        let mut sample = Vec::new();
        for input in inputs {
            own_bytes = own_bytes.saturating_add(input.own_bytes);
            sample.extend_from_slice(&input.sample);
        }
        unite(&mut sample);
        sample.iter().map(|(_, bytes)| *bytes).fold(own_bytes, u64::saturating_add)
    }

    fn add(&mut self, hash: u64, bytes: u64) {
        if (u128::from(hash) * u128::from(self.unit_bytes)) >> 64 < u128::from(bytes) {
            self.sample.push((hash, bytes.max(self.unit_bytes)));
        }
    }

    fn add_series(&mut self, segment: &Segment) -> Result<(), SegmentError> {
        let count = segment.dictionary_len() as u64;
        let bytes = SERIES_BYTES + segment.directory.indexes.len() / count.max(1);
        // So few series are not worth reading.
        if count * bytes < self.unit_bytes {
            self.own_bytes = self.own_bytes.saturating_add(count * bytes);
            return Ok(());
        }
        let mut reader = segment.series_reader();
        for entry in 0..count as u32 {
            self.add(xxh3_64(&reader.series(entry)?.id.0.to_le_bytes()), bytes);
        }
        Ok(())
    }

    fn add_dictionary(&mut self, segment: &Segment) {
        let reader = segment.series_reader();
        let dictionary = reader.dictionary();
        let keys = Vec::from_iter(dictionary.keys.iter().map(|key| Text::default().and(key.name.as_bytes())));
        for key in &keys {
            self.add(key.hash, ITEM_BYTES + 2 * key.len);
        }
        for list in dictionary.posting_keys() {
            let text = match list {
                PostingKey::Resource(index) => {
                    Text::of_attributes(&dictionary.resources[index as usize].attributes)
                }
                PostingKey::Scope(index) => Text::of_scope(&dictionary.scopes[index as usize]),
                PostingKey::Metric(index) => {
                    let metric = &dictionary.metrics[index as usize];
                    Text::default().and(metric.name.as_bytes()).and(metric.description.as_bytes())
                }
                PostingKey::Term(index) => {
                    let term = &dictionary.terms[index as usize];
                    keys[term.key as usize].and(value_text(&term.value).as_bytes())
                }
            };
            let postings = reader.posting_count(list).min(BUFFERED_POSTINGS_MAX);
            self.add(text.hash, ITEM_BYTES + 2 * text.len + BUFFERED_POSTING_BYTES * postings);
        }
    }

    fn add_streams(&mut self, segment: &Segment) {
        for group in segment.groups() {
            for stream in group.entries.clone().filter_map(|entry| segment.stream(entry)) {
                let seed = u64::from(group.shard.0) + 1;
                self.add(xxh3_64_with_seed(&stream.id.0.to_le_bytes(), seed), STREAM_ENTRY_BYTES);
            }
        }
        let distinct = segment.stream_index().first_entries().iter();
        for stream in distinct.filter_map(|entry| segment.stream(*entry as usize)) {
            self.add(xxh3_64(&stream.id.0.to_le_bytes()), STREAM_BYTES);
            for text in [Text::of_attributes(&stream.resource.attributes), Text::of_scope(&stream.scope)] {
                self.add(text.hash, ITEM_BYTES + 3 * text.len);
            }
        }
    }
}

/// Sorts a sample, and keeps each item once.
fn unite(sample: &mut Vec<(u64, u64)>) {
    // The stable sort merges the sorted samples of the inputs in linear time.
    sample.sort();
    sample.dedup_by_key(|(hash, _)| *hash);
}

/// The hash and the total length of the strings of an item.
#[derive(Clone, Copy, Default)]
struct Text {
    hash: u64,
    len: u64,
}

impl Text {
    fn and(self, bytes: &[u8]) -> Self {
        Text { hash: xxh3_64_with_seed(bytes, self.hash), len: self.len + bytes.len() as u64 }
    }

    fn of_attributes(attributes: &Attributes) -> Self {
        Text::default().and(&attributes_bytes(attributes))
    }

    fn of_scope(scope: &Scope) -> Self {
        Text::of_attributes(&scope.attributes).and(scope.name.as_bytes()).and(scope.version.as_bytes())
    }
}
