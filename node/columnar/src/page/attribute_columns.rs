//! The attributes of a batch as vectors.

use super::attribute_table::{self, AttributeTable};
use super::{ColumnBatch, Projection, attributes_of};
use crate::attributes::{AttributeColumn, StoredColumn};
use crate::column::{FormatError, Vector};
use crate::model::{AnyValue, Attributes, leads_to};

impl<'a> ColumnBatch<'a> {
    fn may_have(&self, of_events: bool, matches: impl Fn(&str) -> bool) -> bool {
        let keys = self.page().summary.and_then(|summary| summary.attributes(of_events));
        keys.is_none_or(|mut keys| keys.any(|key| matches(&key.key)))
    }

    /// Returns false if no span event in the page has a [field](Attributes::field) at `path`.
    pub fn may_have_event_attribute(&self, path: &str) -> bool {
        self.may_have(true, |key| leads_to(key, path))
    }

    /// Returns the page's attribute columns whose path satisfies `matches`. A map can be a group of columns in one page, and
    /// a single value in another.
    pub fn attribute_columns(
        &self,
        matches: impl Fn(&str) -> bool,
    ) -> Result<Vec<AttributeColumn>, FormatError> {
        if !self.may_have(false, &matches) {
            return Ok(Vec::new());
        }
        Ok(self.attribute_table()?.columns(matches))
    }

    /// Returns each row's value in any of `columns`, which are from this page. Returns `None` if one is a group, or if some
    /// row of the page has several values in them.
    pub fn attribute_values(&self, columns: &[AttributeColumn]) -> Result<Option<Vector>, FormatError> {
        if self.is_empty() || columns.is_empty() {
            return Ok(Some(Vector::nulls(self.len())));
        }
        let table = self.attribute_table()?;
        StoredColumn::coalesce(table.open(self.page(), columns)?, table.shapes(), self.positions())
    }

    /// Sets the element of `found` for each row whose value in `column` passes a test. `test` receives only the values that
    /// exist, and returns a result for each, or nothing if none passes. Returns false without searching if
    /// [`ColumnBatch::attribute_values`] would return `None`.
    pub fn search_attribute(
        &self,
        column: &AttributeColumn,
        test: impl Fn(&Vector) -> Vec<bool>,
        found: &mut [bool],
    ) -> Result<bool, FormatError> {
        let table = self.attribute_table()?;
        let stored = table.open(self.page(), std::slice::from_ref(column))?;
        StoredColumn::search(stored, table.shapes(), self.positions(), test, found)
    }

    /// Returns the top-level attribute keys that occur in the selected rows. A key may be repeated.
    pub fn attribute_keys(&self) -> Result<Vec<&'a str>, FormatError> {
        match self.attribute_table()? {
            AttributeTable::Tree(table) => Ok(table.layout.keys_of(self.positions())),
            AttributeTable::Fields(table) => self.page().table(|page| table.keys_of(page, self.positions())),
        }
    }

    fn top_level_columns(&self, key: &str) -> Result<Vec<AttributeColumn>, FormatError> {
        let mut columns = self.attribute_columns(|path| path == key)?;
        columns.retain(|column| !column.is_nested());
        Ok(columns)
    }

    /// Returns whether some row of the page has the attribute `key` more than once.
    pub fn repeats_attribute(&self, key: &str) -> Result<bool, FormatError> {
        let columns = self.top_level_columns(key)?;
        Ok(!columns.is_empty() && StoredColumn::repeat(&self.attribute_table()?.open(self.page(), &columns)?))
    }

    /// Returns [`Attributes::get`] of each row.
    pub fn attribute(&self, key: &str) -> Result<Vector, FormatError> {
        if self.is_empty() {
            return Ok(Vector::default());
        }
        match self.attribute_values(&self.top_level_columns(key)?)? {
            Some(values) => Ok(values),
            None => self.map_attributes(&|other| other == key, |attributes| attributes.get(key).cloned()),
        }
    }

    /// Returns [`Attributes::field`] of each row.
    pub fn attribute_at(&self, path: &str) -> Result<Vector, FormatError> {
        if self.is_empty() {
            return Ok(Vector::default());
        }
        let is_on_path = |prefix: &str| leads_to(prefix, path);
        let (exact, enclosing): (Vec<_>, Vec<_>) =
            self.attribute_columns(is_on_path)?.into_iter().partition(|column| *column.path == *path);
        if !enclosing.iter().any(|column| column.is_map() || column.is_array())
            && let Some(values) = self.attribute_values(&exact)?
        {
            return Ok(values);
        }
        self.map_attributes(&is_on_path, |attributes| Some(attributes.field(path)?.into_owned()))
    }

    /// Same as [`ColumnBatch::attribute_at`], for each of `paths` that the page may have.
    pub fn attributes_at<'p>(&self, paths: &[&'p str]) -> Result<Vec<(&'p str, Vector)>, FormatError> {
        let columns = self.attribute_columns(|key| paths.iter().any(|path| leads_to(key, path)))?;
        let may_have = |path: &&str| {
            columns.iter().any(|column| {
                *column.path == **path
                    || (column.is_map() || column.is_array()) && leads_to(&column.path, path)
            })
        };
        paths.iter().copied().filter(may_have).map(|path| Ok((path, self.attribute_at(path)?))).collect()
    }

    /// Materializes the attributes whose keys satisfy `is_needed`, and takes a value from those of each row.
    fn map_attributes(
        &self,
        is_needed: &dyn Fn(&str) -> bool,
        value: impl Fn(&Attributes) -> Option<AnyValue>,
    ) -> Result<Vector, FormatError> {
        let Some(column) = attributes_of(self.page().signal) else { return Ok(Vector::nulls(self.len())) };
        let projection = Projection { attributes: Some(is_needed), ..Projection::ALL };
        let selection = self.positions().selection();
        let rows =
            self.page().table(|page| attribute_table::decode(page, column, &selection, &projection))?;
        Ok(Vector::from_values(rows.iter().map(value)))
    }
}
