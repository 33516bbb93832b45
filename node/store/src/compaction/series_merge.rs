//! Merges points series by series. Series stay dictionary-encoded, and points are moved as ranges of columns.

use std::borrow::Cow;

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

/// The points that one memtable or segment has of a shard and tenant.
pub(crate) struct MergeInput<'a> {
    /// Identifies the dictionary across the groups of a merge.
    pub source: usize,
    pub dictionary: &'a Dictionary,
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
                SeriesChunk { series, ends, points: points.into_columns() }
            });
            let corrupt = |error: FormatError| StoreError::Corrupt {
                what: "a batch in memory".to_owned(),
                reason: error.to_string(),
            };
            next += chunk.as_ref().map_or(0, |chunk| chunk.ends.len());
            Some(chunk.map_err(corrupt))
                .filter(|chunk| !chunk.as_ref().is_ok_and(|chunk| chunk.ends.is_empty()))
        };
        MergeInput { source, dictionary, chunks: Box::new(std::iter::from_fn(read)) }
    }
}

/// An input and its position.
struct Cursor<'a> {
    input: MergeInput<'a>,
    chunk: SeriesChunk,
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
        }
        self.key = Some(RowKey::of_series(self.input.dictionary, self.chunk.series.get(self.run)));
        Ok(())
    }
}

/// Merges the groups of one output segment.
#[derive(Debug, Default)]
pub(crate) struct SeriesMerge {
    builder: DictionaryBuilder,
    remappings: Vec<Remapping>,
    /// The points of the current series id, with one run per variant.
    current: SeriesChunk,
    /// Whether the output lacks a point of the inputs.
    pub has_dropped_points: bool,
}

impl SeriesMerge {
    /// Visits the points of each series id, in key order, without those before `floor_unix_nano`. The chunk has one run
    /// per variant, sorted by time, and no key occurs twice in it. The dictionary is the same in all calls.
    pub(crate) fn merge_group(
        &mut self,
        inputs: Vec<MergeInput<'_>>,
        floor_unix_nano: u64,
        mut visit: impl FnMut(&Dictionary, &mut SeriesChunk) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let cursor = |input| Cursor { input, chunk: SeriesChunk::default(), run: 0, key: None };
        let mut cursors: Vec<Cursor<'_>> = inputs.into_iter().map(cursor).collect();
        cursors.iter_mut().try_for_each(|cursor| cursor.seek())?;
        while let Some(key) = cursors.iter().filter_map(|cursor| cursor.key).min() {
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
                visit(self.builder.dictionary(), &mut self.current)?;
            }
        }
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

    fn add_run(&mut self, Cursor { input, chunk, run, .. }: &mut Cursor<'_>) {
        let rows = chunk.rows(*run);
        if rows.is_empty() {
            return;
        }
        if self.remappings.len() <= input.source {
            self.remappings.resize_with(input.source + 1, Remapping::default);
        }
        let view =
            self.builder.import(input.dictionary, &mut self.remappings[input.source], chunk.series.get(*run));
        let SeriesChunk { series, ends, points } = &mut self.current;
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
