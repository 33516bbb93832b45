//! Concatenates the samples of a series' blocks and raw points, and keeps its concurrent writers apart.
//!
//! The lanes of each of these *sources* were assigned without knowing the others: a writer that pauses at the end of a day
//! seems to have ended. Lanes are therefore assigned again, to the writers of all sources, and samples follow their writers.

use std::collections::BTreeMap;
use std::ops::Range;

use super::super::model::instants::millis;
use super::super::model::writers::{Extent, Writer, lanes_of_writers};
use super::super::samples::Part;
use super::super::{LeafSeries, STALE, Windows};
use super::block::Lane;

/// Memory per writer of a source, including temporary collections.
pub(super) const WRITER_BYTES: usize = 384;

/// The series that derive from one stored series, by lane.
pub(super) struct Concatenation {
    /// The place of each writer, by its start time.
    places: BTreeMap<u64, Place>,
    /// The writers of each lane. There is at least one lane.
    lanes: Vec<Vec<Writer>>,
    series: BTreeMap<(usize, Part), LeafSeries>,
}

/// The place of a writer among those of all sources.
#[derive(Clone, Copy)]
struct Place {
    lane: usize,
    /// The time of the writer's first point, in Unix milliseconds.
    first_ms: i64,
    previous: Option<Writer>,
}

/// The samples of writers that are consecutive both in a source and in the result.
struct Slice {
    lane: usize,
    time_ms: Range<i64>,
    /// The start of the first writer, in Unix milliseconds.
    start_ms: i64,
    /// The birth of the first writer; `None` if it has points in an earlier source.
    birth_ms: Option<i64>,
}

impl Concatenation {
    /// Assigns the lanes, given the writers of all sources in the time order of the sources.
    pub(super) fn new(writers: impl Iterator<Item = Writer>) -> Self {
        let mut by_start = BTreeMap::<u64, Writer>::new();
        for writer in writers {
            by_start.entry(writer.start_unix_nano).or_insert(writer).last_ms = writer.last_ms;
        }
        let writers = Vec::from_iter(by_start.into_values());
        let lane_of_writer = lanes_of_writers(&writers);
        let mut lanes = vec![Vec::<Writer>::new(); lane_of_writer.iter().max().map_or(1, |last| last + 1)];
        let place = |(writer, lane): (Writer, usize)| {
            let place = Place { lane, first_ms: writer.first_ms, previous: lanes[lane].last().copied() };
            lanes[lane].push(writer);
            (writer.start_unix_nano, place)
        };
        let places = writers.into_iter().zip(lane_of_writer).map(place).collect();
        Concatenation { places, lanes, series: BTreeMap::new() }
    }

    /// Ends all series with a stale marker.
    pub(super) fn end_at(&mut self, time_ms: i64) {
        let marker =
            LeafSeries { times: vec![time_ms], values: vec![f64::from_bits(STALE)], ..LeafSeries::default() };
        let slice = Slice::all(i64::MAX);
        self.series.values_mut().for_each(|series| slice.append(series, &marker));
    }

    /// Appends the samples of the next source that precede `until_ms`. Its writers must have been passed to [`Self::new`].
    pub(super) fn append(&mut self, lanes: &[Lane], until_ms: i64) {
        let mut slices = Vec::new();
        for (writers, parts) in lanes {
            slices.extend(self.slices(writers, until_ms).into_iter().map(|slice| (slice, parts)));
        }
        slices.sort_by_key(|(slice, _)| slice.time_ms.start);
        for (slice, parts) in slices {
            for (part, more) in parts {
                slice.append(self.series.entry((slice.lane, *part)).or_default(), more);
            }
        }
    }

    /// Yields the series, each with the extent of its lane within `windows`. Some may be empty.
    pub(super) fn finish(self, windows: &Windows) -> impl Iterator<Item = (Part, LeafSeries)> + use<> {
        let Concatenation { mut lanes, series, .. } = self;
        let is_visible =
            |writer: &Writer| writer.last_ms > windows.start_ms() && writer.first_ms <= windows.last_ms;
        lanes.iter_mut().for_each(|writers| writers.retain(is_visible));
        let extents = Vec::from_iter(lanes.iter().map(|writers| Extent::of(writers)));
        series
            .into_iter()
            .map(move |((lane, part), series)| (part, LeafSeries { writers: extents[lane], ..series }))
    }

    /// Divides the lane of a source at each writer that has another predecessor in the result.
    fn slices(&self, writers: &[Writer], until_ms: i64) -> Vec<Slice> {
        let follows = |before: &Writer, writer: &Writer| {
            let previous = self.places[&writer.start_unix_nano].previous;
            previous.is_some_and(|previous| previous.start_unix_nano == before.start_unix_nano)
        };
        let mut slices: Vec<Slice> = Vec::new();
        for first in writers.chunk_by(follows).map(|consecutive| consecutive[0]) {
            let Place { lane, first_ms, previous } = self.places[&first.start_unix_nano];
            let start_ms = millis(first.start_unix_nano);
            // The same rule as for consecutive raw points.
            let is_adjacent = previous.is_some_and(|previous| {
                previous.last_ms == start_ms && (1..start_ms).contains(&millis(previous.start_unix_nano))
            });
            let birth_ms = (first.first_ms == first_ms).then_some(start_ms + i64::from(is_adjacent));
            slices.last_mut().into_iter().for_each(|before| before.time_ms.end = first.first_ms);
            slices.push(Slice { lane, time_ms: first.first_ms..until_ms, start_ms, birth_ms });
        }
        // Deltas, and gauges without fixed start times, have no writers.
        slices.extend(writers.is_empty().then(|| Slice::all(until_ms)));
        slices
    }
}

impl Slice {
    fn all(until_ms: i64) -> Self {
        Slice { lane: 0, time_ms: i64::MIN..until_ms, start_ms: i64::MIN, birth_ms: None }
    }

    /// Appends the samples of `more` that are in this slice.
    ///
    /// `more` was extracted without the earlier sources, so it reports the start time of its first point even if the series
    /// had begun long before. That birth, or the zero sample of a delta series, is dropped here.
    fn append(&self, series: &mut LeafSeries, more: &LeafSeries) {
        let after_ms = series.times.last().copied().unwrap_or(i64::MIN);
        let start =
            more.times.partition_point(|time_ms| *time_ms <= after_ms || *time_ms < self.time_ms.start);
        let samples = start..more.times.partition_point(|time_ms| *time_ms < self.time_ms.end).max(start);
        let Some(&last_ms) = more.times[samples.clone()].last() else { return };
        let first_ms = more.times[start];
        series.extend_from(more, samples);

        let known_ms = series.births.last().map_or(after_ms, |birth_ms| after_ms.max(*birth_ms));
        let births = more.births[more.births.partition_point(|birth_ms| *birth_ms < self.start_ms)..].iter();
        let births = births.take_while(|birth_ms| **birth_ms <= last_ms).filter_map(|birth_ms| {
            // That of a newcomer is later than its start.
            if *birth_ms < self.time_ms.start {
                self.birth_ms.map(|start_ms| start_ms.max(*birth_ms))
            } else {
                Some(*birth_ms)
            }
        });
        series.births.extend(births.filter(|birth_ms| *birth_ms > known_ms));

        let omitted =
            more.omitted[more.omitted.partition_point(|omitted| omitted.before_ms <= first_ms)..].iter();
        series.omitted.extend(omitted.take_while(|omitted| omitted.before_ms <= last_ms).cloned());
    }
}
