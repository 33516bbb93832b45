//! Finds the long repetitions between the columns that a segment writer has seen.
//!
//! A rolling hash selects *anchors* by their content, so equal text has the same anchors at any offset. Only anchors are
//! indexed and looked up, and a match is then extended in both directions. The hash is Gear, from Xia et al., "Ddelta: a
//! deduplication-inspired fast delta compression approach" (2014).

use std::fmt;
use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

use super::{ColumnAddress, EXPANDED_BYTES_MAX, TextCopy, encode};
use crate::model::Tenant;

/// Shorter repetitions are left to zstd, because a reader must load the source of each copy.
const COPY_BYTES_MIN: usize = 96;

/// One position in 2 to this power is an anchor.
const ANCHOR_BITS: u32 = 6;
/// The rolling hash is shifted by this many bits per byte, so it depends on the last 32 bytes.
const HASH_SHIFT: u32 = 2;
/// The index has this many slots per anchor of a full history.
const SLOTS_PER_ANCHOR: usize = 2;

/// A pseudorandom number for each byte.
const GEAR: [u64; 256] = {
    let mut table = [0; 256];
    let mut state = 1_u64;
    let mut byte = 0;
    while byte < table.len() {
        state =
            (state ^ (state >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9).wrapping_add(0x9e37_79b9_7f4a_7c15);
        table[byte] = state ^ (state >> 32);
        byte += 1;
    }
    table
};

/// The literals of the linked columns of a segment so far. The output depends only on the sequence of calls.
pub struct TextHistory {
    literals_bytes_max: usize,
    /// The concatenated literals of `sources`.
    literals: Vec<u8>,
    sources: Vec<Source>,
    /// By the hash of an anchor, its last position in `literals`. A position is only a hint, and may be out of range.
    anchors: Vec<u32>,
}

struct Source {
    address: ColumnAddress,
    tenant: Tenant,
    /// The position of its literals in the history.
    start: usize,
}

impl fmt::Debug for TextHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TextHistory").field("bytes", &self.literals.len()).finish()
    }
}

impl TextHistory {
    /// Creates an empty history, which allocates on first use. Once it has `literals_bytes_max` bytes, further columns still
    /// copy from it, but do not become sources. That bounds the memory of the writer, and the work of reading one column.
    pub fn new(literals_bytes_max: usize) -> Self {
        TextHistory { literals_bytes_max, literals: Vec::new(), sources: Vec::new(), anchors: Vec::new() }
    }

    /// Encodes `column` as a [linked column](super::LinkedColumn). It copies only from columns of the same tenant, so neither
    /// its size nor its readability depends on the text of others.
    ///
    /// # Panics
    /// If the column exceeds [`EXPANDED_BYTES_MAX`].
    pub fn encode(&mut self, tenant: &Tenant, address: ColumnAddress, column: &[u8]) -> Vec<u8> {
        assert!(column.len() <= EXPANDED_BYTES_MAX, "the column is too large to be linked");
        if self.anchors.is_empty() {
            let slots = SLOTS_PER_ANCHOR * (self.literals_bytes_max >> ANCHOR_BITS).max(1);
            self.anchors = vec![u32::MAX; slots];
            // Growth would copy them, and untouched pages take no memory.
            self.literals.reserve(self.literals_bytes_max);
        }
        let start = self.literals.len();
        let is_source = start < self.literals_bytes_max;
        self.sources.push(Source { address, tenant: tenant.clone(), start });

        let mut matcher =
            Matcher { history: self, column, copies: Vec::new(), run_start: 0, run_position: start };
        matcher.run(xxh3_64(tenant.0.as_bytes()), is_source);
        let copies = matcher.copies;
        let encoded = encode(&self.literals[start..], copies);
        if !is_source {
            self.sources.pop();
            self.literals.truncate(start);
        }
        encoded
    }

    /// Returns the source that has the literal at `position`, and the range of its literals.
    fn source_at(&self, position: usize) -> (&Source, Range<usize>) {
        let next = self.sources.partition_point(|source| source.start <= position);
        let end = self.sources.get(next).map_or(self.literals.len(), |next| next.start);
        (&self.sources[next - 1], self.sources[next - 1].start..end)
    }

    fn current(&self) -> &Source {
        self.sources.last().expect("a column is being encoded")
    }
}

/// Divides one column, the last source of the history, into copies and runs of literals.
struct Matcher<'a> {
    history: &'a mut TextHistory,
    column: &'a [u8],
    copies: Vec<TextCopy>,
    /// The start of the open run of literals, in the column and in the history.
    run_start: usize,
    run_position: usize,
}

impl Matcher<'_> {
    fn run(&mut self, seed: u64, indexes_anchors: bool) {
        let mut hash = 0_u64;
        let mut at = 0;
        while let Some(byte) = self.column.get(at) {
            hash = (hash << HASH_SHIFT).wrapping_add(GEAR[usize::from(*byte)]);
            if hash >> (u64::BITS - ANCHOR_BITS) == 0 {
                let mixed = (hash ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
                let slot = ((mixed * self.history.anchors.len() as u64) >> 32) as usize;
                if let Some(copy) = self.copy_at(at, self.history.anchors[slot] as usize) {
                    self.finish_run(copy.target_start);
                    self.copies.push(copy);
                    self.run_start = copy.target_start + copy.len;
                    at = self.run_start;
                    continue;
                }
                if indexes_anchors {
                    self.history.anchors[slot] = (self.run_position + at - self.run_start) as u32;
                }
            }
            at += 1;
        }
        self.finish_run(self.column.len());
    }

    /// Returns the longest copy in which byte `at` of the column comes from `position` in the history, if it is worthwhile.
    fn copy_at(&mut self, at: usize, position: usize) -> Option<TextCopy> {
        // A column can copy from its own open run.
        self.set_run_end(at);
        let history = &*self.history;
        if history.literals.get(position) != Some(&self.column[at]) {
            return None;
        }
        let (source, range) = history.source_at(position);
        if source.tenant != history.current().tenant {
            return None;
        }
        // The copied bytes leave the open run, so the source must end before them.
        let distance = history.literals.len() - position;
        let earliest = self.run_start.max((at + 1).saturating_sub(distance));
        let before = common_suffix(&self.column[earliest..at], &history.literals[range.start..position]);
        let target_start = at - before;
        let start = position - before;
        let end = range.end.min(start + distance);
        let len = common_prefix(&self.column[target_start..], &history.literals[start..end]);
        let copy = TextCopy { source: source.address, source_start: start - range.start, target_start, len };
        (len >= COPY_BYTES_MIN).then_some(copy)
    }

    /// Extends or shortens the open run in the history, so that it ends before byte `end` of the column.
    fn set_run_end(&mut self, end: usize) {
        let literals = &mut self.history.literals;
        literals.truncate(self.run_position + end - self.run_start);
        let appended_end = self.run_start + literals.len() - self.run_position;
        literals.extend_from_slice(&self.column[appended_end..end]);
    }

    /// Ends the open run before byte `end` of the column.
    fn finish_run(&mut self, end: usize) {
        self.set_run_end(end);
        if end > self.run_start {
            let own = self.history.current();
            self.copies.push(TextCopy {
                source: own.address,
                source_start: self.run_position - own.start,
                target_start: self.run_start,
                len: end - self.run_start,
            });
        }
        self.run_position = self.history.literals.len();
    }
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    const WORD: usize = 16;
    let words = a.as_chunks::<WORD>().0.iter().zip(b.as_chunks::<WORD>().0);
    let equal = WORD * words.take_while(|(a, b)| a == b).count();
    equal + a[equal..].iter().zip(&b[equal..]).take_while(|(a, b)| a == b).count()
}

fn common_suffix(a: &[u8], b: &[u8]) -> usize {
    a.iter().rev().zip(b.iter().rev()).take_while(|(a, b)| a == b).count()
}
