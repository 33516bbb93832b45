//! The columns of native histograms. Lists are transposed, because consecutive samples of a series usually have the same
//! bucket indexes and bounds, and similar counts.

use super::buckets::BucketOrder::BucketMajor;
use super::buckets::ListItem;
use super::{lists, put_numbers};
use crate::column::{Column, Effort, FormatError, Reader, Selection, Table, TableWriter, floats, integers};
use crate::entities::collect;
use crate::model::{ResetHint, SparseHistogram};

const SCHEMA: Column = Column::first(1);
const RESET_HINT: Column = Column::first(2);
const COUNT: Column = Column::first(3);
const SUM: Column = Column::first(4);
const ZERO_THRESHOLD: Column = Column::first(5);
const ZERO_COUNT: Column = Column::first(6);
const POSITIVE: Column = Column::first(7);
const NEGATIVE: Column = Column::first(8);
const CUSTOM_BOUNDS: Column = Column::first(9);

pub(super) fn encode(table: &mut TableWriter<'_>, rows: &[&SparseHistogram]) {
    table.column(SCHEMA, |out, effort| put_numbers(out, effort, rows, |row| row.schema));
    table.column(RESET_HINT, |out, effort| put_numbers(out, effort, rows, |row| row.reset_hint as u8));
    let mut put_floats = |column, field: fn(&SparseHistogram) -> f64| {
        table.column(column, |out, effort| floats::encode(out, effort, rows.iter().copied().map(field)));
    };
    put_floats(COUNT, |row| row.count);
    put_floats(SUM, |row| row.sum);
    put_floats(ZERO_THRESHOLD, |row| row.zero_threshold);
    put_floats(ZERO_COUNT, |row| row.zero_count);
    table.column(POSITIVE, |out, effort| BucketMajor.encode(out, effort, rows, |row| &row.positive[..]));
    table.column(NEGATIVE, |out, effort| BucketMajor.encode(out, effort, rows, |row| &row.negative[..]));
    table.column(CUSTOM_BOUNDS, |out, effort| {
        BucketMajor.encode(out, effort, rows, |row| &row.custom_bounds[..])
    });
}

pub(super) fn decode(mut table: Table<'_>, rows: &Selection) -> Result<Vec<SparseHistogram>, FormatError> {
    let mut schemas = table.read(SCHEMA, rows, integers::decode_as)?.into_iter();
    let mut reset_hints = table.read(RESET_HINT, rows, integers::decode_u64)?.into_iter();
    let mut counts = table.read(COUNT, rows, floats::decode)?.into_iter();
    let mut sums = table.read(SUM, rows, floats::decode)?.into_iter();
    let mut zero_thresholds = table.read(ZERO_THRESHOLD, rows, floats::decode)?.into_iter();
    let mut zero_counts = table.read(ZERO_COUNT, rows, floats::decode)?.into_iter();
    let mut positive = table.read(POSITIVE, rows, read_lists)?.into_iter();
    let mut negative = table.read(NEGATIVE, rows, read_lists)?.into_iter();
    let mut custom_bounds = table.read(CUSTOM_BOUNDS, rows, read_lists)?.into_iter();
    collect(table.invalid(), rows.len(), || {
        Some(SparseHistogram {
            schema: schemas.next()?,
            reset_hint: ResetHint::from_code(reset_hints.next()?)?,
            count: counts.next()?,
            sum: sums.next()?,
            zero_threshold: zero_thresholds.next()?,
            zero_count: zero_counts.next()?,
            positive: positive.next()?,
            negative: negative.next()?,
            custom_bounds: custom_bounds.next()?,
        })
    })
}

fn read_lists<I: ListItem>(reader: &mut Reader<'_>, rows: &Selection) -> Result<Vec<Vec<I>>, FormatError> {
    let (lengths, items) = BucketMajor.decode(reader, rows)?;
    Ok(lists(reader.invalid(), lengths, items)?.collect())
}

impl ListItem for f64 {
    fn encode(out: &mut Vec<u8>, effort: Effort, bounds: impl Iterator<Item = Self> + Clone) {
        floats::encode(out, effort, bounds);
    }

    fn decode(reader: &mut Reader<'_>, items: &Selection) -> Result<Vec<Self>, FormatError> {
        floats::decode(reader, items)
    }
}

/// Sparse buckets: all indexes, then all counts.
impl ListItem for (i32, f64) {
    fn encode(out: &mut Vec<u8>, effort: Effort, buckets: impl Iterator<Item = Self> + Clone) {
        integers::encode(out, effort, buckets.clone().map(|(index, _)| i64::from(index)));
        floats::encode(out, effort, buckets.map(|(_, count)| count));
    }

    fn decode(reader: &mut Reader<'_>, items: &Selection) -> Result<Vec<Self>, FormatError> {
        let indexes: Vec<i32> = integers::decode_as(reader, items)?;
        Ok(indexes.into_iter().zip(floats::decode(reader, items)?).collect())
    }
}
