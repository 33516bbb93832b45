//! Formats and parses times with Go layouts, which spell out the reference time 2006-01-02 15:04:05 -0700. Also
//! formats durations, months and weekdays.

use chrono::format::{Parsed, StrftimeItems, parse_and_remainder};
use chrono::{DateTime, Month, NaiveDate, NaiveDateTime, Offset, TimeDelta, TimeZone, Utc};
use chrono_tz::Tz;
use oteld_env::cancellation_point;

use super::error::RenderError;

/// Go's zero time, 0001-01-01T00:00:00Z, in Unix nanoseconds.
pub(super) const ZERO_TIME: i128 = -62_135_596_800 * 1_000_000_000;

/// The elements of a Go time layout and their `strftime` equivalents. Longer elements precede their prefixes.
const ELEMENTS: [(&str, &str); 34] = [
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("MST", "UTC"),
    ("2006", "%Y"),
    ("-07:00:00", "+00:00:00"),
    ("-07:00", "+00:00"),
    ("-070000", "+000000"),
    ("-0700", "+0000"),
    ("-07", "+00"),
    ("Z07:00:00", "Z"),
    ("Z07:00", "Z"),
    ("Z070000", "Z"),
    ("Z0700", "Z"),
    ("Z07", "Z"),
    ("__2", "%_j"),
    ("_2006", "_%Y"),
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

/// Returns the element at the start of `layout`. Words such as `Month` do not start with one.
fn element(layout: &str) -> Option<(&'static str, &'static str)> {
    let (element, strftime) = ELEMENTS.into_iter().find(|(element, _)| layout.starts_with(element))?;
    let is_word =
        matches!(element, "Jan" | "Mon") && layout[3..].starts_with(|c: char| c.is_ascii_lowercase());
    (!is_word).then_some((element, strftime))
}

/// Returns the date and the whole seconds of a time, clamped to the range of the calendar.
pub(super) fn civil(unix_nano: i128) -> DateTime<Utc> {
    let seconds = unix_nano.div_euclid(1_000_000_000) as i64;
    let limit = if seconds < 0 { DateTime::<Utc>::MIN_UTC } else { DateTime::<Utc>::MAX_UTC };
    DateTime::from_timestamp(seconds, 0).unwrap_or(limit)
}

/// Formats a time in UTC with a Go layout. Text that is not a layout element is copied unchanged.
pub(super) fn format(layout: &str, unix_nano: i128) -> String {
    let nanos = unix_nano.rem_euclid(1_000_000_000) as i64;
    let time = civil(unix_nano);
    let mut out = String::new();
    let mut rest = layout;
    while let Some(c) = rest.chars().next() {
        cancellation_point();
        if let Some((length, text)) = fraction(rest, nanos) {
            out.push_str(&text);
            rest = &rest[length..];
        } else if let Some((element, strftime)) = element(rest) {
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

/// Returns the name of a month, counted from 1.
pub(super) fn month_name(month: i64) -> String {
    let known = u8::try_from(month).ok().and_then(|month| Month::try_from(month).ok());
    known.map_or_else(|| format!("%!Month({month})"), |month| month.name().to_owned())
}

/// Returns the name of the day that is `day` days after Sunday.
pub(super) fn weekday_name(day: i64) -> String {
    // 4 January 1970 was a Sunday.
    format("Monday", i128::from(3 + day) * 86_400_000_000_000)
}

/// Parses `text` with a Go layout into Unix nanoseconds. The IANA time zone `zone` applies if `text` has no offset. Text
/// that does not match yields Go's zero time, so that one odd line does not fail a metric query.
///
/// # Errors
/// If the time zone is unknown.
pub(super) fn parse(layout: &str, zone: &str, text: &str) -> Result<i128, RenderError> {
    let zone = match zone {
        "" | "Local" => Tz::UTC,
        name => name.parse().map_err(|_| RenderError::UnknownTimeZone(name.to_owned()))?,
    };
    let time = parse_fields(layout, text).and_then(|fields| {
        let local = local_time(&fields)?;
        let offset_at = |time| zone.offset_from_utc_datetime(&time).fix().local_minus_utc();
        // Two lookups also give an offset to the local times that a transition skips or repeats.
        let estimate = local.checked_sub_signed(TimeDelta::seconds(offset_at(local).into()))?;
        let seconds = local.and_utc().timestamp() - i64::from(fields.offset().unwrap_or(offset_at(estimate)));
        Some(i128::from(seconds) * 1_000_000_000 + i128::from(fields.nanosecond().unwrap_or(0)))
    });
    Ok(time.unwrap_or(ZERO_TIME))
}

fn parse_fields(mut layout: &str, mut text: &str) -> Option<Parsed> {
    let mut fields = Parsed::new();
    while let Some(c) = layout.chars().next() {
        cancellation_point();
        if let Some((length, _)) = fraction(layout, 0) {
            (layout, text) = (&layout[length..], parse_fraction(text, &mut fields)?);
        } else if let Some((element, strftime)) = element(layout) {
            (layout, text) = (&layout[element.len()..], parse_element(element, strftime, text, &mut fields)?);
        } else if c == ' ' {
            (layout, text) = (layout.trim_start_matches(c), text.strip_prefix(c)?.trim_start_matches(c));
        } else {
            (layout, text) = (&layout[c.len_utf8()..], text.strip_prefix(c)?);
        }
    }
    text.is_empty().then_some(fields)
}

/// Reads one element into `fields`, and returns the remaining text.
fn parse_element<'a>(element: &str, strftime: &str, text: &'a str, fields: &mut Parsed) -> Option<&'a str> {
    if element == "MST" {
        let rest = text.trim_start_matches(|c: char| c.is_ascii_uppercase());
        // Other abbreviations are ambiguous, and are taken to be those of the given zone.
        if fields.offset().is_none() && (text.starts_with("UTC") || text.starts_with("GMT")) {
            fields.set_offset(0).ok()?;
        }
        return (text.len() - rest.len() >= 3).then_some(rest);
    }
    let strftime = if element.starts_with(['-', 'Z']) { "%#z" } else { strftime };
    let rest = parse_and_remainder(fields, text, StrftimeItems::new(strftime)).ok()?;
    match element {
        // Seconds may have a fraction even if the layout has none.
        "05" | "5" => parse_fraction(rest, fields),
        "-07:00:00" | "Z07:00:00" => rest.strip_prefix(":00").or(Some(rest)),
        "-070000" | "Z070000" => rest.strip_prefix("00").or(Some(rest)),
        _ => Some(rest),
    }
}

/// Reads an optional fraction of a second into `fields`, and returns the remaining text.
fn parse_fraction<'a>(text: &'a str, fields: &mut Parsed) -> Option<&'a str> {
    let digits = text.strip_prefix(['.', ',']).unwrap_or_default();
    let (digits, rest) = digits.split_at(digits.bytes().take_while(u8::is_ascii_digit).count());
    if digits.is_empty() {
        return Some(text);
    }
    fields.set_nanosecond(format!("{digits:0<9.9}").parse().ok()?).ok().map(|()| rest)
}

/// Missing fields have their lowest value, and the year 0.
fn local_time(fields: &Parsed) -> Option<NaiveDateTime> {
    let short_year = fields.year_mod_100().map(|year| year + if year < 69 { 2000 } else { 1900 });
    let year = fields.year().or(short_year).unwrap_or(0);
    let date = match fields.ordinal() {
        Some(day) => NaiveDate::from_yo_opt(year, day),
        None => NaiveDate::from_ymd_opt(year, fields.month().unwrap_or(1), fields.day().unwrap_or(1)),
    };
    let hour = 12 * fields.hour_div_12().unwrap_or(0) + fields.hour_mod_12().unwrap_or(0);
    date?.and_hms_opt(hour, fields.minute().unwrap_or(0), fields.second().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_parsed_in_their_zone() {
        for (layout, zone, text, utc) in [
            ("2006-01-02", "Local", "2024-02-29", "2024-02-29 00:00:00"),
            ("20060102150405", "UTC", "20240229235958", "2024-02-29 23:59:58"),
            ("2006-01-02T15:04:05Z07:00", "Asia/Tokyo", "2024-03-01T10:00:00.25Z", "2024-03-01 10:00:00.25"),
            ("2006-01-02T15:04:05.999Z07:00", "UTC", "2024-03-01T10:00:00+05:30", "2024-03-01 04:30:00"),
            ("02/Jan/2006:15:04:05 -0700", "UTC", "10/Jun/2021:09:14:29 -0200", "2021-06-10 11:14:29"),
            (
                "2006-01-02 15:04:05,000",
                "Europe/Berlin",
                "2024-01-05 12:00:00,007",
                "2024-01-05 11:00:00.007",
            ),
            ("2006-01-02 15:04 MST", "Europe/Berlin", "2024-07-05 12:00 CEST", "2024-07-05 10:00:00"),
            ("2006-01-02 15:04 MST", "Europe/Berlin", "2024-07-05 12:00 UTC", "2024-07-05 12:00:00"),
            ("2006-01-02 15:04", "America/New_York", "2024-03-10 03:30", "2024-03-10 07:30:00"),
            ("Mon 1/2/06 3:04PM", "UTC", "Thu 7/4/24 12:05AM", "2024-07-04 00:05:00"),
            ("Jan _2 15:04:05", "UTC", "Feb  3 04:05:06", "0000-02-03 04:05:06"),
            ("2006-01-02", "UTC", "2023-02-29", "0001-01-01 00:00:00"),
            ("2006-01-02", "UTC", "2023-02-28 é", "0001-01-01 00:00:00"),
        ] {
            assert_eq!(format("2006-01-02 15:04:05.999", parse(layout, zone, text).unwrap()), utc, "{text}");
        }
        assert!(parse("2006", "Mars/Olympus", "2024").is_err());
    }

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
            ("Month_2006", "Month_2020"),
            ("15h04", "15h04"),
        ] {
            assert_eq!(format(layout, time), text, "{layout}");
        }
        assert_eq!(format("2006-01-02 15:04:05.999", 0), "1970-01-01 00:00:00");
        assert_eq!(format("2006-01-02", 4_102_444_799_000_000_000), "2099-12-31");
    }
}
