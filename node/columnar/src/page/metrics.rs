//! Page columns for metric points and their exemplars.

use std::ops::Range;

use super::samples::{PointProjection, Samples};
use super::{OpenPage, PointColumns, PointRef, REFERENCE, lists, points, put_ids, put_times, write_page};
use crate::attributes;
use crate::column::{
    Column, Effort, FormatError, Selection, Table, TableWriter, bytes, integers, retain_by_mask,
};
use crate::entities::collect;
use crate::model::Exemplar;

pub(super) const TIME: Column = Column::first(2);
const START_TIME: Column = Column::first(3);
const FLAGS: Column = Column::first(4);
const VALUE: Column = Column::first(5);
const EXEMPLAR_COUNT: Column = Column::first(6);
const EXEMPLARS: Column = Column::first(7);
// Ids 8 to 13 are the histogram columns in `points`.

/// Encodes `points` as a page. `references` has the dictionary index of each point's series.
pub fn encode_points<'a>(
    out: &mut Vec<u8>,
    effort: Effort,
    points: impl Iterator<Item = PointRef<'a>> + Clone,
    references: &[u32],
) {
    write_page(out, effort, references, |table| encode(table, points));
}

pub(super) fn encode<'a>(table: &mut TableWriter<'_>, points: impl Iterator<Item = PointRef<'a>> + Clone) {
    let points = || points.clone();
    let times: Vec<u64> = points().map(|point| point.time_unix_nano).collect();
    let count = times.len();
    table.column(TIME, |out, effort| integers::encode_scaled(out, effort, times));
    table.column(START_TIME, |out, effort| {
        integers::encode_scaled(
            out,
            effort,
            points().map(|point| point.start_time_unix_nano).collect::<Vec<_>>(),
        );
    });
    table
        .column(FLAGS, |out, effort| integers::encode(out, effort, points().map(|point| point.flags.into())));
    points::encode_page(table, VALUE, count, points().map(|point| point.value));
    table.column(EXEMPLAR_COUNT, |out, effort| {
        integers::encode(out, effort, points().map(|point| point.exemplars.len() as i64));
    });
    let exemplars: Vec<&Exemplar> = points().flat_map(|point| point.exemplars).collect();
    table.table(EXEMPLARS, exemplars.len(), |table| encode_exemplars(table, &exemplars));
}

/// Selects the time range and the fields of metric points.
pub struct PointFilter {
    pub time_unix_nano: Range<u64>,
    pub projection: PointProjection,
}

/// Sorted row ranges of the selected series, each paired with the series' index in the scan result.
pub type SlotRanges = Vec<(Range<usize>, u32)>;

/// Runs of consecutive points: the index of each run's series in the scan result, and where the run ends.
type SlotEnds = Vec<(u32, usize)>;

impl OpenPage<'_> {
    /// Decodes the visible points, and the dictionary index of their series, which must be below `series_count`.
    pub fn points(&self, series_count: usize) -> Result<(Vec<usize>, PointColumns), FormatError> {
        if self.rows.is_empty() {
            return Ok(Default::default());
        }
        self.table(|table| {
            let references = table.read_required(REFERENCE, &self.rows, |reader, rows| {
                integers::decode_indices(reader, rows, series_count)
            })?;
            let times = table.read(TIME, &self.rows, integers::decode_u64)?;
            let points = decode_samples(table, &self.rows, times, PointProjection::All)?;
            table.finish()?;
            Ok((references, points.into_columns()))
        })
    }

    /// Returns the dictionary indices of the series that have a point within `time_unix_nano`, possibly repeated.
    pub fn series_within(
        &self,
        series_count: usize,
        time_unix_nano: &Range<u64>,
    ) -> Result<Vec<usize>, FormatError> {
        self.table(|table| {
            let mut references = table.read_required(REFERENCE, &self.rows, |reader, rows| {
                integers::decode_indices(reader, rows, series_count)
            })?;
            let times = table.read(TIME, &self.rows, integers::decode_u64)?;
            let in_time: Vec<bool> = times.iter().map(|time| time_unix_nano.contains(time)).collect();
            retain_by_mask(&mut references, &in_time);
            references.dedup();
            Ok(references)
        })
    }

    /// Returns the matching points of a segment page. `ranges` gives the rows of the selected series.
    pub fn samples(
        &self,
        ranges: &SlotRanges,
        filter: &PointFilter,
    ) -> Result<(SlotEnds, Samples), FormatError> {
        self.table(|table| {
            match ranges.last() {
                None => return Ok(Default::default()),
                Some((last, _)) if last.end > self.rows.count() => return Err(table.invalid()),
                Some(_) => {}
            }
            let rows = Selection::of(self.rows.count(), ranges.iter().map(|(rows, _)| rows.clone()));
            let mut times = table.read(TIME, &rows, integers::decode_u64)?;
            let (in_time, ends) = clip_to_time(ranges, &mut times, &filter.time_unix_nano);
            if times.is_empty() {
                return Ok(Default::default());
            }
            Ok((
                ends,
                decode_samples(table, &Selection::of(rows.count(), in_time), times, filter.projection)?,
            ))
        })
    }
}

/// Removes the `times` of `ranges` that are outside `bounds`, and returns the remaining rows. The rows of a series are
/// sorted by time.
fn clip_to_time(
    ranges: &SlotRanges,
    times: &mut Vec<u64>,
    bounds: &Range<u64>,
) -> (Vec<Range<usize>>, SlotEnds) {
    let mut read = 0;
    let mut len = 0;
    let clip = |(rows, slot): &(Range<usize>, u32)| {
        let of_series = &times[read..read + rows.len()];
        let first = of_series.partition_point(|time| *time < bounds.start);
        let end = first + of_series[first..].partition_point(|time| *time < bounds.end);
        times.copy_within(read + first..read + end, len);
        (read, len) = (read + rows.len(), len + end - first);
        (rows.start + first..rows.start + end, (*slot, len))
    };
    let clipped = ranges.iter().map(clip).unzip();
    times.truncate(len);
    clipped
}

fn decode_samples(
    table: &mut Table<'_>,
    selection: &Selection,
    times: Vec<u64>,
    projection: PointProjection,
) -> Result<Samples, FormatError> {
    let start_times = table.read(START_TIME, selection, integers::decode_u64)?;
    let flags = table.read(FLAGS, selection, integers::decode_as)?;
    let values = points::decode_page(table, VALUE, selection, projection)?;
    let mut exemplars = Vec::new();
    if projection == PointProjection::All {
        let (counts, of_rows) = table.counts(EXEMPLAR_COUNT, EXEMPLARS, selection)?;
        let all = table.table(EXEMPLARS, of_rows.count(), |table| decode_exemplars(table, &of_rows))?;
        if !all.is_empty() {
            exemplars = lists(table.invalid(), counts, all)?.collect();
        }
    }
    if [times.len(), start_times.len(), flags.len(), values.cells.len()] != [selection.len(); 4] {
        return Err(table.invalid());
    }
    Ok(Samples { times, start_times, flags, values, exemplars })
}

/// Column ids of the exemplar table.
mod exemplar {
    use crate::column::Column;

    pub(super) const TIME: Column = Column::first(1);
    pub(super) const VALUE: Column = Column::first(2);
    pub(super) const TRACE_ID: Column = Column::first(3);
    pub(super) const SPAN_ID: Column = Column::first(4);
    pub(super) const FILTERED_ATTRIBUTES: Column = Column::first(5);
}

fn encode_exemplars(table: &mut TableWriter<'_>, exemplars: &[&Exemplar]) {
    table.column(exemplar::TIME, |out, effort| put_times(out, effort, exemplars, |item| item.time_unix_nano));
    table.table(exemplar::VALUE, exemplars.len(), |table| {
        points::encode(table, exemplars.iter().map(|item| &item.value));
    });
    table.column(exemplar::TRACE_ID, |out, effort| put_ids(out, effort, exemplars, |item| &item.trace_id));
    table.column(exemplar::SPAN_ID, |out, effort| put_ids(out, effort, exemplars, |item| &item.span_id));
    table.column(exemplar::FILTERED_ATTRIBUTES, |out, effort| {
        attributes::encode(out, effort, exemplars.iter().map(|item| &item.filtered_attributes));
    });
}

fn decode_exemplars(mut table: Table<'_>, selection: &Selection) -> Result<Vec<Exemplar>, FormatError> {
    let mut times = table.read(exemplar::TIME, selection, integers::decode_u64)?.into_iter();
    let values = table.table(exemplar::VALUE, selection.count(), |table| points::decode(table, selection))?;
    let mut values = values.into_iter();
    let mut trace_ids = table.read(exemplar::TRACE_ID, selection, bytes::decode_arrays)?.into_iter();
    let mut span_ids = table.read(exemplar::SPAN_ID, selection, bytes::decode_arrays)?.into_iter();
    let attributes = table.read(exemplar::FILTERED_ATTRIBUTES, selection, attributes::decode)?;
    let mut attributes = attributes.into_iter();
    collect(table.invalid(), selection.len(), || {
        Some(Exemplar {
            time_unix_nano: times.next()?,
            value: values.next()?,
            trace_id: trace_ids.next()?,
            span_id: span_ids.next()?,
            filtered_attributes: attributes.next()?,
        })
    })
}
