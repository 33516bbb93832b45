//! Reads the rows of a CSV export. One column is the time, one is the message, and the others become attributes.

use std::collections::BTreeMap;

use csv_core::{ReadRecordResult, ReaderBuilder};

use super::entries::Entry;
use super::error::LineError;
use super::lines::Line;
use super::timestamps::{self, TimestampParser};

const SEPARATORS: [u8; 4] = *b",;\t|";

/// The header is among this many first lines, and a timestamp among this many rows after it.
const HEADER_LINES_MAX: usize = 20;
const SAMPLE_ROWS: usize = 5;

/// A quote that is open for this many lines is taken for a mistake, which must not swallow the rest of the file.
const ROW_LINES_MAX: u64 = 2000;

/// Parts of the name of a time column, and names of other columns, in lower case and without punctuation.
const TIME_NAMES: [&str; 5] = ["time", "date", "created", "zeit", "datum"];
const MESSAGE_NAMES: [&str; 9] =
    ["message", "msg", "body", "log", "line", "text", "raw", "content", "description"];
/// Queries do not know these as the level, so they are copied to `level`.
const LEVEL_NAMES: [&str; 4] = ["loglevel", "levelname", "leveldisplayname", "entrytype"];

type Row = Vec<Vec<u8>>;

/// Takes lines, and returns a row once its last line has arrived.
struct Rows {
    separator: u8,
    reader: csv_core::Reader,
    cells: Vec<u8>,
    ends: Vec<usize>,
}

impl Rows {
    fn new(separator: u8) -> Self {
        let reader = ReaderBuilder::new().delimiter(separator).build();
        Rows { separator, reader, cells: Vec::new(), ends: Vec::new() }
    }

    fn push(&mut self, line: &[u8]) -> Option<Row> {
        let input = [line, b"\n"].concat();
        let cells_len = self.cells.len();
        let ends_len = self.ends.len();
        self.cells.resize(cells_len + input.len(), 0);
        self.ends.resize(ends_len + 1 + line.split(|byte| *byte == self.separator).count(), 0);
        let (result, _, written, ended) =
            self.reader.read_record(&input, &mut self.cells[cells_len..], &mut self.ends[ends_len..]);
        self.cells.truncate(cells_len + written);
        self.ends.truncate(ends_len + ended);
        if result != ReadRecordResult::Record {
            return None;
        }
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        let row = starts.zip(&self.ends).map(|(start, end)| self.cells[start..*end].to_vec()).collect();
        self.cells.clear();
        self.ends.clear();
        Some(row)
    }
}

fn text(cell: &[u8]) -> String {
    String::from_utf8_lossy(cell).trim().to_owned()
}

fn is_blank(row: &[Vec<u8>]) -> bool {
    row.iter().all(|cell| cell.trim_ascii().is_empty())
}

fn simplified(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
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
        let is_usable = !name.is_empty() && !names[..index].contains(name);
        let key = if is_usable { name.clone() } else { format!("{name}_{}", index + 1) };
        AttributeColumn { index, key, is_level: LEVEL_NAMES.contains(&&*simplified(name)) }
    }
}

/// The columns of a file, and the row that is being read.
pub(super) struct Table {
    pub(super) header_line: u64,
    pub(super) has_title: bool,
    names: Vec<String>,
    /// One column, or those of the date and the time of day.
    time_columns: Vec<usize>,
    message_column: Option<usize>,
    attribute_columns: Vec<AttributeColumn>,
    rows: Rows,
    /// The first line of the open row, and the last line that was read.
    first_line: Option<u64>,
    last_line: u64,
}

impl Table {
    /// Finds the header and the separator: of all lines above a column of timestamps, the one with the most names.
    /// Unless the file `is_declared` to be a table, the header must precede all timestamps, and name that column as one.
    pub(super) fn detect(head: &[&Line], timestamps: &TimestampParser, is_declared: bool) -> Option<Table> {
        let mut tables = Vec::new();
        for (index, line) in head.iter().enumerate().take(HEADER_LINES_MAX) {
            let bytes = line.bytes.as_deref()?;
            if !is_declared && (bytes.starts_with(b"{") || timestamps.find(&text(bytes)).is_some()) {
                break;
            }
            for separator in SEPARATORS.into_iter().filter(|separator| bytes.contains(separator)) {
                let table = Table::with_header(&head[index..], separator, timestamps, is_declared);
                tables.extend(table.map(|table| Table { has_title: index > 0, ..table }));
            }
        }
        let rank = |table: &Table| (is_time_name(&table.names[table.time_columns[0]]), table.names.len());
        tables.into_iter().rev().max_by_key(rank)
    }

    /// Reads the first of `lines` as the header.
    fn with_header(
        lines: &[&Line],
        separator: u8,
        timestamps: &TimestampParser,
        is_declared: bool,
    ) -> Option<Table> {
        let mut reader = Rows::new(separator);
        let rows = lines.iter().filter_map(|line| reader.push(line.bytes.as_deref()?));
        let rows = Vec::from_iter(rows.take(1 + SAMPLE_ROWS));
        let (header, samples) = rows.split_first()?;
        let mut names = Vec::from_iter(header.iter().map(|cell| text(cell)));
        while names.pop_if(|name| name.is_empty()).is_some() {}
        let is_data = |name: &String| {
            timestamps.in_value(name).is_some() || name.starts_with(char::is_numeric) && name.contains(':')
        };
        if names.len() < 2 || names.iter().any(is_data) {
            return None;
        }
        let time_columns = samples.iter().find_map(|row| time_columns(&names, row, timestamps))?;
        let is_evident = is_time_name(&names[time_columns[0]]) || timestamps.options.time_field.is_some();
        let is_regular = samples.iter().any(|row| row.len() == header.len());
        if !is_declared && !(is_evident && is_regular) {
            return None;
        }
        let column_of = |wanted: &&str| names.iter().position(|name| simplified(name) == **wanted);
        let message_column = MESSAGE_NAMES.iter().find_map(column_of);
        let others =
            (0..names.len()).filter(|index| !time_columns.contains(index) && message_column != Some(*index));
        Some(Table {
            header_line: lines[0].number,
            has_title: false,
            message_column,
            attribute_columns: others.map(|index| AttributeColumn::new(&names, index)).collect(),
            names,
            time_columns,
            rows: Rows::new(separator),
            first_line: None,
            last_line: 0,
        })
    }

    /// Adds a line, and returns the entry that it completes.
    pub(super) fn push(&mut self, number: u64, line: &[u8]) -> Option<Entry> {
        if number < self.header_line {
            return None;
        }
        if self.first_line.is_some() {
            // The blank lines within a cell were skipped.
            for _ in self.last_line + 1..number {
                self.rows.push(b"");
            }
        }
        self.last_line = number;
        let first_line = *self.first_line.get_or_insert(number);
        let Some(row) = self.rows.push(line) else {
            return if number - first_line < ROW_LINES_MAX { None } else { self.finish() };
        };
        self.first_line = None;
        // Files that were joined repeat the header.
        let is_header = row.len() >= self.names.len()
            && row.iter().zip(&self.names).all(|(cell, name)| text(cell) == *name);
        (!is_header && !is_blank(&row)).then(|| self.entry(first_line, row))
    }

    /// Returns the failure of the row that is still open, if there is one.
    pub(super) fn finish(&mut self) -> Option<Entry> {
        let first_line = self.first_line.take()?;
        self.rows = Rows::new(self.rows.separator);
        Some(Entry::new(first_line, Err(LineError::UnclosedQuote { last_line: self.last_line })))
    }

    fn entry(&self, line: u64, mut row: Row) -> Entry {
        let columns = self.names.len();
        while row.len() > columns && row.pop_if(|cell| cell.trim_ascii().is_empty()).is_some() {}
        if row.len() > columns {
            if self.message_column != Some(columns - 1) {
                return Entry::new(line, Err(LineError::ExtraCells { cells: row.len(), columns }));
            }
            // The message has separators, but no quotes.
            let message = row.split_off(columns - 1).join(&self.rows.separator);
            row.push(message);
        }
        row.resize(columns, Vec::new());

        let mut attributes = BTreeMap::new();
        let mut values = Vec::new();
        for column in &self.attribute_columns {
            let value = text(&row[column.index]);
            if value.is_empty() {
                continue;
            }
            if column.is_level {
                attributes.entry("level".to_owned()).or_insert_with(|| value.clone());
            }
            attributes.insert(column.key.clone(), value.clone());
            values.push(value);
        }
        let body = match self.message_column {
            Some(column) => row[column].trim_ascii().to_vec(),
            None => values.join(" ").into_bytes(),
        };
        let time = time_text(&self.names, &row, &self.time_columns);
        Entry { time: Some(time), attributes, ..Entry::new(line, Ok(body)) }
    }
}

fn is_time_name(name: &str) -> bool {
    let name = simplified(name);
    TIME_NAMES.iter().any(|part| name.contains(part))
        || timestamps::field_names(None).any(|field| field == name)
}

/// Joins the cells of a row's time. A column such as `Time (UTC)` names their zone.
fn time_text(names: &[String], row: &[Vec<u8>], columns: &[usize]) -> String {
    let cells = Vec::from_iter(
        columns.iter().map(|column| row.get(*column).map(|cell| text(cell)).unwrap_or_default()),
    );
    let is_utc = columns.iter().any(|column| names[*column].contains("UTC"));
    cells.join(" ") + if is_utc { " UTC" } else { "" }
}

/// Returns the first column, or pair of neighbours, that has a timestamp in `row`. Those named like a time come first.
fn time_columns(names: &[String], row: &[Vec<u8>], timestamps: &TimestampParser) -> Option<Vec<usize>> {
    let wanted = timestamps.options.time_field.as_ref();
    let mut columns =
        Vec::from_iter((0..names.len()).filter(|column| wanted.is_none_or(|name| *name == names[*column])));
    columns.sort_by_key(|column| !is_time_name(&names[*column]));
    let choices = columns.into_iter().flat_map(|at| [vec![at], vec![at, at + 1], vec![at + 1, at]]);
    choices.filter(|choice| choice.iter().all(|column| *column < names.len())).find(|choice| {
        let has_timestamp =
            |columns: &[usize]| timestamps.in_value(&time_text(names, row, columns)).is_some();
        has_timestamp(choice) && (choice.len() == 1 || !has_timestamp(&choice[..1]))
    })
}
