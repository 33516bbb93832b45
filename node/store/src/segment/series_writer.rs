//! Writes the series of a segment: their blocks, posting lists and dictionary. See `docs/format/segment.md`.

use std::ops::RangeInclusive;

use oteld_columnar::column::{Effort, integers, put_varint};
use oteld_columnar::series::{
    Dictionary, DictionaryBuilder, EncodedPostingList, Postings, Remapping, SeriesColumns, SeriesView,
};
use oteld_env::bound;

use super::directory::Section;

/// Number of series per block. A lookup of one series decodes its whole block.
const BLOCK_SERIES: usize = 256;
/// Posting lists are grouped into chunks of up to this many bytes, which share a checksum. A longer list is its own chunk.
const CHUNK_BYTES: usize = 8 << 10;

/// Collects the series of a segment, in entry order.
#[derive(Debug, Default)]
pub(super) struct SeriesWriter {
    builder: DictionaryBuilder,
    /// The series that are not encoded yet.
    block: SeriesColumns,
    /// The encoded blocks.
    bytes: Vec<u8>,
    blocks: Vec<Section>,
    postings: Postings<EncodedPostingList>,
    /// The earliest and latest event time of each resource.
    resource_times: Vec<(u64, u64)>,
}

impl SeriesWriter {
    /// Returns the entry of a series with points at `times`. That is the previous entry if `may_continue` is set and
    /// the series is the same, and otherwise a new one. Each dictionary needs its own `remapping`, and may grow.
    pub(super) fn push(
        &mut self,
        dictionary: &Dictionary,
        remapping: &mut Remapping,
        series: SeriesView<'_>,
        times: RangeInclusive<u64>,
        may_continue: bool,
    ) -> u32 {
        let mut view = self.builder.import(dictionary, remapping, series);
        let resource = view.owner.resource as usize;
        self.resource_times.resize(self.resource_times.len().max(resource + 1), (u64::MAX, 0));
        let (first, last) = &mut self.resource_times[resource];
        (*first, *last) = ((*first).min(*times.start()), (*last).max(*times.end()));

        let previous = self.block.len().checked_sub(1).filter(|_| may_continue);
        if previous.is_none_or(|previous| self.block.get(previous) != view) {
            let terms;
            if self.block.len() == block_series() {
                terms = view.terms.to_vec();
                view = SeriesView { id: view.id, owner: view.owner, terms: &terms };
                self.finish_block();
            }
            self.block.push(view);
            self.postings.push(view);
        }
        self.postings.len() as u32 - 1
    }

    fn finish_block(&mut self) {
        let start = self.bytes.len();
        self.block.encode(&mut self.bytes, Effort::Small, self.builder.dictionary());
        self.blocks.push(Section::of(&self.bytes[start..]));
        self.block.clear();
    }

    /// Returns the series index (blocks, then posting lists) and the definitions section that describes it.
    pub(super) fn finish(mut self, effort: Effort) -> (Vec<u8>, Vec<u8>) {
        if !self.block.is_empty() {
            self.finish_block();
        }
        let dictionary = self.builder.dictionary();
        let mut index = self.bytes;
        let mut lists = Vec::<(u64, u64)>::new();
        let mut chunks = Vec::<(u64, u64)>::new();
        let mut chunk_start = index.len();
        let mut chunk_lists = 0;
        for key in dictionary.posting_keys() {
            let list = self.postings.take(key).expect("a dictionary has only the values of added series");
            let start = index.len();
            let entries = list.finish(&mut index);
            lists.push((entries, (index.len() - start) as u64));
            if chunk_lists > 0 && index.len() - chunk_start > bound("posting chunk", CHUNK_BYTES) {
                chunks.push((chunk_lists, Section::of(&index[chunk_start..start]).checksum));
                (chunk_start, chunk_lists) = (start, 0);
            }
            chunk_lists += 1;
        }
        chunks.extend((chunk_lists > 0).then(|| (chunk_lists, Section::of(&index[chunk_start..]).checksum)));

        let mut out = Vec::new();
        dictionary.encode(&mut out, effort);
        put_varint(&mut out, block_series() as u64);
        put_varint(&mut out, chunks.len() as u64);
        let blocks: Vec<_> = self.blocks.iter().map(|block| (block.len, block.checksum)).collect();
        for pairs in [&blocks, &lists, &chunks, &self.resource_times] {
            integers::encode_scaled(&mut out, Effort::Small, pairs.iter().map(|pair| pair.0));
            integers::encode_scaled(&mut out, Effort::Small, pairs.iter().map(|pair| pair.1));
        }
        (index, out)
    }
}

fn block_series() -> usize {
    bound("block series", BLOCK_SERIES)
}
