//! The head: the points of a memtable bucket, grouped by series and indexed by label.
//!
//! The batches remain the source of truth. The head is derived from them when a query or the flush first needs it, and
//! extended afterwards, so appends do not wait for it. It is append-only: a snapshot is a number of request parts.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use foldhash::HashMap;

use super::MemPart;
use crate::batch::{Batch, FormatError};
use crate::model::{PointValue, Shard, Tenant};
use crate::page::{PointColumns, PointRef};
use crate::series::SeriesTable;

/// Estimated memory of the head per point, and per byte of a series list, in bytes.
pub(super) const POINT_BYTES: u64 = 20;
pub(super) const LIST_EXPANSION: u64 = 4;

/// Marks the end of a series' list of samples, and a series without samples.
const NONE: u32 = u32::MAX;

/// Number of series whose samples a read follows in lockstep: about as many cache misses as a core can have in flight.
const CHAINS_AT_ONCE: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Head {
    table: SeriesTable,
    /// Whether a query has asked for the posting lists, which are then kept up to date.
    is_indexed: bool,
    /// The entries of the series of each list, by definition hash.
    lists: HashMap<u128, Arc<[u32]>>,
    /// Parallel to `table`.
    chains: Vec<Chain>,
    groups: Vec<HeadGroup>,
    group_numbers: BTreeMap<(Shard, Tenant), u32>,
    /// The additional entries of series that have points in several shards, by first entry and group.
    aliases: HashMap<(u32, u32), u32>,
    /// One per point, in the order of `parts` and their rows.
    samples: Vec<Sample>,
    stamps: Vec<Stamp>,
    /// The added request parts, each with the number of samples up to its end.
    parts: Vec<(MemPart, u32)>,
    /// The parts that cannot be decoded, as indices into `parts`, with the reason.
    failures: Vec<(usize, String)>,
}

/// The series that have points in one shard and tenant.
#[derive(Debug)]
pub(crate) struct HeadGroup {
    pub shard: Shard,
    pub tenant: Tenant,
    pub entries: Vec<u32>,
}

/// The samples of a series, as a linked list from the newest.
#[derive(Clone, Copy, Debug)]
struct Chain {
    last: u32,
    len: u32,
    group: u32,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The bits of a scalar value.
    bits: u64,
    stamp: u32,
    previous: u32,
}

/// The fields that consecutive points of a request usually share.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Stamp {
    time_unix_nano: u64,
    start_time_unix_nano: u64,
    flags: u32,
    kind: ValueKind,
    has_exemplars: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ValueKind {
    None,
    Int,
    Double,
    /// A histogram or summary. Like exemplars, it is large and is read from its batch when needed.
    Distribution,
}

impl Head {
    pub(crate) fn table(&self) -> &SeriesTable {
        &self.table
    }

    pub(crate) fn groups(&self) -> &[HeadGroup] {
        &self.groups
    }

    /// Returns the index into [`Head::groups`] of an entry; `None` if it has no points.
    pub(crate) fn group_of(&self, entry: u32) -> Option<usize> {
        Some(self.chains[entry as usize].group).filter(|group| *group != NONE).map(|group| group as usize)
    }

    pub(crate) fn find_group(&self, shard: Shard, tenant: &Tenant) -> Option<&HeadGroup> {
        self.group_numbers.get(&(shard, tenant.clone())).map(|number| &self.groups[*number as usize])
    }

    pub(crate) fn point_count(&self, entry: u32) -> u64 {
        self.chains[entry as usize].len.into()
    }

    /// Yields the undecodable parts among the first `parts`, each with the reason.
    pub(crate) fn failures(&self, parts: usize) -> impl Iterator<Item = (&MemPart, &str)> {
        let failures = self.failures.iter().filter(move |(part, _)| *part < parts);
        failures.map(|(part, reason)| (&self.parts[*part].0, reason.as_str()))
    }

    pub(super) fn part_count(&self) -> usize {
        self.parts.len()
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.is_indexed
    }

    /// Adds the next parts of the bucket, and builds the posting lists if `needs_index` is set.
    pub(super) fn extend(&mut self, parts: &[MemPart], needs_index: bool) {
        self.samples.reserve(parts.iter().map(MemPart::row_count).sum::<u64>() as usize);
        for of_batch in parts.chunk_by(|a, b| a.batch.is(&b.batch) && a.index < b.index) {
            if self.add(of_batch).is_ok() {
                continue;
            }
            for part in of_batch {
                if let Err(reason) = self.add(std::slice::from_ref(part)) {
                    self.failures.push((self.parts.len(), reason));
                    self.parts.push((part.clone(), self.samples.len() as u32));
                }
            }
        }
        self.is_indexed |= needs_index;
        if self.is_indexed {
            self.table.update_postings();
        }
    }

    /// Adds ascending parts of one batch: all of them, or none.
    fn add(&mut self, parts: &[MemPart]) -> Result<(), String> {
        let decoded = catch_unwind(AssertUnwindSafe(|| self.decode(parts)));
        self.chains.resize(self.table.len(), Chain { last: NONE, len: 0, group: NONE });
        let (entries, points) =
            decoded.map_err(|_| "the decoder panicked".to_owned())?.map_err(|error| error.to_string())?;
        let mut rows = entries.into_iter().zip(points.iter());
        for part in parts {
            let header = part.header();
            let group =
                *self.group_numbers.entry((header.shard, header.tenant.clone())).or_insert_with(|| {
                    self.groups.push(HeadGroup {
                        shard: header.shard,
                        tenant: header.tenant.clone(),
                        entries: Vec::new(),
                    });
                    self.groups.len() as u32 - 1
                });
            rows.by_ref().take(header.rows.len()).for_each(|(entry, point)| self.push(entry, group, point));
            self.parts.push((part.clone(), self.samples.len() as u32));
        }
        Ok(())
    }

    /// Returns the points of `parts` and the entries of their series, which it adds to the table if they are new.
    fn decode(&mut self, parts: &[MemPart]) -> Result<(Vec<u32>, PointColumns), FormatError> {
        let (batch, mut lists, mut count) = (&parts[0].batch, Vec::new(), 0);
        let page = batch.open(&parts.iter().map(|part| part.index).collect::<Vec<_>>())?;
        for list in batch.series_lists() {
            if !self.lists.contains_key(&list.hash) {
                self.lists.insert(list.hash, self.table.import(&batch.decode_list(list)?).into());
            }
            let entries = self.lists[&list.hash].clone();
            let start = count;
            count += entries.len();
            lists.push((start, entries));
        }
        let (references, points) = page.points(count)?;
        let entry = |reference: usize| {
            let (start, entries) = &lists[lists.partition_point(|(start, _)| *start <= reference) - 1];
            entries[reference - start]
        };
        Ok((references.into_iter().map(entry).collect(), points))
    }

    #[inline]
    fn push(&mut self, mut entry: u32, group: u32, point: PointRef<'_>) {
        if self.chains[entry as usize].group != group {
            entry = self.entry_in(entry, group);
        }
        let (kind, bits) = match point.value {
            PointValue::None => (ValueKind::None, 0),
            PointValue::Int(value) => (ValueKind::Int, *value as u64),
            PointValue::Double(value) => (ValueKind::Double, value.to_bits()),
            _ => (ValueKind::Distribution, 0),
        };
        let PointRef { time_unix_nano, start_time_unix_nano, flags, exemplars, .. } = point;
        let stamp =
            Stamp { time_unix_nano, start_time_unix_nano, flags, kind, has_exemplars: !exemplars.is_empty() };
        if self.stamps.last() != Some(&stamp) {
            self.stamps.push(stamp);
        }
        let chain = &mut self.chains[entry as usize];
        let previous = std::mem::replace(&mut chain.last, self.samples.len() as u32);
        chain.len += 1;
        self.samples.push(Sample { bits, stamp: self.stamps.len() as u32 - 1, previous });
    }

    /// Returns the entry that holds the points of a series in `group`.
    fn entry_in(&mut self, mut entry: u32, group: u32) -> u32 {
        if self.chains[entry as usize].group != NONE {
            entry = *self.aliases.entry((entry, group)).or_insert_with(|| {
                self.chains.push(Chain { last: NONE, len: 0, group: NONE });
                self.table.duplicate(entry)
            });
        }
        if std::mem::replace(&mut self.chains[entry as usize].group, group) == NONE {
            self.groups[group as usize].entries.push(entry);
        }
        entry
    }

    #[inline]
    fn accepts(&self, filter: &HeadFilter, sample: u32) -> bool {
        let limit = filter.parts.checked_sub(1).map_or(0, |last| self.parts[last].1);
        let stamp = &self.stamps[self.samples[sample as usize].stamp as usize];
        sample < limit && filter.time_unix_nano.contains(&stamp.time_unix_nano)
    }

    pub(crate) fn has_point(&self, entry: u32, filter: &HeadFilter) -> bool {
        let link = |sample: u32| (sample != NONE).then_some(sample);
        let previous = |sample: &u32| link(self.samples[*sample as usize].previous);
        std::iter::successors(link(self.chains[entry as usize].last), previous)
            .any(|sample| self.accepts(filter, sample))
    }

    /// Fills `chains` with the sample numbers of the next entries, newest first, and returns how many entries it took.
    /// Following several chains at once overlaps their cache misses.
    fn follow_chains(
        &self,
        entries: &mut impl Iterator<Item = u32>,
        chains: &mut [Vec<u32>; CHAINS_AT_ONCE],
    ) -> usize {
        let (mut next, mut count) = ([NONE; CHAINS_AT_ONCE], 0);
        for entry in entries.take(CHAINS_AT_ONCE) {
            next[count] = self.chains[entry as usize].last;
            count += 1;
        }
        while next != [NONE; CHAINS_AT_ONCE] {
            for (sample, chain) in next.iter_mut().zip(&mut *chains).filter(|(sample, _)| **sample != NONE) {
                chain.push(*sample);
                *sample = self.samples[*sample as usize].previous;
            }
        }
        count
    }

    /// Returns the points of the first `entries` in arrival order, and where those of each entry end. Stops after the
    /// entry that reaches `points_max`.
    pub(crate) fn read(
        &self,
        mut entries: impl Iterator<Item = u32>,
        filter: &HeadFilter,
        points_max: usize,
    ) -> Result<(Vec<usize>, PointColumns), FormatError> {
        let (mut ends, mut points) = (Vec::new(), PointColumns::default());
        let (mut chains, mut incomplete) = (Default::default(), Vec::new());
        'entries: while let count @ 1.. = self.follow_chains(&mut entries, &mut chains) {
            for chain in &mut chains[..count] {
                for number in chain.drain(..).rev().filter(|number| self.accepts(filter, *number)) {
                    let Sample { bits, stamp, .. } = self.samples[number as usize];
                    let Stamp { time_unix_nano, start_time_unix_nano, flags, kind, has_exemplars } =
                        self.stamps[stamp as usize];
                    if kind == ValueKind::Distribution || has_exemplars && filter.exemplars {
                        incomplete.push((number, points.len()));
                    }
                    points.times.push(time_unix_nano);
                    points.start_times.push(start_time_unix_nano);
                    points.flags.push(flags);
                    points.values.push(match kind {
                        ValueKind::Int => PointValue::Int(bits as i64),
                        ValueKind::Double => PointValue::Double(f64::from_bits(bits)),
                        ValueKind::None | ValueKind::Distribution => PointValue::None,
                    });
                }
                ends.push(points.len());
                if points.len() >= points_max {
                    break 'entries;
                }
            }
        }
        self.complete(incomplete, filter.exemplars, &mut points)?;
        Ok((ends, points))
    }

    /// Reads distributions and exemplars from the batches. `incomplete` pairs sample numbers with rows of `points`.
    fn complete(
        &self,
        mut incomplete: Vec<(u32, usize)>,
        exemplars: bool,
        points: &mut PointColumns,
    ) -> Result<(), FormatError> {
        incomplete.sort_unstable_by_key(|(sample, _)| *sample);
        let locate = |(sample, target): (u32, usize)| -> (&Batch, usize, usize) {
            let (part, end) = &self.parts[self.parts.partition_point(|(_, end)| *end <= sample)];
            (&part.batch, (part.header().rows.end - (end - sample)) as usize, target)
        };
        let located: Vec<_> = incomplete.into_iter().map(locate).collect();
        for of_batch in located.chunk_by(|a, b| a.0.is(b.0) && a.1 < b.1) {
            let page = of_batch[0].0.open_rows(of_batch.iter().map(|(_, row, _)| *row..row + 1))?;
            let (_, decoded) = page.points(u32::MAX as usize)?;
            for (point, (.., target)) in decoded.into_points().zip(of_batch) {
                points.values[*target] = point.value;
                if exemplars && !point.exemplars.is_empty() {
                    points.set_exemplars(*target, point.exemplars);
                }
            }
        }
        Ok(())
    }
}

/// Selects points of a head.
#[derive(Clone, Debug)]
pub(crate) struct HeadFilter {
    /// Only the bucket's first so many request parts are visible.
    pub parts: usize,
    pub time_unix_nano: Range<u64>,
    /// Whether to read exemplars.
    pub exemplars: bool,
}
