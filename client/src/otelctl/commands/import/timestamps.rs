//! Finds the timestamp of a text line.
//!
//! A record's identity includes its time, so recognizing a line differently duplicates it in a repeated import.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::LazyLock;

use chrono::format::{Parsed, StrftimeItems, parse, parse_and_remainder};
use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime, TimeDelta};
use oteld_query::logql::{json_members, json_text};
use regex::{Match, Regex};

use super::date_order::NumericDate;
use super::error::LineError;
use super::layout::{Form, Layout, is_indented};
use super::margin::Margin;
use super::options::Parsing;
use super::zones::{self, Assumption, Moment};

/// A timestamp must start within this many bytes of a line, and is at most this long.
const PREFIX_BYTES: usize = 128;
const TIMESTAMP_BYTES_MAX: usize = 96;

/// The timestamp fields of JSON and logfmt lines, in order of preference.
const FIELDS: [&str; 20] = [
    "@timestamp",
    "timestamp",
    "time",
    "ts",
    "t",
    "@t",
    "asctime",
    "__REALTIME_TIMESTAMP",
    "Timestamp",
    "timeMillis",
    "time_iso8601",
    "time_local",
    "datetime",
    "date",
    "Time",
    "eventTime",
    "TimeGenerated",
    "TimeCreated",
    "created_at",
    "createdAt",
];

/// The indexes in [`FIELDS`] of names that are equally good. The first in a line counts, because loggers write their time
/// before the data.
const EQUAL_FIELDS: Range<usize> = 1..7;

/// The formats of the dates in [`TIMESTAMP`]. The last two are those of klog, after its severity letter, and of logcat.
const DATES: [&str; 11] = [
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%Y.%m.%d",
    "%d/%b/%Y",
    "%d-%b-%Y",
    "%d %B %Y",
    "%B %d, %Y",
    "%B %d %Y",
    "%B %d",
    "%m%d",
    "%m-%d",
];
/// The format of access logs, whose timestamp follows the client and the user.
const ACCESS_LOG_DATE: &str = "%d/%b/%Y";
const SYSLOG_DATE: &str = "%B %d";

/// The words for AM and PM in other languages: Chinese, Japanese, Korean, German, Czech, Greek, Turkish and Arabic.
const MORNINGS: [&str; 9] = ["上午", "午前", "오전", "vorm.", "dop.", "π.μ.", "πμ", "ÖÖ", "ص"];
const AFTERNOONS: [&str; 9] = ["下午", "午後", "오후", "nachm.", "odp.", "μ.μ.", "μμ", "ÖS", "م"];

static TIMESTAMP: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"(?x-u)
        (?: \b (?<date> \d{4}[-/.]\d\d?[-/.]\d\d? | \d\d?[-/\ ]MONTH[-/\ ]\d{4} | MONTH\ +\d\d? (?: ,?\ \d{4} )? )
          | \b (?<numeric> \d\d?[-/.] \ ?\d\d?[-/.] \ ?(?: \d{4} | \d\d ) )
          | ^ (?<short> [IWEF]\d{4} | \d\d-\d\d ) )
        (?<joint> [T:\t] | \ (?: @ | at )\  | ,?\ + )
        (?<hour> \d\d? ) (?<minutes> :\d\d? (?<seconds> :\d\d? (?<fraction> [.,]\d+ )? )? )
        (?: \ *(?<half> (?i: [ap] (?: \.\ ? )? m ) \b \.? | (?u: HALF ) ) )?
        (?: (?: \ ?(?: UTC | GMT ) )? (?<attached> [+-][01]\d (?: :?[0-5]\d )? ) \b
          | \ (?<zone> [+-][01]\d (?: :[0-5]\d | 00 | 30 | 45 )? ) \b
          | \ ?(?: UTC | GMT ) (?<sign> [+-] ) (?<hours> \d (?: :\d\d )? ) \b
          | (?<utc> Z | \ UTC | \ GMT ) )?
        (?: \ \(? (?<name> [A-Z][a-z]+/[\w/-]+ | [A-Z][A-Zh][A-Z]{1,2} ) \b )?
        (?: \ (?<year> 20\d\d ) \b )?";
    let month = "(?i: (?: jan | feb | mar | apr | may | jun | jul | aug | sep | oct | nov | dec ) [a-z]* )";
    let half = Vec::from_iter(MORNINGS.into_iter().chain(AFTERNOONS).map(regex::escape)).join("|");
    Regex::new(&pattern.replace("MONTH", month).replace("HALF", &half)).expect("the pattern is valid")
});

/// Other notations at the start of a text, each with its usual spelling: ISO 8601's basic format, and the formats of glog,
/// HDFS (which a thread id and a level follow), auditd and PowerShell's JSON.
static RESPELLINGS: LazyLock<[(Regex, &str); 5]> = LazyLock::new(|| {
    [
        (r"^[\[IWEF]?(20\d\d)([01]\d)([0-3]\d)[T -](\d\d?:)", "$1-$2-$3 $4"),
        (r"^\[?(20\d\d)([01]\d)([0-3]\d)[T -]([0-2]\d)([0-5]\d)([0-5]\d)(Z|\b)", "$1-$2-$3 $4:$5:$6$7"),
        (r"^(\d\d)([01]\d)([0-3]\d) ([0-2]\d)([0-5]\d)([0-5]\d) \d+ [A-Z]{4,5} ", "20$1-$2-$3 $4:$5:$6 |"),
        (r"^(?:node=[!-~]+ )?type=[!-~]+ msg=audit\((\d{10}\.)", "$1"),
        (r"^/Date\((\d{13})(?:[+-]\d{4})?\)/", "$1"),
    ]
    .map(|(pattern, spelling)| {
        (Regex::new(&format!("(?-u){pattern}")).expect("the pattern is valid"), spelling)
    })
});

/// The ANSI escape sequences that set colours.
static COLOUR: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\x1b\[[0-9;]*m").expect("the pattern is valid"));

/// The no-break and thin spaces of word processors, and of Java's and JavaScript's local formats.
const SPACES: [char; 3] = ['\u{a0}', '\u{2009}', '\u{202f}'];

/// Returns the names of the fields that can have the time: the operator's `own`, or else the common ones.
pub(super) fn field_names(own: Option<&str>) -> impl Iterator<Item = &str> {
    own.into_iter().chain(FIELDS.into_iter().filter(move |_| own.is_none()))
}

/// A date and time in a line. Its layout tells whether it is the time of the line.
pub(super) struct Timestamp {
    pub(super) layout: Layout,
    value: Value,
    /// The date, if the value lacks it because its order is not evident.
    pub(super) date: Option<NumericDate>,
    pub(super) suffix: Option<Box<Suffix>>,
    /// The text that follows, if the timestamp has no zone.
    rest: String,
}

/// The end of a timestamp that could also start a message, such as `CAT`, `+10` or `PM`.
pub(super) struct Suffix {
    pub(super) text: String,
    pub(super) without: Timestamp,
}

impl Timestamp {
    fn new(layout: Layout, value: Value) -> Self {
        Timestamp { layout, value, date: None, suffix: None, rest: String::new() }
    }

    /// Returns whether the date has the notation of access logs or of syslog, which messages seldom use.
    pub(super) fn is_of_logger(&self) -> bool {
        let Form::Date(index, _) = self.layout.form else { return false };
        matches!(DATES.get(index).copied(), Some(ACCESS_LOG_DATE | SYSLOG_DATE))
    }

    /// Adds the reading in which `text` is not part of the timestamp.
    fn with_suffix(self, text: &str, layout: Layout, parsed: Parsed) -> Self {
        let value = Value::Fields(Box::new(parsed), None);
        let without = Timestamp { date: self.date.clone(), ..Timestamp::new(layout, value) };
        Timestamp { suffix: Some(Box::new(Suffix { text: text.to_owned(), without })), ..self }
    }
}

enum Value {
    UnixNano(u64),
    /// The fields of a date and time, and the name of the zone that follows them.
    Fields(Box<Parsed>, Option<String>),
}

#[derive(Clone)]
pub(super) struct TimestampParser {
    pub(super) options: Parsing,
    /// The modification time of the file.
    pub(super) modified_unix_nano: u64,
    /// The last day that has begun anywhere.
    pub(super) latest_date: NaiveDate,
    /// Callers strip it from the lines that they pass.
    pub(super) margin: Margin,
    /// The index in [`field_names`] of the file's time field, which outranks the other fields of a line.
    pub(super) usual_field: Option<usize>,
}

impl TimestampParser {
    pub(super) fn new(options: Parsing, modified_unix_nano: u64, now_unix_nano: u64) -> Self {
        let latest = DateTime::from_timestamp_nanos(now_unix_nano as i64) + TimeDelta::hours(14);
        TimestampParser {
            options,
            modified_unix_nano,
            latest_date: latest.date_naive(),
            margin: Margin::default(),
            usual_field: None,
        }
    }

    /// Returns the timestamp that is most likely the time of the line.
    pub(super) fn find(&self, line: &str) -> Option<Timestamp> {
        let line = &*COLOUR.replace_all(line, "");
        let members = if line.starts_with('{') { json_members(line) } else { Vec::new() };
        if !members.is_empty() {
            return self.in_fields(&members, true).next().map(|(_, found)| found);
        }
        let in_text = self.in_text(line);
        let is_header = in_text.as_ref().is_some_and(|found| found.layout.is_header);
        if is_header && !is_logfmt(line) {
            in_text
        } else if is_indented(line) {
            // Indented lines continue a message, as in a stack trace.
            in_text.filter(|_| self.options.time_format.is_some())
        } else {
            let Some((_, field)) = self.in_fields(&logfmt_pairs(line), is_logfmt(line)).next() else {
                return in_text;
            };
            // The pairs that follow a timestamp are data, unless the operator has described the time.
            let is_described = self.options.time_field.is_some() || self.options.time_format.is_some();
            let before_pairs = line.split_once('=').filter(|_| !is_described);
            before_pairs.and_then(|(text, _)| self.in_text(text)).or(Some(field))
        }
    }

    /// Returns the indexes in [`field_names`] of the fields of a JSON or logfmt line that have timestamps, the best first.
    pub(super) fn time_fields(&self, line: &str) -> Vec<usize> {
        let line = &*COLOUR.replace_all(line, "");
        let fields = if is_logfmt(line) { logfmt_pairs(line) } else { json_members(line) };
        self.in_fields(&fields, true).map(|(index, _)| index).collect()
    }

    /// Returns the timestamps of the time fields, the best first, each with its index in [`field_names`].
    fn in_fields(
        &self,
        fields: &[(Cow<'_, str>, &str)],
        is_header: bool,
    ) -> impl Iterator<Item = (usize, Timestamp)> {
        let index_of =
            |key: &str| field_names(self.options.time_field.as_deref()).position(|name| name == key);
        let mut named =
            Vec::from_iter(fields.iter().filter_map(|(key, value)| Some((index_of(key)?, *value))));
        named.sort_by_key(|&(index, _)| {
            let rank = if EQUAL_FIELDS.contains(&index) { EQUAL_FIELDS.start } else { index };
            (Some(index) != self.usual_field, rank)
        });
        named.into_iter().filter_map(move |(index, value)| {
            let value = json_text(value);
            // MongoDB wraps the time in an object.
            let found =
                self.in_value(value.trim_start_matches(r#"{"$date":"#).trim_start_matches([' ', '"']))?;
            Some((index, Timestamp { layout: Layout::of(Form::Field(index), is_header), ..found }))
        })
    }

    /// Returns the timestamp with which a field or a cell starts.
    pub(super) fn in_value(&self, value: &str) -> Option<Timestamp> {
        let found =
            self.in_text(value).filter(|of| of.layout.is_header || matches!(of.value, Value::UnixNano(_)))?;
        Some(Timestamp { layout: Layout::of(Form::Field(0), true), suffix: None, ..found })
    }

    /// Returns the timestamp of a cell. A cell has no message, so any further word is a zone, even if it is unknown.
    pub(super) fn in_cell(&self, cell: &str) -> Option<Timestamp> {
        let mut found = self.in_value(cell)?;
        let zone = found.rest.trim_matches([' ', '(', ')', '[', ']']);
        if let Value::Fields(parsed, name @ None) = &mut found.value
            && found.rest.starts_with([' ', '['])
            && !zone.is_empty()
            && parse(parsed, zone, StrftimeItems::new("%#z")).is_err()
        {
            *name = Some(zone.to_owned());
        }
        Some(found)
    }

    fn in_text(&self, text: &str) -> Option<Timestamp> {
        let mut text = Cow::from(&text[..text.floor_char_boundary(PREFIX_BYTES + TIMESTAMP_BYTES_MAX)]);
        if !text.is_ascii() {
            text = text.replace(SPACES, " ").into();
        }
        if let Some(format) = &self.options.time_format {
            return find_custom(&text, format);
        }
        if let Some((notation, spelling)) = RESPELLINGS.iter().find(|(notation, _)| notation.is_match(&text))
        {
            text = notation.replace(&text, *spelling).into_owned().into();
        }
        find_unix(&text).or_else(|| find_known(&text))
    }

    /// Returns the time of a timestamp. The `previous` one, in Unix nanoseconds, supplies a missing year, and selects
    /// between the occurrences of a local time.
    ///
    /// Fails if the time does not exist, or if its date or zone is ambiguous.
    pub(super) fn resolve(&self, timestamp: &Timestamp, previous: Option<u64>) -> Result<Moment, LineError> {
        let (parsed, zone) = match &timestamp.value {
            Value::UnixNano(unix_nano) => return Ok(Moment { unix_nano: *unix_nano, assumption: None }),
            Value::Fields(parsed, zone) => (parsed, zone),
        };
        let mut parsed = Parsed::clone(parsed);
        if let Some(date) = &timestamp.date {
            let date = date.resolve(self.options.date_order, self.latest_date)?;
            let year = parsed.set_year(date.year().into());
            year.and_then(|()| parsed.set_ordinal(date.ordinal().into()))
                .map_err(|_| LineError::InvalidTimestamp)?;
        }
        let local = self.with_year(&parsed, previous).ok_or(LineError::InvalidTimestamp)?;
        let moment = match parsed.timestamp().map(|_| 0).or(parsed.offset()) {
            Some(offset) => zones::at_offset(local, offset)?,
            None => zones::resolve(local, zone.as_deref(), &self.options, previous)?,
        };
        let is_year_known = previous.is_some()
            || self.options.year.is_some()
            || parsed.to_naive_datetime_with_offset(0).is_ok();
        Ok(if is_year_known { moment } else { Moment { assumption: Some(Assumption::Year), ..moment } })
    }

    fn with_year(&self, parsed: &Parsed, previous: Option<u64>) -> Option<NaiveDateTime> {
        let in_year = |year: i32| {
            let mut parsed = parsed.clone();
            parsed.set_year(year.into()).ok()?;
            parsed.to_naive_datetime_with_offset(0).ok()
        };
        let utc = |time: u64| DateTime::from_timestamp_nanos(time as i64).naive_utc();
        let around = |time: NaiveDateTime| (time.year() - 1..=time.year() + 1).filter_map(in_year);
        let modified = utc(self.modified_unix_nano);
        let written_until = modified + TimeDelta::days(1);
        // `--year` overrides the modification time, and a later line disproves it.
        let is_modified_trusted =
            self.options.year.is_none() && previous.is_none_or(|previous| utc(previous) <= written_until);
        let is_written = |time: &NaiveDateTime| {
            if is_modified_trusted { *time <= written_until } else { time.date() <= self.latest_date }
        };
        // It allows for lines that are out of order, and for the zone.
        let slack = TimeDelta::days(30);
        parsed.to_naive_datetime_with_offset(0).ok().or_else(|| {
            match (previous.map(utc), self.options.year) {
                (Some(previous), _) => around(previous)
                    .find(|time| *time + slack >= previous)
                    // An older log may have been appended.
                    .filter(|time| *time <= previous + slack || is_written(time))
                    .or_else(|| around(previous).rfind(is_written)),
                (None, Some(year)) => in_year(year),
                (None, None) => around(modified).rfind(is_written),
            }
        })
    }
}

fn is_logfmt(line: &str) -> bool {
    line.split(' ').next().is_some_and(|word| word.contains('=') && word.starts_with(char::is_alphabetic))
}

/// Returns each key that is not within quotes, with the rest of the line.
fn logfmt_pairs(line: &str) -> Vec<(Cow<'_, str>, &str)> {
    let mut is_quoted = false;
    let mut pairs = Vec::new();
    for (at, found) in line.match_indices(['=', '"']) {
        is_quoted ^= found == "\"" && !line[..at].ends_with('\\');
        if found == "=" && !is_quoted {
            pairs.extend(line[..at].rsplit([' ', '=']).next().map(|key| (Cow::from(key), &line[at + 1..])));
        }
    }
    pairs
}

/// Parses a leading Unix time from 2001 to 2065 in seconds, milliseconds, microseconds or nanoseconds.
fn find_unix(text: &str) -> Option<Timestamp> {
    let number = text.trim_start_matches(['[', '"']).split([' ', '\t', ',', ':', ']', '"', '}']).next()?;
    // A spreadsheet rounds to a few digits, as in `1.69914E+12`.
    if number.find("E+").is_some_and(|len| len < "1.699136000".len()) {
        return None;
    }
    let (number, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = whole.len() + usize::from(exponent.parse::<u8>().ok()?);
    if !matches!(digits, 10 | 13 | 16 | 19) || !whole.starts_with(['1', '2']) {
        return None;
    }
    let unix_nano = format!("{:0<19.19}", [whole, fraction].concat()).parse().ok()?;
    // An integer could also be a count or an id.
    Some(Timestamp::new(Layout::of(Form::Unix, !fraction.is_empty()), Value::UnixNano(unix_nano)))
}

fn find_known(text: &str) -> Option<Timestamp> {
    let found = TIMESTAMP.captures(text)?;
    let whole = found.get(0).filter(|whole| whole.start() < PREFIX_BYTES)?;
    let group = |name| found.name(name).map(|group| group.as_str());
    let numeric = group("numeric").map(|date| NumericDate(date.replace(' ', "")));
    let short = group("short").map(|date| date.trim_start_matches(char::is_alphabetic));
    let (index, mut parsed) = match group("date").or(short) {
        Some(date) => DATES.iter().enumerate().find_map(|(index, format)| {
            let mut parsed = Parsed::new();
            parse(&mut parsed, date, StrftimeItems::new(format)).ok().map(|()| (index, parsed))
        })?,
        None => (DATES.len(), Parsed::new()),
    };
    let has_year = parsed.year().is_some() || numeric.is_some();
    // Only logcat's milliseconds show that the month comes first.
    if short.is_some_and(|date| date.contains('-')) && group("fraction").is_none() {
        return None;
    }

    // In syslog, the word after the time is a host. A zone is followed by the year there, or by a colon.
    let year = group("year").filter(|_| !has_year && short.is_none());
    let may_be_zone = has_year || year.is_some() || text[whole.end()..].starts_with(':');
    let name = group("name")
        .filter(|name| may_be_zone && zones::is_zone(name) || year.is_some() && name.ends_with('T'));
    let year = year.filter(|_| name == group("name"));

    let padded = group("sign").zip(group("hours")).map(|(sign, hours)| format!("{sign}0{hours}"));
    let offset = group("attached").or(group("zone")).or(padded.as_deref()).or(group("utc").map(|_| "+00"));
    if let Some(year) = year {
        parsed.set_year(year.parse().ok()?).ok()?;
    }
    let minutes = found["minutes"].replace(',', ".") + if group("seconds").is_some() { "" } else { ":00" };
    parse(&mut parsed, &minutes, StrftimeItems::new(":%M:%S%.f")).ok()?;
    let written_hour: i64 = found["hour"].parse().ok()?;
    let half = found.name("half").filter(|half| written_hour <= 12 && is_whole_word(text, half));
    let hour = half.map_or(written_hour, |half| written_hour % 12 + first_hour(half.as_str()));

    let layout = layout_at(text, whole.start(), index, found["joint"].chars().next()?)?;
    // A spreadsheet drops the seconds, but so do messages.
    if group("seconds").is_none() && !(has_year && layout.is_header) {
        return None;
    }
    let zoneless_layout = layout.with_half(half.is_some());
    let zoneless = with_hour(&parsed, hour)?;
    let mut zoned = zoneless.clone();
    if let Some(offset) = offset {
        parse(&mut zoned, offset, StrftimeItems::new("%#z")).ok()?;
    }
    let has_zone = offset.or(name).is_some();
    let end = if has_zone || year.is_some() { whole.end() } else { half.or(found.name("minutes"))?.end() };
    let timestamp = Timestamp {
        date: numeric,
        rest: if has_zone { String::new() } else { text[end..].to_owned() },
        ..Timestamp::new(
            zoneless_layout.with_zone(has_zone),
            Value::Fields(Box::new(zoned), name.map(str::to_owned)),
        )
    };

    let detached_zone = if offset.is_some() { group("zone").filter(|_| name.is_none()) } else { name };
    if let Some(zone) = detached_zone.filter(|zone| has_year && can_start_message(zone)) {
        return Some(timestamp.with_suffix(zone, zoneless_layout, zoneless));
    }
    // A clock of 24 hours has two digits.
    match half.map(|half| half.as_str()).filter(|half| !has_zone && can_start_message(half)) {
        Some(half) if found["hour"].len() == 2 => {
            Some(timestamp.with_suffix(half, layout, with_hour(&parsed, written_hour)?))
        }
        _ => Some(timestamp),
    }
}

/// Returns the layout of the timestamp at `start`, whose date has the format at `index` in [`DATES`].
fn layout_at(text: &str, start: usize, index: usize, joint: char) -> Option<Layout> {
    let (mut prefix, date) = text.split_at(start);
    // A space in place of a leading zero is no indentation.
    if matches!(date.as_bytes(), [b'1'..=b'9', b' ' | b'-' | b'.' | b'/', ..])
        && let Some(unpadded) = prefix.strip_suffix(' ')
        && (unpadded.is_empty() || unpadded.ends_with([' ', '[']))
    {
        prefix = unpadded;
    }
    let form = Form::Date(index, joint);
    let is_access_log =
        DATES.get(index) == Some(&ACCESS_LOG_DATE) && prefix.ends_with('[') && !is_indented(prefix);
    if is_access_log { Some(Layout::of(form, true)) } else { Layout::after(prefix, form) }
}

/// [`TIMESTAMP`] knows only the boundaries of ASCII words.
fn is_whole_word(text: &str, word: &Match<'_>) -> bool {
    word.as_str().is_ascii() || !text[word.end()..].starts_with(char::is_alphanumeric)
}

/// Returns the hour at which a half of the day starts.
fn first_hour(half: &str) -> i64 {
    if half.starts_with(['p', 'P']) || AFTERNOONS.contains(&half) { 12 } else { 0 }
}

fn with_hour(parsed: &Parsed, hour: i64) -> Option<Parsed> {
    let mut parsed = parsed.clone();
    parsed.set_hour(hour).ok().map(|()| parsed)
}

/// Returns whether a zone or a half of the day is also a word or a quantity, unlike `+01`, `Asia/Tokyo` and `p.m.`.
fn can_start_message(suffix: &str) -> bool {
    !suffix.contains([':', '/', '.']) && !suffix.starts_with("+0") && !suffix.starts_with("-0")
}

/// Tries `format` at the start of each word.
fn find_custom(text: &str, format: &str) -> Option<Timestamp> {
    let is_start = |(at, first): &(usize, char)| {
        *at < PREFIX_BYTES && !first.is_whitespace() && !text[..*at].ends_with(char::is_alphanumeric)
    };
    text.char_indices().filter(is_start).find_map(|(at, _)| parse_custom(text, at, format))
}

fn parse_custom(text: &str, start: usize, format: &str) -> Option<Timestamp> {
    // chrono would skip the zone that `%Z` matches.
    let (before, after) =
        format.split_once("%Z").map_or((format, None), |(before, after)| (before, Some(after)));
    let mut parsed = Parsed::new();
    let remainder = parse_and_remainder(&mut parsed, &text[start..], StrftimeItems::new(before)).ok()?;
    let layout = Layout::after(&text[..start], Form::Custom)?;
    let rest = remainder.trim_start();
    let is_in_name = |character: char| character.is_ascii_alphanumeric() || "/_+-".contains(character);
    let (name, rest) = rest.split_at(rest.find(|character| !is_in_name(character)).unwrap_or(rest.len()));
    if let Some(after) = after {
        // A zone without an abbreviation is printed as its offset.
        if name.starts_with(['+', '-']) {
            parse(&mut parsed, name, StrftimeItems::new("%#z")).ok()?;
        }
        parse_and_remainder(&mut parsed, rest, StrftimeItems::new(after)).ok()?;
    }
    let is_zone = after.is_some() && !name.is_empty() || zones::is_zone(name);
    let value = Value::Fields(Box::new(parsed.clone()), is_zone.then(|| name.to_owned()));
    Some(match after {
        None if !is_zone => Timestamp { rest: remainder.to_owned(), ..Timestamp::new(layout, value) },
        None if can_start_message(name) && !["UTC", "GMT"].contains(&name) => {
            Timestamp::new(layout.with_zone(true), value).with_suffix(name, layout, parsed)
        }
        _ => Timestamp::new(layout, value),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::parse_moment;

    fn parser(options: Parsing) -> TimestampParser {
        let now = parse_moment("2024-02-01").unwrap();
        TimestampParser::new(options, now, now)
    }

    impl TimestampParser {
        fn parse(&self, line: &str, previous: Option<u64>) -> Option<u64> {
            self.resolve(&self.find(line)?, previous).ok().map(|moment| moment.unix_nano)
        }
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
            "2023-11-04 17:13:20.25 UTC-5 ready",
            "2023-11-05 03:43:20.25 GMT+5:30 ready",
            "2023-11-05 03:58:20.25 NPT ready",
            "2023-11-04 17:13:20.25 (EST) ready",
            "2023-11-04 11:13:20.25 pm ready",
            "2023-11-04 11:13:20.25 p.m. ready",
            "2023-11-04 11:13:20.25\u{a0}p.\u{a0}m. ready",
            "2023-11-04 11:13:20.25  P.M. CET ready",
            "2023-11-04 11:13:20.25Pm ready",
            "2023-11-05 12:13:20.25 a.m. +02:00 ready",
            "Nov 04, 2023 11:13:20.25 下午 shop.Main start",
            "2023-11-04 11:13:20.25 nachm. ready",
            "2023-11-04 11:13:20.25 μ.μ. ready",
            " 4 Nov 2023 23:13:20.25 ready",
            "node=web type=LOGIN msg=audit(1699136000.250:81): pid=7",
            r#"{"TimeCreated":"\/Date(1699136000250+0100)\/"}"#,
            "2023-11-04 23:13:20.25 -1234 rows",
            "2023-11-05T03:33:20.25+0520 ready",
            "2023-11-05 03:33:20.25 +05:20 ready",
            r#"msg="due time=2020-01-01T00:00:00Z" ts=2023-11-04T22:13:20.25Z"#,
            "level=info ts=1699136000250 msg=ready",
            r#"{"log":"since 2020-01-01 00:00:00","time":"2023-11-04T22:13:20.25Z"}"#,
            "2023-11-04 17:13:20.250 EST [7] LOG: ready",
            "Sat Nov 04 15:13:20.25 PDT 2023 ready",
            "Nov  5 07:13:20.25 JST: ready",
            "Nov  4 23:13:20.25 PST cron[7]: the host is called PST",
            "Nov  4 23:13:20.25 INFO 2020 rows",
            "2023-11-05 03:43:20.25 Asia/Kolkata ready",
            "2023-11-05 06:13:20.25 +0800 CST ready",
            " INFO 2023-11-04 23:13:20.25 ready",
            r#"{"t":{"$date":"2023-11-04T22:13:20.25Z"}}"#,
            r#"{"time":12,"ts":1699136000.25}"#,
            r#"{"ts":1699136000.25,"time":"2020-01-01T00:00:00Z"}"#,
            r#"{"time":1699136000250,"time":"2020-01-01T00:00:00Z"}"#,
            "main 2023-11-04 23:13:20.25 scheduled time=2020-01-01T00:00:00Z",
            r#"{"ms":NaN,"time":"2023\/11\/04 23:13:20.25",}"#,
            "2023-11-04\u{a0}23:13:20.25 ready",
            "November 4, 2023 at 11:13:20.25\u{202f}PM ready",
            "Nov 4, 2023 @ 23:13:20.250 ready",
            "04-NOV-2023  23:13:20.25 ready",
            "2023.11.4 23:13:20.25 ready",
            "20231104T221320.25Z ready",
            "20231104-23:13:20.25|ready",
            "I20231104 23:13:20.250000 7 main.cc:9] ready",
            "11-04 23:13:20.250 2001 2001 I Cart: ready",
        ] {
            assert_eq!(parser.parse(line, None), parse_moment("2023-11-04T22:13:20.25Z"), "{line}");
        }
        for line in [
            "\tdue 2023-11-04 22:13:20",
            "2023-02-30 10:00:00",
            "order 1699136000",
            "the token expired at 2023-11-04 22:13:20",
            r#"{"msg":"2023-11-04 22:13:20"}"#,
            &format!("{} t=4 status=M Sat Nov 04 22:13:20 2023", "word ".repeat(30)),
            "1699136000abc",
            "1.69914E+12 ready",
            "11-04 23:13:20 ready",
            "Nov  4 23:13 notes.txt",
            &"€".repeat(99),
        ] {
            assert_eq!(parser.parse(line, None), None, "{line}");
        }
    }

    #[test]
    fn custom_formats_and_fields_honour_zones() {
        for (format, field, line) in [
            ("%d.%m.%Y %T", None, "04.11.2023 23:13:20 ready"),
            ("%d.%m.%Y %T", None, "05.11.2023 00:13:20 EET ready"),
            ("%T %Z %F", None, "17:13:20 EST 2023-11-04 ready"),
            ("%T %Z %F", None, "19:13:20 -03 2023-11-04 ready"),
            ("- %s", None, "- 1699136000 ready"),
            ("%d.%m.%Y %T", Some("when"), r#"{"time":"01.01.2020 00:00:00","when":"04.11.2023 23:13:20"}"#),
        ] {
            let parser = parser(Parsing {
                time_format: Some(format.to_owned()),
                time_field: field.map(str::to_owned),
                time_zone: "Europe/Berlin".parse().ok(),
                ..Parsing::default()
            });
            assert_eq!(parser.parse(line, None), parse_moment("2023-11-04T22:13:20Z"), "{line}");
        }
    }

    #[test]
    fn a_missing_year_puts_no_older_line_into_the_future() {
        let time =
            parser(Parsing::default()).parse("Nov  5 00:00:00 host sshd: one", parse_moment("2024-01-20"));
        assert_eq!(time, parse_moment("2023-11-05"));
    }

    #[test]
    fn an_outdated_modification_time_moves_no_line_back() {
        let moment = |text| parse_moment(text).unwrap();
        for (year, modified, now, expected) in [
            (Some(2023), "2023-02-01", "2024-02-01", "2023-06-05"),
            (Some(2023), "1980-01-01", "2024-02-01", "2023-06-05"),
            (None, "2023-01-01", "2024-02-01", "2023-06-05"),
            (Some(2023), "2023-02-01", "2023-02-01", "2022-06-05"),
        ] {
            let options = Parsing { year, ..Parsing::default() };
            let parser = TimestampParser::new(options, moment(modified), moment(now));
            let time = parser.parse("Jun  5 00:00:00 host sshd: one", parse_moment("2023-01-20"));
            assert_eq!(time, parse_moment(expected), "{year:?} {modified} {now}");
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
