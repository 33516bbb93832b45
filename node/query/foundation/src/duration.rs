//! Parses and formats durations in queries and API parameters, such as `1.5s`, `300ms` or `2h45m`.

use crate::QueryError;

/// Duration units and their lengths in nanoseconds: those of Go's `time.ParseDuration` plus Prometheus'
/// additions.
const UNITS: [(&str, f64); 11] = [
    ("ns", 1.0),
    ("us", 1e3),
    ("µs", 1e3),
    ("μs", 1e3),
    ("ms", 1e6),
    ("s", 1e9),
    ("m", 60e9),
    ("h", 3600e9),
    ("d", 86_400e9),
    ("w", 7.0 * 86_400e9),
    ("y", 365.0 * 86_400e9),
];

/// Parses a Go-style duration into seconds: an optional sign, then numbers with units in any order, or a bare `0`.
pub fn duration_seconds(text: &str) -> Option<f64> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1.0, rest),
        None => (1.0, text.strip_prefix('+').unwrap_or(text)),
    };
    if rest == "0" {
        return Some(0.0);
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut nanos = 0.0_f64;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        nanos += number.parse::<f64>().ok()? * UNITS.iter().find(|(name, _)| *name == unit)?.1;
        if tail.is_empty() {
            // Whole nanoseconds make equal durations compare equal, whatever their units.
            return Some(sign * nanos.round() / 1e9);
        }
        rest = tail;
    }
}

/// Parses a Go-style duration into nanoseconds. Returns `None` if it is malformed or overflows.
pub fn duration_nanos(text: &str) -> Option<i64> {
    let nanos = (duration_seconds(text)? * 1e9).round();
    (nanos.abs() < i64::MAX as f64).then_some(nanos as i64)
}

/// Same as [`duration_nanos`], with an error that quotes the text.
pub fn parse_duration(text: &str) -> Result<i64, QueryError> {
    duration_nanos(text).ok_or_else(|| QueryError::bad(format!("invalid duration {text:?}")))
}

/// The units of Prometheus durations and their lengths in milliseconds, longest first.
pub const PROMETHEUS_UNITS: [(&str, i64); 7] = [
    ("y", 31_536_000_000),
    ("w", 604_800_000),
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];

/// Parses a Prometheus duration into milliseconds: whole numbers with units in descending order, each at most once,
/// or a bare `0`. Returns `None` if it is malformed, or overflows in nanoseconds.
pub fn prometheus_duration_ms(text: &str) -> Option<i64> {
    let mut rest = if text == "0" { "0s" } else { text };
    let mut units = PROMETHEUS_UNITS.iter();
    let mut total_ms = 0;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let (unit, tail) = tail.split_at(tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len()));
        let (_, unit_ms) = units.find(|(name, _)| *name == unit)?;
        total_ms = number.parse::<i64>().ok()?.checked_mul(*unit_ms)?.checked_add(total_ms)?;
        if tail.is_empty() {
            return (total_ms <= i64::MAX / 1_000_000).then_some(total_ms);
        }
        rest = tail;
    }
}

/// Formats nanoseconds like Go: `1h2m3.5s`, `1.5s`, `250ms`, `0s`.
pub fn duration_text(nanos: i128) -> String {
    const SMALL_UNITS: [(u128, &str); 3] = [(1_000_000, "ms"), (1_000, "µs"), (1, "ns")];
    const SECOND: u128 = 1_000_000_000;
    const MINUTE: u128 = 60 * SECOND;
    let sign = if nanos < 0 { "-" } else { "" };
    let nanos = nanos.unsigned_abs();
    let small = SMALL_UNITS.into_iter().find(|(unit, _)| nanos >= *unit);
    if let Some((unit, name)) = small.filter(|_| nanos < SECOND) {
        return format!("{sign}{}{name}", decimal(nanos, unit));
    }
    let minutes = match nanos / MINUTE {
        0 => String::new(),
        minutes @ 1..60 => format!("{minutes}m"),
        minutes => format!("{}h{}m", minutes / 60, minutes % 60),
    };
    format!("{sign}{minutes}{}s", decimal(nanos % MINUTE, SECOND))
}

/// Formats `nanos / unit` as a decimal without trailing zeros. `unit` must be a power of ten.
fn decimal(nanos: u128, unit: u128) -> String {
    let digits = unit.ilog10() as usize;
    let text = format!("{}.{:0digits$}", nanos / unit, nanos % unit);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_into_seconds() {
        for (text, seconds) in [
            ("5m", 300.0),
            ("1h30m", 5400.0),
            ("1.5s", 1.5),
            ("250ms", 0.25),
            ("-2s", -2.0),
            ("1y", 31_536_000.0),
        ] {
            assert_eq!(duration_seconds(text), Some(seconds), "{text}");
        }
        for text in ["", "5", "m", "5x", "-", "1.2.3s", "NaN"] {
            assert_eq!(duration_seconds(text), None, "{text}");
        }
        assert_eq!(duration_nanos("5m"), Some(300_000_000_000));
        assert_eq!(duration_nanos("99999999999w"), None);
    }

    #[test]
    fn the_unit_does_not_affect_the_value() {
        for ms in 0..10_000 {
            let seconds = f64::from(ms) / 1000.0;
            for text in [format!("{ms}ms"), format!("{ms}000us"), format!("{seconds}s")] {
                assert_eq!(duration_seconds(&text), Some(seconds), "{text}");
            }
        }
    }

    #[test]
    fn durations_parse_into_nanoseconds() {
        let table = [
            ("0", Some(0)),
            ("1ns", Some(1)),
            ("5us", Some(5_000)),
            ("5µs", Some(5_000)),
            ("300ms", Some(300_000_000)),
            ("1.5s", Some(1_500_000_000)),
            ("2h45m", Some(9_900_000_000_000)),
            ("-1s", Some(-1_000_000_000)),
            ("1d", Some(86_400_000_000_000)),
            ("", None),
            ("5", None),
            ("s", None),
            ("1 s", None),
            ("1x", None),
            ("1..5s", None),
            ("9999999y", None),
        ];
        for (text, nanos) in table {
            assert_eq!(duration_nanos(text), nanos, "{text:?}");
        }
    }

    #[test]
    fn duration_formatting_matches_go() {
        let table = [
            (0, "0s"),
            (7, "7ns"),
            (1_500, "1.5µs"),
            (250_000_000, "250ms"),
            (1_050_000_000, "1.05s"),
            (-2_000_000_000, "-2s"),
            (60_000_000_000, "1m0s"),
            (3_723_500_000_000, "1h2m3.5s"),
        ];
        for (nanos, text) in table {
            assert_eq!(duration_text(nanos), text);
        }
    }
}
