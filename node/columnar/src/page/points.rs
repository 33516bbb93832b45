//! Encoding of point values: a column of value kinds, and separate columns for each kind.

use std::sync::Arc;

use super::buckets::BucketOrder;
use super::histograms::{BucketLayout, Histograms};
use super::samples::{Cell, PointProjection, ValueColumn};
use super::{lists, native_histograms, put_numbers};
use crate::column::{
    Column, Effort, FormatError, Reader, Selection, Table, TableWriter, bytes, floats, integers,
};
use crate::entities::collect;
use crate::model::{ExponentialBuckets, ExponentialHistogram, Histogram, PointValue, Quantile, Summary};

/// Kind of a value: 0 none, 1 integer, 2 double, 3 histogram, 4 exponential histogram, 5 summary, 6 native histogram.
const KIND: Column = Column::first(1);
const INTEGERS: Column = Column::first(2);
const DOUBLES: Column = Column::first(3);
const HISTOGRAMS: Column = Column::first(4);
const EXPONENTIAL_HISTOGRAMS: Column = Column::first(5);
const SUMMARIES: Column = Column::first(6);
const NATIVE_HISTOGRAMS: Column = Column::first(7);

/// The columns of explicit-bucket histograms.
struct HistogramColumns {
    /// The count, sum, minimum and maximum.
    totals: [Column; 4],
    buckets: Column,
    order: BucketOrder,
    /// Bucket bounds, eight bytes each.
    ///
    /// To limit memory, the decoder rejects a dictionary that expands to far more bounds than buckets. The
    /// encoder therefore uses no dictionary if any histogram has more bounds than buckets.
    bounds: Column,
}

/// In the table [`HISTOGRAMS`].
const NESTED: HistogramColumns = HistogramColumns {
    totals: [histogram::COUNT, histogram::SUM, histogram::MIN, histogram::MAX],
    buckets: Column::first(5),
    order: BucketOrder::PointMajor,
    bounds: Column::first(6),
};

/// In the page itself, so that a scan reads and decompresses only the columns of its projection.
const IN_PAGE: HistogramColumns = HistogramColumns {
    totals: [Column::first(8), Column::first(9), Column::first(10), Column::first(11)],
    buckets: Column::first(12),
    order: BucketOrder::BucketMajor,
    bounds: Column::first(13),
};

/// Adds the `rows` values of a page of points, as the table `column`.
pub(super) fn encode_page<'a>(
    page: &mut TableWriter<'_>,
    column: Column,
    rows: usize,
    values: impl Iterator<Item = &'a PointValue> + Clone,
) {
    let is_split = !page.is_batch();
    let mut histograms = Vec::new();
    page.table(column, rows, |table| encode_values(table, values, is_split.then_some(&mut histograms)));
    if !histograms.is_empty() {
        encode_histograms(page, &IN_PAGE, &histograms);
    }
}

/// Decodes the selected values that [`encode_page`] added.
pub(super) fn decode_page(
    page: &mut Table<'_>,
    column: Column,
    selection: &Selection,
    projection: PointProjection,
) -> Result<ValueColumn, FormatError> {
    let is_split = page.has(IN_PAGE.totals[0]);
    let mut rows = Selection::all(0);
    let mut values = page.table(column, selection.count(), |table| {
        decode_values(table, selection, projection, is_split.then_some(&mut rows))
    })?;
    if !rows.is_empty() {
        values.histograms = decode_histograms(page, &IN_PAGE, &rows, projection)?;
    }
    Ok(values)
}

/// Encodes the values of exemplars.
pub(super) fn encode<'a>(table: &mut TableWriter<'_>, values: impl Iterator<Item = &'a PointValue> + Clone) {
    encode_values(table, values, None);
}

/// Decodes the selected values that [`encode`] wrote.
pub(super) fn decode(table: Table<'_>, selection: &Selection) -> Result<Vec<PointValue>, FormatError> {
    decode_values(table, selection, PointProjection::All, None).map(ValueColumn::into_values)
}

/// If `split` is set, it receives the explicit-bucket histograms instead of `table`.
fn encode_values<'a>(
    table: &mut TableWriter<'_>,
    values: impl Iterator<Item = &'a PointValue> + Clone,
    split: Option<&mut Vec<&'a Histogram>>,
) {
    let kind = |value: &PointValue| match value {
        PointValue::None => 0,
        PointValue::Int(_) => 1,
        PointValue::Double(_) => 2,
        PointValue::Histogram(_) => 3,
        PointValue::ExponentialHistogram(_) => 4,
        PointValue::Summary(_) => 5,
        PointValue::NativeHistogram(_) => 6,
    };
    table.column(KIND, |out, effort| integers::encode(out, effort, values.clone().map(kind)));
    let ints = values.clone().filter_map(|value| match value {
        PointValue::Int(value) => Some(*value),
        _ => None,
    });
    table.column(INTEGERS, |out, effort| integers::encode(out, effort, ints));
    let doubles = values.clone().filter_map(|value| match value {
        PointValue::Double(value) => Some(*value),
        _ => None,
    });
    table.column(DOUBLES, |out, effort| floats::encode(out, effort, doubles));
    let mut histograms = Vec::new();
    let mut exponential = Vec::new();
    let mut summaries = Vec::new();
    let mut native = Vec::new();
    for value in values {
        match value {
            PointValue::Histogram(value) => histograms.push(&**value),
            PointValue::ExponentialHistogram(value) => exponential.push(&**value),
            PointValue::Summary(value) => summaries.push(&**value),
            PointValue::NativeHistogram(value) => native.push(&**value),
            PointValue::None | PointValue::Int(_) | PointValue::Double(_) => {}
        }
    }
    match split {
        Some(split) => *split = histograms,
        None => {
            table.table(HISTOGRAMS, histograms.len(), |table| encode_histograms(table, &NESTED, &histograms))
        }
    }
    table.table(EXPONENTIAL_HISTOGRAMS, exponential.len(), |table| encode_exponential(table, &exponential));
    table.table(SUMMARIES, summaries.len(), |table| encode_summaries(table, &summaries));
    table.table(NATIVE_HISTOGRAMS, native.len(), |table| native_histograms::encode(table, &native));
}

/// If `split` is set, it receives the rows of the selected explicit-bucket histograms, which the caller must decode.
fn decode_values(
    mut table: Table<'_>,
    selection: &Selection,
    projection: PointProjection,
    split: Option<&mut Selection>,
) -> Result<ValueColumn, FormatError> {
    let kinds: Vec<u8> = table.read(KIND, &Selection::all(selection.count()), integers::decode_as)?;
    let kind_max = kinds.iter().fold(0, |max, kind| max.max(*kind));
    if kind_max > 6 {
        return Err(table.invalid());
    }
    let of_kind = |kind: u8| selection.nested_equal(&kinds, kind);
    // Most selections have one kind.
    let is_only = |rows: &Selection| rows.len() == selection.len();
    let of_cells = |cells| Ok(ValueColumn { cells, ..ValueColumn::default() });
    let rows = of_kind(1);
    let ints = table.read(INTEGERS, &rows, integers::decode)?;
    if is_only(&rows) {
        return of_cells(ints.into_iter().map(Cell::Int).collect());
    }
    let rows = of_kind(2);
    let doubles = table.read(DOUBLES, &rows, floats::decode)?;
    if is_only(&rows) {
        return of_cells(doubles.into_iter().map(Cell::Double).collect());
    }
    let rows = of_kind(3);
    let mut histograms = Histograms::default();
    let mut indices = 0..rows.len();
    match split {
        Some(split) => *split = rows,
        None => {
            let decode = |mut table: Table<'_>| decode_histograms(&mut table, &NESTED, &rows, projection);
            histograms = table.table(HISTOGRAMS, rows.count(), decode)?;
        }
    }
    let rows = of_kind(4);
    let mut exponential = table
        .table(EXPONENTIAL_HISTOGRAMS, rows.count(), |table| decode_exponential(table, &rows))?
        .into_iter();
    let rows = of_kind(5);
    let mut summaries =
        table.table(SUMMARIES, rows.count(), |table| decode_summaries(table, &rows))?.into_iter();
    let rows = if kind_max == 6 { of_kind(6) } else { Selection::all(0) };
    let mut native = table
        .table(NATIVE_HISTOGRAMS, rows.count(), |table| native_histograms::decode(table, &rows))?
        .into_iter();

    let mut ints = ints.into_iter();
    let mut doubles = doubles.into_iter();
    let mut values =
        ValueColumn { cells: Vec::with_capacity(selection.len()), histograms, boxed: Vec::new() };
    for run in selection.ranges().iter().flat_map(|rows| kinds[rows.clone()].chunk_by(|a, b| a == b)) {
        let cells = &mut values.cells;
        let len = run.len();
        match run[0] {
            0 => cells.resize(cells.len() + len, Cell::None),
            1 => cells.extend(ints.by_ref().take(len).map(Cell::Int)),
            2 => cells.extend(doubles.by_ref().take(len).map(Cell::Double)),
            3 => cells.extend(indices.by_ref().take(len).map(Cell::Histogram)),
            kind => {
                let first = values.boxed.len();
                let boxed = &mut values.boxed;
                match kind {
                    4 => boxed.extend(
                        exponential.by_ref().take(len).map(Box::new).map(PointValue::ExponentialHistogram),
                    ),
                    5 => boxed.extend(summaries.by_ref().take(len).map(Box::new).map(PointValue::Summary)),
                    _ => {
                        boxed.extend(native.by_ref().take(len).map(Box::new).map(PointValue::NativeHistogram))
                    }
                }
                cells.extend((first..boxed.len()).map(Cell::Boxed));
            }
        }
    }
    if values.cells.len() == selection.len() { Ok(values) } else { Err(table.invalid()) }
}

/// Column ids of the explicit-bucket and exponential histogram tables.
mod histogram {
    use crate::column::Column;

    pub(super) const COUNT: Column = Column::first(1);
    pub(super) const SUM: Column = Column::first(2);
    pub(super) const MIN: Column = Column::first(3);
    pub(super) const MAX: Column = Column::first(4);

    // Columns of exponential histograms only.
    pub(super) const SCALE: Column = Column::first(7);
    pub(super) const ZERO_COUNT: Column = Column::first(8);
    pub(super) const ZERO_THRESHOLD: Column = Column::first(9);
    pub(super) const POSITIVE_OFFSET: Column = Column::first(10);
    pub(super) const POSITIVE_BUCKETS: Column = Column::first(11);
    pub(super) const NEGATIVE_OFFSET: Column = Column::first(12);
    pub(super) const NEGATIVE_BUCKETS: Column = Column::first(13);
}

/// Encodes the columns common to both histogram kinds. `totals` returns the count and the optional sum, min
/// and max.
fn encode_totals<T>(
    table: &mut TableWriter<'_>,
    [count, optional @ ..]: [Column; 4],
    histograms: &[T],
    totals: fn(&T) -> (u64, [Option<f64>; 3]),
) {
    table.column(count, |out, effort| {
        integers::encode_u64(out, effort, histograms.iter().map(|histogram| totals(histogram).0));
    });
    for (index, column) in optional.into_iter().enumerate() {
        table.column(column, |out, effort| {
            put_optional(out, effort, histograms, |histogram| totals(histogram).1[index]);
        });
    }
}

fn encode_histograms(table: &mut TableWriter<'_>, columns: &HistogramColumns, histograms: &[&Histogram]) {
    encode_totals(table, columns.totals, histograms, |histogram| {
        (histogram.count, [histogram.sum, histogram.min, histogram.max])
    });
    table.column(columns.buckets, |out, effort| {
        columns.order.encode(out, effort, histograms, |histogram| &histogram.bucket_counts);
    });
    let bounds: Vec<Vec<u8>> = histograms
        .iter()
        .map(|histogram| histogram.explicit_bounds.iter().flat_map(|bound| bound.to_le_bytes()).collect())
        .collect();
    let slices: Vec<&[u8]> = bounds.iter().map(Vec::as_slice).collect();
    let has_buckets =
        |histogram: &&Histogram| histogram.explicit_bounds.len() <= histogram.bucket_counts.len();
    table.column(columns.bounds, |out, effort| {
        if histograms.iter().all(has_buckets) {
            bytes::encode(out, effort, &slices)
        } else {
            bytes::encode_plain(out, effort, &slices)
        }
    });
}

fn decode_histograms(
    table: &mut Table<'_>,
    columns: &HistogramColumns,
    selection: &Selection,
    projection: PointProjection,
) -> Result<Histograms, FormatError> {
    let [count, sum, min, max] = columns.totals;
    let counts = table.read(count, selection, integers::decode_u64)?;
    let mut optional = |column, since| {
        if projection >= since { table.read(column, selection, read_optional) } else { Ok(Vec::new()) }
    };
    let sums = optional(sum, PointProjection::Sum)?;
    let mins = optional(min, PointProjection::Values)?;
    let maxs = optional(max, PointProjection::Values)?;
    let totals = Histograms { counts, sums, mins, maxs, ..Histograms::default() };
    if projection < PointProjection::Buckets {
        return Ok(totals);
    }
    let buckets =
        table.find(columns.buckets, selection, |reader, rows| columns.order.decode(reader, rows))?;
    let bucket_count = buckets.as_ref().map_or(0, |(_, counts)| counts.len());
    let bounds =
        table.find(columns.bounds, selection, |reader, rows| decode_bounds(reader, rows, bucket_count))?;
    let (lengths, bucket_counts) = buckets.unwrap_or_else(|| (vec![0; selection.len()], Vec::new()));
    let (bounds, bound_lists) = bounds.unwrap_or_else(|| (vec![0; selection.len()], vec![Arc::default()]));
    let mut end = 0;
    let layout = |(len, bounds): (usize, usize)| {
        end += len;
        BucketLayout { start: end - len, end, bounds }
    };
    let buckets: Vec<_> = lengths.into_iter().zip(bounds).map(layout).collect();
    if (buckets.len(), end) != (totals.counts.len(), bucket_counts.len()) {
        return Err(table.invalid());
    }
    Ok(Histograms { buckets, bucket_counts, bound_lists, ..totals })
}

/// An index per histogram into the distinct lists of bounds, and these lists.
type Bounds = (Vec<usize>, Vec<Arc<[f64]>>);

fn decode_bounds(
    reader: &mut Reader<'_>,
    selection: &Selection,
    buckets: usize,
) -> Result<Bounds, FormatError> {
    // Without a dictionary a byte is at most 255 after lz4, and so 32 bounds.
    let without_dictionary = reader.remaining().saturating_mul(32);
    let mut lists: Vec<Arc<[f64]>> = Vec::new();
    let indices = bytes::decode_with(reader, selection, |bytes| {
        let (bounds, rest) = bytes.as_chunks::<8>();
        if !rest.is_empty() {
            return Err(FormatError::Invalid { what: "histogram bounds" });
        }
        lists.push(bounds.iter().map(|bound| f64::from_le_bytes(*bound)).collect());
        Ok(lists.len() - 1)
    })?;
    let total = indices.iter().map(|index| lists[*index].len()).fold(0, usize::saturating_add);
    if total > buckets.saturating_add(without_dictionary) {
        return Err(reader.invalid());
    }
    Ok((indices, lists))
}

fn encode_exponential(table: &mut TableWriter<'_>, histograms: &[&ExponentialHistogram]) {
    encode_totals(table, NESTED.totals, histograms, |histogram| {
        (histogram.count, [histogram.sum, histogram.min, histogram.max])
    });
    table.column(histogram::SCALE, |out, effort| {
        put_numbers(out, effort, histograms, |histogram| histogram.scale)
    });
    table.column(histogram::ZERO_COUNT, |out, effort| {
        integers::encode_u64(out, effort, histograms.iter().map(|histogram| histogram.zero_count));
    });
    table.column(histogram::ZERO_THRESHOLD, |out, effort| {
        floats::encode(out, effort, histograms.iter().map(|histogram| histogram.zero_threshold));
    });
    table.column(histogram::POSITIVE_OFFSET, |out, effort| {
        put_numbers(out, effort, histograms, |histogram| histogram.positive.offset);
    });
    table.column(histogram::POSITIVE_BUCKETS, |out, effort| {
        BucketOrder::PointMajor
            .encode(out, effort, histograms, |histogram| &histogram.positive.bucket_counts);
    });
    table.column(histogram::NEGATIVE_OFFSET, |out, effort| {
        put_numbers(out, effort, histograms, |histogram| histogram.negative.offset);
    });
    table.column(histogram::NEGATIVE_BUCKETS, |out, effort| {
        BucketOrder::PointMajor
            .encode(out, effort, histograms, |histogram| &histogram.negative.bucket_counts);
    });
}

fn decode_exponential(
    mut table: Table<'_>,
    selection: &Selection,
) -> Result<Vec<ExponentialHistogram>, FormatError> {
    let mut counts = table.read(histogram::COUNT, selection, integers::decode_u64)?.into_iter();
    let mut sums = table.read(histogram::SUM, selection, read_optional)?.into_iter();
    let mut mins = table.read(histogram::MIN, selection, read_optional)?.into_iter();
    let mut maxs = table.read(histogram::MAX, selection, read_optional)?.into_iter();
    let mut scales = table.read(histogram::SCALE, selection, integers::decode_as)?.into_iter();
    let mut zero_counts = table.read(histogram::ZERO_COUNT, selection, integers::decode_u64)?.into_iter();
    let mut zero_thresholds = table.read(histogram::ZERO_THRESHOLD, selection, floats::decode)?.into_iter();
    let mut positive_offsets =
        table.read(histogram::POSITIVE_OFFSET, selection, integers::decode_as)?.into_iter();
    let mut positive = table.read(histogram::POSITIVE_BUCKETS, selection, read_buckets)?.into_iter();
    let mut negative_offsets =
        table.read(histogram::NEGATIVE_OFFSET, selection, integers::decode_as)?.into_iter();
    let mut negative = table.read(histogram::NEGATIVE_BUCKETS, selection, read_buckets)?.into_iter();
    collect(table.invalid(), selection.len(), || {
        Some(ExponentialHistogram {
            count: counts.next()?,
            sum: sums.next()?,
            min: mins.next()?,
            max: maxs.next()?,
            scale: scales.next()?,
            zero_count: zero_counts.next()?,
            zero_threshold: zero_thresholds.next()?,
            positive: ExponentialBuckets {
                offset: positive_offsets.next()?,
                bucket_counts: positive.next()?,
            },
            negative: ExponentialBuckets {
                offset: negative_offsets.next()?,
                bucket_counts: negative.next()?,
            },
        })
    })
}

/// Column ids of the summary table.
mod summary {
    use crate::column::Column;

    pub(super) const COUNT: Column = Column::first(1);
    pub(super) const SUM: Column = Column::first(2);
    /// The quantile count of each summary, followed by all quantile ranks, then all quantile values.
    pub(super) const QUANTILES: Column = Column::first(3);
}

fn encode_summaries(table: &mut TableWriter<'_>, summaries: &[&Summary]) {
    table.column(summary::COUNT, |out, effort| {
        integers::encode_u64(out, effort, summaries.iter().map(|summary| summary.count));
    });
    table.column(summary::SUM, |out, effort| {
        floats::encode(out, effort, summaries.iter().map(|summary| summary.sum));
    });
    table.column(summary::QUANTILES, |out, effort| {
        put_numbers(out, effort, summaries, |summary| summary.quantiles.len() as i64);
        let quantiles = || summaries.iter().flat_map(|summary| &summary.quantiles);
        floats::encode(out, effort, quantiles().map(|quantile| quantile.quantile));
        floats::encode(out, effort, quantiles().map(|quantile| quantile.value));
    });
}

fn decode_summaries(mut table: Table<'_>, selection: &Selection) -> Result<Vec<Summary>, FormatError> {
    let mut counts = table.read(summary::COUNT, selection, integers::decode_u64)?.into_iter();
    let mut sums = table.read(summary::SUM, selection, floats::decode)?.into_iter();
    let mut quantiles = table.read(summary::QUANTILES, selection, read_quantiles)?.into_iter();
    collect(table.invalid(), selection.len(), || {
        Some(Summary { count: counts.next()?, sum: sums.next()?, quantiles: quantiles.next()? })
    })
}

fn read_quantiles(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<Vec<Quantile>>, FormatError> {
    let (lengths, items) = integers::decode_counts(reader, selection)?;
    let quantiles = floats::decode(reader, &items)?.into_iter();
    let values = floats::decode(reader, &items)?.into_iter();
    let quantiles = quantiles.zip(values).map(|(quantile, value)| Quantile { quantile, value }).collect();
    Ok(lists(reader.invalid(), lengths, quantiles)?.collect())
}

/// Appends a nullable float column: a presence flag per item (integers), then the present values (floats).
fn put_optional<T>(out: &mut Vec<u8>, effort: Effort, items: &[T], number: impl Fn(&T) -> Option<f64>) {
    put_numbers(out, effort, items, |item| number(item).is_some());
    floats::encode(out, effort, items.iter().filter_map(number));
}

fn read_optional(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<Option<f64>>, FormatError> {
    let present: Vec<u8> = integers::decode_as(reader, &Selection::all(selection.count()))?;
    if present.iter().fold(0, |bits, flag| bits | flag) > 1 {
        return Err(reader.invalid());
    }
    let mut numbers = floats::decode(reader, &selection.nested_equal(&present, 1))?.into_iter();
    if numbers.len() == selection.len() {
        return Ok(numbers.map(Some).collect());
    }
    let present = selection.take(present).into_iter();
    Ok(present.map(|present| if present == 1 { numbers.next() } else { None }).collect())
}

fn read_buckets(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<Vec<u64>>, FormatError> {
    let (lengths, counts) = BucketOrder::PointMajor.decode(reader, selection)?;
    Ok(lists(reader.invalid(), lengths, counts)?.collect())
}
