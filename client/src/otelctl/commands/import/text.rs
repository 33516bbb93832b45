//! Assigns times and positions to the records of a text file, and batches them.
//!
//! The time, key and position of a record never depend on the lines that are appended later, or on how the lines
//! are batched. That makes a repeated import exact.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::path::Path;

use oteld_api::import::BLOCK_RECORDS;
use oteld_client::import::ImportRequest;
use oteld_types::Signal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::error::LineError;
use super::layout::Layout;
use super::options::Parsing;
use super::records::Record;
use super::timestamps::TimestampParser;
use super::zones::{Assumption, Moment};

/// A batch is sent when it reaches this size.
const BATCH_BYTES: usize = 1 << 20;

/// A timestamp with an unusual layout is not the time of its line if it is this much earlier than the previous one.
const DISORDER_NANOS_MAX: u64 = 300_000_000_000;

/// Returns the OTLP/JSON resource of a file's records. The default service name survives rotation and compression.
pub(super) fn resource(path: &Path, options: &Parsing) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split('.').find(|part| !["", "-"].contains(part)).unwrap_or("unknown_service");
    let mut attributes = BTreeMap::from([("service.name", stem)]);
    attributes.extend(options.attributes.iter().map(|(key, value)| (&**key, &**value)));
    attributes.extend(options.service.as_deref().map(|service| ("service.name", service)));
    json!({ "attributes": key_values(attributes) }).to_string()
}

fn key_values<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Value {
    pairs.into_iter().map(|(key, value)| json!({ "key": key, "value": { "stringValue": value } })).collect()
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
            LineTime::Doubtful => Some(
                "the timestamp has another format than the file's and does not follow the previous one, whose time the \
                 line gets; check --time-zone",
            ),
            _ => None,
        }
    }
}

/// The position of a record in its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Slot {
    index: u64,
    /// Hashes of the resource with the file's first line, and of the block's first line.
    file_hash: u64,
    block_hash: u64,
}

impl Slot {
    fn offset(self) -> u32 {
        (self.index % u64::from(BLOCK_RECORDS)) as u32
    }

    fn key(self) -> String {
        let block = self.index / u64::from(BLOCK_RECORDS);
        format!("import-{:016x}-{block}-{:016x}", self.file_hash, self.block_hash)
    }
}

/// The state that a record inherits from the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TextState {
    next: Slot,
    /// The last distinct timestamps in Unix nanoseconds, each with the number of records that have used it. The first is
    /// the current one. Access logs are slightly out of order, and return to the others.
    recent: [(u64, u64); 16],
    /// The layouts of the file's first lines, and of the last timestamp.
    usual_layout: Option<Layout>,
    last_layout: Option<Layout>,
}

impl TextState {
    /// `time_unix_nano` applies to the lines before the first timestamp.
    pub(super) fn new(time_unix_nano: u64, usual_layout: Option<Layout>) -> Self {
        TextState { recent: [(time_unix_nano, 0); _], usual_layout, ..TextState::default() }
    }

    pub(super) fn has_timestamps(&self) -> bool {
        self.last_layout.is_some()
    }

    /// Decides whether the next line has a time of its own.
    pub(super) fn time_of(&self, line: &str, timestamps: &TimestampParser) -> LineTime {
        let Some(timestamp) = timestamps.find(line) else { return LineTime::Absent };
        let layout = timestamp.layout;
        let is_expected = [self.usual_layout, self.last_layout].contains(&Some(layout));
        let (previous, _) = self.recent[0];
        let is_first = !self.has_timestamps();
        // Without --time, the first timestamp would be resolved against itself.
        let reference = (!is_first || timestamps.options.time_unix_nano.is_some()).then_some(previous);
        let resolved = timestamps.resolve(&timestamp, reference);
        if !is_expected && !layout.is_header {
            let is_similar = self.usual_layout.is_some_and(|usual| layout.resembles(usual));
            let is_near = |moment: &Moment| moment.unix_nano.abs_diff(previous) <= DISORDER_NANOS_MAX;
            let moment = resolved.ok().filter(|moment| is_similar && is_near(moment));
            return moment.map_or(LineTime::Absent, |moment| LineTime::Own(moment, layout));
        }
        match resolved {
            Ok(moment) if is_expected || is_first || moment.unix_nano + DISORDER_NANOS_MAX >= previous => {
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

    /// Returns the position of the next record. A failed record has one too, so that a run with corrected options finds
    /// the others in their places.
    pub(super) fn next_slot(&mut self, first_line: &[u8], resource: &str) -> Slot {
        if self.next.offset() == 0 {
            self.next.block_hash = xxh3_64(first_line);
        }
        if self.next.index == 0 {
            self.next.file_hash = xxh3_64_with_seed(resource.as_bytes(), self.next.block_hash);
        }
        let slot = self.next;
        self.next.index += 1;
        slot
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

/// Consecutive records of one block.
#[derive(Debug, Default)]
pub(super) struct TextBatch {
    resource: String,
    first: Slot,
    pub(super) records: Vec<EncodedRecord>,
    pub(super) bytes: usize,
}

impl TextBatch {
    pub(super) fn new(resource: String) -> Self {
        TextBatch { resource, ..TextBatch::default() }
    }

    /// Adds a record with its time and its body as text, and returns whether the batch is full.
    pub(super) fn push(&mut self, record: &Record, time_unix_nano: u64, body: &str) -> bool {
        if self.records.is_empty() {
            self.first = record.slot;
        }
        let body = Value::from(body);
        let attributes = key_values(record.attributes.iter().map(|(key, value)| (&**key, &**value)));
        let json = format!(
            r#"{{"timeUnixNano":"{time_unix_nano}","body":{{"stringValue":{body}}},"attributes":{attributes}}}"#
        );
        self.bytes += json.len();
        let lines = record.lines.clone();
        self.records.push(EncodedRecord { lines, line_count: record.line_count, time_unix_nano, json });
        self.bytes >= BATCH_BYTES || record.slot.offset() + 1 == BLOCK_RECORDS
    }

    /// Builds the request for some of the records.
    pub(super) fn request(&self, range: Range<usize>) -> ImportRequest {
        let resource = &self.resource;
        let record_offset = Some(self.first.offset() + range.start as u32);
        let records = Vec::from_iter(self.records[range].iter().map(|record| &*record.json)).join(",");
        let body = format!(
            r#"{{"resourceLogs":[{{"resource":{resource},"scopeLogs":[{{"logRecords":[{records}]}}]}}]}}"#
        );
        ImportRequest {
            signal: Signal::Logs,
            idempotency_key: self.first.key(),
            record_offset,
            body: body.into(),
        }
    }
}
