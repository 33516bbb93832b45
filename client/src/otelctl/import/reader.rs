//! Opens a file, detects its format, and divides it into chunks that can be sent independently.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use indicatif::ProgressBar;
use oteld_client::import::ImportRequest;
use serde::{Deserialize, Serialize};

use super::lines::{Input, LINE_BYTES_MAX, Line, Lines, Position};
use super::options::{Format, Parsing};
use super::otlp;
use super::report::Problem;
use super::text::{self, TextBatch, TextState};
use super::timestamps::TimestampParser;
use crate::arguments::now_unix_nano;

/// Limits on the lines that are buffered to find the first timestamp.
const LOOKAHEAD_LINES_MAX: usize = 1000;
const LOOKAHEAD_BYTES_MAX: usize = 1 << 20;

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

/// Consecutive lines of a file.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) payload: Payload,
    /// The number of lines that are not blank.
    pub(super) lines: u64,
    pub(super) problems: Vec<Problem>,
    pub(super) end: Cursor,
}

#[derive(Debug)]
pub(super) enum Payload {
    /// The request of the chunk's only line.
    Otlp(ImportRequest),
    /// Empty if the chunk has only a malformed line.
    Text(TextBatch),
}

impl Chunk {
    pub(super) fn bytes(&self) -> usize {
        match &self.payload {
            Payload::Otlp(request) => request.body.len(),
            Payload::Text(batch) => batch.bytes,
        }
    }
}

/// An iterator over the chunks of a file. It ends after the first error.
pub(super) struct Reader {
    lines: Lines,
    lookahead: VecDeque<Result<Line, String>>,
    timestamps: TimestampParser,
    resource: String,
    /// The time of OTLP log records that have none.
    default_time_unix_nano: Option<u64>,
    /// Whether a last line without a newline may be incomplete.
    may_grow: bool,
    pub(super) cursor: Cursor,
}

impl Reader {
    /// Opens a file at `cursor`, or at its start if the file has changed before the cursor.
    pub(super) fn open(
        path: &Path,
        options: &Parsing,
        cursor: Option<Cursor>,
        bar: &ProgressBar,
    ) -> Result<Self, String> {
        let unreadable = |error: io::Error| format!("cannot read the file: {error}");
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
            default_time_unix_nano: options.time_unix_nano,
            cursor: cursor.unwrap_or_default(),
        };
        match cursor {
            Some(cursor) if reader.lines.seek(cursor.position) => bar.reset_eta(),
            Some(_) => return Reader::open(path, options, None, bar),
            None => reader.cursor.text = reader.detect(options)?,
        }
        Ok(reader)
    }

    /// Returns the initial state of a text file; `None` for an OTLP file or an empty one.
    fn detect(&mut self, options: &Parsing) -> Result<Option<TextState>, String> {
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
                return Err("the file is binary or UTF-16; convert it to UTF-8 text or OTLP/JSON, or pass --format text".to_owned());
            }
            _ => {}
        }
        let time =
            options.time_unix_nano.or_else(|| head.iter().find_map(|line| self.timestamps.parse(line, None)));
        time.map(|time| Some(TextState::new(time))).ok_or_else(|| {
            format!(
                "found no timestamp in the first {} lines; pass --time-format, or a fixed time such as --time {}",
                head.len(),
                crate::time::format(self.timestamps.modified_unix_nano)
            )
        })
    }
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
    type Item = Result<Chunk, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut batch = TextBatch::new(self.resource.clone());
        let mut problems = Vec::new();
        let mut lines = 0;
        while let Some(line) = self.lookahead.pop_front().or_else(|| self.lines.next()) {
            let Line { position, bytes, has_newline } = match line {
                Ok(line) => line,
                Err(error) if lines == 0 => return Some(Err(error)),
                Err(error) => {
                    self.lookahead.push_front(Err(error));
                    break;
                }
            };
            let number = position.line;
            (self.cursor.position, lines) = (position, lines + 1);
            let cause = match (bytes, &mut self.cursor.text) {
                (None, _) => format!("the line is longer than {} MiB", LINE_BYTES_MAX >> 20),
                (Some(bytes), None) => match otlp::request(number, bytes, self.default_time_unix_nano) {
                    Ok(request) => {
                        let payload = Payload::Otlp(request);
                        return Some(Ok(Chunk { payload, lines, problems, end: self.cursor }));
                    }
                    Err(cause) => cause,
                },
                _ if !has_newline && self.may_grow => {
                    "the line has no newline and may still be written; import again later, or pass --finished"
                        .to_owned()
                }
                (Some(bytes), Some(state)) => {
                    let text = String::from_utf8_lossy(&bytes);
                    if let Cow::Owned(_) = text {
                        problems.push(Problem::warning(
                            number,
                            "invalid UTF-8 was replaced by U+FFFD".to_owned(),
                        ));
                    }
                    if batch.push(number, &text, state, &self.timestamps) { break } else { continue }
                }
            };
            problems.push(Problem::failure(number, cause));
            break;
        }
        (lines > 0).then_some(Ok(Chunk { payload: Payload::Text(batch), lines, problems, end: self.cursor }))
    }
}
