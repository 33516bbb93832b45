//! Divides a file into its entries: lines, the values of a JSON document, or the rows of a table.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use anyhow::bail;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::csv::Table;
use super::error::LineError;
use super::feed::{Event, Feed, look_ahead};
use super::json::{self, Splitter};
use super::lines::{Line, TOO_LONG};
use super::options::Format;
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

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) position: Position,
    pub(super) content: Result<Vec<u8>, LineError>,
    /// False if the entry would be longer after the file has grown.
    pub(super) is_complete: bool,
    /// The timestamp, if the format has it apart from the content. The entry is then a whole record.
    pub(super) time: Option<String>,
    pub(super) attributes: BTreeMap<String, String>,
    /// The id that the entry has in every export from its system.
    pub(super) id: Option<String>,
}

impl Entry {
    pub(super) fn new(line: u64, content: Result<Vec<u8>, LineError>) -> Self {
        let position = Position { line, ..Position::default() };
        Entry { position, content, is_complete: true, time: None, attributes: BTreeMap::new(), id: None }
    }

    pub(super) fn text(&self) -> Option<Cow<'_, str>> {
        self.content.as_deref().ok().map(String::from_utf8_lossy)
    }

    /// Only ASCII counts, so that an import with a corrected `--encoding` recognizes the records that were right.
    fn hash_after(&self, previous: u64) -> u64 {
        let seed = self.time.as_ref().map_or(previous, |time| xxh3_64_with_seed(time.as_bytes(), previous));
        let content = self.content.as_deref().unwrap_or_default();
        if content.is_ascii() {
            xxh3_64_with_seed(content, seed)
        } else {
            xxh3_64_with_seed(&Vec::from_iter(content.iter().copied().filter(u8::is_ascii)), seed)
        }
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
        let format = timestamps.options.format;
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_declared = format == Some(Format::Csv) || name.contains(".csv") || name.contains(".tsv");
        let framing = match format {
            Some(Format::Text) => Framing::Lines,
            None | Some(Format::Otlp) if json::is_document(&head) => Framing::Json(Splitter::default()),
            Some(Format::Otlp) => Framing::Lines,
            None | Some(Format::Csv) => match Table::detect(&head, timestamps, is_declared) {
                Some(table) => Framing::Csv(Box::new(table)),
                None if format.is_none() || head.is_empty() => Framing::Lines,
                None => {
                    bail!("found no header above a column of timestamps; pass --time-field or --time-format")
                }
            },
        };
        let time_field = timestamps.options.time_field.clone();
        Ok(Entries { feed, lookahead, framing, time_field, ready: VecDeque::new(), count: 0, hash: 0 })
    }

    /// Returns the number of the line that names the columns, if other lines precede it.
    pub(super) fn header_after_title(&self) -> Option<u64> {
        if let Framing::Csv(table) = &self.framing {
            table.has_title.then_some(table.header_line)
        } else {
            None
        }
    }

    fn push(&mut self, Line { number, bytes, has_newline }: Line) {
        let Some(bytes) = bytes else { return self.ready.push_back(Entry::new(number, Err(TOO_LONG))) };
        let values = match &mut self.framing {
            Framing::Csv(table) => {
                let row = table.push(number, &bytes);
                return self.ready.extend(row.map(|row| Entry { is_complete: has_newline, ..row }));
            }
            Framing::Json(splitter) => splitter.push(number, &bytes),
            Framing::Lines => json::split_line(number, bytes, has_newline),
        };
        for value in values {
            self.ready.extend(json::records(value, self.time_field.as_deref()));
        }
    }

    /// Returns the failure of an entry within which the file ends.
    fn finish(&mut self) -> Option<Entry> {
        match &mut self.framing {
            Framing::Lines => None,
            Framing::Json(splitter) => splitter.finish(),
            Framing::Csv(table) => table.finish(),
        }
    }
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
                    let unfinished = self.finish()?;
                    self.ready.push_back(unfinished);
                }
            }
        }
    }
}
