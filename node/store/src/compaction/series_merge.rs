//! Merges points series by series. Series stay dictionary-encoded, and points are moved as ranges of columns.

use std::borrow::Cow;
use std::collections::BTreeMap;

use oteld_columnar::column::FormatError;
use oteld_columnar::column::canonical::dedup_points;
use oteld_columnar::model::{MetricKind, Point, SeriesId};
use oteld_columnar::series::{Dictionary, DictionaryBuilder, Remapping, SeriesColumns};
use oteld_env::bound;

use crate::error::StoreError;
use crate::memtable::{Head, HeadFilter};
use crate::segment::{RowKey, SeriesChunk};

/// Number of points that a merge reads from a head at once.
const HEAD_CHUNK_POINTS: usize = 1 << 16;

/// A merge starts a new dictionary beyond this many resources, scopes, metrics and terms. It needs only those of the current
/// series, and keeps the others to save lookups.
const DICTIONARY_ITEMS_MAX: usize = 1 << 14;

/// The points that one memtable or segment has of a shard and tenant.
pub(crate) struct MergeInput<'a> {
    /// Identifies the dictionary across the groups of a merge.
    pub source: usize,
    /// `None` if every chunk has its own.
    pub dictionary: Option<&'a Dictionary>,
    /// Runs in key order.
    pub chunks: Box<dyn Iterator<Item = Result<SeriesChunk, StoreError>> + 'a>,
}

impl<'a> MergeInput<'a> {
    /// Reads the series `entries` of a head.
    pub(crate) fn of_head(source: usize, head: &'a Head, entries: &[u32], filter: HeadFilter) -> Self {
        let table = head.table();
        let dictionary = head.table().dictionary();
        let key = |entry: &u32| (RowKey::of_series(dictionary, table.get(*entry)), *entry);
        let mut sorted: Vec<_> = entries.iter().map(key).collect();
        sorted.sort_unstable();
        let mut next = 0;
        let read = move || {
            let entries = sorted[next..].iter().map(|(_, entry)| *entry);
            let points_max = bound("head chunk", HEAD_CHUNK_POINTS);
            let chunk = head.read(entries.clone(), &filter, points_max).map(|(ends, points)| {
                let mut series = SeriesColumns::default();
                entries.take(ends.len()).for_each(|entry| series.push(table.get(entry)));
                SeriesChunk { series, ends, points: points.into_columns(), own_dictionary: None }
            });
            let corrupt = |error: FormatError| StoreError::Corrupt {
                what: "a batch in memory".to_owned(),
                reason: error.to_string(),
            };
            next += chunk.as_ref().map_or(0, |chunk| chunk.ends.len());
            Some(chunk.map_err(corrupt))
                .filter(|chunk| !chunk.as_ref().is_ok_and(|chunk| chunk.ends.is_empty()))
        };
        MergeInput { source, dictionary: Some(dictionary), chunks: Box::new(std::iter::from_fn(read)) }
    }

    /// Returns the dictionary of one of the input's chunks.
    fn dictionary_of<'s>(&'s self, chunk: &'s SeriesChunk) -> &'s Dictionary {
        let own = || chunk.own_dictionary.as_deref().map(DictionaryBuilder::dictionary);
        self.dictionary.or_else(own).expect("the input or its chunk has a dictionary")
    }
}

/// An input and its position.
struct Cursor<'a> {
    input: MergeInput<'a>,
    chunk: SeriesChunk,
    /// Translates the dictionary of `chunk` into that of the merge.
    remapping: Remapping,
    run: usize,
    /// The key of the current run; `None` at the end.
    key: Option<(u64, SeriesId)>,
}

impl Cursor<'_> {
    /// Moves to the run `self.run`, which may be the first of the next chunk.
    fn seek(&mut self) -> Result<(), StoreError> {
        self.key = None;
        while self.run == self.chunk.ends.len() {
            let Some(chunk) = self.input.chunks.next() else { return Ok(()) };
            (self.chunk, self.run) = (chunk?, 0);
            if self.input.dictionary.is_none() {
                self.remapping = Remapping::default();
            }
        }
        let dictionary = self.input.dictionary_of(&self.chunk);
        self.key = Some(RowKey::of_series(dictionary, self.chunk.series.get(self.run)));
        Ok(())
    }
}

/// The points of one series id. The chunk has one run per variant, sorted by time, and no key occurs twice in it.
pub(crate) struct MergedSeries<'a> {
    pub dictionary: &'a Dictionary,
    /// For the visitor's translation of `dictionary`. It is reset when the dictionary is replaced.
    pub remapping: &'a mut Remapping,
    pub chunk: &'a mut SeriesChunk,
}

/// Merges the groups of one output segment.
#[derive(Debug, Default)]
pub(crate) struct SeriesMerge {
    builder: DictionaryBuilder,
    /// The remappings of the inputs between groups, by [`MergeInput::source`].
    input_remappings: BTreeMap<usize, Remapping>,
    output_remapping: Remapping,
    /// The points of the current series id, with one run per variant.
    current: SeriesChunk,
    /// Whether the output lacks a point of the inputs.
    pub has_dropped_points: bool,
}

impl SeriesMerge {
    /// Visits the points of each series id, in key order, without those before `floor_unix_nano`.
    pub(crate) fn merge_group(
        &mut self,
        inputs: Vec<MergeInput<'_>>,
        floor_unix_nano: u64,
        mut visit: impl FnMut(MergedSeries<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut cursors = Vec::with_capacity(inputs.len());
        for input in inputs {
            let remapping = self.input_remappings.remove(&input.source).unwrap_or_default();
            cursors.push(Cursor { input, chunk: SeriesChunk::default(), remapping, run: 0, key: None });
        }
        cursors.iter_mut().try_for_each(|cursor| cursor.seek())?;
        let items_max = bound("merge dictionary", DICTIONARY_ITEMS_MAX);
        while let Some(key) = cursors.iter().filter_map(|cursor| cursor.key).min() {
            if self.builder.dictionary().posting_list_count() > items_max {
                *self = SeriesMerge { has_dropped_points: self.has_dropped_points, ..SeriesMerge::default() };
                cursors.iter_mut().for_each(|cursor| cursor.remapping = Remapping::default());
            }
            self.current.series.clear();
            self.current.ends.clear();
            self.current.points.clear();
            for cursor in &mut cursors {
                while cursor.key == Some(key) {
                    self.add_run(cursor);
                    cursor.run += 1;
                    cursor.seek()?;
                }
            }
            let times = &self.current.points.times;
            let is_regular = self.current.ends.len() == 1 && times.is_sorted_by(|a, b| a < b);
            if !is_regular || times[0] < floor_unix_nano {
                self.normalize(floor_unix_nano);
            }
            if !self.current.ends.is_empty() {
                visit(MergedSeries {
                    dictionary: self.builder.dictionary(),
                    remapping: &mut self.output_remapping,
                    chunk: &mut self.current,
                })?;
            }
        }
        self.input_remappings
            .extend(cursors.into_iter().map(|cursor| (cursor.input.source, cursor.remapping)));
        Ok(())
    }

    fn normalize(&mut self, floor_unix_nano: u64) {
        if !self.current.ends.is_empty() {
            let kind = self.builder.dictionary().metric_of(self.current.series.get(0)).kind;
            let points = self.current.points.len();
            self.current = normalize(std::mem::take(&mut self.current), kind, floor_unix_nano);
            self.has_dropped_points |= self.current.points.len() < points;
        }
    }

    fn add_run(&mut self, Cursor { input, chunk, remapping, run, .. }: &mut Cursor<'_>) {
        let rows = chunk.rows(*run);
        if rows.is_empty() {
            return;
        }
        let view = self.builder.import(input.dictionary_of(chunk), remapping, chunk.series.get(*run));
        let SeriesChunk { series, ends, points, .. } = &mut self.current;
        points.append(&mut chunk.points, rows);
        if ends.len().checked_sub(1).is_some_and(|last| series.get(last) == view) {
            ends.pop();
        } else {
            series.push(view);
        }
        ends.push(points.len());
    }
}

/// Sorts and deduplicates the points of one series id, removes the expired ones, and unites equal variants.
fn normalize(mut chunk: SeriesChunk, kind: MetricKind, floor_unix_nano: u64) -> SeriesChunk {
    let mut points: Vec<(usize, Point)> = Vec::with_capacity(chunk.points.len());
    for run in 0..chunk.ends.len() {
        points.extend(chunk.rows(run).map(|row| (run, chunk.points.take(row))));
    }
    points.retain(|(_, point)| point.time_unix_nano >= floor_unix_nano);
    dedup_points(&mut points, kind, |(_, point)| point.time_unix_nano, |(_, point)| Cow::Borrowed(point));
    let variant = |(run, _): &(usize, Point)| chunk.series.get(*run);
    if chunk.ends.len() > 1 {
        points.sort_by_key(variant);
    }
    let mut result = SeriesChunk::default();
    for run in points.chunk_by(|a, b| variant(a) == variant(b)) {
        result.series.push(variant(&run[0]));
        result.ends.push(result.ends.last().unwrap_or(&0) + run.len());
    }
    points.into_iter().for_each(|(_, point)| result.points.push(point));
    result
}
