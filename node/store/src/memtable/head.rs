//! The head: the points of a memtable bucket, grouped by series and indexed by label.
//!
//! The batches remain the source of truth. The head is derived from them in the background, and catches up when a query
//! or the flush needs it, so only appends with many new series wait for it. Nothing is removed: a snapshot is a number of
//! request parts.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::batch::{Batch, FormatError};
use oteld_columnar::model::{Attributes, PointValue, Shard, Tenant, Window, weight};
use oteld_columnar::page::{Cell, PointColumns, PointProjection, PointRef, Samples};
use oteld_columnar::series::{Dictionary, SeriesList, SeriesTable};

use super::MemPart;
use super::distributions::Distributions;

/// The reason why the head cannot decode a part.
#[derive(Debug, thiserror::Error)]
enum DecodeError {
    #[error("the decoder panicked")]
    Panicked,
    #[error(transparent)]
    Format(#[from] FormatError),
}

/// Estimated memory of the head per point, and per byte of a series list, in bytes.
pub(super) const POINT_BYTES: u64 = 20;
pub(super) const LIST_EXPANSION: u64 = 5;

/// Estimated memory per resource, scope, metric or term, with its hash table entry and posting list, and per attribute of one,
/// in bytes. Their strings come on top, twice.
const DICTIONARY_ITEM_BYTES: usize = 380;
const ATTRIBUTE_BYTES: usize = 80;

/// A flush searches all series of a head for each window, unless its points span more windows than this.
const UNINDEXED_WINDOWS_MAX: u64 = 4;

/// Marks a series without samples, in place of its group.
const NONE: u32 = u32::MAX;

/// A series' samples grow by half of their number, and at least by this many. Doubling would waste more memory.
const GROWTH_MIN: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Head {
    table: SeriesTable,
    dictionary_size: DictionarySize,
    /// Whether the posting lists were requested. They are then kept up to date.
    is_indexed: bool,
    /// The entries of the series of each list, by definition hash.
    lists: HashMap<u128, Arc<[u32]>>,
    /// Parallel to `table`.
    series: Vec<HeadSeries>,
    groups: Vec<HeadGroup>,
    group_numbers: BTreeMap<(Shard, Tenant), u32>,
    /// The additional entries of series that have points in several shards, by first entry and group.
    aliases: HashMap<(u32, u32), u32>,
    sample_count: u32,
    stamps: Vec<Stamp>,
    /// The indices into `stamps` of the current batch's stamps.
    stamp_numbers: HashMap<Stamp, u32>,
    distributions: Distributions,
    /// The entries whose samples are out of order during [`Head::extend`].
    unsorted: Vec<u32>,
    /// The added request parts, each with the number of samples up to its end.
    parts: Vec<(MemPart, u32)>,
    /// The parts that cannot be decoded, as indices into `parts`, with the reason.
    failures: Vec<(usize, String)>,
}

/// The estimated memory of a growing dictionary, and how many of its items that covers.
#[derive(Debug, Default)]
struct DictionarySize {
    bytes: u64,
    resources: usize,
    scopes: usize,
    metrics: usize,
    terms: usize,
}

impl DictionarySize {
    fn update(&mut self, dictionary: &Dictionary) {
        fn of_new<T>(items: &[T], counted: &mut usize, heap_bytes: impl Fn(&T) -> usize) -> u64 {
            let new = &items[std::mem::replace(counted, items.len())..];
            new.iter().map(|item| (DICTIONARY_ITEM_BYTES + heap_bytes(item)) as u64).sum()
        }
        let of_attributes = |all: &Attributes| ATTRIBUTE_BYTES * all.len() + 2 * weight::of_attributes(all);
        let Dictionary { resources, scopes, metrics, terms, .. } = dictionary;
        self.bytes += of_new(resources, &mut self.resources, |of| of_attributes(&of.attributes))
            + of_new(scopes, &mut self.scopes, |of| 2 * of.name.len() + of_attributes(&of.attributes))
            + of_new(metrics, &mut self.metrics, |of| 2 * (of.name.len() + of.description.len()))
            + of_new(terms, &mut self.terms, |of| 2 * of.value.memory_bytes());
    }
}

/// The entries of a head that have points in each window, as sorted triples of window, group and entry.
#[derive(Debug)]
pub(crate) struct WindowIndex(Vec<(Window, u32, u32)>);

/// The series that have points in one shard and tenant.
#[derive(Debug)]
pub(crate) struct HeadGroup {
    pub shard: Shard,
    pub tenant: Tenant,
    pub entries: Vec<u32>,
}

#[derive(Clone, Debug)]
struct HeadSeries {
    /// Sorted by time, and then by arrival.
    samples: Vec<Sample>,
    group: u32,
    is_sorted: bool,
}

impl HeadSeries {
    const EMPTY: Self = HeadSeries { samples: Vec::new(), group: NONE, is_sorted: true };
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    /// The bits of a scalar value, or the location of a distribution.
    bits: u64,
    stamp: u32,
    /// The position of the point among the rows of all parts.
    number: u32,
}

/// The fields that many points of a request share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Stamp {
    time_unix_nano: u64,
    start_time_unix_nano: u64,
    flags: u32,
    kind: ValueKind,
    /// Exemplars are large and rarely queried, so they are read from their batch.
    has_exemplars: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ValueKind {
    None,
    Int,
    Double,
    /// A histogram or summary.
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
        Some(self.series[entry as usize].group).filter(|group| *group != NONE).map(|group| group as usize)
    }

    /// Indexes the entries by window; `None` if the points are in so few windows that this would not pay.
    pub(crate) fn index_windows(&self) -> Option<WindowIndex> {
        let windows = || self.stamps.iter().map(|stamp| Window::of(stamp.time_unix_nano).0);
        if windows().max()? - windows().min()? < UNINDEXED_WINDOWS_MAX {
            return None;
        }
        let window_of = |sample: &Sample| Window::of(self.stamps[sample.stamp as usize].time_unix_nano);
        let mut triples = Vec::new();
        for (entry, series) in (0..).zip(&self.series) {
            let runs = series.samples.chunk_by(|a, b| window_of(a) == window_of(b));
            triples.extend(runs.map(|run| (window_of(&run[0]), series.group, entry)));
        }
        triples.sort_unstable();
        Some(WindowIndex(triples))
    }

    /// Returns the entries of a shard and tenant that may have points in `window`. `index` must be the current result of
    /// [`Head::index_windows`].
    pub(crate) fn entries_in(
        &self,
        shard: Shard,
        tenant: &Tenant,
        window: Window,
        index: Option<&WindowIndex>,
    ) -> Cow<'_, [u32]> {
        let Some(&group) = self.group_numbers.get(&(shard, tenant.clone())) else { return Cow::default() };
        let Some(WindowIndex(triples)) = index else {
            return Cow::Borrowed(&self.groups[group as usize].entries);
        };
        let rest = &triples[triples.partition_point(|triple| *triple < (window, group, 0))..];
        let own = rest.iter().take_while(|triple| **triple <= (window, group, u32::MAX));
        own.map(|(.., entry)| *entry).collect()
    }

    /// Returns an upper bound of the number of points that `filter` selects of an entry.
    pub(crate) fn point_count(&self, entry: u32, filter: &HeadFilter) -> u64 {
        self.in_time(entry, filter).len() as u64
    }

    /// Returns the size of the histograms and summaries in bytes.
    pub(super) fn distribution_bytes(&self) -> u64 {
        self.distributions.memory_bytes() as u64
    }

    /// Returns the estimated size of the resources, scopes, metrics and terms in bytes.
    pub(super) fn dictionary_bytes(&self) -> u64 {
        self.dictionary_size.bytes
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
        for of_batch in parts.chunk_by(|a, b| a.batch.is(&b.batch) && a.index < b.index) {
            if self.add(of_batch).is_ok() {
                continue;
            }
            for part in of_batch {
                if let Err(error) = self.add(std::slice::from_ref(part)) {
                    self.failures.push((self.parts.len(), error.to_string()));
                    self.parts.push((part.clone(), self.sample_count));
                }
            }
        }
        for entry in self.unsorted.drain(..) {
            let series = &mut self.series[entry as usize];
            series.samples.sort_by_key(|sample| self.stamps[sample.stamp as usize].time_unix_nano);
            series.is_sorted = true;
        }
        self.dictionary_size.update(self.table.dictionary());
        self.is_indexed |= needs_index;
        if self.is_indexed {
            self.table.update_postings();
        }
    }

    /// Adds ascending parts of one batch: all of them, or none.
    fn add(&mut self, parts: &[MemPart]) -> Result<(), DecodeError> {
        let decoded = catch_unwind(AssertUnwindSafe(|| self.decode(parts)));
        self.series.resize(self.table.len(), HeadSeries::EMPTY);
        self.stamp_numbers.clear();
        let (entries, points) = decoded.map_err(|_| DecodeError::Panicked)??;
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
            self.parts.push((part.clone(), self.sample_count));
        }
        Ok(())
    }

    /// Returns the points of `parts` and the entries of their series, which it adds to the table if they are new.
    fn decode(&mut self, parts: &[MemPart]) -> Result<(Vec<u32>, PointColumns), FormatError> {
        let batch = &parts[0].batch;
        let mut lists = Vec::new();
        let mut count = 0;
        let page = batch.open(&parts.iter().map(|part| part.index).collect::<Vec<_>>())?;
        for list in batch.series_lists() {
            if !self.lists.contains_key(&list.hash) {
                self.lists.insert(list.hash, self.table.import(&SeriesList::decode(&list.bytes)?).into());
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
        if self.series[entry as usize].group != group {
            entry = self.entry_in(entry, group);
        }
        let (kind, bits) = match point.value {
            PointValue::None => (ValueKind::None, 0),
            PointValue::Int(value) => (ValueKind::Int, *value as u64),
            PointValue::Double(value) => (ValueKind::Double, value.to_bits()),
            value => {
                let last = self.series[entry as usize].samples.last();
                let previous =
                    last.filter(|last| self.stamps[last.stamp as usize].kind == ValueKind::Distribution);
                (ValueKind::Distribution, self.distributions.push(value, previous.map(|sample| sample.bits)))
            }
        };

        // The points of one scrape share their times and flags, so a sample stores only an index to them.
        let PointRef { time_unix_nano, start_time_unix_nano, flags, exemplars, .. } = point;
        let stamp =
            Stamp { time_unix_nano, start_time_unix_nano, flags, kind, has_exemplars: !exemplars.is_empty() };
        let stamp = self.intern(stamp);

        // Defer sorting, so that an out-of-order point is still a plain append.
        let HeadSeries { samples, is_sorted, .. } = &mut self.series[entry as usize];
        let is_later = |last: &Sample| self.stamps[last.stamp as usize].time_unix_nano > time_unix_nano;
        if *is_sorted && samples.last().is_some_and(is_later) {
            *is_sorted = false;
            self.unsorted.push(entry);
        }

        // Grow by half instead of doubling, because spare capacity is multiplied by the number of series.
        if samples.len() == samples.capacity() {
            samples.reserve_exact(GROWTH_MIN.max(samples.len() / 2));
        }
        samples.push(Sample { bits, stamp, number: self.sample_count });
        self.sample_count += 1;
    }

    #[inline]
    fn intern(&mut self, stamp: Stamp) -> u32 {
        if self.stamps.last() == Some(&stamp) {
            return self.stamps.len() as u32 - 1;
        }
        *self.stamp_numbers.entry(stamp).or_insert_with(|| {
            self.stamps.push(stamp);
            self.stamps.len() as u32 - 1
        })
    }

    /// Returns the entry that holds the points of a series in `group`.
    fn entry_in(&mut self, mut entry: u32, group: u32) -> u32 {
        if self.series[entry as usize].group != NONE {
            entry = *self.aliases.entry((entry, group)).or_insert_with(|| {
                self.series.push(HeadSeries::EMPTY);
                self.table.duplicate(entry)
            });
        }
        if std::mem::replace(&mut self.series[entry as usize].group, group) == NONE {
            self.groups[group as usize].entries.push(entry);
        }
        entry
    }

    /// Returns the samples of an entry within the filter's time range, including those that its snapshot lacks.
    #[inline]
    fn in_time(&self, entry: u32, filter: &HeadFilter) -> &[Sample] {
        let samples = &self.series[entry as usize].samples[..];
        let Range { start, end } = &filter.time_unix_nano;
        let time = |sample: &Sample| self.stamps[sample.stamp as usize].time_unix_nano;
        let samples = match samples.last() {
            Some(last) if time(last) >= *end => {
                &samples[..samples.partition_point(|sample| time(sample) < *end)]
            }
            _ => samples,
        };
        match samples.first() {
            Some(first) if time(first) < *start => {
                &samples[samples.partition_point(|sample| time(sample) < *start)..]
            }
            _ => samples,
        }
    }

    /// Yields the `samples` that the filter's snapshot contains.
    #[inline]
    fn visible<'a>(
        &'a self,
        samples: &'a [Sample],
        filter: &HeadFilter,
    ) -> impl Iterator<Item = (&'a Sample, &'a Stamp)> + use<'a> {
        let visible = filter.parts.checked_sub(1).map_or(0, |last| self.parts[last].1);
        let samples = samples.iter().filter(move |sample| sample.number < visible);
        samples.map(|sample| (sample, &self.stamps[sample.stamp as usize]))
    }

    pub(crate) fn has_point(&self, entry: u32, filter: &HeadFilter) -> bool {
        self.visible(self.in_time(entry, filter), filter).next().is_some()
    }

    /// Returns the points of the first `entries` sorted by time, and where those of each entry end. Stops after the
    /// entry that reaches `points_max`. A timestamp can occur more than once.
    pub(crate) fn read(
        &self,
        entries: impl Iterator<Item = u32>,
        filter: &HeadFilter,
        points_max: usize,
    ) -> Result<(Vec<usize>, Samples), FormatError> {
        // Select the sample ranges first, so that the output columns can be preallocated.
        let mut selected = Vec::new();
        let mut capacity = 0;
        for entry in entries {
            selected.push(self.in_time(entry, filter));
            capacity += selected[selected.len() - 1].len();
            if capacity >= points_max {
                break;
            }
        }

        let mut ends = Vec::with_capacity(selected.len());
        let mut found = Samples::with_capacity(capacity);
        let mut of_entry = Vec::new();
        let mut with_exemplars = Vec::new();
        for samples in selected {
            of_entry.clear();
            of_entry.extend(self.visible(samples, filter));
            if filter.projection == PointProjection::All {
                let rows = of_entry.iter().zip(found.len()..).filter(|((_, stamp), _)| stamp.has_exemplars);
                with_exemplars.extend(rows.map(|((sample, _), row)| (sample.number, row)));
            }
            found.times.extend(of_entry.iter().map(|(_, stamp)| stamp.time_unix_nano));
            found.start_times.extend(of_entry.iter().map(|(_, stamp)| stamp.start_time_unix_nano));
            found.flags.extend(of_entry.iter().map(|(_, stamp)| stamp.flags));
            // Move the cells out, because decoding a distribution borrows the rest of `found.values`.
            let mut cells = std::mem::take(&mut found.values.cells);
            cells.extend(of_entry.iter().map(|(sample, stamp)| match stamp.kind {
                ValueKind::None => Cell::None,
                ValueKind::Int => Cell::Int(sample.bits as i64),
                ValueKind::Double => Cell::Double(f64::from_bits(sample.bits)),
                ValueKind::Distribution => {
                    self.distributions.get(sample.bits, filter.projection, &mut found.values)
                }
            }));
            found.values.cells = cells;
            ends.push(found.len());
        }

        // Samples carry only a flag for exemplars, which are read together for all entries.
        self.read_exemplars(with_exemplars, &mut found)?;
        Ok((ends, found))
    }

    /// Reads exemplars from the batches. `wanted` pairs sample numbers with rows of `points`.
    fn read_exemplars(&self, mut wanted: Vec<(u32, usize)>, points: &mut Samples) -> Result<(), FormatError> {
        wanted.sort_unstable_by_key(|(sample, _)| *sample);
        let locate = |(sample, target): (u32, usize)| -> (&Batch, usize, usize) {
            let (part, end) = &self.parts[self.parts.partition_point(|(_, end)| *end <= sample)];
            (&part.batch, (part.header().rows.end - (end - sample)) as usize, target)
        };
        let located: Vec<_> = wanted.into_iter().map(locate).collect();
        for of_batch in located.chunk_by(|a, b| a.0.is(b.0) && a.1 < b.1) {
            let page = of_batch[0].0.open_rows(of_batch.iter().map(|(_, row, _)| *row..row + 1))?;
            let (_, decoded) = page.points(u32::MAX as usize)?;
            for (point, (.., target)) in decoded.into_points().zip(of_batch) {
                points.set_exemplars(*target, point.exemplars);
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
    pub projection: PointProjection,
}
