//! Opens a file, detects its format, and divides it into chunks that can be sent independently.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use anyhow::{anyhow, bail};
use indicatif::ProgressBar;
use oteld_client::import::ImportRequest;
use serde::{Deserialize, Serialize};

use super::container::Output;
use super::layout::{Layout, is_indented};
use super::lines::{Input, Line, Lines, Position, TOO_LONG};
use super::options::{Format, Parsing, TIME_FORMAT_EXAMPLE};
use super::otlp;
use super::records::{Joiner, Record};
use super::report::{Items, Problem};
use super::text::{self, TextBatch, TextState};
use super::timestamps::TimestampParser;
use crate::output::text::abbreviated;
use crate::time::now_unix_nano;

/// Limits on the lines that are buffered to find the first timestamp and the usual layout.
const LOOKAHEAD_LINES_MAX: usize = 1000;
const LOOKAHEAD_BYTES_MAX: usize = 1 << 20;

/// An error shows this much of a line.
const SHOWN_CHARS_MAX: usize = 160;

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
    /// The number of lines that are not blank, and of those that have no timestamp although they are not indented.
    pub(super) lines: u64,
    pub(super) untimed_lines: u64,
    pub(super) problems: Vec<Problem>,
    /// The items that the server has accepted.
    pub(super) stored: Items,
    /// `None` if reading cannot resume here, because a record may continue.
    pub(super) end: Option<Cursor>,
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
        Chunk {
            payload,
            lines: 0,
            untimed_lines: 0,
            problems: Vec::new(),
            stored: Items::default(),
            end: None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.payload {
            Payload::Otlp { request, .. } => request.body.len(),
            Payload::Text(batch) => batch.bytes,
        }
    }
}

/// An iterator over the chunks of a file. It ends after the first error.
pub(super) struct Reader {
    lines: Lines,
    lookahead: VecDeque<anyhow::Result<Line>>,
    timestamps: TimestampParser,
    resource: String,
    /// Whether a last line without a newline may be incomplete.
    may_grow: bool,
    /// The state at which reading started.
    pub(super) start: Cursor,
    /// `None` in an OTLP file.
    joiner: Option<Joiner>,
    /// The read error that follows the remaining chunks.
    error: Option<anyhow::Error>,
}

impl Reader {
    /// Opens a file at `cursor`, or at its start if the file has changed before the cursor.
    pub(super) fn open(
        path: &Path,
        options: &Parsing,
        cursor: Option<Cursor>,
        bar: &ProgressBar,
    ) -> anyhow::Result<Self> {
        let unreadable = |error: io::Error| anyhow!("cannot read the file: {error}");
        let (input, modified) = open_input(path).map_err(unreadable)?;
        bar.set_position(0);
        let lines = Lines::new(Box::new(bar.wrap_read(input))).map_err(unreadable)?;
        let now = now_unix_nano();
        let is_active = modified.is_some_and(|time| now.saturating_sub(time) < ACTIVE_NANOS);
        let mut reader = Reader {
            may_grow: is_active && !lines.is_compressed && !options.finished,
            lines,
            lookahead: VecDeque::new(),
            timestamps: TimestampParser {
                options: options.clone(),
                modified_unix_nano: modified.unwrap_or(now),
            },
            resource: text::resource(path, options),
            start: cursor.unwrap_or_default(),
            joiner: None,
            error: None,
        };
        match cursor {
            Some(cursor) if reader.lines.seek(cursor.position) => bar.reset_eta(),
            Some(_) => return Reader::open(path, options, None, bar),
            None => reader.start.text = reader.detect(options)?,
        }
        let Cursor { position, text } = reader.start;
        reader.joiner = text
            .map(|state| Joiner::new(reader.timestamps.clone(), reader.resource.clone(), position, state));
        Ok(reader)
    }

    /// Returns the initial state of a text file; `None` for an OTLP file or an empty one.
    fn detect(&mut self, options: &Parsing) -> anyhow::Result<Option<TextState>> {
        let mut bytes = 0;
        while self.lookahead.len() < LOOKAHEAD_LINES_MAX
            && bytes < LOOKAHEAD_BYTES_MAX
            && let Some(line) = self.lines.next()
        {
            bytes += line.iter().flat_map(|line| &line.bytes).map(Vec::len).sum::<usize>();
            self.lookahead.push_back(line);
        }
        let head = self.lookahead.iter().flatten().filter_map(|line| line.bytes.as_deref());
        let head: Vec<Cow<'_, str>> = head.map(String::from_utf8_lossy).collect();
        let first = || head.iter().take(FORMAT_LINES);
        match options.format {
            _ if head.is_empty() => return Ok(None),
            Some(Format::Otlp) => return Ok(None),
            None if first().any(|line| otlp::is_otlp(line)) => return Ok(None),
            None if first().any(|line| line.contains('\0')) => {
                bail!(
                    "the file is binary or UTF-16; convert it to UTF-8 text or OTLP/JSON, or pass --format text"
                );
            }
            _ => {}
        }
        initial_state(&head, &self.timestamps).map(Some)
    }

    fn next_line(&mut self) -> Option<Line> {
        let line = self.lookahead.pop_front().or_else(|| self.lines.next())?;
        line.map_err(|error| self.error = Some(error)).ok()
    }

    fn next_request(&mut self) -> Option<Chunk> {
        let Line { position, bytes, .. } = self.next_line()?;
        let line = position.line;
        let end = Some(Cursor { position, text: None });
        let mut chunk = Chunk { lines: 1, end, ..Chunk::new(Payload::Text(TextBatch::default())) };
        let default_time = self.timestamps.options.time_unix_nano;
        match bytes.ok_or(TOO_LONG).and_then(|bytes| otlp::request(line, bytes, default_time)) {
            Ok(Some((request, items))) => chunk.payload = Payload::Otlp { line, request, items },
            Ok(None) => chunk.problems.push(Problem::warning(line, "the request has no items".to_owned())),
            Err(cause) => chunk.problems.push(Problem::failure(line, cause.to_string())),
        }
        Some(chunk)
    }

    fn next_record(&mut self) -> Option<Record> {
        loop {
            if let Some(record) = self.joiner.as_mut()?.pop() {
                return Some(record);
            }
            let line = self.next_line();
            let joiner = self.joiner.as_mut()?;
            let Some(line) = line else {
                // A file that cannot be read to its end may be complete in the next run.
                joiner.finish(self.may_grow || self.error.is_some());
                return joiner.pop();
            };
            joiner.push(line, self.may_grow);
        }
    }

    /// A failed record ends the batch, because the positions of a batch are consecutive.
    fn next_batch(&mut self) -> Option<Chunk> {
        let mut batch = TextBatch::new(self.resource.clone());
        let mut chunk = Chunk::new(Payload::Text(TextBatch::default()));
        while let Some(mut record) = self.next_record() {
            chunk.lines += record.line_count;
            chunk.untimed_lines += record.untimed_lines;
            chunk.end = record.end.map(|(position, state)| Cursor { position, text: Some(state) });
            let time = match record.time {
                Ok(time) => time,
                Err(cause) => {
                    chunk.problems.push(Problem::new(record.lines, record.line_count, cause.to_string()));
                    break;
                }
            };
            chunk.problems.append(&mut record.warnings);
            let body = String::from_utf8_lossy(&record.body);
            if let Cow::Owned(_) = body {
                let cause = "invalid UTF-8 was replaced by U+FFFD".to_owned();
                chunk.problems.push(Problem::warning(*record.lines.start(), cause));
            }
            if batch.push(&record, time, &body) {
                break;
            }
        }
        chunk.payload = Payload::Text(batch);
        (chunk.lines > 0).then_some(chunk)
    }
}

/// Derives the usual layout of a text file, and the time of the lines before its first timestamp, from its first lines.
fn initial_state(head: &[Cow<'_, str>], timestamps: &TimestampParser) -> anyhow::Result<TextState> {
    let written = |line: &str| Output::parse(line.as_bytes()).map(|output| output.time_unix_nano);
    let plain = head.iter().filter(|line| written(line).is_none()).map(|line| (line, timestamps.find(line)));
    let found: Vec<_> =
        plain.filter(|(line, found)| found.is_some() || !is_indented(line)).map(|of| of.1).collect();
    let usual = Layout::usual(&Vec::from_iter(found.iter().map(|of| of.as_ref().map(|of| of.layout))));
    let own = found.iter().flatten().filter(|of| of.layout.is_header || Some(of.layout) == usual);
    let times: Vec<_> = own.map(|timestamp| timestamps.resolve(timestamp, None)).collect();
    let first_written = || head.iter().find_map(|line| written(line));
    let first_own = || times.iter().flatten().next().map(|moment| moment.unix_nano);
    if let Some(time) = timestamps.options.time_unix_nano.or_else(first_own).or_else(first_written) {
        return Ok(TextState::new(time, usual));
    }
    if let Some(error) = times.into_iter().find_map(Result::err) {
        return Err(error.into());
    }
    bail!(missing_timestamps(head, timestamps))
}

/// Describes a file without recognized timestamps: what was looked for, a line of the file, and the options that help.
fn missing_timestamps(head: &[Cow<'_, str>], timestamps: &TimestampParser) -> String {
    let mut message = "found no timestamp".to_owned();
    if let Some(format) = &timestamps.options.time_format {
        message += &format!(" of the format '{format}'");
    }
    if let Some(field) = &timestamps.options.time_field {
        message += &format!(" in the field '{field}'");
    }
    let line = head.iter().find(|line| !line.trim().is_empty()).map_or("", |line| line.trim_end());
    format!(
        "{message} in the first {} lines, such as:\n    {}\n\
         Pass one of these:\n  \
           --time-format FORMAT  the strftime format, such as {TIME_FORMAT_EXAMPLE}\n  \
           --time-field KEY      the JSON or logfmt field that has the time\n  \
           --time TIME           a fixed time for all lines, such as {}",
        head.len(),
        abbreviated(line, SHOWN_CHARS_MAX),
        crate::time::format(timestamps.modified_unix_nano)
    )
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
