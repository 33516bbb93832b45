//! Parses timestamps and steps in Loki's parameter formats.

use chrono::DateTime;
use oteld_query::duration::duration_nanos;

const SECOND_NANOS: u64 = 1_000_000_000;

/// Parses a timestamp into Unix nanoseconds. Accepts integer seconds (up to ten digits), integer nanoseconds
/// (longer), fractional seconds (millisecond precision) and RFC 3339. Returns `None` if invalid or outside
/// the years 1970 to 2554.
pub(crate) fn parse_time(text: &str) -> Option<u64> {
    if let Ok(number) = text.parse::<u64>() {
        return if text.len() <= 10 { number.checked_mul(SECOND_NANOS) } else { Some(number) };
    }
    if let Ok(seconds) = text.parse::<f64>() {
        let millis = (seconds * 1000.0).round();
        // 2^64 ns are about 1.8e13 ms; NaN is in no range.
        return (0.0..1.8e13).contains(&millis).then(|| millis as u64 * 1_000_000);
    }
    let time = DateTime::parse_from_rfc3339(text).ok()?;
    let seconds = u64::try_from(time.timestamp()).ok()?;
    seconds.checked_mul(SECOND_NANOS)?.checked_add(time.timestamp_subsec_nanos().into())
}

/// Parses a step, given in seconds or as a duration, into nanoseconds. Returns `None` if invalid or negative.
pub(super) fn parse_step(text: &str) -> Option<u64> {
    if let Ok(seconds) = text.parse::<f64>() {
        let nanos = (seconds * 1e9).round();
        return (0.0..i64::MAX as f64).contains(&nanos).then_some(nanos as u64);
    }
    u64::try_from(duration_nanos(text)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_in_all_their_forms() {
        for (text, nanos) in [
            ("1588889221", 1_588_889_221_000_000_000),
            ("1588889221000000001", 1_588_889_221_000_000_001),
            ("1588889221.5", 1_588_889_221_500_000_000),
            ("1970-01-01T00:00:00Z", 0),
            ("2020-05-07T22:07:01.000000001Z", 1_588_889_221_000_000_001),
            ("2020-05-08T00:07:01+02:00", 1_588_889_221_000_000_000),
            ("2000-02-29T00:00:00Z", 951_782_400_000_000_000),
        ] {
            assert_eq!(parse_time(text), Some(nanos), "{text}");
        }
        for text in
            ["", "now", "-5", "NaN", "inf", "2021-02-29T00:00:00Z", "1969-12-31T23:59:59Z", "2020-05-07"]
        {
            assert_eq!(parse_time(text), None, "{text}");
        }
        for text in
            ["2020-05-07T22:07:01", "2020-05-07T25:07:01Z", "2020-05-07T22:07:01.Z", "ü020-05-07T22:07:01Z"]
        {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }

    #[test]
    fn steps_are_seconds_or_durations() {
        for (text, nanos) in
            [("5", 5_000_000_000), ("0.25", 250_000_000), ("15s", 15_000_000_000), ("500ms", 500_000_000)]
        {
            assert_eq!(parse_step(text), Some(nanos), "{text}");
        }
        for text in ["-1", "-5s", "x", ""] {
            assert_eq!(parse_step(text), None, "{text}");
        }
    }
}
