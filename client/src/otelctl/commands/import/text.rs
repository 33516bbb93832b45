//! Assigns times to the records of a text file, and batches them.
//!
//! The time and the uid of a record never depend on the lines that are appended later, or on how the lines are batched.
//! That makes a repeated import exact.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use oteld_client::import::ImportRequest;
use oteld_query::logql::stated_level;
use oteld_types::Signal;
use oteld_types::record_uid::{ImportUid, UID_ATTRIBUTE};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::entries::Position;
use super::error::LineError;
use super::layout::Layout;
use super::records::{Identity, Record};
use super::timestamps::{Timestamp, TimestampParser};
use super::zones::{Assumption, Moment};
use crate::output::text::abbreviated;

/// A batch is sent when it reaches one of these sizes.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_RECORDS: usize = 1024;

/// A timestamp with an unusual layout is not the time of its line if it is this much earlier than the previous one, unless
/// the line is evidently a record.
const DISORDER_NANOS_MAX: u64 = 300_000_000_000;

/// An error shows this much of a cell.
const SHOWN_CHARS_MAX: usize = 40;

pub(super) const NO_TIMESTAMP: &str = "the line has no recognized timestamp, and gets the time of its neighbour; --time-format describes other formats";

/// Returns OTLP/JSON attributes.
fn key_values<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a Value)>) -> Value {
    pairs.into_iter().map(|(key, value)| json!({ "key": key, "value": any_value(value) })).collect()
}

/// Numbers become strings, to which masks apply.
fn any_value(value: &Value) -> Value {
    match value {
        Value::Null => json!({}),
        Value::String(text) => json!({ "stringValue": text }),
        Value::Bool(_) | Value::Number(_) => json!({ "stringValue": value.to_string() }),
        Value::Array(values) => {
            json!({ "arrayValue": { "values": Value::from_iter(values.iter().map(any_value)) } })
        }
        Value::Object(members) => json!({ "kvlistValue": { "values": key_values(members) } }),
    }
}

/// What a line says about its time.
#[derive(Debug)]
pub(super) enum LineTime {
    /// The time of a container runtime, in Unix nanoseconds.
    Written(u64),
    Own(Moment, Layout),
    /// The reason why the line cannot be imported.
    Failed(LineError),
    /// The line starts like a record, but its timestamp may be part of a message.
    Doubtful,
    Absent,
}

impl LineTime {
    pub(super) fn warning(&self) -> Option<&'static str> {
        match self {
            LineTime::Own(Moment { assumption: Some(Assumption::Year), .. }, _) => Some(
                "the timestamp has no year, so the year up to the file's modification time is assumed; --year sets it",
            ),
            LineTime::Own(Moment { assumption: Some(Assumption::FirstOccurrence), .. }, _) => Some(
                "the local time occurs twice, because the clocks went back; the first occurrence is assumed",
            ),
            LineTime::Own(Moment { assumption: Some(Assumption::SecondOccurrence), .. }, _) => Some(
                "the local time occurs twice, and is a few minutes before the previous one; it is assumed that the clocks \
                 went back here, and not that the line is out of order",
            ),
            LineTime::Own(Moment { assumption: Some(Assumption::SuffixIsText), .. }, _) => Some(
                "the word after the time may be a zone, AM or PM, but the other lines have none, so it is taken for part \
                 of the message; check --time-zone",
            ),
            LineTime::Own(Moment { assumption: Some(Assumption::SuffixIsTime), .. }, _) => Some(
                "the word after the time is taken for a zone, AM or PM, although the other lines have none, because the \
                 line then follows the previous one",
            ),
            LineTime::Doubtful => Some(
                "the timestamp has another format than the file's and does not follow the previous one, whose time the \
                 line gets; import each format as a file of its own, or check --time-zone",
            ),
            _ => None,
        }
    }
}

/// The state that a record inherits from the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TextState {
    /// The last distinct timestamps in Unix nanoseconds, each with the number of records that have used it. The first is
    /// the current one. Access logs are slightly out of order, and return to the others.
    recent: [(u64, u64); 16],
    /// The layouts of the file's first lines, and of the last timestamp.
    usual_layout: Option<Layout>,
    last_layout: Option<Layout>,
    /// A hash of the label of the last line with a timestamp.
    last_writer: Option<u64>,
}

impl TextState {
    /// `time_unix_nano` applies to the lines before the first timestamp.
    pub(super) fn new(time_unix_nano: u64, usual_layout: Option<Layout>) -> Self {
        TextState { recent: [(time_unix_nano, 0); _], usual_layout, last_layout: None, last_writer: None }
    }

    pub(super) fn has_timestamps(&self) -> bool {
        self.last_layout.is_some()
    }

    /// Returns the time against which the next timestamp is resolved.
    fn reference(&self, timestamps: &TimestampParser) -> Option<u64> {
        // Without --time, the first timestamp would be resolved against itself.
        (self.has_timestamps() || timestamps.options.time_unix_nano.is_some()).then_some(self.recent[0].0)
    }

    /// Reads the timestamp that a format keeps apart from the message.
    pub(super) fn time_of_value(&self, value: &str, timestamps: &TimestampParser) -> LineTime {
        let Some(timestamp) = timestamps.in_cell(value) else {
            return LineTime::Failed(LineError::NotATimestamp { text: abbreviated(value, SHOWN_CHARS_MAX) });
        };
        let resolved = timestamps.resolve(&timestamp, self.reference(timestamps));
        resolved.map_or_else(LineTime::Failed, |moment| LineTime::Own(moment, timestamp.layout))
    }

    /// Tells a record that starts with stray spaces from a continuation line that starts with a date.
    fn time_of_indented(&self, line: &str, timestamps: &TimestampParser) -> LineTime {
        let unindented = line.strip_prefix([' ', '\u{a0}']).map(str::trim_start);
        let found = unindented.and_then(|line| timestamps.find(line));
        let Some(timestamp) = found.filter(|found| Some(found.layout) == self.usual_layout) else {
            return LineTime::Absent;
        };
        match timestamps.resolve(&timestamp, self.reference(timestamps)) {
            Ok(moment) if self.is_near(moment) => LineTime::Own(moment, timestamp.layout),
            _ => LineTime::Doubtful,
        }
    }

    fn is_near(&self, moment: Moment) -> bool {
        moment.unix_nano.abs_diff(self.recent[0].0) <= DISORDER_NANOS_MAX
    }

    /// Decides whether the next line has a time of its own.
    pub(super) fn time_of(&mut self, line: &str, timestamps: &TimestampParser) -> LineTime {
        let line = timestamps.margin.strip(line);
        let Some(timestamp) = timestamps.find(line.text) else {
            return self.time_of_indented(line.text, timestamps);
        };
        // Each container has its own format and its own order, so another one's lines say nothing about this one.
        let writer = line.label.map(|label| xxh3_64(label.as_bytes()));
        let is_new_writer = writer != self.last_writer;
        let own_layout = if writer.is_some() { self.last_layout } else { self.usual_layout };
        let time = self
            .time_with_unusual_suffix(&timestamp, own_layout.filter(|_| !is_new_writer), timestamps)
            .unwrap_or_else(|| self.time_of_timestamp(line.text, &timestamp, is_new_writer, timestamps));
        if matches!(time, LineTime::Own(..)) {
            self.last_writer = writer;
        }
        time
    }

    /// Reads a timestamp that has the `expected` layout without its suffix, as in `10:00:00 CAT scan`.
    fn time_with_unusual_suffix(
        &self,
        timestamp: &Timestamp,
        expected: Option<Layout>,
        timestamps: &TimestampParser,
    ) -> Option<LineTime> {
        let bare = &timestamp.suffix.as_ref().filter(|of| Some(of.without.layout) == expected)?.without;
        let without = timestamps.resolve(bare, self.reference(timestamps)).ok()?;
        let moment = match timestamps.resolve(timestamp, self.reference(timestamps)) {
            Ok(with) if with.unix_nano == without.unix_nano => with,
            Ok(with) if self.is_near(with) && !self.is_near(without) => {
                Moment { assumption: Some(Assumption::SuffixIsTime), ..with }
            }
            _ => Moment { assumption: Some(Assumption::SuffixIsText), ..without },
        };
        Some(LineTime::Own(moment, bare.layout))
    }

    fn time_of_timestamp(
        &self,
        line: &str,
        timestamp: &Timestamp,
        is_new_writer: bool,
        timestamps: &TimestampParser,
    ) -> LineTime {
        let layout = timestamp.layout;
        let is_expected = [self.usual_layout, self.last_layout].contains(&Some(layout));
        let (previous, _) = self.recent[0];
        let is_first = is_new_writer || !self.has_timestamps();
        let resolved = timestamps.resolve(timestamp, self.reference(timestamps));
        if !is_expected && !layout.is_header {
            let is_similar = self.usual_layout.is_some_and(|usual| layout.resembles(usual));
            let moment = resolved.ok().filter(|moment| is_similar && self.is_near(*moment));
            return moment.map_or(LineTime::Absent, |moment| LineTime::Own(moment, layout));
        }
        match resolved {
            Ok(moment) if is_expected || is_first || moment.unix_nano + DISORDER_NANOS_MAX >= previous => {
                LineTime::Own(moment, layout)
            }
            // Concatenated logs go back in time at the start of each.
            Ok(moment) if timestamp.is_of_logger() || stated_level(line).is_some() => {
                LineTime::Own(moment, layout)
            }
            Err(cause) if is_expected => LineTime::Failed(cause),
            _ => LineTime::Doubtful,
        }
    }

    /// Returns the time of the next record in Unix nanoseconds. Distinct times preserve the order of the records, and let
    /// clients page through them.
    pub(super) fn next_time(&mut self, time: &LineTime) -> Result<u64, LineError> {
        let time = match time {
            LineTime::Written(time) => *time,
            LineTime::Own(moment, layout) => {
                self.last_layout = Some(*layout);
                moment.unix_nano
            }
            LineTime::Failed(cause) => return Err(cause.clone()),
            LineTime::Doubtful | LineTime::Absent => self.recent[0].0,
        };
        let known = self.recent.iter().position(|(other, _)| *other == time);
        let (slot, uses) = known.map_or((self.recent.len() - 1, 0), |slot| (slot, self.recent[slot].1));
        self.recent[..=slot].rotate_right(1);
        self.recent[0] = (time, uses + 1);
        Ok(time + uses)
    }
}

/// A record in a batch.
#[derive(Debug)]
pub(super) struct EncodedRecord {
    pub(super) lines: RangeInclusive<u64>,
    pub(super) line_count: u64,
    pub(super) time_unix_nano: u64,
    json: String,
}

/// Consecutive records of a file.
#[derive(Debug, Default)]
pub(super) struct TextBatch {
    resource: String,
    pub(super) records: Vec<EncodedRecord>,
    pub(super) bytes: usize,
}

impl TextBatch {
    pub(super) fn new(resource: &BTreeMap<String, String>) -> Self {
        let resource =
            Map::from_iter(resource.iter().map(|(key, value)| (key.clone(), value.as_str().into())));
        TextBatch {
            resource: json!({ "attributes": key_values(&resource) }).to_string(),
            ..TextBatch::default()
        }
    }

    /// Adds a record of the input named `source`, with its time and its body as text. Returns whether the batch is full.
    pub(super) fn push(&mut self, record: &Record, source: &str, time_unix_nano: u64, body: &str) -> bool {
        let uid = match &record.identity {
            Identity::Position(Position { index, hash, .. }) => {
                ImportUid { source: xxh3_64(source.as_bytes()), index: *index, content: *hash as u32 }
            }
            Identity::Own(id) => ImportUid { source: xxh3_64(id.as_bytes()), index: 0, content: 0 },
        };
        let mut attributes = record.details.attributes.clone();
        let body = if record.details.has_map_body {
            json!({ "kvlistValue": { "values": key_values(&attributes) } })
        } else {
            json!({ "stringValue": body })
        };
        attributes.entry(UID_ATTRIBUTE.to_owned()).or_insert_with(|| uid.to_string().into());
        let attributes = key_values(&attributes);
        let json =
            format!(r#"{{"timeUnixNano":"{time_unix_nano}","body":{body},"attributes":{attributes}}}"#);
        self.bytes += json.len();
        let lines = record.lines.clone();
        self.records.push(EncodedRecord { lines, line_count: record.line_count, time_unix_nano, json });
        self.bytes >= BATCH_BYTES || self.records.len() == BATCH_RECORDS
    }

    /// Builds the request for some of the records.
    pub(super) fn request(&self, range: Range<usize>) -> ImportRequest {
        let resource = &self.resource;
        let records = Vec::from_iter(self.records[range].iter().map(|record| &*record.json)).join(",");
        let body = format!(
            r#"{{"resourceLogs":[{{"resource":{resource},"scopeLogs":[{{"logRecords":[{records}]}}]}}]}}"#
        );
        let idempotency_key = format!("import-{:032x}", xxh3_128(body.as_bytes()));
        ImportRequest { signal: Signal::Logs, idempotency_key, body: body.into() }
    }
}
