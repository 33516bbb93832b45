//! Computes the `detected_level` label of a log record.
//!
//! This is a simplified version of Loki's rules. In order of precedence: the severity number, a level field
//! in the labels or structured metadata, a level field in a JSON or logfmt line, and the first level keyword in the line.
//! An exception record is an error unless it states another level.

use std::borrow::Cow;

use oteld_columnar::model::conventions::{ERROR_LEVELS, exception_keys, is_blank};
use oteld_columnar::model::{LogLine, LogRecord, RecordClassifier, value_text};
use oteld_query_foundation::regexp;

use super::ast::{MatchOp, Matcher};
use super::pipeline::json_scanner::{self, Scanner};
use super::pipeline::logfmt;
use super::view::{LEVEL, Labels};

/// Names of labels and line fields that hold a log level, in order of precedence.
pub(super) const FIELDS: [&str; 13] = [
    "level",
    "LEVEL",
    "Level",
    "log.level",
    "log_level",
    "severity",
    "SEVERITY",
    "Severity",
    "lvl",
    "LVL",
    "Lvl",
    "SeverityText",
    "severity_text",
];

/// The words that give a line its level wherever they occur, each with that level.
const KEYWORDS: [(&str, &str); 9] = [
    ("trace", "trace"),
    ("debug", "debug"),
    ("info", "info"),
    ("warn", "warn"),
    ("warning", "warn"),
    ("error", "error"),
    ("err", "error"),
    ("critical", "critical"),
    ("fatal", "fatal"),
];

/// How many objects deep a level field may be: the default of Loki's `log_level_from_json_max_depth`.
const JSON_DEPTH_MAX: usize = 2;

/// The level reported when none can be detected.
const UNKNOWN: &str = "unknown";

/// The results of [`of_line`]. Segments store an index into this list, plus one.
const LINE_LEVELS: [&str; 8] = [UNKNOWN, "trace", "debug", "info", "warn", "error", "critical", "fatal"];

/// Detects the level of lines without a severity number when a segment is written, so that Grafana's volume by level
/// does not read the lines. Increment the version with any change to the detection rules or to the parsers they use.
pub const LEVEL_CLASSIFIER: RecordClassifier = RecordClassifier { version: 4, classify };

fn classify(line: LogLine<'_>) -> u8 {
    if of_severity_number(line.severity_number).is_some() {
        return 0;
    }
    let level = of_line(line.text);
    LINE_LEVELS.iter().position(|other| *other == level).expect("the list is complete") as u8 + 1
}

/// Returns the level that a class of [`LEVEL_CLASSIFIER`] stands for.
pub(super) fn of_class(class: i64) -> Option<&'static str> {
    LINE_LEVELS.get(usize::try_from(class).ok()?.checked_sub(1)?).copied()
}

/// Detects a record's log level. A non-standard level in its `labels`, such as `notice` or `emerg`, is
/// returned unchanged.
pub(super) fn detect<'a>(record: &LogRecord, labels: &[&'a Labels], line: &str) -> Cow<'a, str> {
    if let Some(level) = of_severity_number(record.severity_number) {
        return Cow::Borrowed(level);
    }
    if let Some(named) = FIELDS.iter().find_map(|name| labels.iter().find_map(|labels| labels.get(*name))) {
        return Cow::Borrowed(of_name(named).unwrap_or(named));
    }
    let has_value = |key| record.attributes.field(key).is_some_and(|value| !is_blank(&value_text(&value)));
    Cow::Borrowed(if exception_keys().any(has_value) { of_exception(line) } else { of_line(line) })
}

/// Returns the matcher for the records of a level, whose name can be in any case. `error` selects all errors: also the
/// more severe levels, and the words of other conventions.
pub fn level_matcher(name: &str) -> Matcher {
    let any_of = |words: &[&str]| (MatchOp::Regex, format!("(?i){}", words.join("|")));
    let (op, value) = match of_name(name) {
        Some("error") => any_of(&ERROR_LEVELS.concat()),
        Some(level) => match ERROR_LEVELS.iter().find(|words| words[0] == level) {
            Some(words) => any_of(words),
            None => (MatchOp::Equal, level.to_owned()),
        },
        None => any_of(&[&regexp::escape(name)]),
    };
    Matcher { name: LEVEL.to_owned(), op, value }
}

/// Detects the level of a record that has neither a severity number nor a level label.
pub(super) fn of_line(line: &str) -> &'static str {
    of_fields(line).or_else(|| of_words(line, &KEYWORDS)).unwrap_or(UNKNOWN)
}

/// Same as [`of_line`] for an exception record. A keyword in prose, as in "no user info", does not make it harmless.
pub(super) fn of_exception(line: &str) -> &'static str {
    of_fields(line).or_else(|| of_words(line, &[])).unwrap_or("error")
}

/// Maps an OpenTelemetry `SeverityNumber` to its level. Each level covers four numbers.
pub(super) fn of_severity_number(number: u8) -> Option<&'static str> {
    Some(match number {
        1..=4 => "trace",
        5..=8 => "debug",
        9..=12 => "info",
        13..=16 => "warn",
        17..=20 => "error",
        21..=24 => "fatal",
        _ => return None,
    })
}

/// Returns the standard name of a level, such as `warn` for `WARNING`; `None` if the name is unknown.
pub(super) fn of_name(name: &str) -> Option<&'static str> {
    Some(match name.to_ascii_lowercase().as_str() {
        "trace" | "trc" => "trace",
        "debug" | "dbg" => "debug",
        "info" | "inf" | "information" => "info",
        "warn" | "wrn" | "warning" => "warn",
        "error" | "err" => "error",
        "critical" => "critical",
        "fatal" => "fatal",
        _ => return None,
    })
}

/// Returns the standard name for a word of any convention that means an error.
fn of_error_word(word: &str) -> Option<&'static str> {
    let has_word = |words: &&[&str]| words.iter().any(|known| word.eq_ignore_ascii_case(known));
    ERROR_LEVELS.into_iter().find(has_word).map(|words| words[0])
}

fn of_field_value(value: &str) -> Option<&'static str> {
    of_name(value).or_else(|| of_error_word(value))
}

/// Reads the log level from a field of a JSON or logfmt line.
fn of_fields(line: &str) -> Option<&'static str> {
    let mut scanner = Scanner::new(line);
    let mut best = None;
    if scanner.enter(b'{') && search_json(&mut scanner, 1, &mut best).is_some() || best.is_some() {
        return best.map(|(_, level)| level);
    }
    if !line.contains('=') {
        return None;
    }
    of_field_value(&logfmt::find(line, &FIELDS)?)
}

/// Finds the level field of the current object with the least depth, and then the least index in [`FIELDS`]. Returns
/// `None` if the search is over, because the line is malformed or no field can be better.
fn search_json(
    scanner: &mut Scanner<'_>,
    depth: usize,
    best: &mut Option<((usize, usize), &'static str)>,
) -> Option<()> {
    while let Some(key) = scanner.key().ok()? {
        if depth < JSON_DEPTH_MAX && scanner.enter(b'{') {
            search_json(scanner, depth + 1, best)?;
            continue;
        }
        let value = scanner.value().ok()?;
        if let Some(index) = FIELDS.iter().position(|field| *field == key)
            && best.is_none_or(|(rank, _)| (depth, index) < rank)
            && let Some(level) = of_field_value(&json_scanner::text(value))
        {
            *best = Some(((depth, index), level));
            if (depth, index) == (1, 0) {
                return None;
            }
        }
    }
    Some(())
}

/// Returns the level of the first word that is one of `keywords`, ignoring case. Other keywords and error words count only
/// in upper case or in brackets. Parts of longer names, such as `java.lang.Error` or `ERR-123`, and of paths and URLs do
/// not count.
fn of_words(line: &str, keywords: &[(&str, &'static str)]) -> Option<&'static str> {
    let words = line.split(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '.' | '-'));
    let level = |word: &str| {
        let word = word.trim_matches(['.', '-']);
        let among = |keywords: &[(&str, &'static str)]| {
            keywords.iter().find(|(name, _)| word.eq_ignore_ascii_case(name)).map(|(_, level)| *level)
        };
        let (before, rest) = line.split_at(word.as_ptr().addr() - line.as_ptr().addr());
        let is_marked = word.bytes().all(|byte| byte.is_ascii_uppercase())
            || before.ends_with(['[', ':']) && rest[word.len()..].starts_with(']');
        let level =
            if is_marked { among(&KEYWORDS).or_else(|| of_error_word(word)) } else { among(keywords) };
        level.filter(|_| !before.ends_with(['/', '?', '&']))
    };
    words.into_iter().find_map(level)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(severity_number: u8) -> LogRecord {
        LogRecord { severity_number, ..LogRecord::default() }
    }

    #[test]
    fn precedence_is_severity_number_then_text_then_line() {
        let text = Labels::from([("severity_text".to_owned(), "Warning".to_owned())]);
        assert_eq!(detect(&record(17), &[&text], "info"), "error");
        assert_eq!(detect(&record(0), &[&text], "error"), "warn");
        assert_eq!(detect(&record(0), &[], "ERROR: out of memory"), "error");
        assert_eq!(detect(&record(0), &[], "hello"), "unknown");
        assert_eq!(detect(&record(99), &[], "hello"), "unknown");
        let text = Labels::from([("severity_text".to_owned(), "notice".to_owned())]);
        assert_eq!(detect(&record(0), &[&text], "error"), "notice");
    }

    #[test]
    fn exception_is_an_error_unless_it_states_a_level() {
        let with_type = |name: &str, number| LogRecord {
            attributes: [("exception.type", name)].into_iter().collect(),
            ..record(number)
        };
        for (line, level) in
            [("", "error"), ("no user info", "error"), ("WARN retry", "warn"), ("level=info", "info")]
        {
            assert_eq!(detect(&with_type("TypeError", 0), &[], line), level, "{line}");
        }
        assert_eq!(detect(&with_type("TypeError", 13), &[], ""), "warn");
        assert_eq!(detect(&with_type("", 0), &[], ""), "unknown");
    }

    #[test]
    fn level_field_takes_precedence_over_keywords() {
        for (line, level) in [
            (r#"level=info msg="an error""#, "info"),
            (r#"{"msg":"no error","severity":"DEBUG"}"#, "debug"),
            (r#"{"msg":"an error","severity":5}"#, "error"),
            (r#"{"message":"recovered from error","log":{"level":"info"}}"#, "info"),
            (r#"{"user":{"level":"debug"},"severity":"warn"}"#, "warn"),
            (r#"{"user":{"level":"gold"},"msg":"error","log":{"lvl":"inf"}}"#, "info"),
            (r#"{"a":{"b":{"level":"wrn"}}}"#, "unknown"),
            (r#"{"msg":"no error","level":"info","level":"debug"}"#, "info"),
            (r#"{"msg":"no error","log":{"level":"warn","stack":"at Ca"#, "warn"),
            ("{main} an error level=info", "info"),
            ("a=b warn: disk", "warn"),
            ("terrors and information", "unknown"),
            ("FATAL error", "fatal"),
            ("lvl=trc", "trace"),
            ("[critical] disk", "critical"),
            ("ERROR failed to export trace", "error"),
            ("2026-12-18 12:00:00 ERROR [trace-id=5] x", "error"),
            ("WARN debug mode is on", "warn"),
            ("INFO retry after error", "info"),
            ("INFO err=none", "info"),
            (r#"{"msg":"ERROR: no trace"}"#, "error"),
            ("something is wrong: error.", "error"),
            ("java.lang.Error: x", "unknown"),
            ("GET /error?debug=1&trace=0 200", "unknown"),
            ("GET /api/info [WARNING/Worker-1]", "warn"),
            ("severity=info level=error lvl=debug", "error"),
            ("ERR-123", "unknown"),
            ("level=Crit msg=info", "critical"),
            (r#"{"severity":"EMERGENCY"}"#, "fatal"),
            ("2026/12/18 12:00:00 [emerg] 1#1: bind() failed", "fatal"),
            ("[core:alert] bad directive", "critical"),
            ("SEVERE: no user info", "error"),
            ("sent an alert about severe weather", "unknown"),
        ] {
            assert_eq!(detect(&record(0), &[], line), level, "{line}");
            // If a change of the rules alters these results, increment the version of `LEVEL_CLASSIFIER`.
            let class = classify(LogLine { time_unix_nano: 0, severity_number: 0, text: line });
            assert_eq!(of_class(class.into()), Some(level), "{line}");
        }
    }
}
