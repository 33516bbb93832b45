//! The reasons why a line or a record is not imported.

use chrono::{NaiveDate, NaiveDateTime};
use chrono_tz::Tz;
use thiserror::Error;

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(super) enum LineError {
    #[error("the line is longer than {} MiB", bytes_max >> 20)]
    TooLong { bytes_max: u64 },
    #[error("the line has no newline and may still be written; import again later, or pass --finished")]
    NoNewline,
    #[error("the line is partial and may still be written; import again later, or pass --finished")]
    Partial,
    #[error(
        "the text is not UTF-8; import again with its --encoding, such as windows-1252, or with --encoding utf-8 to \
         replace the invalid bytes"
    )]
    NotUtf8,
    #[error("expected a JSON object")]
    NotAnObject,
    #[error("the file ends within the JSON object that starts here")]
    UnclosedObject,
    #[error("a quote in this line is not closed; close it, or double it within a quoted cell")]
    UnclosedQuote,
    #[error(
        "the row has {cells} cells, but the header has {columns}; quote the cells that contain the separator"
    )]
    ExtraCells { cells: usize, columns: usize },

    #[error("the timestamp is not a valid date and time of day")]
    InvalidTimestamp,
    #[error("expected a timestamp, but found {text:?}; --time-format describes other formats")]
    NotATimestamp { text: String },
    #[error("the date {date} can be {first} or {second}; pass --date-order with dmy, mdy or ymd")]
    AmbiguousDate { date: String, first: NaiveDate, second: NaiveDate },
    #[error(
        "the timestamps have no zone, and this machine does not use UTC; pass --time-zone with the zone of the log, such as \
         Europe/Berlin or UTC"
    )]
    NoZone,
    #[error("{local} does not exist in {zone}, because the clocks went forward; check --time-zone")]
    SkippedTime { local: NaiveDateTime, zone: Tz },
    #[error("the time zone {name} is ambiguous or unknown; pass --time-zone with a name like Asia/Shanghai")]
    UnknownZone { name: String },
    #[error("{local} is not between 1970 and 2262")]
    TimeOutOfRange { local: NaiveDateTime },

    #[error("invalid OTLP/JSON: {cause}")]
    InvalidJson { cause: String },
    #[error("the line has obsolete OTLP fields; replace `instrumentationLibrary` with `scope` in its keys")]
    ObsoleteFields,
    #[error("the items under the unknown key {key:?} cannot be stored; correct the key")]
    UnknownKey { key: String },
    #[error("expected exactly one of resourceMetrics, resourceLogs and resourceSpans")]
    NotOneSignal,
    #[error("a log record has no timestamp; pass --time")]
    UntimedRecord,
}
