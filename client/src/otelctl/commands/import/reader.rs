//! Opens a file, detects its format, and divides it into chunks that can be sent independently.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::{anyhow, bail};
use indicatif::ProgressBar;
use oteld_client::import::ImportRequest;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::entries::{Details, Entries, Entry, Position, is_decisive};
use super::error::LineError;
use super::feed::{Event, Feed, look_ahead};
use super::lines::{Input, Lines};
use super::margin::Margin;
use super::options::{Format, Parsing};
use super::records::{Joiner, Record};
use super::report::{Items, Problem};
use super::survey::{Survey, select_time_field};
use super::text::{TextBatch, TextState};
use super::timestamps::TimestampParser;
use super::{otlp, source};
use crate::time::now_unix_nano;

/// A file is OTLP if one of this many first lines is. Its very first line may be malformed.
const FORMAT_LINES: usize = 10;

/// A file that was modified within this time may still be written.
const ACTIVE_NANOS: u64 = 60_000_000_000;

/// The state from which reading can resume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Cursor {
    pub(super) position: Position,
    /// `None` in an OTLP file.
    pub(super) text: Option<TextState>,
}

/// The lines of one OTLP request, or of consecutive records.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) payload: Payload,
    /// The number of entries, which are lines that are not blank unless the file is a table or a JSON document.
    pub(super) lines: u64,
    pub(super) problems: Vec<Problem>,
    /// The items that the server has accepted.
    pub(super) stored: Items,
    /// `None` if reading cannot resume here, because a record may continue.
    pub(super) end: Option<Cursor>,
    /// The end of the file, if the chunk has records that further lines could continue.
    pub(super) file_end: Option<Position>,
}

#[derive(Debug)]
pub(super) enum Payload {
    /// The request of the chunk's only line, which has this number.
    Otlp { line: u64, request: ImportRequest, items: Items },
    /// Empty if the chunk has nothing to send.
    Text(TextBatch),
}

impl Chunk {
    fn new(payload: Payload) -> Self {
        Chunk { payload, lines: 0, problems: Vec::new(), stored: Items::default(), end: None, file_end: None }
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.payload {
            Payload::Otlp { request, .. } => request.body.len(),
            Payload::Text(batch) => batch.bytes,
        }
    }
}

/// An open file or pipe.
struct Opened {
    entries: Entries,
    timestamps: TimestampParser,
    is_pipe: bool,
    /// Whether a last line without a newline may be incomplete.
    may_grow: bool,
    /// Tells the operator that several fields could have the time.
    note: Option<String>,
}

impl Opened {
    fn new(path: &Path, options: &Parsing, bar: &ProgressBar) -> anyhow::Result<Self> {
        let unreadable = |error: io::Error| anyhow!("cannot read the file: {error}");
        let (input, modified) = open_input(path).map_err(unreadable)?;
        bar.set_position(0);
        let lines = Lines::new(Box::new(bar.wrap_read(input)), options.encoding).map_err(unreadable)?;
        let now = now_unix_nano();
        let is_active = modified.is_some_and(|time| now.saturating_sub(time) < ACTIVE_NANOS);
        let may_grow = is_active && !lines.is_compressed && !options.finished;
        let is_pipe = modified.is_none();
        let timestamps = TimestampParser::new(options.clone(), modified.unwrap_or(now), now);
        let feed = if is_pipe { Feed::of_pipe(lines) } else { Feed::File(lines) };
        Ok(Opened {
            entries: Entries::new(feed, path, &timestamps)?,
            timestamps,
            is_pipe,
            may_grow,
            note: None,
        })
    }

    /// Returns the initial state of a text file; `None` for an OTLP file or an empty one.
    fn detect(&mut self, path: &Path, head: &[&Entry]) -> anyhow::Result<Option<TextState>> {
        let options = self.timestamps.options.clone();
        let first = Vec::from_iter(head.iter().filter_map(|entry| entry.text()).take(FORMAT_LINES));
        match options.format {
            _ if first.is_empty() => return Ok(None),
            Some(Format::Otlp) => return Ok(None),
            None if first.iter().any(|line| otlp::is_otlp(line)) => return Ok(None),
            None if first.iter().any(|line| is_binary(line)) => bail!(
                "the file is binary, or UTF-16 without a byte order mark; pass --encoding utf-16le, or --format text"
            ),
            _ => {}
        }
        self.timestamps.margin = Margin::of(&Vec::from_iter(head.iter().filter_map(|entry| entry.text())));
        self.note = select_time_field(head, &mut self.timestamps);
        let survey = Survey::new(head, &self.timestamps);
        if options.date_order.is_none() {
            let reopen = || Opened::new(path, &options, &ProgressBar::hidden());
            let again = std::iter::once_with(reopen).take(usize::from(!self.is_pipe)).flatten();
            let whole_file = again.flat_map(|opened| opened.entries).filter_map(Event::into_item);
            self.timestamps.options.date_order = survey.date_order(&self.timestamps, whole_file);
        }
        survey.initial_state(&self.timestamps).map(Some)
    }
}

/// An iterator over the chunks of a file. It ends after the first error.
pub(super) struct Reader {
    input: Opened,
    lookahead: VecDeque<Event<Entry>>,
    /// The name that tells this input from others with equal content.
    source: String,
    resource: BTreeMap<String, String>,
    /// The state at which reading started.
    pub(super) start: Cursor,
    /// `None` in an OTLP file.
    joiner: Option<Joiner>,
    /// Whether the records so far must be sent without waiting for more.
    is_due: bool,
    file_end: Option<Position>,
    /// The read error that follows the remaining chunks.
    error: Option<anyhow::Error>,
}

impl Reader {
    /// Opens a file at `cursor`, or at its start if the file has changed before the cursor. No record continues past the
    /// `earlier_ends` of its imports.
    pub(super) fn open(
        path: &Path,
        options: &Parsing,
        cursor: Option<Cursor>,
        earlier_ends: BTreeSet<Position>,
        bar: &ProgressBar,
    ) -> anyhow::Result<Self> {
        let mut input = Opened::new(path, options, bar)?;
        let lookahead = look_ahead(
            &mut input.entries,
            |entry| entry.content.as_ref().map_or(0, Vec::len),
            |entry| {
                entry.time.is_some() || entry.text().is_some_and(|text| is_decisive(&text, &input.timestamps))
            },
        );
        let text = input.detect(path, &Vec::from_iter(lookahead.iter().filter_map(Event::item)))?;
        let mut reader = Reader {
            input,
            lookahead,
            source: source::name(path, options).unwrap_or_else(source::unique_name),
            resource: source::resource(path, options),
            start: cursor.unwrap_or(Cursor { position: Position::default(), text }),
            joiner: None,
            is_due: false,
            file_end: None,
            error: None,
        };
        if let Some(cursor) = cursor {
            if !reader.skip_to(cursor.position) {
                return Reader::open(path, options, None, earlier_ends, bar);
            }
            bar.reset_eta();
        }
        let Cursor { position, text } = reader.start;
        reader.joiner =
            text.map(|state| Joiner::new(reader.input.timestamps.clone(), earlier_ends, position, state));
        Ok(reader)
    }

    /// Returns what the operator should know about the reading of the whole file.
    pub(super) fn notes(&self) -> Vec<String> {
        self.input.entries.notes().into_iter().chain(self.input.note.clone()).collect()
    }

    /// Returns false if the file has changed before `position`.
    fn skip_to(&mut self, position: Position) -> bool {
        while let Some(entry) = self.next_entry().filter(|entry| entry.position.index <= position.index) {
            if entry.position == position {
                return true;
            }
        }
        false
    }

    fn next_event(&mut self) -> Option<Event<Entry>> {
        self.lookahead.pop_front().or_else(|| self.input.entries.next())
    }

    fn next_entry(&mut self) -> Option<Entry> {
        loop {
            match self.next_event()? {
                Event::Item(entry) => return Some(entry),
                Event::Failed(error) => self.error = Some(error),
                Event::Tick | Event::Pause => {}
            }
        }
    }

    fn next_request(&mut self) -> Option<Chunk> {
        let Entry { position, content, .. } = self.next_entry()?;
        let line = position.line;
        let end = Some(Cursor { position, text: None });
        let mut chunk = Chunk { lines: 1, end, ..Chunk::new(Payload::Text(TextBatch::default())) };
        let default_time = self.input.timestamps.options.time_unix_nano;
        // Unlike the hash of the position, this survives the correction of an earlier line.
        let place = xxh3_64_with_seed(self.source.as_bytes(), position.index);
        match content.and_then(|bytes| otlp::request(place, bytes, default_time)) {
            Ok(Some((request, items))) => chunk.payload = Payload::Otlp { line, request, items },
            Ok(None) => chunk.problems.push(Problem::warning(line, "the request has no items".to_owned())),
            Err(cause) => chunk.problems.push(Problem::failure(line, cause.to_string())),
        }
        Some(chunk)
    }

    /// Returns `None` at the end of the file, or if the caller `has_records` that are due.
    fn next_record(&mut self, has_records: bool) -> Option<Record> {
        loop {
            if let Some(record) = self.joiner.as_mut()?.pop() {
                return Some(record);
            }
            if std::mem::take(&mut self.is_due) && has_records {
                return None;
            }
            let event = self.next_event();
            let joiner = self.joiner.as_mut()?;
            match event {
                Some(Event::Item(entry)) => joiner.push(entry, self.input.may_grow),
                Some(Event::Failed(error)) => self.error = Some(error),
                Some(Event::Tick) => self.is_due = true,
                Some(Event::Pause) => {
                    joiner.flush();
                    self.is_due = true;
                }
                None => {
                    // A file that cannot be read to its end may be complete in the next run.
                    self.file_end =
                        joiner.finish(self.input.may_grow || self.error.is_some()).or(self.file_end);
                    return joiner.pop();
                }
            }
        }
    }

    /// A failed record ends the batch, so that the lines of a batch are consecutive.
    fn next_batch(&mut self) -> Option<Chunk> {
        let mut batch = TextBatch::new(&self.resource);
        let mut chunk = Chunk::new(Payload::Text(TextBatch::default()));
        while let Some(mut record) = self.next_record(chunk.lines > 0) {
            chunk.lines += record.line_count;
            chunk.end = record.end.map(|(position, state)| Cursor { position, text: Some(state) });
            let body = String::from_utf8_lossy(&record.body);
            let has_encoding = self.input.timestamps.options.encoding.is_some();
            let is_damaged = matches!(body, Cow::Owned(_))
                || (has_encoding || record.details.is_lossy) && has_replacement(&body, &record.details);
            // An import with the right encoding would store a damaged record twice. A pipe may not be repeatable.
            if is_damaged && !has_encoding && !self.input.is_pipe {
                record.time = record.time.and(Err(LineError::NotUtf8));
            }
            let time = match record.time {
                Ok(time) => time,
                Err(cause) => {
                    chunk.problems.push(Problem::new(record.lines, record.line_count, cause.to_string()));
                    break;
                }
            };
            chunk.problems.append(&mut record.warnings);
            if is_damaged {
                let cause = "invalid bytes were replaced by U+FFFD; --encoding names another encoding, such as windows-1252";
                chunk.problems.push(Problem::warning(*record.lines.start(), cause.to_owned()));
            }
            if batch.push(&record, &self.source, time, &body) {
                break;
            }
        }
        chunk.payload = Payload::Text(batch);
        chunk.file_end = self.file_end;
        (chunk.lines > 0).then_some(chunk)
    }
}

fn has_replacement(body: &str, details: &Details) -> bool {
    let attributes = serde_json::to_string(&details.attributes).unwrap_or_default();
    [body, &attributes].iter().any(|text| text.contains(char::REPLACEMENT_CHARACTER))
}

/// A stray NUL, or padding at the end, leaves a line text.
fn is_binary(line: &str) -> bool {
    line.trim_end_matches('\0').matches('\0').count() > 2
}

/// Returns the input, and its modification time in Unix nanoseconds if it is a regular file.
fn open_input(path: &Path) -> io::Result<(Input, Option<u64>)> {
    if path == Path::new("-") {
        return Ok((Box::new(io::stdin()), None));
    }
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
    Ok((Box::new(file), metadata.is_file().then_some(modified)))
}

impl Iterator for Reader {
    type Item = anyhow::Result<Chunk>;

    fn next(&mut self) -> Option<Self::Item> {
        let chunk = if self.joiner.is_some() { self.next_batch() } else { self.next_request() };
        chunk.map(Ok).or_else(|| self.error.take().map(Err))
    }
}
