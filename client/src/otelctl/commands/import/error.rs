//! The reasons why a line or a record is not imported.

use chrono::NaiveDateTime;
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

    #[error("the timestamp is not a valid date and time of day")]
    InvalidTimestamp,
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
