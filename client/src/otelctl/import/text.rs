//! Converts text lines to log records.
//!
//! The time, key and position of a record never depend on the lines that are appended later, or on how the lines
//! are batched. That makes a repeated import exact.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use oteld_api::import::BLOCK_RECORDS;
use oteld_client::import::ImportRequest;
use oteld_types::Signal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::options::Parsing;
use super::timestamps::{Confidence, DAY_NANOS, TimestampParser};

/// A batch is sent when it reaches this size.
const BATCH_BYTES: usize = 1 << 20;

/// Returns the OTLP/JSON resource of a file's records. The default service name survives rotation and compression.
pub(super) fn resource(path: &Path, options: &Parsing) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split('.').find(|part| !["", "-"].contains(part)).unwrap_or("unknown_service");
    let mut attributes = BTreeMap::from([("service.name", stem)]);
    attributes.extend(options.attributes.iter().map(|(key, value)| (&**key, &**value)));
    attributes.extend(options.service.as_deref().map(|service| ("service.name", service)));
    let pairs =
        attributes.iter().map(|(key, value)| json!({ "key": key, "value": { "stringValue": value } }));
    json!({ "attributes": Vec::from_iter(pairs) }).to_string()
}

/// The state that a line inherits from the earlier lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct TextState {
    records: u64,
    /// Hashes of the resource with the file's first line, and of the current block's first line.
    file_hash: u64,
    block_hash: u64,
    /// The last distinct timestamps in Unix nanoseconds, each with the number of records that have used it. The first is
    /// the current one. Access logs are slightly out of order, and return to the others.
    recent: [(u64, u64); 16],
    /// The confidence in the current timestamp.
    #[serde(default)]
    confidence: Confidence,
}

impl TextState {
    /// `time_unix_nano` applies to the lines before the first timestamp.
    pub(super) fn new(time_unix_nano: u64) -> Self {
        TextState { recent: [(time_unix_nano, 0); _], ..TextState::default() }
    }

    /// Returns the time of the next record. Distinct times preserve the order of the lines, and let clients page through
    /// them.
    fn next_time(&mut self, line: &str, timestamps: &TimestampParser) -> u64 {
        let (previous, _) = self.recent[0];
        if let Some(time) = timestamps.parse(line, Some(previous)) {
            let confidence = timestamps.confidence(line);
            // A date in a message must not move the rest of a stack trace, or change the year of all later lines.
            if confidence >= self.confidence || time.abs_diff(previous) <= DAY_NANOS {
                let known = self.recent.iter().position(|(other, _)| *other == time);
                let (slot, uses) =
                    known.map_or((self.recent.len() - 1, 0), |slot| (slot, self.recent[slot].1));
                self.recent[..=slot].rotate_right(1);
                (self.recent[0], self.confidence) = ((time, uses), confidence);
            }
        }
        let (time, uses) = self.recent[0];
        self.recent[0].1 += 1;
        time + uses
    }
}

/// Consecutive records of one block.
#[derive(Debug, Default)]
pub(super) struct TextBatch {
    resource: String,
    key: String,
    offset: u32,
    /// The line number and the OTLP/JSON of each record.
    pub(super) records: Vec<(u64, String)>,
    pub(super) bytes: usize,
}

impl TextBatch {
    pub(super) fn new(resource: String) -> Self {
        TextBatch { resource, ..TextBatch::default() }
    }

    /// Adds the line with this `number`, and returns whether the batch is full.
    pub(super) fn push(
        &mut self,
        number: u64,
        line: &str,
        state: &mut TextState,
        timestamps: &TimestampParser,
    ) -> bool {
        let block = state.records / u64::from(BLOCK_RECORDS);
        let offset = (state.records % u64::from(BLOCK_RECORDS)) as u32;
        if offset == 0 {
            state.block_hash = xxh3_64(line.as_bytes());
        }
        if state.records == 0 {
            state.file_hash = xxh3_64_with_seed(self.resource.as_bytes(), state.block_hash);
        }
        if self.records.is_empty() {
            self.key = format!("import-{:016x}-{block}-{:016x}", state.file_hash, state.block_hash);
            self.offset = offset;
        }
        let time = state.next_time(line, timestamps);
        let body = Value::from(line);
        let record = format!(r#"{{"timeUnixNano":"{time}","body":{{"stringValue":{body}}}}}"#);
        state.records += 1;
        self.bytes += record.len();
        self.records.push((number, record));
        self.bytes >= BATCH_BYTES || offset + 1 == BLOCK_RECORDS
    }

    /// Builds the request for some of the records.
    pub(super) fn request(&self, range: Range<usize>) -> ImportRequest {
        let resource = &self.resource;
        let record_offset = Some(self.offset + range.start as u32);
        let records = Vec::from_iter(self.records[range].iter().map(|(_, record)| &**record)).join(",");
        let body = format!(
            r#"{{"resourceLogs":[{{"resource":{resource},"scopeLogs":[{{"logRecords":[{records}]}}]}}]}}"#
        );
        ImportRequest {
            signal: Signal::Logs,
            idempotency_key: self.key.clone(),
            record_offset,
            body: body.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::parse_moment;

    #[test]
    fn embedded_dates_are_ignored_and_ties_keep_order() {
        let start = parse_moment("2023-12-20").unwrap();
        let parser = TimestampParser { options: Parsing::default(), modified_unix_nano: start };
        let mut state = TextState::new(start);
        for (line, nanos) in [
            ("Dec 20 00:00:00 failed", 0),
            ("Caused by: duplicate entry '2019-03-01 10:00:00'", 1),
            ("last login: Jul 1 10:00:00", 2),
            ("Dec 20 00:00:01 next", 1_000_000_000),
            ("Dec 20 00:00:00 late", 3),
            ("1234567890 rows", 4),
            ("::1 - ann [23/Dec/2023:00:00:00 +0000] GET", 3 * DAY_NANOS),
            ("info 2023-12-24 00:00:00 another format", 4 * DAY_NANOS),
            ("info 2023-12-29 00:00:00 days later", 9 * DAY_NANOS),
            ("1704067200 a third format", 12 * DAY_NANOS),
            ("since 2020-01-01 00:00:00", 12 * DAY_NANOS + 1),
        ] {
            assert_eq!(state.next_time(line, &parser), start + nanos, "{line}");
        }
    }
}
