//! Formats text from telemetry, sizes, durations and counts.

use bytesize::ByteSize;
use oteld_types::Signal;

/// Replaces control characters, so that stored text cannot control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Same as [`printable`], but replaces the text after `characters_max` with an ellipsis.
pub(crate) fn abbreviated(text: &str, characters_max: usize) -> String {
    match text.char_indices().nth(characters_max) {
        Some((end, _)) => printable(&text[..end]) + "…",
        None => printable(text),
    }
}

/// Escapes the characters by which telemetry could control a terminal.
pub(crate) fn escaped(text: &str) -> String {
    let escape = |character: char| match character {
        _ if character.is_control() && character != '\t' => character.escape_default().to_string(),
        _ => character.to_string(),
    };
    text.chars().map(escape).collect()
}

/// Formats a size with binary units and one decimal.
pub(crate) fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

/// Formats a retention period in the syntax that `retention set` accepts.
pub(crate) fn format_retention(seconds: u64) -> String {
    match seconds / 3600 {
        0 => "forever".to_owned(),
        hours if hours % 24 == 0 => format!("{}d", hours / 24),
        hours => format!("{hours}h"),
    }
}

pub(crate) fn format_age(millis: u64) -> String {
    match millis {
        0..1_000 => format!("{millis} ms ago"),
        1_000..120_000 => format!("{} s ago", millis / 1_000),
        120_000..7_200_000 => format!("{} min ago", millis / 60_000),
        _ => format!("{} h ago", millis / 3_600_000),
    }
}

pub(crate) fn milliseconds(ms: f64) -> String {
    format!("{ms:.1} ms")
}

/// Drops the fraction of an RFC 3339 timestamp in UTC.
pub(crate) fn whole_seconds(time: &str) -> String {
    time.split_once('.').map_or_else(|| time.to_owned(), |(seconds, _)| format!("{seconds}Z"))
}

pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns the name of a signal's rows, in the plural.
pub(crate) fn row_unit(signal: Signal) -> &'static str {
    match signal {
        Signal::Metrics => "points",
        Signal::Logs => "log records",
        Signal::Traces => "spans",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_ages_use_readable_units() {
        assert_eq!(format_bytes(512), "512 B");
        assert_eq!(format_bytes(1_536), "1.5 KiB");
        assert_eq!(format_bytes(700 << 20), "700.0 MiB");
        assert_eq!(format_bytes(u64::MAX), "16.0 EiB");
        assert_eq!(format_age(999), "999 ms ago");
        assert_eq!(format_age(119_999), "119 s ago");
        assert_eq!(format_age(7_200_000), "2 h ago");
    }
}
