//! Divides a file into its entries: lines, the values of a JSON document, or the rows of a table.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use anyhow::bail;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::csv::Table;
use super::error::LineError;
use super::feed::{Event, Feed, look_ahead};
use super::json::{self, Splitter};
use super::lines::{Line, TOO_LONG, check_signature};
use super::options::Format;
use super::rows::RowLine;
use super::time_columns::spreadsheet_time;
use super::timestamps::TimestampParser;

/// The place of an entry in its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position {
    /// The number of the entry's first line, from 1.
    pub(super) line: u64,
    /// The number of entries before it.
    pub(super) index: u64,
    /// A hash of the entries up to and including this one.
    pub(super) hash: u64,
}

/// What the format of a file says about a record, apart from its text and its time.
#[derive(Debug, Default)]
pub(super) struct Details {
    /// Objects and arrays keep their structure, because redaction rules do not parse strings.
    pub(super) attributes: BTreeMap<String, Value>,
    /// Whether the record has no text, and the map of its attributes is its body.
    pub(super) has_map_body: bool,
    /// Whether the record was extracted from invalid UTF-8, so that a U+FFFD in it can be a replacement.
    pub(super) is_lossy: bool,
    pub(super) warning: Option<String>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) position: Position,
    pub(super) content: Result<Vec<u8>, LineError>,
    /// False if the entry would be longer after the file has grown.
    pub(super) is_complete: bool,
    /// The timestamp, if the format has it apart from the content. The entry is then a whole record.
    pub(super) time: Option<String>,
    pub(super) details: Details,
    /// The id that the entry has in every export from its system.
    pub(super) id: Option<String>,
}

impl Entry {
    pub(super) fn new(line: u64, content: Result<Vec<u8>, LineError>) -> Self {
        let position = Position { line, ..Position::default() };
        Entry { position, content, is_complete: true, time: None, details: Details::default(), id: None }
    }

    pub(super) fn text(&self) -> Option<Cow<'_, str>> {
        self.content.as_deref().ok().map(String::from_utf8_lossy)
    }

    fn hash_after(&self, previous: u64) -> u64 {
        let seed = self.time.as_ref().map_or(previous, |time| hash_ascii(time.as_bytes(), previous));
        let cells =
            self.details.attributes.values().filter(|_| self.details.has_map_body).filter_map(Value::as_str);
        let seed = cells.fold(seed, |seed, cell| hash_ascii(cell.as_bytes(), seed));
        hash_ascii(self.content.as_deref().unwrap_or_default(), seed)
    }
}

/// Only ASCII counts, so that an import with a corrected `--encoding` recognizes the records that were right.
fn hash_ascii(text: &[u8], seed: u64) -> u64 {
    if text.is_ascii() {
        xxh3_64_with_seed(text, seed)
    } else {
        xxh3_64_with_seed(&Vec::from_iter(text.iter().copied().filter(u8::is_ascii)), seed)
    }
}

enum Framing {
    Lines,
    Json(Splitter),
    Csv(Box<Table>),
}

/// An iterator over the entries of a file.
pub(super) struct Entries {
    feed: Feed,
    lookahead: VecDeque<Event<Line>>,
    framing: Framing,
    time_field: Option<String>,
    ready: VecDeque<Entry>,
    /// The number and the hash of the entries that were returned.
    count: u64,
    hash: u64,
}

impl Entries {
    /// Detects the framing from the first lines.
    pub(super) fn new(mut feed: Feed, path: &Path, timestamps: &TimestampParser) -> anyhow::Result<Self> {
        let lookahead = look_ahead(
            &mut feed,
            |line| line.bytes.as_ref().map_or(0, Vec::len),
            |line| {
                line.bytes
                    .as_ref()
                    .is_some_and(|bytes| is_decisive(&String::from_utf8_lossy(bytes), timestamps))
            },
        );
        let head = Vec::from_iter(lookahead.iter().filter_map(Event::item));
        check_signature(head.first().and_then(|line| line.bytes.as_deref()).unwrap_or_default())?;
        let format = timestamps.options.format;
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_declared = format == Some(Format::Csv) || name.contains(".csv") || name.contains(".tsv");
        let framing = match format {
            Some(Format::Text) => Framing::Lines,
            None | Some(Format::Otlp) if json::is_document(&head) => Framing::Json(Splitter::default()),
            Some(Format::Otlp) => Framing::Lines,
            None | Some(Format::Csv) => match Table::detect(&head, timestamps, is_declared) {
                Some(table) => Framing::Csv(Box::new(table)),
                None if is_declared && let Some(cell) = time_of_spreadsheet(&head, timestamps) => bail!(
                    "found no timestamp, but {cell} may be a spreadsheet's serial date or shortened time; format the \
                     column as yyyy-mm-dd hh:mm:ss, and save it again"
                ),
                None if format.is_none() || head.is_empty() => Framing::Lines,
                None => {
                    bail!("found no header above a column of timestamps; pass --time-field or --time-format")
                }
            },
        };
        let time_field = timestamps.options.time_field.clone();
        Ok(Entries { feed, lookahead, framing, time_field, ready: VecDeque::new(), count: 0, hash: 0 })
    }

    /// Returns what the operator should know about the reading of the whole file.
    pub(super) fn notes(&self) -> Vec<String> {
        if let Framing::Csv(table) = &self.framing { table.notes() } else { Vec::new() }
    }

    fn push(&mut self, Line { number, bytes, has_newline }: Line) {
        let Some(bytes) = bytes else { return self.ready.push_back(Entry::new(number, Err(TOO_LONG))) };
        let values = match &mut self.framing {
            Framing::Csv(table) => {
                return self.ready.extend(table.push(RowLine { number, bytes, has_newline }));
            }
            Framing::Json(splitter) => splitter.push(number, &bytes),
            Framing::Lines => json::split_line(number, bytes, has_newline),
        };
        for value in values {
            self.ready.extend(json::records(value, self.time_field.as_deref()));
        }
    }

    /// Returns the entries that are left if the file ends within one.
    fn finish(&mut self) -> Vec<Entry> {
        match &mut self.framing {
            Framing::Lines => Vec::new(),
            Framing::Json(splitter) => Vec::from_iter(splitter.finish()),
            Framing::Csv(table) => table.finish(),
        }
    }
}

/// Returns a cell that explains why a table has no timestamps.
fn time_of_spreadsheet(head: &[&Line], timestamps: &TimestampParser) -> Option<String> {
    let mut lines = head.iter().filter_map(|line| line.bytes.as_deref()).map(String::from_utf8_lossy);
    if lines.clone().any(|line| is_decisive(&line, timestamps)) {
        return None;
    }
    spreadsheet_time(&lines.next()?, &lines.next()?).map(str::to_owned)
}

/// Returns whether a line of a pipe shows enough of its format to start the import.
pub(super) fn is_decisive(line: &str, timestamps: &TimestampParser) -> bool {
    timestamps.options.time_unix_nano.is_some() || line.starts_with('{') || timestamps.find(line).is_some()
}

impl Iterator for Entries {
    type Item = Event<Entry>;

    fn next(&mut self) -> Option<Event<Entry>> {
        loop {
            if let Some(mut entry) = self.ready.pop_front() {
                self.hash = entry.hash_after(self.hash);
                entry.position = Position { line: entry.position.line, index: self.count, hash: self.hash };
                self.count += 1;
                return Some(Event::Item(entry));
            }
            match self.lookahead.pop_front().or_else(|| self.feed.next()) {
                Some(Event::Item(line)) => self.push(line),
                Some(Event::Failed(error)) => return Some(Event::Failed(error)),
                Some(Event::Tick) => return Some(Event::Tick),
                Some(Event::Pause) => return Some(Event::Pause),
                None => {
                    self.ready = self.finish().into();
                    if self.ready.is_empty() {
                        return None;
                    }
                }
            }
        }
    }
}
