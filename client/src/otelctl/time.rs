//! Parses and formats times and durations for the command line, in UTC.

use std::time::Duration;

use chrono::{DateTime, NaiveDate, NaiveTime, SecondsFormat};
use oteld_types::Window;
use thiserror::Error;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// The length of a window, the unit of event time in which the cluster stores rows.
pub(crate) const WINDOW_NANOS: u64 = Window::NANOS;

/// An argument that is not a time or a duration.
#[derive(Debug, Error, PartialEq, Eq)]
pub(crate) enum TimeError {
    #[error(
        "expected `now`, an age like 15m, unix seconds, a day like 2026-01-31, or a time like 2026-01-31T12:00:00Z"
    )]
    Time,
    #[error("{text:?} is not a positive duration like 30s, 15m or 1h30m")]
    Duration { text: String },
}

#[allow(clippy::disallowed_methods, reason = "a command line tool uses the real clock")]
pub(crate) fn now_unix_nano() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |since| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}

/// Same as [`parse`], relative to the current time.
pub(crate) fn parse_time(text: &str) -> Result<u64, TimeError> {
    parse(text, now_unix_nano())
}

/// Unix nanoseconds of `now`, an age (`15m`, `1h30m`), unix seconds (`1700000000`, `1700000000.5`), RFC 3339 or a day.
pub(crate) fn parse(text: &str, now_unix_nano: u64) -> Result<u64, TimeError> {
    if text == "now" {
        return Ok(now_unix_nano);
    }
    if let Ok(age) = parse_duration(text) {
        return Ok(now_unix_nano.saturating_sub(u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)));
    }
    let seconds = text.parse::<f64>().ok().filter(|seconds| (0.0..1.8e10).contains(seconds));
    if let Some(seconds) = seconds {
        // Convert the fraction separately: an `f64` lacks the precision for nanoseconds since 1970.
        return Ok(seconds.trunc() as u64 * NANOS_PER_SECOND + (seconds.fract() * 1e9) as u64);
    }
    parse_moment(text).ok_or(TimeError::Time)
}

/// Validates a time, but keeps its text: a resumed command must recognize an age.
pub(crate) fn checked(text: &str) -> Result<String, TimeError> {
    parse(text, 0).map(|_| text.to_owned())
}

/// Formats a half-open range of times. A start of 0 is omitted.
pub(crate) fn format_range(start_unix_nano: u64, end_unix_nano: u64) -> String {
    match start_unix_nano {
        0 => format!("before {}", format(end_unix_nano)),
        start => format!("{} to {}", format(start), format(end_unix_nano)),
    }
}

/// Parses a positive duration, such as `90s` or `1h30m`, in the same grammar as the server's configuration.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, TimeError> {
    let duration = humantime::parse_duration(text).ok().filter(|duration| !duration.is_zero());
    duration.ok_or_else(|| TimeError::Duration { text: text.to_owned() })
}

/// Same as [`parse_duration`], but also accepts a bare number of seconds.
pub(crate) fn parse_timeout(text: &str) -> Result<Duration, TimeError> {
    match text.parse() {
        Ok(seconds @ 1..) => Ok(Duration::from_secs(seconds)),
        _ => parse_duration(text),
    }
}

/// Parses an RFC 3339 timestamp, or a date as midnight UTC.
pub(crate) fn parse_moment(text: &str) -> Option<u64> {
    let moment = DateTime::parse_from_rfc3339(text).map(|moment| moment.to_utc()).ok();
    let day = || Some(text.parse::<NaiveDate>().ok()?.and_time(NaiveTime::MIN).and_utc());
    moment.or_else(day)?.timestamp_nanos_opt()?.try_into().ok()
}

/// Formats a timestamp as RFC 3339 with milliseconds, in UTC.
pub(crate) fn format(unix_nano: u64) -> String {
    rfc3339(unix_nano, SecondsFormat::Millis)
}

/// Same as [`format()`], with nanoseconds.
pub(crate) fn format_exactly(unix_nano: u64) -> String {
    rfc3339(unix_nano, SecondsFormat::Nanos)
}

fn rfc3339(unix_nano: u64, precision: SecondsFormat) -> String {
    DateTime::from_timestamp_nanos(i64::try_from(unix_nano).unwrap_or(i64::MAX))
        .to_rfc3339_opts(precision, true)
}

/// Formats the time range of a window, with times that `--start` and `--end` accept.
pub(crate) fn format_window(start_unix_nano: u64) -> String {
    let [start, end] =
        [0, WINDOW_NANOS].map(|offset| format(start_unix_nano.saturating_add(offset)).replace(".000", ""));
    format!("from {start} to {end}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000_000_000;

    #[test]
    fn equivalent_time_formats_agree() {
        for text in [
            "1700000000",
            "2023-11-14T22:13:20Z",
            "2023-11-14T23:13:20.000+01:00",
            "2023-11-14 22:13:20Z",
            "now",
        ] {
            assert_eq!(parse(text, NOW), Ok(NOW), "{text}");
        }
        assert_eq!(parse("1h30m", NOW), Ok(NOW - 5_400 * NANOS_PER_SECOND));
        assert_eq!(parse("2023-11-14T22:13:20.123456789Z", NOW), Ok(NOW + 123_456_789));
    }

    #[test]
    fn the_error_for_an_invalid_time_lists_the_valid_forms() {
        for text in
            ["", "yesterday", "2023-13-01T00:00:00Z", "2023-11-14T22:13:20", "2023-11-14T22:13:20+1", "-5"]
        {
            assert!(parse(text, NOW).is_err_and(|error| error.to_string().contains("15m")), "{text}");
        }
    }

    #[test]
    fn dates_start_at_midnight_and_times_round_trip() {
        assert_eq!(parse("2023-11-14", NOW), parse("2023-11-14T00:00:00Z", NOW));
        assert_eq!(format(NOW + 5_000_000), "2023-11-14T22:13:20.005Z");
        assert_eq!(format(1_709_164_800_000_000_000), "2024-02-29T00:00:00.000Z");
    }
}
