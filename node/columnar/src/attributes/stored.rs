//! Single columns of an attribute table or a field table, as queries read them.

use std::sync::Arc;

use super::fields::GROUP;
use crate::column::gather::{self, Positions, SparsePositions};
use crate::column::{FormatError, Reader, Vector, is_constant, values};

/// The values of one path and type in a page.
#[derive(Clone, Debug)]
pub struct AttributeColumn {
    /// The key, after those of the enclosing groups, joined by dots.
    pub path: Arc<str>,
    pub(crate) index: usize,
    pub(crate) code: u8,
    pub(crate) is_nested: bool,
}

impl AttributeColumn {
    /// Returns whether the column is a member of a group.
    pub fn is_nested(&self) -> bool {
        self.is_nested
    }

    /// Returns whether the column stands for maps whose members have columns of their own. It has no values.
    pub fn is_group(&self) -> bool {
        self.code == GROUP
    }

    /// Returns whether the column's values are whole maps.
    pub fn is_map(&self) -> bool {
        self.code == values::MAP
    }

    pub fn is_array(&self) -> bool {
        self.code == values::ARRAY
    }

    pub fn is_numeric(&self) -> bool {
        self.code == values::INT || self.code == values::DOUBLE
    }

    /// Returns whether the column's values were sent with nothing set.
    pub fn is_unset(&self) -> bool {
        self.code == values::EMPTY
    }
}

/// A column whose values are ready to be decoded.
pub(crate) struct StoredColumn<'a> {
    pub(crate) code: u8,
    /// The number of values in a row of each shape.
    pub(crate) counts: Vec<u32>,
    pub(crate) values: Reader<'a>,
}

impl StoredColumn<'_> {
    /// Returns whether some shape has several values in `columns` together.
    pub(crate) fn repeat(columns: &[Self]) -> bool {
        let Some((first, others)) = columns.split_first() else { return false };
        if others.is_empty() {
            return first.counts.iter().fold(0, |bits, count| bits | count) > 1;
        }
        let mut totals = first.counts.clone();
        for column in others {
            totals
                .iter_mut()
                .zip(&column.counts)
                .for_each(|(total, count)| *total = total.saturating_add(*count));
        }
        totals.iter().any(|total| *total > 1)
    }

    /// Returns each chosen row's value in any of `columns`, given the shape of every row. Returns `None` if one is a group, or
    /// if they [repeat](StoredColumn::repeat).
    pub(crate) fn coalesce(
        columns: Vec<Self>,
        shapes: &[u32],
        at: Positions<'_>,
    ) -> Result<Option<Vector>, FormatError> {
        if columns.iter().any(|column| column.code == GROUP) || StoredColumn::repeat(&columns) {
            return Ok(None);
        }
        let mut result = Vector::nulls(at.rows.len());
        for column in columns {
            result = result.coalesce(column.vector(shapes, at)?);
        }
        Ok(Some(result))
    }

    /// Sets the element of `found` for each chosen row whose value in `columns` passes a test. `test` receives only the values
    /// that exist, and returns a result for each, or nothing if none passes. Returns false without searching if
    /// [`StoredColumn::coalesce`] would return `None`.
    pub(crate) fn search(
        columns: Vec<Self>,
        shapes: &[u32],
        at: Positions<'_>,
        test: impl Fn(&Vector) -> Vec<bool>,
        found: &mut [bool],
    ) -> Result<bool, FormatError> {
        if columns.iter().any(|column| column.code == GROUP) || StoredColumn::repeat(&columns) {
            return Ok(false);
        }
        for column in columns {
            let (values, is_present) = column.present_values(shapes, at)?;
            let results = test(&values);
            if results.contains(&true) {
                let rows = found.iter_mut().enumerate();
                let present = rows.filter(|(row, _)| is_present.as_ref().is_none_or(|mask| mask[*row]));
                present.zip(results).for_each(|((_, is_found), passes)| *is_found |= passes);
            }
        }
        Ok(true)
    }

    fn vector(self, shapes: &[u32], at: Positions<'_>) -> Result<Vector, FormatError> {
        Ok(match self.present_values(shapes, at)? {
            (values, Some(is_present)) => values.scatter(&is_present),
            (values, None) => values,
        })
    }

    /// Returns the values of the chosen rows that have one, and which rows these are unless all do.
    fn present_values(
        mut self,
        shapes: &[u32],
        at: Positions<'_>,
    ) -> Result<(Vector, Option<Vec<bool>>), FormatError> {
        let has_value = |shape: &u32| self.counts[*shape as usize] > 0;
        if !self.counts.contains(&0) || shapes.first().is_some_and(has_value) && is_constant(shapes) {
            return Ok((gather::vector(&mut self.values, self.code, at)?, None));
        }
        let sparse = SparsePositions::of_optional(at, shapes, has_value);
        Ok((gather::vector(&mut self.values, self.code, sparse.positions())?, Some(sparse.is_present)))
    }
}
