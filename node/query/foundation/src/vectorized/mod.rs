//! Operators on column batches that LogQL and TraceQL share (`docs/design/storage.md`).
//!
//! An aggregation maps each row to a group ([`Groups`]) and a time bucket ([`TimeBuckets`]), and updates the
//! accumulator of that pair ([`Grid`]). Its memory depends on the size of the result, not on the row count. The
//! front merges the [`partials`] of all storage nodes one group at a time.

mod buckets;
mod counting_sort;
mod grid;
mod groups;
pub mod partials;
mod ranking;

use oteld_columnar::scan::{
    ColumnBatch, Flow, FormatError, ScanError, ScanRequest, TextVectorBuilder, Vector,
};

use crate::{LeafContext, QueryError};
pub use buckets::TimeBuckets;
pub use counting_sort::{SortedById, counting_sort};
pub use grid::{Grid, Statistics};
pub use groups::{Distinct, GroupKey, Groups, TERMINATOR, compare_keys, key_fields};
pub use ranking::{RankedSample, Ranking};

/// Reading a column takes time for every row, even if few have a value. An operator that needs more columns than this
/// processes rows instead.
pub const SCANNED_COLUMNS_MAX: usize = 512;

/// An error in processing a batch. Storage errors return through the scan, which adds the file name.
#[derive(Debug)]
pub enum BatchError {
    Scan(ScanError),
    Query(QueryError),
}

impl From<FormatError> for BatchError {
    fn from(error: FormatError) -> Self {
        BatchError::Scan(error.into())
    }
}

impl From<ScanError> for BatchError {
    fn from(error: ScanError) -> Self {
        BatchError::Scan(error)
    }
}

impl From<QueryError> for BatchError {
    fn from(error: QueryError) -> Self {
        BatchError::Query(error)
    }
}

/// Runs a scan with a visitor that can fail the query.
pub fn scan(
    context: &LeafContext<'_>,
    request: &ScanRequest<'_>,
    visit: &mut dyn FnMut(ColumnBatch<'_>) -> Result<Flow, BatchError>,
) -> Result<(), QueryError> {
    let mut result = Ok(());
    context.scan.scan(request, context.budget, &mut |batch| match visit(batch) {
        Ok(flow) => Ok(flow),
        Err(BatchError::Scan(error)) => Err(error),
        Err(BatchError::Query(error)) => {
            result = Err(error);
            Ok(Flow::Stop)
        }
    })?;
    result
}

/// One group, bucket or cell id per row.
#[derive(Debug)]
pub enum Ids {
    Constant { id: u32, len: usize },
    PerRow(Vec<u32>),
}

impl Ids {
    pub fn into_vec(self) -> Vec<u32> {
        match self {
            Ids::Constant { id, len } => vec![id; len],
            Ids::PerRow(ids) => ids,
        }
    }
}

/// Builds a vector with one row per item.
pub fn text_vector<T: AsRef<str>>(texts: impl ExactSizeIterator<Item = Option<T>>) -> Vector {
    let mut builder = TextVectorBuilder::new(texts.len());
    for (row, text) in texts.enumerate() {
        text.into_iter().for_each(|text| builder.set(row, text.as_ref()));
    }
    builder.finish()
}

/// Formats trace or span ids as lowercase hexadecimal. If `is_optional`, an id of zeros is null.
pub fn hex_vector<const N: usize>(ids: &[[u8; N]], is_optional: bool) -> Vector {
    let mut builder = TextVectorBuilder::new(ids.len());
    for (row, id) in ids.iter().enumerate().filter(|(_, id)| !is_optional || **id != [0; N]) {
        let digits =
            id.map(|byte| [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]));
        builder.set(row, str::from_utf8(digits.as_flattened()).expect("digits are ASCII"));
    }
    builder.finish()
}

/// Combines `other` into `mask`, row by row.
#[inline]
pub fn combine(mask: &mut [bool], other: &[bool], op: impl Fn(bool, bool) -> bool) {
    mask.iter_mut().zip(other).for_each(|(row, other)| *row = op(*row, *other));
}
