//! Joins the lines of a text file into log records: stack traces, other continuation lines and partial container lines.
//!
//! A record gets its time and identity at its first line, and only earlier lines decide whether a line starts a record.
//! No record continues past the point at which an earlier import ended, so a file that grows changes no stored record.

use std::collections::{BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use oteld_query::logql::stated_level;
use regex::bytes::Regex;

use super::container::{Output, Stream};
use super::entries::{Details, Entry, Position};
use super::error::LineError;
use super::report::Problem;
use super::text::{LineTime, NO_TIMESTAMP, TextState};
use super::timestamps::TimestampParser;

/// A record ends this many lines of the file after its first. Java prints up to 1,024 frames of a stack.
pub(super) const RECORD_LINES_MAX: u64 = 2000;
/// A record ends when it and the records that wait for it have this size.
const PENDING_BYTES_MAX: u64 = 4 << 20;
/// A container writes a stack trace at once, so a line after a longer pause starts a record.
const PAUSE_NANOS_MAX: u64 = 1_000_000_000;

const PYTHON_TRACEBACK: &[u8] = b"Traceback (most recent call last):";
/// The starts of the lines between the tracebacks of chained Python exceptions.
const PYTHON_CHAINS: [&[u8]; 2] = [b"During handling of the above exception", b"The above exception was the"];
const GO_PANICS: [&[u8]; 2] = [b"panic: ", b"fatal error: "];

/// A line that continues any record.
static CONTINUATION: LazyLock<Regex> = LazyLock::new(|| pattern(r"^(?:[ \t}\])]|Caused by:)"));
/// The first line of a stack trace.
static EXCEPTION: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^(?:[\w.$]*(?:Exception|Error)(?::|$)|Traceback \(most recent call last\))"));

fn pattern(text: &str) -> Regex {
    Regex::new(&format!("(?-u){text}")).expect("the pattern is valid")
}

/// Returns whether a line may have logged an exception.
fn is_failure(line: &[u8]) -> bool {
    stated_level(&String::from_utf8_lossy(line))
        .is_some_and(|level| !["trace", "debug", "info"].contains(&level))
}

/// What tells a record from an equal one.
#[derive(Debug)]
pub(super) enum Identity {
    /// The place of its first line in its file.
    Position(Position),
    /// The id that its format gives it.
    Own(String),
}

/// One or more lines that become a log record.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) identity: Identity,
    /// Unix nanoseconds, or the reason why the record is not imported.
    pub(super) time: Result<u64, LineError>,
    pub(super) body: Vec<u8>,
    pub(super) details: Details,
    /// The numbers of the first and the last line. Lines of another stream can lie between them.
    pub(super) lines: RangeInclusive<u64>,
    pub(super) line_count: u64,
    pub(super) warnings: Vec<Problem>,
    /// The state from which reading can resume after this record; `None` if a later record has begun before its end, or if
    /// the file ends.
    pub(super) end: Option<(Position, TextState)>,
}

/// A record that has not been emitted, with the state that decides whether a line continues it.
struct Pending {
    record: Record,
    /// `None` for plain lines.
    stream: Option<Stream>,
    /// The value of [`Joiner::bytes_read`] before the record.
    start_bytes: u64,
    is_open: bool,
    is_partial: bool,
    /// The container runtime's time of the last line.
    written_unix_nano: Option<u64>,
    /// The offset of the last line in the body, and the number of blank lines since.
    last_line_start: usize,
    blank_lines: usize,
    has_traceback: bool,
}

/// The content of a line of the file.
struct Piece {
    number: u64,
    content: Vec<u8>,
    /// The length of the indentation that the whole file has.
    indentation_len: usize,
    stream: Option<Stream>,
    is_partial: bool,
    time: LineTime,
    details: Details,
}

impl Piece {
    fn unindented(&self) -> &[u8] {
        &self.content[self.indentation_len..]
    }

    fn written_unix_nano(&self) -> Option<u64> {
        if let LineTime::Written(time) = self.time { Some(time) } else { None }
    }
}

impl Pending {
    /// `has_timestamps` tells whether the plain lines of the file have had a timestamp.
    fn is_continued_by(&self, piece: &Piece, has_timestamps: bool) -> bool {
        let body = &self.record.body;
        // Further text would keep queries from parsing the object.
        let is_json = self.last_line_start == 0 && body.starts_with(b"{") && body.ends_with(b"}");
        match piece.time {
            _ if self.is_partial => true,
            _ if is_json => false,
            LineTime::Own(..) | LineTime::Failed(_) | LineTime::Doubtful => false,
            LineTime::Absent => has_timestamps || self.is_stack_trace_with(piece.unindented()),
            LineTime::Written(time) => !self.has_paused(time) && self.is_stack_trace_with(&piece.content),
        }
    }

    /// Recognizes stack traces by their text, for lines that are records even if they have no timestamp.
    fn is_stack_trace_with(&self, line: &[u8]) -> bool {
        let body = &self.record.body;
        let is_in_frames = body.get(self.last_line_start).is_some_and(u8::is_ascii_whitespace);
        let is_chain = |line: &[u8]| PYTHON_CHAINS.iter().any(|start| line.starts_with(start));
        CONTINUATION.is_match(line)
            || self.has_traceback
                && (is_in_frames || is_chain(line) || is_chain(&body[self.last_line_start..]))
            || GO_PANICS.iter().any(|start| body.starts_with(start))
            || self.last_line_start == 0 && EXCEPTION.is_match(line) && is_failure(body)
    }

    fn has_paused(&self, now_unix_nano: u64) -> bool {
        !self.is_partial
            && self.written_unix_nano.is_some_and(|last| last.abs_diff(now_unix_nano) > PAUSE_NANOS_MAX)
    }

    /// Adds a further line, which takes the record's time. Only for a stack trace is that beyond doubt.
    fn continue_with(&mut self, piece: Piece) {
        let is_doubtful = matches!(piece.time, LineTime::Absent)
            && !EXCEPTION.is_match(piece.unindented())
            && !self.is_stack_trace_with(piece.unindented());
        self.append(piece);
        if is_doubtful {
            self.warn(NO_TIMESTAMP);
        }
    }

    fn append(&mut self, piece: Piece) {
        let record = &mut self.record;
        if record.line_count > 0 && !self.is_partial {
            // The reader skips the blank lines of a plain file.
            let skipped =
                if self.stream.is_none() { piece.number.saturating_sub(record.lines.end() + 1) } else { 0 };
            record.body.resize(record.body.len() + 1 + self.blank_lines + skipped as usize, b'\n');
            self.last_line_start = record.body.len();
        }
        record.body.extend(&piece.content);
        record.lines = *record.lines.start()..=piece.number;
        record.line_count += 1;
        self.has_traceback |= piece.unindented().starts_with(PYTHON_TRACEBACK);
        self.written_unix_nano = piece.written_unix_nano();
        (self.is_partial, self.blank_lines) = (piece.is_partial, 0);
    }

    fn warn(&mut self, cause: &str) {
        self.record.warnings.push(Problem::warning(*self.record.lines.end(), cause.to_owned()));
    }
}

/// Takes the lines of a file, and emits its records in the order of their first lines.
pub(super) struct Joiner {
    timestamps: TimestampParser,
    /// The points at which earlier imports of the file ended.
    earlier_ends: BTreeSet<Position>,
    /// The last line, and the state after it.
    position: Position,
    state: TextState,
    /// The last line that a record has taken.
    last_taken: Position,
    /// The size of the content that has been added to records.
    bytes_read: u64,
    pending: VecDeque<Pending>,
    ready: VecDeque<Record>,
}

impl Joiner {
    /// Starts after `position`, where no record may be open.
    pub(super) fn new(
        timestamps: TimestampParser,
        earlier_ends: BTreeSet<Position>,
        position: Position,
        state: TextState,
    ) -> Self {
        let (pending, ready) = Default::default();
        Joiner {
            timestamps,
            earlier_ends,
            position,
            state,
            last_taken: position,
            bytes_read: 0,
            pending,
            ready,
        }
    }

    /// Adds the next entry. If the file `may_grow`, an incomplete one fails.
    pub(super) fn push(&mut self, mut entry: Entry, may_grow: bool) {
        if self.earlier_ends.contains(&self.position) {
            self.close();
        }
        let end = (std::mem::replace(&mut self.position, entry.position), self.state);
        if may_grow && !entry.is_complete {
            entry.content = Err(LineError::NoNewline);
        } else {
            self.last_taken = entry.position;
        }
        // A failed line, and a record that its format delimits, take no further lines.
        let is_line = entry.content.is_ok() && entry.time.is_none();
        let identity = entry.id.take().map_or(Identity::Position(entry.position), Identity::Own);
        let piece = self.read(entry);

        // Only the latest record of the line's stream can be continued.
        let has_timestamps = self.state.has_timestamps();
        let latest =
            self.pending.iter_mut().rev().find(|of| of.stream == piece.stream).filter(|of| of.is_open);
        let is_blank = is_line && !piece.is_partial && piece.content.trim_ascii().is_empty();
        match latest {
            Some(latest) if is_blank && !latest.is_partial => {
                latest.blank_lines += 1;
                return;
            }
            None if is_blank => return,
            Some(latest) => latest.is_open = latest.is_continued_by(&piece, has_timestamps),
            None => {}
        }

        self.emit_ended(&piece, end);
        let bytes = piece.content.len() as u64;
        match self.pending.iter_mut().rev().find(|of| of.stream == piece.stream).filter(|of| of.is_open) {
            Some(latest) => latest.continue_with(piece),
            None => self.start(piece, identity, is_line),
        }
        self.bytes_read += bytes;
    }

    fn read(&mut self, Entry { position, content, time, details, .. }: Entry) -> Piece {
        let number = position.line;
        let (time, content) = match (content, time) {
            (Err(cause), _) => (LineTime::Failed(cause), Vec::new()),
            (Ok(content), Some(time)) => (self.state.time_of_value(&time, &self.timestamps), content),
            (Ok(line), None) => {
                if let Some(Output { time_unix_nano, stream, content, is_partial, mut attributes }) =
                    Output::parse(&line)
                {
                    attributes.insert("log.iostream".to_owned(), stream.name().into());
                    let details = Details { attributes, ..details };
                    let time = LineTime::Written(time_unix_nano);
                    return Piece {
                        number,
                        content,
                        indentation_len: 0,
                        stream: Some(stream),
                        is_partial,
                        time,
                        details,
                    };
                }
                (self.state.time_of(&String::from_utf8_lossy(&line), &self.timestamps), line)
            }
        };
        let indentation_len = self.timestamps.margin.indentation_len(&content);
        Piece { number, content, indentation_len, stream: None, is_partial: false, time, details }
    }

    /// Ends all records, except those whose last line is partial.
    fn close(&mut self) {
        for pending in &mut self.pending {
            pending.is_open &= pending.is_partial;
        }
    }

    /// Emits the records so far, because a pipe has paused.
    pub(super) fn flush(&mut self) {
        self.close();
        while let Some(oldest) = self.pending.pop_front_if(|oldest| !oldest.is_open) {
            self.ready.push_back(oldest.record);
        }
    }

    /// Emits the oldest records that neither `next` nor a later line can continue. `end` is the state before `next`.
    fn emit_ended(&mut self, next: &Piece, end: (Position, TextState)) {
        while let Some(oldest) = self.pending.front_mut() {
            if oldest.is_open && !next.written_unix_nano().is_some_and(|now| oldest.has_paused(now)) {
                let lines = next.number - oldest.record.lines.start();
                if lines < RECORD_LINES_MAX && self.bytes_read - oldest.start_bytes < PENDING_BYTES_MAX {
                    return;
                }
                if oldest.is_partial || oldest.stream == next.stream {
                    oldest.warn("the record is too long, and continues in another one");
                }
            }
            let mut record = self.pending.pop_front().expect("it is the oldest").record;
            record.end = self.pending.is_empty().then_some(end);
            self.ready.push_back(record);
        }
    }

    fn start(&mut self, mut piece: Piece, identity: Identity, is_open: bool) {
        let number = piece.number;
        let has_given_time = self.timestamps.options.time_unix_nano.is_some() && !self.state.has_timestamps();
        let is_untimed = matches!(piece.time, LineTime::Absent) && !has_given_time;
        let warning = piece.time.warning().or(is_untimed.then_some(NO_TIMESTAMP));
        let causes = warning.map(str::to_owned).into_iter().chain(piece.details.warning.take());
        let warnings = Vec::from_iter(causes.map(|cause| Problem::warning(number, cause)));
        let record = Record {
            identity,
            time: self.state.next_time(&piece.time),
            body: Vec::new(),
            details: std::mem::take(&mut piece.details),
            lines: number..=number,
            line_count: 0,
            warnings,
            end: None,
        };
        let mut pending = Pending {
            record,
            stream: piece.stream,
            start_bytes: self.bytes_read,
            is_open,
            is_partial: false,
            written_unix_nano: None,
            last_line_start: 0,
            blank_lines: 0,
            has_traceback: false,
        };
        pending.append(piece);
        self.pending.push_back(pending);
    }

    /// Emits the remaining records at the end of the file. If it `may_grow`, a record that ends in a partial line fails.
    /// Returns the point past which no record may continue in a later import; `None` if there are no records.
    pub(super) fn finish(&mut self, may_grow: bool) -> Option<Position> {
        let end = (!self.pending.is_empty()).then_some(self.last_taken);
        for mut pending in self.pending.drain(..) {
            if pending.is_partial && may_grow {
                pending.record.time = Err(LineError::Partial);
            } else if pending.is_partial {
                pending.warn("the file ends in a partial line");
            }
            self.ready.push_back(pending.record);
        }
        end
    }

    /// Returns the next complete record, if there is one.
    pub(super) fn pop(&mut self) -> Option<Record> {
        self.ready.pop_front()
    }
}
