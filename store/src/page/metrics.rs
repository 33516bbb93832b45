//! Page columns for metric points and their exemplars.

use std::ops::Range;

use super::scalar_samples::{PageSamples, ScalarSamples};
use super::{OpenPage, PointColumns, PointRef, REFERENCE, lists, points, put_ids, put_times, write_page};
use crate::attributes;
use crate::column::{
    Column, Effort, FormatError, Selection, Table, TableFormat, TableWriter, bytes, integers, retain_by_mask,
};
use crate::entities::collect;
use crate::model::{Exemplar, Point};

pub(super) const TIME: Column = Column::first(2);
const START_TIME: Column = Column::first(3);
const FLAGS: Column = Column::first(4);
const VALUE: Column = Column::first(5);
const EXEMPLAR_COUNT: Column = Column::first(6);
const EXEMPLARS: Column = Column::first(7);

/// Encodes `points` as a page. `references` has the dictionary index of each point's series.
pub(crate) fn encode_points<'a>(
    out: &mut Vec<u8>,
    effort: Effort,
    format: TableFormat,
    points: impl Iterator<Item = PointRef<'a>> + Clone,
    references: &[u32],
) {
    write_page(out, effort, format, references, |table| encode(table, points));
}

pub(super) fn encode<'a>(table: &mut TableWriter<'_>, points: impl Iterator<Item = PointRef<'a>> + Clone) {
    let (points, is_scaled) = (|| points.clone(), table.format() >= TableFormat::SeriesIndexed);
    let put_times = |out: &mut Vec<u8>, effort, times: Vec<u64>| match is_scaled {
        true => integers::encode_scaled(out, effort, times),
        false => integers::encode_u64(out, effort, times),
    };
    let times: Vec<u64> = points().map(|point| point.time_unix_nano).collect();
    let count = times.len();
    table.column(TIME, |out, effort| put_times(out, effort, times));
    table.column(START_TIME, |out, effort| {
        put_times(out, effort, points().map(|point| point.start_time_unix_nano).collect());
    });
    table
        .column(FLAGS, |out, effort| integers::encode(out, effort, points().map(|point| point.flags.into())));
    table.table(VALUE, count, |table| points::encode(table, points().map(|point| point.value)));
    table.column(EXEMPLAR_COUNT, |out, effort| {
        integers::encode(out, effort, points().map(|point| point.exemplars.len() as i64));
    });
    let exemplars: Vec<&Exemplar> = points().flat_map(|point| point.exemplars).collect();
    table.table(EXEMPLARS, exemplars.len(), |table| encode_exemplars(table, &exemplars));
}

/// Selects metric points by series and time range.
pub(crate) struct PointFilter<'a> {
    /// For each series in the page's dictionary, its index in the scan result, or [`UNSELECTED`] to skip it.
    pub slots: &'a [u32],
    pub time_unix_nano: Range<u64>,
    /// Whether to decode exemplars. If false, points are returned without them.
    pub exemplars: bool,
    /// Whether the buckets of explicit-bucket histograms are needed.
    pub buckets: bool,
}

/// Marks a series that the scan does not select, in place of its index in the scan result.
pub(crate) const UNSELECTED: u32 = u32::MAX;

/// Sorted row ranges of the selected series, each paired with the series' index in the scan result.
pub(crate) type SlotRanges = Vec<(Range<usize>, u32)>;

/// The selected rows of a metrics page, each with its timestamp and its series' index in the scan result.
struct SelectedRows {
    rows: Selection,
    slots: Vec<u32>,
    times: Vec<u64>,
}

impl OpenPage<'_> {
    /// Decodes the visible points, and the dictionary index of their series, which must be below `series_count`.
    pub(crate) fn points(&self, series_count: usize) -> Result<(Vec<usize>, PointColumns), FormatError> {
        if self.rows.is_empty() {
            return Ok(Default::default());
        }
        self.table(|table| {
            let references = table.read_required(REFERENCE, &self.rows, |reader, rows| {
                integers::decode_indices(reader, rows, series_count)
            })?;
            let times = table.read(TIME, &self.rows, integers::decode_u64)?;
            let points = decode_points(table, &self.rows, times, true, true)?;
            table.finish()?;
            Ok((references, points))
        })
    }

    /// Returns the dictionary indices of the series that have a point within `time_unix_nano`, possibly repeated.
    pub(crate) fn series_within(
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

    /// Calls `visit` for each matching point, passing its series' index in the scan result. `placed` gives
    /// the row ranges of the selected series, if known.
    pub(crate) fn each_point(
        &self,
        placed: Option<&SlotRanges>,
        filter: &PointFilter<'_>,
        visit: &mut dyn FnMut(u32, Point),
    ) -> Result<(), FormatError> {
        self.table(|table| {
            let SelectedRows { rows, slots, times } = select_rows(table, &self.rows, placed, filter)?;
            if !rows.is_empty() {
                let points = decode_points(table, &rows, times, filter.exemplars, filter.buckets)?;
                slots.into_iter().zip(points.into_points()).for_each(|(slot, point)| visit(slot, point));
            }
            Ok(())
        })
    }

    /// Returns the matching gauge and sum samples in columnar form. `placed` gives the row ranges of the
    /// selected series, if known.
    pub(crate) fn scalar_samples(
        &self,
        placed: Option<&SlotRanges>,
        filter: &PointFilter<'_>,
    ) -> Result<PageSamples, FormatError> {
        self.table(|table| {
            let SelectedRows { rows, slots, times } = select_rows(table, &self.rows, placed, filter)?;
            if rows.is_empty() {
                return Ok(PageSamples::default());
            }
            let start_times = table.read(START_TIME, &rows, integers::decode_u64)?;
            let flags = table.read(FLAGS, &rows, integers::decode_as)?;
            let values = table.table(VALUE, rows.count(), |table| points::decode_scalars(table, &rows))?;
            let lengths = [slots.len(), times.len(), start_times.len(), flags.len(), values.len()];
            if lengths.iter().any(|length| *length != rows.len()) {
                return Err(table.invalid());
            }
            Ok(PageSamples { slots, samples: ScalarSamples { times, start_times, flags, values } })
        })
    }
}

/// Selects rows by series and time. Reads columns in storage order, as legacy pages without column ids
/// require.
fn select_rows(
    table: &mut Table<'_, '_>,
    all: &Selection,
    placed: Option<&SlotRanges>,
    filter: &PointFilter<'_>,
) -> Result<SelectedRows, FormatError> {
    let (mut rows, mut slots) = match placed {
        Some(placed) => {
            if placed.last().is_some_and(|(rows, _)| rows.end > all.count()) {
                return Err(table.invalid());
            }
            let rows = Selection::of(all.count(), placed.iter().map(|(rows, _)| rows.clone()));
            let mut slots = Vec::with_capacity(rows.len());
            placed.iter().for_each(|(rows, slot)| slots.resize(slots.len() + rows.len(), *slot));
            (rows, slots)
        }
        None => select_by_series(table, all, filter)?,
    };
    if rows.is_empty() {
        return Ok(SelectedRows { rows, slots, times: Vec::new() });
    }
    let mut times = table.read(TIME, &rows, integers::decode_u64)?;
    let (start, end) = (filter.time_unix_nano.start, filter.time_unix_nano.end);
    let is_in_time = |time: &u64| time.wrapping_sub(start) < end.saturating_sub(start);
    if !times.iter().all(is_in_time) {
        let in_time: Vec<bool> = times.iter().map(is_in_time).collect();
        rows = rows.narrow(|row| in_time[row]);
        retain_by_mask(&mut slots, &in_time);
        retain_by_mask(&mut times, &in_time);
    }
    Ok(SelectedRows { rows, slots, times })
}

/// Returns the rows that belong to a selected series and, for each, the series' index in the scan result.
fn select_by_series(
    table: &mut Table<'_, '_>,
    rows: &Selection,
    filter: &PointFilter<'_>,
) -> Result<(Selection, Vec<u32>), FormatError> {
    let names = table.read_required(REFERENCE, rows, |reader, rows| {
        integers::decode_indices(reader, rows, filter.slots.len())
    })?;
    let mut slots: Vec<u32> = names.into_iter().map(|name| filter.slots[name]).collect();
    if !slots.contains(&UNSELECTED) {
        return Ok((rows.clone(), slots));
    }
    let rows = rows.narrow(|row| slots[row] != UNSELECTED);
    slots.retain(|slot| *slot != UNSELECTED);
    Ok((rows, slots))
}

fn decode_points(
    table: &mut Table<'_, '_>,
    selection: &Selection,
    times: Vec<u64>,
    with_exemplars: bool,
    with_buckets: bool,
) -> Result<PointColumns, FormatError> {
    let start_times = table.read(START_TIME, selection, integers::decode_u64)?;
    let flags = table.read(FLAGS, selection, integers::decode_as)?;
    let values =
        table.table(VALUE, selection.count(), |table| points::decode(table, selection, with_buckets))?;
    let mut exemplars = Vec::new();
    if with_exemplars {
        let (counts, of_rows) = table.counts(EXEMPLAR_COUNT, EXEMPLARS, selection)?;
        let all = table.table(EXEMPLARS, of_rows.count(), |table| decode_exemplars(table, &of_rows))?;
        if !all.is_empty() {
            exemplars = lists(table.invalid(), counts, all)?.collect();
        }
    }
    if [times.len(), start_times.len(), flags.len(), values.len()] != [selection.len(); 4] {
        return Err(table.invalid());
    }
    Ok(PointColumns { times, start_times, flags, values, exemplars })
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

fn decode_exemplars(mut table: Table<'_, '_>, selection: &Selection) -> Result<Vec<Exemplar>, FormatError> {
    let mut times = table.read(exemplar::TIME, selection, integers::decode_u64)?.into_iter();
    let values =
        table.table(exemplar::VALUE, selection.count(), |table| points::decode(table, selection, true))?;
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
