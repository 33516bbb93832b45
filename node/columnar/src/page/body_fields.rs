//! The fields of log bodies, as queries read them. Maps, JSON lines and logfmt lines have the same interface.

use std::rc::Rc;

use super::ColumnBatch;
use super::attribute_table::open_fields;
use super::structured_lines::spelling;
use crate::attributes::{AttributeColumn, Blocks, FieldTable, GROUP, StoredColumn};
use crate::column::{FormatError, Scalar, Vector, values};
use crate::model::{AnyValue, Attributes, value_text};

/// The form in which a body with fields was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFormat {
    /// A map. Its line is JSON.
    Map,
    Json,
    Logfmt,
}

/// The bodies of one format among the selected rows of a batch, as far as the page stores them as columns.
pub struct BodyFields<'b, 'a> {
    batch: &'b ColumnBatch<'a>,
    table: Rc<FieldTable>,
    format: BodyFormat,
    /// The group that has the top-level members.
    root: AttributeColumn,
}

impl<'a> ColumnBatch<'a> {
    /// Returns false if the batch has no rows or no [`ColumnBatch::body_fields`]. It reads no column.
    pub fn has_body_fields(&self) -> Result<bool, FormatError> {
        let layouts = [Blocks::BODIES, Blocks::LINES].map(|blocks| blocks.column(0));
        Ok(!self.is_empty()
            && self.page().table(|page| Ok(layouts.into_iter().any(|layout| page.has(layout))))?)
    }

    /// Returns the bodies that the page stores as columns, once for each format that it has.
    ///
    /// # Errors
    /// Fails if the page cannot be read or is corrupt, as do the methods of the result.
    pub fn body_fields(&self) -> Result<Vec<BodyFields<'_, 'a>>, FormatError> {
        let rows = self.page().rows.count();
        let read = |blocks| self.page().table(|page| Ok(FieldTable::read(page, blocks, rows)?.map(Rc::new)));
        let maps = read(Blocks::BODIES)?;
        let lines = read(Blocks::LINES)?;
        let open = |(format, table, root_key): (BodyFormat, &Option<Rc<FieldTable>>, &str)| {
            let table = table.clone()?;
            Some(BodyFields { batch: self, root: table.root(root_key)?, table, format })
        };
        let formats = [
            (BodyFormat::Map, &maps, ""),
            (BodyFormat::Json, &lines, spelling::JSON_ROOT),
            (BodyFormat::Logfmt, &lines, spelling::LOGFMT_ROOT),
        ];
        Ok(formats.into_iter().filter_map(open).collect())
    }
}

impl BodyFields<'_, '_> {
    pub fn format(&self) -> BodyFormat {
        self.format
    }

    /// Returns whether each row has such a body.
    pub fn rows(&self) -> Result<Vec<bool>, FormatError> {
        self.have_any(std::slice::from_ref(&self.root))
    }

    /// Returns whether each row has a value or group in any of `columns`.
    pub fn have_any(&self, columns: &[AttributeColumn]) -> Result<Vec<bool>, FormatError> {
        let mut mask = vec![false; self.batch.len()];
        for column in columns {
            let counts = self.batch.page().table(|page| self.table.open(page, column.index))?.counts;
            for (has_any, row) in mask.iter_mut().zip(self.batch.rows.iter()) {
                *has_any |= counts[self.table.shapes[*row as usize] as usize] > 0;
            }
        }
        Ok(mask)
    }

    /// Returns the columns whose path within the body satisfies `matches`. A path has only names, so several columns have the
    /// same one if lines differ in their quotes or white space.
    pub fn columns(&self, matches: impl Fn(&str) -> bool) -> Vec<AttributeColumn> {
        let mut found = Vec::new();
        // The paths of the groups, and then that of the current column.
        let mut paths = String::new();
        let mut path_of_group = vec![None; self.table.column_count()];
        path_of_group[self.root.index] = Some(0..0);
        for index in self.root.index + 1..self.table.column_count() {
            let Some(prefix) = self.table.group(index).and_then(|group| path_of_group[group].clone()) else {
                continue;
            };
            let Some(name) = self.name(index) else { continue };
            let start = paths.len();
            paths.extend_from_within(prefix);
            paths.push_str(name);
            let code = self.logical_type(index);
            if matches(&paths[start..]) {
                found.push(AttributeColumn { path: paths[start..].into(), index, code, is_nested: true });
            }
            if code == GROUP {
                paths.push('.');
                path_of_group[index] = Some(start..paths.len());
            } else {
                paths.truncate(start);
            }
        }
        found
    }

    fn name(&self, column: usize) -> Option<&str> {
        let key = self.table.key(column);
        if self.format == BodyFormat::Map { Some(key) } else { spelling::name(key) }
    }

    fn logical_type(&self, column: usize) -> u8 {
        let is_source_of_array = self.format == BodyFormat::Json && self.table.key(column).ends_with('[');
        if is_source_of_array { values::ARRAY } else { self.table.code(column) }
    }

    /// Returns the key of a column. That of a line includes the punctuation and white space before the value.
    pub fn key(&self, column: &AttributeColumn) -> &str {
        self.table.key(column.index)
    }

    /// Returns whether the values of `column` are the source text of quoted strings, whose escapes are not resolved.
    pub fn has_escapes(&self, column: &AttributeColumn) -> bool {
        self.format != BodyFormat::Map && self.key(column).ends_with('"')
    }

    /// Returns the line of a body without members.
    pub fn empty_line(&self) -> &'static str {
        // Parsers treat a line without any text specially.
        if self.format == BodyFormat::Logfmt { " " } else { "{}" }
    }

    /// Returns the line of a body that has only `value`, in `column`. If that is a group, the value takes its place.
    pub fn line_with(&self, column: &AttributeColumn, value: Scalar<'_>) -> String {
        let lineage = std::iter::successors(Some(column.index), |index| self.table.group(*index));
        let mut keys = Vec::from_iter(lineage.map(|index| self.table.key(index)));
        if self.format == BodyFormat::Map {
            keys.pop();
            let enclose = |value, key| AnyValue::KeyValues(Attributes::from_iter([(key, value)]));
            return value_text(&keys.into_iter().fold(value.to_value().into_owned(), enclose)).into_owned();
        }
        keys[0] = keys[0].trim_end_matches('{');
        let enclose = |text: String, key: &str| [key, &text, spelling::closer(key)].concat();
        keys.into_iter().fold(value.text().into_owned(), enclose)
    }

    /// Returns whether some row of the page has several values or groups in `columns`.
    pub fn repeat(&self, columns: &[AttributeColumn]) -> Result<bool, FormatError> {
        Ok(StoredColumn::repeat(&open_fields(&self.table, self.batch.page(), columns)?))
    }

    /// Same as [`ColumnBatch::search_attribute`].
    pub fn search(
        &self,
        column: &AttributeColumn,
        test: impl Fn(&Vector) -> Vec<bool>,
        found: &mut [bool],
    ) -> Result<bool, FormatError> {
        let stored = open_fields(&self.table, self.batch.page(), std::slice::from_ref(column))?;
        StoredColumn::search(stored, &self.table.shapes, self.batch.positions(), test, found)
    }

    /// Same as [`ColumnBatch::attribute_values`]. In a line, the [text](Scalar::text) of a value is its source, without the
    /// enclosing quotes or square brackets.
    pub fn values(&self, columns: &[AttributeColumn]) -> Result<Option<Vector>, FormatError> {
        let stored = open_fields(&self.table, self.batch.page(), columns)?;
        StoredColumn::coalesce(stored, &self.table.shapes, self.batch.positions())
    }
}
