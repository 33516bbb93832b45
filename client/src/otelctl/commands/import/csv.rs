//! Reads the rows of a CSV export. One column is the time, one is the message, and the others become attributes.
//!
//! Redaction rules select values by key, so no cell is stored under a name other than that of its column.

use std::collections::BTreeMap;

use oteld_query::logql::level_of_word;
use serde_json::Value;

use super::entries::{Details, Entry};
use super::error::LineError;
use super::lines::Line;
use super::rows::{self, Cells, Row, RowLine, Rows};
use super::time_columns::{TimeColumns, cell_text, simplified};
use super::timestamps::TimestampParser;

const SEPARATORS: [u8; 4] = *b",;\t|";

/// The header is among this many first lines, and a timestamp among this many rows after it.
const HEADER_LINES_MAX: usize = 20;
const SAMPLE_ROWS: usize = 5;

/// Names of columns, in the form of [`simplified`].
const MESSAGE_NAMES: [&str; 9] =
    ["message", "msg", "body", "log", "line", "text", "raw", "content", "description"];
/// Queries do not know these as the level, so the standard name of their level becomes `level`.
const LEVEL_NAMES: [&str; 4] = ["loglevel", "levelname", "leveldisplayname", "entrytype"];

fn is_blank(row: &[Vec<u8>]) -> bool {
    row.iter().all(|cell| cell.trim_ascii().is_empty())
}

/// A column whose cells become attributes.
struct AttributeColumn {
    index: usize,
    key: String,
    is_level: bool,
}

impl AttributeColumn {
    fn new(names: &[String], index: usize) -> Self {
        let name = &names[index];
        let key = if name.is_empty() { format!("_{}", index + 1) } else { name.clone() };
        AttributeColumn { index, key, is_level: LEVEL_NAMES.contains(&&*simplified(name)) }
    }
}

/// The columns of a file, and the row that is being read.
pub(super) struct Table {
    header_line: u64,
    has_title: bool,
    has_lossy_names: bool,
    separator: u8,
    names: Vec<String>,
    /// The number of columns, of which the message may have no name.
    width: usize,
    time: TimeColumns,
    message_column: Option<usize>,
    attribute_columns: Vec<AttributeColumn>,
    timestamps: TimestampParser,
    rows: Rows,
}

impl Table {
    /// Finds the header and the separator: of all lines above a column of timestamps, the one with the most names.
    /// Unless the file `is_declared` to be a table, the header must precede all timestamps, and name that column as one.
    pub(super) fn detect(head: &[&Line], timestamps: &TimestampParser, is_declared: bool) -> Option<Table> {
        let mut tables = Vec::new();
        for (index, line) in head.iter().enumerate().take(HEADER_LINES_MAX) {
            let bytes = line.bytes.as_deref()?;
            let text = String::from_utf8_lossy(bytes);
            if !is_declared && (text.starts_with('{') || timestamps.find(text.trim()).is_some()) {
                break;
            }
            for separator in SEPARATORS.into_iter().filter(|separator| bytes.contains(separator)) {
                let table = Table::with_header(&head[index..], separator, timestamps, is_declared);
                tables.extend(table.map(|table| Table { has_title: index > 0, ..table }));
            }
        }
        tables.into_iter().rev().max_by_key(|table| (table.time.is_named, table.names.len()))
    }

    /// Reads the first of `lines` as the header.
    fn with_header(
        lines: &[&Line],
        separator: u8,
        timestamps: &TimestampParser,
        is_declared: bool,
    ) -> Option<Table> {
        let rows = first_rows(lines, separator);
        let (header, samples) = rows.split_first()?;
        let mut names = Vec::from_iter((0..header.len()).map(|column| cell_text(header, column)));
        while names.pop_if(|name| name.is_empty()).is_some() {}
        let is_data = |name: &String| {
            timestamps.in_value(name).is_some() || name.starts_with(char::is_numeric) && name.contains(':')
        };
        if names.len() < 2 || names.iter().any(is_data) {
            return None;
        }
        let time = TimeColumns::select(&names, samples, timestamps)?;
        let column_of = |wanted: &&str| names.iter().position(|name| simplified(name) == **wanted);
        let named_message = MESSAGE_NAMES.iter().find_map(column_of);
        let has_unnamed_message = named_message.is_none() && is_event_viewer(&names, &time, samples);
        let is_regular = has_unnamed_message || samples.iter().any(|row| row.len() == header.len());
        // `docker compose logs` prints `name | line`.
        let is_merged_log = separator == b'|' && names.len() == 2 && time.columns == [1];
        if !is_declared && (!time.is_named || !is_regular || is_merged_log) {
            return None;
        }
        let others =
            (0..names.len()).filter(|index| !time.columns.contains(index) && named_message != Some(*index));
        Some(Table {
            header_line: lines[0].number,
            has_title: false,
            has_lossy_names: header.iter().any(|name| str::from_utf8(name).is_err()),
            separator,
            width: names.len() + usize::from(has_unnamed_message),
            message_column: named_message.or(has_unnamed_message.then_some(names.len())),
            attribute_columns: others.map(|index| AttributeColumn::new(&names, index)).collect(),
            names,
            time,
            timestamps: timestamps.clone(),
            rows: Rows::new(separator),
        })
    }

    /// Returns what the operator should know about the reading of the whole table.
    pub(super) fn notes(&self) -> Vec<String> {
        let title = format!("the lines before the header in line {} are not imported", self.header_line);
        self.has_title.then_some(title).into_iter().chain(self.time.note.clone()).collect()
    }

    /// Adds a line, and returns the entries that it completes.
    pub(super) fn push(&mut self, line: RowLine) -> Vec<Entry> {
        let rows = if line.number < self.header_line { Vec::new() } else { self.rows.push(line) };
        rows.into_iter().filter_map(|row| self.entry(row)).collect()
    }

    /// Returns the remaining entries at the end of the file.
    pub(super) fn finish(&mut self) -> Vec<Entry> {
        self.rows.finish().into_iter().filter_map(|row| self.entry(row)).collect()
    }

    /// Files that were joined repeat the header.
    fn is_header(&self, cells: &Cells) -> bool {
        self.names.iter().enumerate().all(|(column, name)| cell_text(cells, column) == *name)
    }

    /// Returns `None` for a header and for a blank row.
    fn entry(&self, Row { lines, cells }: Row) -> Option<Entry> {
        let number = lines.first()?.number;
        let is_complete = lines.last()?.has_newline;
        let Some(cells) = cells else { return Some(Entry::new(number, Err(LineError::UnclosedQuote))) };
        if self.is_header(&cells) || is_blank(&cells) {
            return None;
        }
        let cells = match self.fitted(cells) {
            Ok(cells) => cells,
            Err(cause) => return Some(Entry { is_complete, ..Entry::new(number, Err(cause)) }),
        };
        let message = self.message_column.map(|column| cells[column].trim_ascii().to_vec());
        let details = Details {
            attributes: self.attributes(&cells),
            has_map_body: message.is_none(),
            is_lossy: self.has_lossy_names || cells.iter().any(|cell| str::from_utf8(cell).is_err()),
            warning: lines[1..].iter().find(|line| self.resembles_row(&line.bytes)).map(|line| {
                let inner = line.number;
                format!(
                    "line {inner} resembles a row, but is within a quoted cell of this one; check the quotes"
                )
            }),
        };
        let time = Some(self.time.text(&cells));
        Some(Entry { is_complete, time, details, ..Entry::new(number, Ok(message.unwrap_or_default())) })
    }

    /// Returns one cell for each column.
    fn fitted(&self, mut cells: Cells) -> Result<Cells, LineError> {
        while cells.len() > self.width && cells.pop_if(|cell| cell.trim_ascii().is_empty()).is_some() {}
        if cells.len() > self.width {
            // A message can have separators without quotes. If another cell can too, its neighbours would move.
            let has_only_levels =
                self.attribute_columns.iter().all(|of| level_of_word(&cell_text(&cells, of.index)).is_some());
            if self.message_column != Some(self.width - 1) || !has_only_levels {
                return Err(LineError::ExtraCells { cells: cells.len(), columns: self.names.len() });
            }
            let message = cells.split_off(self.width - 1).join(&self.separator);
            cells.push(message);
        }
        cells.resize(self.width, Vec::new());
        Ok(cells)
    }

    /// The cells of columns with the same name become an array.
    fn attributes(&self, cells: &Cells) -> BTreeMap<String, Value> {
        let mut attributes = BTreeMap::new();
        let mut level = None;
        for column in &self.attribute_columns {
            let text = cell_text(cells, column.index);
            if text.is_empty() {
                continue;
            }
            if column.is_level {
                level = level.or(level_of_word(&text));
            }
            match attributes.entry(column.key.clone()).or_insert(Value::Null) {
                value @ Value::Null => *value = text.into(),
                Value::Array(values) => values.push(text.into()),
                first => *first = Value::Array(vec![first.take(), text.into()]),
            }
        }
        if let Some(level) = level {
            attributes.entry("level".to_owned()).or_insert_with(|| level.into());
        }
        attributes
    }

    fn resembles_row(&self, line: &[u8]) -> bool {
        let cells = rows::split(line, self.separator);
        cells.len() >= self.width && self.timestamps.in_value(&self.time.text(&cells)).is_some()
    }
}

/// Returns the cells of the header and of the samples.
fn first_rows(lines: &[&Line], separator: u8) -> Vec<Cells> {
    let mut reader = Rows::new(separator);
    let mut rows = Vec::new();
    for line in lines {
        let Some(bytes) = line.bytes.clone() else { continue };
        rows.extend(reader.push(RowLine { number: line.number, bytes, has_newline: line.has_newline }));
        if rows.len() > SAMPLE_ROWS {
            break;
        }
    }
    rows.extend(reader.finish());
    rows.into_iter().take(1 + SAMPLE_ROWS).map(|row| row.cells.unwrap_or_default()).collect()
}

/// In every language, Windows' Event Viewer names the level, time, source, event id and category, but not the message.
fn is_event_viewer(names: &[String], time: &TimeColumns, samples: &[Cells]) -> bool {
    let is_event = |row: &Cells| row.len() == 6 && cell_text(row, 3).parse::<u16>().is_ok();
    names.len() == 5 && time.columns == [1] && samples.iter().filter(|row| !row.is_empty()).all(is_event)
}
