//! A page stores rows of one signal in columnar form. A batch is a single page; a segment has pages of a few
//! thousand rows each. Rows reference their series or stream by index into a dictionary stored outside the
//! page.

mod filter;
mod column_names;
mod predicate;
mod log_keys;
mod logs;
mod metrics;
mod scalar_samples;
mod points;
mod span_starts;
mod span_columns;
mod spans;

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use crate::attributes;
use crate::column::{
    Column, ColumnSource, Effort, FormatError, Reader, Selection, Table, TableFormat, bytes, integers, table,
};
use crate::entities::collect;
use crate::model::{Attributes, Rows, Series, Signal, Stream};
pub(crate) use column_names::column_name;
pub(crate) use filter::{RowFilter, StreamFilter};
pub(crate) use log_keys::{LogKeys, LogKeysProjection};
pub(crate) use metrics::{PointFilter, SlotRanges, UNSELECTED};
pub use predicate::{IdTest, Predicate, ValueTest};
pub use scalar_samples::Number;
pub(crate) use scalar_samples::{PageSamples, ScalarSamples};
pub(crate) use span_columns::SpanCandidates;
pub use span_columns::SpanColumns;
pub(crate) use span_starts::SpanStart;

/// The dictionary of series or streams that a page's rows reference by index.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PageDictionary<'a> {
    Series(&'a [Arc<Series>]),
    Streams(&'a [Arc<Stream>]),
}

impl PageDictionary<'_> {
    fn len(&self) -> usize {
        match self {
            PageDictionary::Series(series) => series.len(),
            PageDictionary::Streams(streams) => streams.len(),
        }
    }
}

/// Column with the dictionary index of each row's series or stream.
const REFERENCE: Column = Column::first(1);

/// Encodes `rows` as a page. `names` has the dictionary index of each row's series or stream.
pub(crate) fn encode(out: &mut Vec<u8>, effort: Effort, format: TableFormat, rows: &Rows, names: &[u32]) {
    assert_eq!(rows.len(), names.len(), "every row references a series or stream");
    table::write(out, effort, format, |table| {
        table.column(REFERENCE, |out, effort| {
            integers::encode(out, effort, names.iter().map(|name| i64::from(*name)));
        });
        match rows {
            Rows::Metrics(rows) => metrics::encode(table, rows),
            Rows::Logs(rows) => logs::encode(table, rows),
            Rows::Traces(rows) => spans::encode(table, rows),
        }
    });
}

/// Returns the column of log record or span attributes; `None` for metrics.
fn attributes_of(signal: Signal) -> Option<Column> {
    match signal {
        Signal::Metrics => None,
        Signal::Logs => Some(logs::ATTRIBUTES),
        Signal::Traces => Some(spans::ATTRIBUTES),
    }
}

/// Returns the sorted, distinct row attribute keys of an encoded page. `columns` gives each column's id and
/// byte range.
pub(crate) fn attribute_keys(
    signal: Signal,
    columns: &[(u32, Range<usize>)],
    page: &[u8],
) -> Result<Vec<Arc<str>>, FormatError> {
    let column = attributes_of(signal).and_then(|column| columns.iter().find(|(id, _)| *id == column.id()));
    let Some((_, slot)) = column else { return Ok(Vec::new()) };
    let mut keys = attributes::keys(&mut Reader::new(&page[slot.clone()], "attributes"))?;
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

/// Specifies which fields of log records and spans to decode. Streams, timestamps and row keys are always
/// decoded. Excluded fields are left empty, although pages in the legacy positional format may still return
/// them.
#[derive(Clone, Copy)]
pub struct Projection<'a> {
    /// Whether to decode log bodies.
    pub body: bool,
    /// Whether to decode log record fields other than body and attributes, such as severity and trace id.
    pub fields: bool,
    /// Selects the attributes to decode by key; `None` decodes all.
    pub attributes: Option<&'a dyn Fn(&str) -> bool>,
    /// Whether to decode span events and links.
    pub events: bool,
}

impl Projection<'_> {
    pub const ALL: Projection<'static> =
        Projection { body: true, fields: true, attributes: None, events: true };

    fn attributes(
        &self,
        table: &mut Table<'_, '_>,
        column: Column,
        selection: &Selection,
    ) -> Result<Vec<Attributes>, FormatError> {
        table.read(column, selection, |reader, selection| match self.attributes {
            Some(take) => attributes::decode_projected(reader, selection, take),
            None => attributes::decode(reader, selection),
        })
    }
}

/// The column data of a page, either in memory or loaded on demand.
pub(crate) enum PageColumns<'a> {
    /// The whole encoded page, in memory.
    Loaded(Cow<'a, [u8]>),
    /// Columns that are loaded on first access.
    Lazy(Box<dyn ColumnSource + 'a>),
}

/// A segment page or a write batch, opened for reading together with the series or streams that its rows
/// reference. Columns can be read individually, except in the legacy positional page format.
pub(crate) struct OpenPage<'a> {
    pub(crate) columns: PageColumns<'a>,
    pub(crate) format: TableFormat,
    pub(crate) signal: Signal,
    /// The distinct attribute keys of the rows, if the segment directory records them.
    pub(crate) keys: Option<&'a [Arc<str>]>,
    /// Earliest and latest event time, if available from the segment directory.
    pub(crate) times: Option<RangeInclusive<u64>>,
    pub(crate) dictionary: PageDictionary<'a>,
    /// Run-length encoding of each row's series or stream, as (index in `dictionary`, row count) pairs;
    /// `None` if the segment metadata does not provide it.
    pub(crate) runs: Option<Vec<(usize, usize)>>,
    /// The visible rows: all rows of a segment page, or the requested subset of a batch.
    pub(crate) rows: Selection,
}

impl OpenPage<'_> {
    /// Opens the page's column table and passes it to `read`.
    fn table<'p, T>(
        &'p self,
        read: impl FnOnce(&mut Table<'_, 'p>) -> Result<T, FormatError>,
    ) -> Result<T, FormatError> {
        match &self.columns {
            PageColumns::Loaded(bytes) => {
                read(&mut Table::open(&mut Reader::new(bytes, "page"), self.format)?)
            }
            PageColumns::Lazy(source) => read(&mut Table::lazy(&**source, "page")),
        }
    }

    /// Returns, for each selected row, the index of its series or stream in `self.dictionary`.
    fn references(&self, table: &mut Table<'_, '_>, rows: &Selection) -> Result<Vec<usize>, FormatError> {
        let Some(runs) = &self.runs else {
            return table.read_required(REFERENCE, rows, |reader, rows| {
                integers::decode_indices(reader, rows, self.dictionary.len())
            });
        };
        let mut names = Vec::with_capacity(rows.len());
        let (mut runs, mut end, mut name) = (runs.iter(), 0, 0);
        for range in rows.ranges() {
            let mut at = range.start;
            while at < range.end {
                while end <= at {
                    let (next, rows) = runs.next().ok_or_else(|| table.invalid())?;
                    (name, end) = (*next, end + rows);
                }
                let next = end.min(range.end);
                names.resize(names.len() + next - at, name);
                at = next;
            }
        }
        Ok(names)
    }

    /// Returns true if the page metadata proves that no row has an attribute key matching the predicate.
    fn lacks_keys(&self, is_it: &dyn Fn(&str) -> bool) -> bool {
        self.keys.is_some_and(|keys| !keys.iter().any(|key| is_it(key)))
    }

    /// Returns whether any row of the page has an attribute key matching the predicate.
    fn has_key(&self, is_it: &dyn Fn(&str) -> bool) -> Result<bool, FormatError> {
        let Some(column) = attributes_of(self.signal).filter(|_| !self.lacks_keys(is_it)) else {
            return Ok(false);
        };
        if self.keys.is_some() {
            return Ok(true);
        }
        let keys = self.table(|table| {
            table.read(column, &Selection::all(0), |reader, _| {
                let keys = attributes::keys(reader)?;
                reader.take(reader.remaining())?;
                Ok(keys)
            })
        })?;
        Ok(keys.iter().any(|key| is_it(key)))
    }

    /// Materializes the selected rows, decoding only the fields in the projection `parts`.
    pub(crate) fn read(&self, rows: &Selection, parts: &Projection<'_>) -> Result<Rows, FormatError> {
        if rows.is_empty() {
            return Ok(Rows::new(self.signal));
        }
        self.table(|table| {
            let rows = decode(table, self.signal, rows, self.dictionary, parts)?;
            table.finish()?;
            Ok(rows)
        })
    }
}

fn decode(
    table: &mut Table<'_, '_>,
    signal: Signal,
    selection: &Selection,
    named: PageDictionary<'_>,
    parts: &Projection<'_>,
) -> Result<Rows, FormatError> {
    match signal {
        Signal::Metrics => {}
        Signal::Logs => logs::leave_out(table, parts),
        Signal::Traces => spans::leave_out(table, parts),
    }
    let names = table.read_required(REFERENCE, selection, |reader, selection| {
        integers::decode_indices(reader, selection, named.len())
    })?;
    match (signal, named) {
        (Signal::Metrics, PageDictionary::Series(series)) => {
            metrics::decode(table, selection, names, series).map(Rows::Metrics)
        }
        (Signal::Logs, PageDictionary::Streams(streams)) => {
            logs::decode(table, selection, names, streams, parts).map(Rows::Logs)
        }
        (Signal::Traces, PageDictionary::Streams(streams)) => {
            spans::decode(table, selection, names, streams, parts).map(Rows::Traces)
        }
        _ => Err(table.invalid()),
    }
}

/// Appends a column of ids.
fn put_ids<T, const N: usize>(out: &mut Vec<u8>, effort: Effort, items: &[T], id: impl Fn(&T) -> &[u8; N]) {
    let slices: Vec<&[u8]> = items.iter().map(|item| &id(item)[..]).collect();
    bytes::encode(out, effort, &slices);
}

/// Appends a column of strings.
fn put_strings<T>(out: &mut Vec<u8>, effort: Effort, items: &[T], text: impl Fn(&T) -> &str) {
    let slices: Vec<&[u8]> = items.iter().map(|item| text(item).as_bytes()).collect();
    bytes::encode(out, effort, &slices);
}

/// Appends a column of times.
fn put_times<T>(out: &mut Vec<u8>, effort: Effort, items: &[T], time: impl Fn(&T) -> u64) {
    integers::encode_u64(out, effort, items.iter().map(time));
}

/// Appends a column of small numbers.
fn put_numbers<T, N: Into<i64>>(out: &mut Vec<u8>, effort: Effort, items: &[T], number: impl Fn(&T) -> N) {
    integers::encode(out, effort, items.iter().map(|item| number(item).into()));
}

/// Splits `items` into consecutive lists with the lengths in `counts`.
fn lists<T>(
    error: FormatError,
    counts: Vec<usize>,
    items: Vec<T>,
) -> Result<std::vec::IntoIter<Vec<T>>, FormatError> {
    let mut items = items.into_iter();
    let mut counts = counts.into_iter();
    let lists = collect(error, counts.len(), || Some(items.by_ref().take(counts.next()?).collect()))?;
    Ok(lists.into_iter())
}
