//! The arguments and help text of `otelctl import`.

use std::path::PathBuf;
use std::time::Duration;

use chrono::FixedOffset;
use chrono::format::{ParseError, StrftimeItems};
use chrono_tz::Tz;
use clap::{Args, ValueEnum, value_parser};
use encoding_rs::Encoding;

use super::date_order::DateOrder;
use crate::time;

#[derive(Args)]
#[command(after_help = "\
Repeat the command to resume an interrupted import, or to add the lines that a file has gained.

Exit status: 0 every line is stored; 1 some lines or files are not; 2 no response or invalid usage.

Examples:
  otelctl import traces.jsonl.zst metrics.jsonl
  otelctl import --service nginx --attribute host.name=web-1 /var/log/nginx/access.log*
  otelctl import --time-zone Europe/Berlin /var/log/syslog
  journalctl --follow -o json | otelctl import --service journal -")]
pub(crate) struct ImportOptions {
    /// Read these files, which may be compressed with gzip or zstd; `-` is standard input.
    #[arg(required = true, value_name = "FILE")]
    pub(super) files: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) parsing: Parsing,
    /// Ignore the checkpoints of an interrupted import, and send every line again.
    #[arg(long)]
    pub(super) restart: bool,
    /// Keep checkpoints in this directory (default: `otelctl` in `$XDG_STATE_HOME` or `~/.local/state`).
    #[arg(long, value_name = "DIR")]
    pub(super) state_dir: Option<PathBuf>,
    /// Send this many requests at a time.
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = value_parser!(u16).range(1..=256))]
    pub(super) concurrency: u16,
    /// Retry a request for this long while the cluster is unavailable or overloaded.
    #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = time::parse_timeout)]
    pub(super) retry_for: Duration,
}

/// The options that determine the records of a file.
#[derive(Args, Clone, Debug, Default)]
pub(super) struct Parsing {
    /// Read the files in this format instead of detecting it.
    #[arg(long, value_enum)]
    pub(super) format: Option<Format>,
    /// Decode the files from this encoding, such as windows-1252 (default: valid UTF-8, or UTF-16 with a byte order mark).
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(super) encoding: Option<&'static Encoding>,
    /// Recognize the input in a later import by this name (default: the host and the path; a pipe is always new).
    #[arg(long, value_name = "NAME")]
    pub(super) source: Option<String>,
    /// Set `service.name` of text lines (default: a pod's container, or the file name up to its first dot).
    #[arg(long, value_name = "NAME")]
    pub(super) service: Option<String>,
    /// Add a resource attribute to text lines; repeatable.
    #[arg(long = "attribute", value_name = "KEY=VALUE", value_parser = attribute)]
    pub(super) attributes: Vec<(String, String)>,
    /// Use this day or RFC 3339 time for text lines before the first timestamp, and for OTLP log records without one.
    #[arg(long = "time", value_name = "TIME", value_parser = absolute_time)]
    pub(super) time_unix_nano: Option<u64>,
    /// Parse the timestamps of text lines with this strftime format, such as '%d.%m.%Y %H:%M:%S'.
    #[arg(long, value_name = "FORMAT", value_parser = time_format)]
    pub(super) time_format: Option<String>,
    /// Take the time of JSON, logfmt and CSV lines from this field (default: `timestamp`, `time`, `ts` and others).
    #[arg(long, value_name = "KEY")]
    pub(super) time_field: Option<String>,
    /// Read dates such as 01/02/2026 in this order of day, month and year (default: the only one that fits the file).
    #[arg(long, value_enum, value_name = "ORDER")]
    pub(super) date_order: Option<DateOrder>,
    /// Interpret timestamps without a zone in this zone, such as Europe/Berlin (default: UTC, if this machine uses it).
    #[arg(long, value_name = "ZONE", value_parser = time_zone, conflicts_with = "utc_offset")]
    pub(super) time_zone: Option<Tz>,
    /// Interpret timestamps without a zone at this fixed offset, such as +02:00.
    #[arg(long, value_name = "OFFSET", allow_hyphen_values = true, value_parser = utc_offset)]
    pub(super) utc_offset: Option<FixedOffset>,
    /// Assume this year if the first timestamp has none (default: derived from the file's modification time).
    #[arg(long, value_parser = value_parser!(i32).range(1970..=2200))]
    pub(super) year: Option<i32>,
    /// Import a last line without a newline even if the file was modified within the last minute.
    #[arg(long)]
    pub(super) finished: bool,
    /// Whether a timestamp without a zone needs an option, because the machine's zone is not UTC.
    #[arg(skip)]
    pub(super) needs_zone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Otlp,
    Text,
    Csv,
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or("expected a name such as utf-8, utf-16le, windows-1252, latin1, shift_jis or gbk")
}

fn attribute(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

fn absolute_time(text: &str) -> Result<u64, &'static str> {
    time::parse_moment(text).filter(|time| *time > 0).ok_or(
        "expected a day or a time like 2026-01-31T12:00:00Z; with a relative time, a second run would duplicate lines",
    )
}

/// A value of `--time-format`, and a timestamp that it reads.
pub(super) const TIME_FORMAT_EXAMPLE: &str = "'%y%m%d %H%M%S' for 260131 235959";

fn time_format(text: &str) -> Result<String, ParseError> {
    StrftimeItems::new(text).parse().map(|_| text.to_owned())
}

fn time_zone(text: &str) -> Result<Tz, &'static str> {
    text.parse().map_err(
        |_| "expected a name of the tz database, such as Europe/Berlin; for an offset, pass --utc-offset",
    )
}

fn utc_offset(text: &str) -> Result<FixedOffset, &'static str> {
    text.parse().map_err(|_| "expected an offset like +02:00")
}
