//! The text of a tool's result. It has a bounded size, and states whatever it omits.

use std::borrow::Cow;
use std::collections::BTreeSet;

/// The size of a result in bytes, which only the notes on omitted rows can exceed.
pub(super) const RESULT_BYTES_MAX: usize = 16_000;
/// The part of it that is reserved for warnings.
const WARNING_BYTES_MAX: usize = 1500;
/// The length to which a text from telemetry is shortened, in bytes.
pub(super) const TEXT_BYTES_MAX: usize = 400;
/// The same for an error, or a text that the caller asked for specifically.
pub(super) const LONG_TEXT_BYTES_MAX: usize = 3000;

#[derive(Default)]
pub(super) struct Report {
    text: String,
}

impl Report {
    /// Adds a heading or a remark.
    pub(super) fn line(&mut self, line: impl AsRef<str>) {
        self.text += &shorten(line.as_ref(), LONG_TEXT_BYTES_MAX.min(self.room().max(TEXT_BYTES_MAX)));
        self.text.push('\n');
    }

    /// Adds as many rows as fit. If some do not, says how many, and gives `advice` on how to see them.
    pub(super) fn rows(&mut self, rows: impl IntoIterator<Item = String>, advice: &str) {
        self.rows_within(usize::MAX, rows, advice);
    }

    /// Same as [`Report::rows`], but uses at most `bytes_max`, to leave room for later sections.
    pub(super) fn rows_within(
        &mut self,
        bytes_max: usize,
        rows: impl IntoIterator<Item = String>,
        advice: &str,
    ) {
        let end = self.text.len() + self.room().min(bytes_max);
        let mut rows = rows.into_iter();
        while let Some(row) = rows.next() {
            let row = shorten(&row, 2 * LONG_TEXT_BYTES_MAX);
            if self.text.len() + row.len() >= end {
                self.text += &format!("[{} more rows do not fit: {advice}]\n", 1 + rows.count());
                return;
            }
            self.text += &row;
            self.text.push('\n');
        }
    }

    /// Returns the number of bytes that are left for rows.
    pub(super) fn room(&self) -> usize {
        (RESULT_BYTES_MAX - WARNING_BYTES_MAX).saturating_sub(self.text.len())
    }

    pub(super) fn finish(self, warnings: &BTreeSet<String>) -> String {
        let mut result = Report::default();
        let warnings = warnings.iter().map(|warning| format!("warning: {}", short(warning)));
        result.rows_within(WARNING_BYTES_MAX, warnings, "they are further warnings");
        result.text + self.text.trim_end()
    }
}

/// Makes `text` one line of about `bytes_max`, so that telemetry cannot pose as other rows. It keeps both ends, because a
/// stack trace has its root cause at either.
pub(super) fn shorten(text: &str, bytes_max: usize) -> Cow<'_, str> {
    let is_break = |character: char| character.is_control() || matches!(character, '\u{2028}' | '\u{2029}');
    let one_line = |text: &str| text.replace('\n', "\\n").replace(is_break, " ");
    if text.len() <= bytes_max {
        return if text.contains(is_break) { one_line(text).into() } else { text.into() };
    }
    let head = text.floor_char_boundary(bytes_max * 2 / 3);
    let tail = text.ceil_char_boundary(text.len() - bytes_max / 3);
    format!("{} [{} bytes cut] {}", one_line(&text[..head]), tail - head, one_line(&text[tail..])).into()
}

/// Shortens a text from telemetry to [`TEXT_BYTES_MAX`].
pub(super) fn short(text: &str) -> Cow<'_, str> {
    shorten(text, TEXT_BYTES_MAX)
}

pub(super) fn shorten_error(error: &str) -> String {
    shorten(error, LONG_TEXT_BYTES_MAX).into_owned()
}

/// Formats a number with four significant digits, or as an integer if it has more before the point.
pub(super) fn number(value: f64) -> String {
    match value.abs() {
        size if size == 0.0 || !size.is_finite() => value.to_string(),
        size if !(1e-4..1e15).contains(&size) => format!("{value:.3e}"),
        1000.0.. => format!("{value:.0}"),
        size => {
            let text = format!("{value:.*}", (3.0 - size.log10().floor()) as usize);
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        }
    }
}

pub(super) fn duration(ms: f64) -> String {
    if ms < 1000.0 { format!("{}ms", number(ms)) } else { format!("{}s", number(ms / 1000.0)) }
}

/// Drops the microseconds of a timestamp of the JSON API.
pub(super) fn time(timestamp: &str) -> String {
    match timestamp.split_once('.') {
        Some((seconds, fraction)) => format!("{seconds}.{}Z", fraction.get(..3).unwrap_or("000")),
        None => timestamp.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_are_shown_or_counted_within_the_limit(lengths in prop::collection::vec(0..9000_usize, 0..40)) {
            let mut report = Report::default();
            report.rows(lengths.iter().map(|length| format!("row {}", "é\n".repeat(length / 3))), "narrow it");
            let text = report.finish(&(0..20).map(|number| format!("{number} {}", "w".repeat(900))).collect());
            prop_assert!(text.len() < RESULT_BYTES_MAX + 200);
            let shown = text.lines().filter(|line| line.starts_with("row")).count();
            let note = format!("[{} more rows do not fit: narrow it]", lengths.len() - shown);
            prop_assert!(shown == lengths.len() || text.ends_with(&note));
        }
    }

    #[test]
    fn shortened_text_keeps_both_ends() {
        assert_eq!(shorten("first\nsecond and last", 12), "first\\nse [9 bytes cut] last");
    }

    #[test]
    fn numbers_have_four_significant_digits() {
        let values = [0.0, 100.0, 999.99, -0.012_345_6, 123_456.7, 2e-7, f64::NAN];
        assert_eq!(values.map(number), ["0", "100", "1000", "-0.01235", "123457", "2.000e-7", "NaN"]);
    }
}
