//! Finds the timestamp of a text line.
//!
//! A record's identity includes its time, so recognizing a line differently duplicates it in a repeated import.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use chrono::format::{Parsed, StrftimeItems, parse, parse_and_remainder};
use chrono::{DateTime, Datelike};
use regex::Regex;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::options::Parsing;

pub(super) const DAY_NANOS: u64 = 86_400_000_000_000;

/// Only this many bytes of a line are searched. A later timestamp is probably part of the message.
const PREFIX_BYTES: usize = 128;

/// The timestamp fields of JSON and logfmt lines, in order of preference.
const FIELDS: [&str; 8] =
    ["@timestamp", "timestamp", "time", "ts", "t", "@t", "asctime", "__REALTIME_TIMESTAMP"];

/// The formats of the dates in [`TIMESTAMP`]. The last one is klog's, after its severity letter.
const DATES: [&str; 8] =
    ["%Y-%m-%d", "%Y/%m/%d", "%d/%b/%Y", "%d-%b-%Y", "%d %b %Y", "%b %d, %Y", "%b %d", "%m%d"];

static TIMESTAMP: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x-u)
        (?: \b (?<date> \d{4}[-/]\d\d[-/]\d\d | \d\d?[-/\ ][A-Z][a-z]{2}[-/\ ]\d{4}
                      | [A-Z][a-z]{2}\ +\d\d? (?: ,\ \d{4} )? )
          | ^[IWEF] (?<klog> \d{4} ) )
        [T:\t\ ] (?<clock> (?<hour> \d\d? ) :\d\d:\d\d (?: [.,]\d+ )? )
        (?: \ ?(?<half> [AP]M ) \b )?
        (?: \ ?(?: UTC | GMT )? (?<zone> [+-]\d\d (?: :?\d\d )? ) \b | (?<utc> Z | \ UTC | \ GMT ) )?
        (?: \ (?<year> 20\d\d ) \b )?";
    Regex::new(pattern).expect("the pattern is valid")
});

/// The ANSI escape sequences that set colours.
static COLOUR: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\x1b\[[0-9;]*m").expect("the pattern is valid"));

/// How likely a timestamp is the time of its line, least likely first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Confidence {
    /// It follows a lower-case word, as a date in a message does.
    #[default]
    Prose,
    /// It is a leading number, which could also be a count or an id.
    Number,
    Header,
}

pub(super) struct TimestampParser {
    pub(super) options: Parsing,
    /// The modification time of the file.
    pub(super) modified_unix_nano: u64,
}

impl TimestampParser {
    /// Returns the line's time in Unix nanoseconds. The `previous` timestamp supplies a missing year.
    pub(super) fn parse(&self, line: &str, previous: Option<u64>) -> Option<u64> {
        let line = &*COLOUR.replace_all(line, "");
        let parse = |text: &str| {
            let text = &text[..text.floor_char_boundary(PREFIX_BYTES)];
            match &self.options.time_format {
                Some(format) => self.resolve(find_custom(text, format)?, previous),
                None => epoch(text).or_else(|| self.resolve(find_known(text)?, previous)),
            }
        };
        if line.starts_with('{')
            && let Ok(object) = serde_json::from_str::<BTreeMap<String, &RawValue>>(line)
        {
            return FIELDS.iter().find_map(|field| parse(object.get(*field)?.get())).or_else(|| parse(line));
        }
        // Indented lines continue a message, as in a stack trace.
        if line.starts_with([' ', '\t']) && self.options.time_format.is_none() {
            return None;
        }
        let field = || parse(logfmt_time(line)?);
        if is_logfmt(line) { field().or_else(|| parse(line)) } else { parse(line).or_else(field) }
    }

    /// Classifies the timestamp that [`Self::parse`] found in a line.
    pub(super) fn confidence(&self, line: &str) -> Confidence {
        let line = &*COLOUR.replace_all(line, "");
        if self.options.time_format.is_some() || line.starts_with('{') || is_logfmt(line) {
            return Confidence::Header;
        }
        if epoch(line).is_some() {
            return Confidence::Number;
        }
        let start =
            TIMESTAMP.find(&line[..line.floor_char_boundary(PREFIX_BYTES)]).map_or(0, |found| found.start());
        let word =
            line[..start].trim_end_matches([' ', '\'', '"', '(', ':']).rsplit(' ').next().unwrap_or_default();
        if !word.is_empty() && word.chars().all(char::is_lowercase) {
            Confidence::Prose
        } else {
            Confidence::Header
        }
    }

    fn resolve(&self, parsed: Parsed, previous: Option<u64>) -> Option<u64> {
        let offset =
            parsed.offset().or(self.options.utc_offset.map(|offset| offset.local_minus_utc())).unwrap_or(0);
        let in_year = |year: Option<i32>| {
            let mut parsed = parsed.clone();
            parsed.set_offset(offset.into()).ok()?;
            year.into_iter().try_for_each(|year| parsed.set_year(year.into())).ok()?;
            u64::try_from(parsed.to_datetime().ok()?.timestamp_nanos_opt()?).ok().filter(|time| *time > 0)
        };
        let around = |time: u64| {
            let year = DateTime::from_timestamp_nanos(time as i64).year();
            (year - 1..=year + 1).filter_map(|year| in_year(Some(year)))
        };
        in_year(None).or_else(|| match (previous, self.options.year) {
            // The slack allows for lines that are out of order, and for a wrong zone.
            (Some(previous), _) => around(previous).find(|time| time + 30 * DAY_NANOS >= previous),
            (None, Some(year)) => in_year(Some(year)),
            (None, None) => {
                around(self.modified_unix_nano).rfind(|time| *time <= self.modified_unix_nano + DAY_NANOS)
            }
        })
    }
}

fn is_logfmt(line: &str) -> bool {
    line.split(' ').next().is_some_and(|word| word.contains('=') && word.starts_with(char::is_alphabetic))
}

/// Returns the text after the first timestamp key that is not within quotes.
fn logfmt_time(line: &str) -> Option<&str> {
    let mut is_quoted = false;
    let (at, _) = line.match_indices(['=', '"']).find(|(at, found)| {
        is_quoted ^= *found == "\"" && !line[..*at].ends_with('\\');
        *found == "="
            && !is_quoted
            && line[..*at].rsplit([' ', '=']).next().is_some_and(|key| FIELDS.contains(&key))
    })?;
    Some(&line[at + 1..])
}

/// Parses a leading Unix time from 2001 to 2065 in seconds, milliseconds, microseconds or nanoseconds.
fn epoch(text: &str) -> Option<u64> {
    let number = text.trim_start_matches(['[', '"']).split([' ', '\t', ',', ':', ']', '"']).next()?;
    let (number, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = whole.len() + usize::from(exponent.parse::<u8>().ok()?);
    if !matches!(digits, 10 | 13 | 16 | 19) || !whole.starts_with(['1', '2']) {
        return None;
    }
    format!("{:0<19.19}", [whole, fraction].concat()).parse().ok()
}

fn find_known(text: &str) -> Option<Parsed> {
    let found = TIMESTAMP.captures(text)?;
    let date = found.name("date").or(found.name("klog"))?.as_str();
    let mut parsed = DATES.iter().find_map(|format| {
        let mut parsed = Parsed::new();
        parse(&mut parsed, date, StrftimeItems::new(format)).ok().map(|()| parsed)
    })?;
    let year = found.name("year").filter(|_| parsed.year().is_none() && found.name("klog").is_none());
    let zone = found.name("zone").map(|zone| zone.as_str()).or(found.name("utc").map(|_| "+00"));
    let clock = found["clock"].replace(',', ".");
    let half =
        found.name("half").map(|half| half.as_str()).filter(|_| matches!(found["hour"].parse(), Ok(1..=12)));
    let clock_format = if half.is_some() { "%I:%M:%S%.f" } else { "%H:%M:%S%.f" };
    for (text, format) in
        [(Some(&*clock), clock_format), (half, "%p"), (zone, "%#z"), (year.map(|year| year.as_str()), "%Y")]
    {
        if let Some(text) = text {
            parse(&mut parsed, text, StrftimeItems::new(format)).ok()?;
        }
    }
    Some(parsed)
}

/// Tries `format` at the start of each word.
fn find_custom(text: &str, format: &str) -> Option<Parsed> {
    let mut starts =
        text.char_indices().map(|(at, _)| at).filter(|at| !text[..*at].ends_with(char::is_alphanumeric));
    starts.find_map(|at| {
        let mut parsed = Parsed::new();
        parse_and_remainder(&mut parsed, &text[at..], StrftimeItems::new(format)).ok().map(|_| parsed)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::parse_moment;

    fn parser(options: Parsing) -> TimestampParser {
        TimestampParser { options, modified_unix_nano: parse_moment("2024-02-01").unwrap() }
    }

    #[test]
    fn common_formats_are_recognized() {
        let parser = parser(Parsing { utc_offset: "+01:00".parse().ok(), ..Parsing::default() });
        for line in [
            "2023-11-04T22:13:20.25Z stdout F ready",
            "INFO [2023-11-04 23:13:20,250] next run at 2030-01-01 00:00:00",
            "2023/11/04 23:13:20.25 2048 workers",
            "2023-11-04 22:13:20.250 UTC [7] LOG: ready",
            "2023-11-05 01:13:20.25+03 ready",
            "::1 - zoë [04/Nov/2023:15:13:20.25 -0700] \"GET /\"",
            "[Sat Nov 04 23:13:20.250000 2023] [core:error]",
            "Nov  4 23:13:20.25 web-1 cron[7]: ready",
            "I1104 23:13:20.250000 2001 main.go:9] ready",
            "1:M 04 Nov 2023 23:13:20.250 * ready",
            "04-Nov-2023 23:13:20.250 INFO ready",
            "1699136000.25 ready",
            "1.69913600025e+09\tinfo\tready",
            "\x1b[1;90m2023-11-04T22:13:20.25Z\x1b[0m ready",
            "2023-11-04\t23:13:20.25\tGET",
            "Nov 05, 2023 1:13:20.25 AM +03 shop.Main start",
            "2023-11-04 11:13:20.25 PM ready",
            "2023-11-05 00:13:20.25 GMT+0200 ready",
            r#"msg="due time=2020-01-01T00:00:00Z" ts=2023-11-04T22:13:20.25Z"#,
            "level=info ts=1699136000250 msg=ready",
            r#"{"log":"since 2020-01-01 00:00:00","time":"2023-11-04T22:13:20.25Z"}"#,
            r#"{"time":12,"ts":1699136000.25}"#,
        ] {
            assert_eq!(parser.parse(line, None), parse_moment("2023-11-04T22:13:20.25Z"), "{line}");
        }
        for line in [
            "\tdue 2023-11-04 22:13:20",
            "2023-02-30 10:00:00",
            "order 1699136000",
            "1699136000abc",
            &"€".repeat(99),
        ] {
            assert_eq!(parser.parse(line, None), None, "{line}");
        }
    }

    #[test]
    fn a_missing_year_follows_the_previous_line() {
        let time_format = Some("%d.%m. %H:%M".to_owned());
        let parser = parser(Parsing { year: Some(2019), time_format, ..Parsing::default() });
        let mut previous = None;
        for (day, expected) in [
            ("31.12.", "2019-12-31"),
            ("01.01.", "2020-01-01"),
            ("31.12.", "2019-12-31"),
            ("29.02.", "2020-02-29"),
        ] {
            previous = parser.parse(&format!("web [{day} 00:00] ready"), previous);
            assert_eq!(previous, parse_moment(expected));
        }
    }
}
