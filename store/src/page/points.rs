//! Encoding of point values: a column of value kinds, and separate columns for each kind.

use std::sync::Arc;

use super::scalar_samples::Number;
use super::{lists, put_numbers};
use crate::column::{
    Column, Effort, FormatError, Reader, Selection, Table, TableWriter, bytes, floats, integers,
};
use crate::entities::collect;
use crate::model::{ExponentialBuckets, ExponentialHistogram, Histogram, PointValue, Quantile, Summary};

/// Kind of a value: 0 none, 1 integer, 2 double, 3 histogram, 4 exponential histogram, 5 summary.
const KIND: Column = Column::first(1);
const INTEGERS: Column = Column::first(2);
const DOUBLES: Column = Column::first(3);
const HISTOGRAMS: Column = Column::first(4);
const EXPONENTIAL_HISTOGRAMS: Column = Column::first(5);
const SUMMARIES: Column = Column::first(6);

pub(super) fn encode<'a>(table: &mut TableWriter<'_>, values: impl Iterator<Item = &'a PointValue> + Clone) {
    let kind = |value: &PointValue| match value {
        PointValue::None => 0,
        PointValue::Int(_) => 1,
        PointValue::Double(_) => 2,
        PointValue::Histogram(_) => 3,
        PointValue::ExponentialHistogram(_) => 4,
        PointValue::Summary(_) => 5,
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
    let (mut histograms, mut exponential, mut summaries) = (Vec::new(), Vec::new(), Vec::new());
    for value in values {
        match value {
            PointValue::Histogram(value) => histograms.push(&**value),
            PointValue::ExponentialHistogram(value) => exponential.push(&**value),
            PointValue::Summary(value) => summaries.push(&**value),
            PointValue::None | PointValue::Int(_) | PointValue::Double(_) => {}
        }
    }
    table.table(HISTOGRAMS, histograms.len(), |table| encode_histograms(table, &histograms));
    table.table(EXPONENTIAL_HISTOGRAMS, exponential.len(), |table| encode_exponential(table, &exponential));
    table.table(SUMMARIES, summaries.len(), |table| encode_summaries(table, &summaries));
}

/// Decodes the selected values. Explicit-bucket histograms may lack their buckets unless `with_buckets` is set.
pub(super) fn decode(
    mut table: Table<'_, '_>,
    selection: &Selection,
    with_buckets: bool,
) -> Result<Vec<PointValue>, FormatError> {
    let all = Selection::all(selection.count());
    let kinds: Vec<u8> = table.read(KIND, &all, integers::decode_as)?;
    if kinds.iter().any(|kind| *kind > 5) {
        return Err(table.invalid());
    }
    let of_kind = |kind: u8| selection.nested_equal(&kinds, kind);
    let mut ints = table.read(INTEGERS, &of_kind(1), integers::decode)?.into_iter();
    let doubles = table.read(DOUBLES, &of_kind(2), floats::decode)?;
    if doubles.len() == selection.count() {
        return Ok(doubles.into_iter().map(PointValue::Double).collect());
    }
    let mut doubles = doubles.into_iter();
    let (histograms, exponential, summaries) = (of_kind(3), of_kind(4), of_kind(5));
    let mut histograms = table
        .table(HISTOGRAMS, histograms.count(), |mut table| {
            if !with_buckets {
                table.exclude(&[histogram::BUCKETS, histogram::BOUNDS]);
            }
            decode_histograms(table, &histograms)
        })?
        .into_iter();
    let mut exponential = table
        .table(EXPONENTIAL_HISTOGRAMS, exponential.count(), |table| decode_exponential(table, &exponential))?
        .into_iter();
    let mut summaries =
        table.table(SUMMARIES, summaries.count(), |table| decode_summaries(table, &summaries))?.into_iter();
    let mut kinds = selection.take(kinds).into_iter();
    collect(table.invalid(), selection.len(), || {
        Some(match kinds.next()? {
            0 => PointValue::None,
            1 => PointValue::Int(ints.next()?),
            2 => PointValue::Double(doubles.next()?),
            3 => PointValue::Histogram(Box::new(histograms.next()?)),
            4 => PointValue::ExponentialHistogram(Box::new(exponential.next()?)),
            _ => PointValue::Summary(Box::new(summaries.next()?)),
        })
    })
}

/// Same as [`decode`], but for gauge and sum values only. Fails on histograms and summaries.
pub(super) fn decode_scalars(
    mut table: Table<'_, '_>,
    selection: &Selection,
) -> Result<Vec<Number>, FormatError> {
    let kinds: Vec<u8> = table.read(KIND, &Selection::all(selection.count()), integers::decode_as)?;
    let ints = table.read(INTEGERS, &selection.nested_equal(&kinds, 1), integers::decode)?;
    if ints.len() == selection.len() {
        return Ok(ints.into_iter().map(Number::Int).collect());
    }
    let doubles = table.read(DOUBLES, &selection.nested_equal(&kinds, 2), floats::decode)?;
    if doubles.len() == selection.len() {
        return Ok(doubles.into_iter().map(Number::Double).collect());
    }
    let (mut ints, mut doubles, mut kinds) =
        (ints.into_iter(), doubles.into_iter(), selection.take(kinds).into_iter());
    collect(table.invalid(), selection.len(), || {
        Some(match kinds.next()? {
            0 => Number::None,
            1 => Number::Int(ints.next()?),
            2 => Number::Double(doubles.next()?),
            _ => return None,
        })
    })
}

/// Column ids of the explicit-bucket and exponential histogram tables.
mod histogram {
    use crate::column::Column;

    pub(super) const COUNT: Column = Column::first(1);
    pub(super) const SUM: Column = Column::first(2);
    pub(super) const MIN: Column = Column::first(3);
    pub(super) const MAX: Column = Column::first(4);
    pub(super) const BUCKETS: Column = Column::first(5);
    /// Column of histogram bucket bounds, eight bytes each.
    ///
    /// To limit memory, the decoder rejects a dictionary that expands to far more bounds than buckets. The
    /// encoder therefore uses no dictionary if any histogram has more bounds than buckets.
    pub(super) const BOUNDS: Column = Column::first(6);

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
    histograms: &[T],
    totals: fn(&T) -> (u64, [Option<f64>; 3]),
) {
    table.column(histogram::COUNT, |out, effort| {
        integers::encode_u64(out, effort, histograms.iter().map(|histogram| totals(histogram).0));
    });
    for (index, column) in [histogram::SUM, histogram::MIN, histogram::MAX].into_iter().enumerate() {
        table.column(column, |out, effort| {
            put_optional(out, effort, histograms, |histogram| totals(histogram).1[index]);
        });
    }
}

fn encode_histograms(table: &mut TableWriter<'_>, histograms: &[&Histogram]) {
    encode_totals(table, histograms, |histogram| {
        (histogram.count, [histogram.sum, histogram.min, histogram.max])
    });
    table.column(histogram::BUCKETS, |out, effort| {
        put_buckets(out, effort, histograms, |histogram| &histogram.bucket_counts);
    });
    let bounds: Vec<Vec<u8>> = histograms
        .iter()
        .map(|histogram| histogram.explicit_bounds.iter().flat_map(|bound| bound.to_le_bytes()).collect())
        .collect();
    let slices: Vec<&[u8]> = bounds.iter().map(Vec::as_slice).collect();
    let has_buckets =
        |histogram: &&Histogram| histogram.explicit_bounds.len() <= histogram.bucket_counts.len();
    table.column(histogram::BOUNDS, |out, effort| match histograms.iter().all(has_buckets) {
        true => bytes::encode(out, effort, &slices),
        false => bytes::encode_plain(out, effort, &slices),
    });
}

fn decode_histograms(mut table: Table<'_, '_>, selection: &Selection) -> Result<Vec<Histogram>, FormatError> {
    let mut counts = table.read(histogram::COUNT, selection, integers::decode_u64)?.into_iter();
    let mut sums = table.read(histogram::SUM, selection, read_optional)?.into_iter();
    let mut mins = table.read(histogram::MIN, selection, read_optional)?.into_iter();
    let mut maxs = table.read(histogram::MAX, selection, read_optional)?.into_iter();
    let buckets = table.read(histogram::BUCKETS, selection, read_buckets)?;
    let bounds = table
        .read(histogram::BOUNDS, selection, |reader, selection| decode_bounds(reader, selection, &buckets))?;
    let (mut buckets, mut bounds) = (buckets.into_iter(), bounds.into_iter());
    collect(table.invalid(), selection.len(), || {
        Some(Histogram {
            count: counts.next()?,
            sum: sums.next()?,
            min: mins.next()?,
            max: maxs.next()?,
            bucket_counts: buckets.next()?,
            explicit_bounds: bounds.next()?.to_vec(),
        })
    })
}

fn decode_bounds(
    reader: &mut Reader<'_>,
    selection: &Selection,
    buckets: &[Vec<u64>],
) -> Result<Vec<Arc<[f64]>>, FormatError> {
    // Without a dictionary a byte is at most 255 after lz4, and so 32 bounds.
    let without_dictionary = reader.remaining().saturating_mul(32);
    let bounds: Vec<Arc<[f64]>> = bytes::decode_with(reader, selection, |bytes| {
        let (bounds, rest) = bytes.as_chunks::<8>();
        if !rest.is_empty() {
            return Err(FormatError::Invalid { what: "histogram bounds" });
        }
        Ok(bounds.iter().map(|bound| f64::from_le_bytes(*bound)).collect())
    })?;
    let total = |lengths: &mut dyn Iterator<Item = usize>| lengths.fold(0, usize::saturating_add);
    let buckets = total(&mut buckets.iter().map(Vec::len));
    if total(&mut bounds.iter().map(|bounds| bounds.len())) > buckets.saturating_add(without_dictionary) {
        return Err(reader.invalid());
    }
    Ok(bounds)
}

fn encode_exponential(table: &mut TableWriter<'_>, histograms: &[&ExponentialHistogram]) {
    encode_totals(table, histograms, |histogram| {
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
        put_buckets(out, effort, histograms, |histogram| &histogram.positive.bucket_counts);
    });
    table.column(histogram::NEGATIVE_OFFSET, |out, effort| {
        put_numbers(out, effort, histograms, |histogram| histogram.negative.offset);
    });
    table.column(histogram::NEGATIVE_BUCKETS, |out, effort| {
        put_buckets(out, effort, histograms, |histogram| &histogram.negative.bucket_counts);
    });
}

fn decode_exponential(
    mut table: Table<'_, '_>,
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

fn decode_summaries(mut table: Table<'_, '_>, selection: &Selection) -> Result<Vec<Summary>, FormatError> {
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
    let present = integers::decode_indices(reader, &Selection::all(selection.count()), 2)?;
    let mut numbers = floats::decode(reader, &selection.nested(present.iter().copied()))?.into_iter();
    let present = selection.take(present).into_iter();
    Ok(present.map(|present| if present == 1 { numbers.next() } else { None }).collect())
}

/// Appends bucket lists: the length of each list (integers), then all bucket counts (integers).
fn put_buckets<T>(out: &mut Vec<u8>, effort: Effort, items: &[T], buckets: impl Fn(&T) -> &Vec<u64>) {
    put_numbers(out, effort, items, |item| buckets(item).len() as i64);
    integers::encode_u64(out, effort, items.iter().flat_map(buckets).copied());
}

fn read_buckets(reader: &mut Reader<'_>, selection: &Selection) -> Result<Vec<Vec<u64>>, FormatError> {
    let (lengths, items) = integers::decode_counts(reader, selection)?;
    let counts = integers::decode_u64(reader, &items)?;
    Ok(lists(reader.invalid(), lengths, counts)?.collect())
}
