//! Formats UTC times with Go layouts, which spell out the reference time 2006-01-02 15:04:05 -0700.

use chrono::{DateTime, Utc};

/// The elements of a Go time layout and their `strftime` equivalents. Longer elements precede their prefixes.
const ELEMENTS: [(&str, &str); 30] = [
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("MST", "UTC"),
    ("2006", "%Y"),
    ("-07:00:00", "+00:00:00"),
    ("-07:00", "+00:00"),
    ("-0700", "+0000"),
    ("-07", "+00"),
    ("Z07:00", "Z"),
    ("Z0700", "Z"),
    ("Z07", "Z"),
    ("__2", "%_j"),
    ("_2", "%e"),
    ("002", "%j"),
    ("01", "%m"),
    ("02", "%d"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("06", "%y"),
    ("15", "%H"),
    ("PM", "%p"),
    ("pm", "%P"),
    ("1", "%-m"),
    ("2", "%-d"),
    ("3", "%-I"),
    ("4", "%-M"),
    ("5", "%-S"),
];

/// Formats a time with a Go layout. Text that is not a layout element is copied unchanged.
pub(super) fn format(layout: &str, unix_nano: i128) -> String {
    let (seconds, nanos) =
        (unix_nano.div_euclid(1_000_000_000) as i64, unix_nano.rem_euclid(1_000_000_000) as i64);
    let limit = if seconds < 0 { DateTime::<Utc>::MIN_UTC } else { DateTime::<Utc>::MAX_UTC };
    let time = DateTime::from_timestamp(seconds, 0).unwrap_or(limit);
    let mut out = String::new();
    let mut rest = layout;
    while let Some(c) = rest.chars().next() {
        if let Some((length, text)) = fraction(rest, nanos) {
            out.push_str(&text);
            rest = &rest[length..];
        } else if let Some((element, strftime)) =
            ELEMENTS.iter().find(|(element, _)| rest.starts_with(element))
        {
            out.push_str(&time.format(strftime).to_string());
            rest = &rest[element.len()..];
        } else {
            out.push(c);
            rest = &rest[c.len_utf8()..];
        }
    }
    out
}

/// Formats fractional seconds: `.000` prints that many digits and `.999` also trims trailing zeros. Returns
/// the number of layout bytes consumed and the output.
fn fraction(layout: &str, nanos: i64) -> Option<(usize, String)> {
    let digits = layout.strip_prefix(['.', ','])?;
    let kind = digits.chars().next().filter(|digit| matches!(digit, '0' | '9'))?;
    let count = digits.len() - digits.trim_start_matches(kind).len();
    if digits[count..].starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let mut text = format!("{nanos:09}");
    text.truncate(count);
    if kind == '9' {
        text.truncate(text.trim_end_matches('0').len());
    }
    let text = if text.is_empty() { text } else { format!("{}{text}", &layout[..1]) };
    Some((count + 1, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layouts_match_go() {
        // 2020-02-29T15:04:05.067Z, a Saturday.
        let time = 1_582_988_645_067_000_000;
        for (layout, text) in [
            ("2006-01-02T15:04:05.00Z07:00", "2020-02-29T15:04:05.06Z"),
            ("2006-01-02 15:04:05.999999999 -0700 MST", "2020-02-29 15:04:05.067 +0000 UTC"),
            ("Mon Jan _2 3:04PM 06", "Sat Feb 29 3:04PM 20"),
            ("Monday, 2 January 2006, day 002", "Saturday, 29 February 2020, day 060"),
            ("__2 1/2 3:4:5pm 03", " 60 2/29 3:4:5pm 03"),
            ("15h04", "15h04"),
        ] {
            assert_eq!(format(layout, time), text, "{layout}");
        }
        assert_eq!(format("2006-01-02 15:04:05.999", 0), "1970-01-01 00:00:00");
        assert_eq!(format("2006-01-02", 4_102_444_799_000_000_000), "2099-12-31");
    }
}
