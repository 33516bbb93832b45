//! Computes the `detected_level` label of a log record.
//!
//! In order of precedence: the severity number, a level field in the labels or structured metadata, and the level that
//! the line states in its header or in a JSON or logfmt field. Unlike in Loki, a word elsewhere in the line is no level,
//! because visitors choose the words of an access log. An exception record is an error unless it states another level.

mod header;

use std::borrow::Cow;

use oteld_columnar::model::conventions::{ERROR_LEVELS, exception_keys, is_blank};
use oteld_columnar::model::{LogLine, LogRecord, RecordClassifier, value_text};
use oteld_query_foundation::regexp;

use super::ast::{MatchOp, Matcher};
use super::pipeline::json_scanner::{self, Scanner};
use super::pipeline::logfmt;
use super::view::{LEVEL, Labels};

/// Names of labels and line fields that hold a log level. Among labels, this is the order of precedence.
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

/// Further names of the level in a JSON line, which mean something else as labels.
const JSON_FIELDS: [&str; 10] = [
    "levelname",
    "level_name",
    "levelName",
    "loglevel",
    "logLevel",
    "LogLevel",
    "@l",
    "@level",
    "LevelDisplayName",
    "error_severity",
];

/// The level fields that are as often data, such as an alert's severity or a setting. Any other level field outranks them.
/// Of equal fields, the first counts, because loggers write their own before the data.
const AMBIGUOUS_FIELDS: [&str; 7] =
    ["severity", "SEVERITY", "Severity", "log_level", "loglevel", "logLevel", "LogLevel"];

/// The objects of a JSON line in which loggers and shippers put the level. Any other object is data, such as the
/// parameters of a request.
const JSON_PARENTS: [&str; 12] = [
    "log",
    "logger",
    "logging",
    "record",
    "fields",
    "jsonPayload",
    "attributes",
    "labels",
    "meta",
    "metadata",
    "properties",
    "event",
];

/// The fields in which a JSON line wraps a line of text.
const JSON_MESSAGES: [&str; 6] = ["message", "msg", "log", "Message", "MESSAGE", "textPayload"];

/// A record is found within at most this many prefixes and JSON messages, which bounds the recursion.
const WRAPPERS_MAX: usize = 3;

/// The level reported when none can be detected.
const UNKNOWN: &str = "unknown";

/// The results of [`of_line`]. Segments store an index into this list, plus one.
const LINE_LEVELS: [&str; 8] = [UNKNOWN, "trace", "debug", "info", "warn", "error", "critical", "fatal"];

/// Detects the level of lines without a severity number when a segment is written, so that Grafana's volume by level
/// does not read the lines. Increment the version with any change to the detection rules or to the parsers they use.
pub const LEVEL_CLASSIFIER: RecordClassifier = RecordClassifier { version: 6, classify };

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

/// Returns the level that a line states: `trace`, `debug`, `info`, `warn`, `error`, `critical` or `fatal`.
pub fn stated_level(line: &str) -> Option<&'static str> {
    of_wrapped(line, 0)
}

/// Same as [`stated_level`] for the text within a number of `wrappers`.
fn of_wrapped(line: &str, wrappers: usize) -> Option<&'static str> {
    if wrappers > WRAPPERS_MAX {
        return None;
    }
    let mut scanner = Scanner::new(line);
    let mut found = JsonLevel::default();
    if scanner.enter(b'{') && (found.search(&mut scanner, 0).is_some() || found.has_members) {
        return found.level().or_else(|| of_wrapped(&json_scanner::text(found.message?), wrappers + 1));
    }
    of_text(line, wrappers)
}

/// Detects the level of a record that has neither a severity number nor a level label.
pub(super) fn of_line(line: &str) -> &'static str {
    stated_level(line).unwrap_or(UNKNOWN)
}

/// Same as [`of_line`] for an exception record.
pub(super) fn of_exception(line: &str) -> &'static str {
    stated_level(line).unwrap_or("error")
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

/// Maps a severity of syslog to its level (RFC 5424, section 6.2.1).
fn of_syslog_severity(severity: u8) -> Option<&'static str> {
    ["fatal", "critical", "critical", "error", "warn", "info", "info", "debug"]
        .get(usize::from(severity))
        .copied()
}

/// Returns a word in lower case, without allocating; `None` if it is longer than the name of any level.
fn lower_case<'a>(word: &str, buffer: &'a mut [u8; 13]) -> Option<&'a [u8]> {
    let lower = buffer.get_mut(..word.len())?;
    lower.copy_from_slice(word.as_bytes());
    lower.make_ascii_lowercase();
    Some(lower)
}

/// Returns the standard name of a level, such as `warn` for `WARNING`; `None` if the name is unknown.
pub(super) fn of_name(name: &str) -> Option<&'static str> {
    of_lower_case_name(lower_case(name, &mut [0; _])?)
}

fn of_lower_case_name(name: &[u8]) -> Option<&'static str> {
    Some(match name {
        b"trace" | b"trc" | b"trce" | b"trac" | b"verbose" | b"vrb" | b"finer" | b"finest" => "trace",
        b"debug" | b"dbg" | b"dbug" | b"debu" | b"fine" => "debug",
        b"info" | b"inf" | b"information" | b"informational" => "info",
        b"warn" | b"wrn" | b"warning" => "warn",
        b"error" | b"err" | b"erro" => "error",
        b"critical" => "critical",
        b"fatal" | b"fata" => "fatal",
        _ => return None,
    })
}

/// Returns the standard level that a word in a line names. A segment stores only standard levels, so this also maps the
/// names that a label keeps, such as `notice`.
pub fn of_stated(word: &str) -> Option<&'static str> {
    if !word.as_bytes().first()?.is_ascii_alphabetic() {
        return None;
    }
    let mut buffer = [0; _];
    let name = lower_case(word, &mut buffer)?;
    let has_name = |words: &&[&str]| words.iter().any(|known| known.as_bytes() == name);
    match name {
        b"notice" | b"note" => Some("info"),
        b"fail" => Some("error"),
        _ => {
            of_lower_case_name(name).or_else(|| ERROR_LEVELS.into_iter().find(has_name).map(|words| words[0]))
        }
    }
}

/// Reads the level of a line that is not JSON.
fn of_text(line: &str, wrappers: usize) -> Option<&'static str> {
    let starts_with_pair = line.bytes().take_while(|byte| *byte != b' ').any(|byte| byte == b'=');
    if starts_with_pair {
        of_logfmt(line).or_else(|| header::level(line))
    } else {
        header::level(line).or_else(|| of_prefixed(line, wrappers))
    }
}

/// Reads the level of a JSON or logfmt record that follows a prefix, such as a timestamp.
fn of_prefixed(line: &str, wrappers: usize) -> Option<&'static str> {
    let (before, after) = line.split_at(memchr::memchr2(b'=', b'"', line.as_bytes())?);
    let (prefix, level) = if after.starts_with('=') {
        let prefix = before.trim_end_matches(|character: char| !character.is_ascii_whitespace());
        (prefix, of_logfmt(&line[prefix.len()..])?)
    } else {
        // Any other quote starts data, such as the request and the user agent in an access log.
        let prefix = before.trim_ascii_end().strip_suffix('{')?;
        (prefix, of_wrapped(&line[prefix.len()..], wrappers + 1)?)
    };
    header::is_prefix(prefix).then_some(level)
}

/// Reads the pairs before the first word of free text. Parts of an unquoted time, such as `12:00:00 UTC`, are no such words.
fn of_logfmt(line: &str) -> Option<&'static str> {
    let mut ambiguous = None;
    for (key, value) in logfmt::pairs(line) {
        match value {
            None if key.starts_with(char::is_alphabetic) && !header::is_capitals(key) => break,
            Some(value) if !value.is_empty() && FIELDS.contains(&key) => {
                if !AMBIGUOUS_FIELDS.contains(&key) {
                    return of_field(&value);
                }
                ambiguous = ambiguous.or_else(|| of_field(&value));
            }
            _ => {}
        }
    }
    ambiguous
}

/// Reads the value of a level field. Go's slog names the levels between its four by an offset, as in `ERROR+2`.
fn of_field(value: &str) -> Option<&'static str> {
    let with_offset = value.split_once(['+', '-']).filter(|(_, offset)| offset.parse::<u8>().is_ok());
    of_stated(with_offset.map_or(value, |(name, _)| name))
}

/// Reads the source of a level field: a name, or an object with one, as Loguru writes it.
fn of_json_value(value: &str) -> Option<&'static str> {
    if !value.starts_with('{') {
        return of_field(&json_scanner::text(value));
    }
    let (_, name) = json_scanner::members(value).into_iter().find(|(key, _)| key == "name")?;
    of_stated(&json_scanner::text(name))
}

/// The fields of a JSON line that can state its level.
#[derive(Default)]
struct JsonLevel<'a> {
    has_members: bool,
    /// The level field with the least rank.
    best: Option<LevelField>,
    /// The journal's `PRIORITY`, and a `level` that is a number.
    priority: Option<u8>,
    number: Option<u8>,
    /// The source of the first of [`JSON_MESSAGES`].
    message: Option<&'a str>,
    /// Whether the line has the `msg` of pino and Bunyan, or their `time` after the number.
    is_pino: bool,
    /// Whether the line has the message of GELF, whose `level` is a severity of syslog.
    is_gelf: bool,
    /// Whether the line has the time of MongoDB, whose `s` starts with the level's letter.
    is_mongodb: bool,
    letter: Option<u8>,
}

struct LevelField {
    /// The depth, and whether the name is among [`AMBIGUOUS_FIELDS`].
    rank: (usize, bool),
    level: &'static str,
}

impl LevelField {
    fn is_certain(&self) -> bool {
        self.rank == (0, false)
    }
}

impl<'a> JsonLevel<'a> {
    /// Reads the current object. Returns `None` if the search is over, because the line is malformed or no field can be
    /// better.
    fn search(&mut self, scanner: &mut Scanner<'a>, depth: usize) -> Option<()> {
        while let Some(key) = scanner.key().ok()? {
            self.has_members = true;
            if depth == 0 && JSON_PARENTS.contains(&&*key) && scanner.enter(b'{') {
                self.search(scanner, 1)?;
                continue;
            }
            let value = scanner.lenient_value().ok()?;
            if FIELDS.iter().chain(&JSON_FIELDS).any(|field| *field == key)
                && let rank = (depth, AMBIGUOUS_FIELDS.contains(&&*key))
                && self.best.as_ref().is_none_or(|best| rank < best.rank)
                && let Some(level) = of_json_value(value)
            {
                if self.best.insert(LevelField { rank, level }).is_certain() {
                    return None;
                }
            } else if depth == 0 {
                self.add_other(&key, value);
            }
        }
        Some(())
    }

    fn add_other(&mut self, key: &str, value: &'a str) {
        self.is_pino |= key == "msg" || self.number.is_some() && key == "time";
        match key {
            "PRIORITY" => self.priority = value.trim_matches('"').parse().ok(),
            "level" => self.number = value.parse().ok(),
            // Serilog's compact format omits the level of information.
            "@m" | "@mt" => self.letter = Some(b'I'),
            "short_message" => self.is_gelf = true,
            "t" => self.is_mongodb = value.starts_with(r#"{"$date""#),
            "s" if self.is_mongodb => self.letter = value.as_bytes().get(1).copied(),
            _ if self.message.is_none() && JSON_MESSAGES.contains(&key) => self.message = Some(value),
            _ => {}
        }
    }

    fn level(&self) -> Option<&'static str> {
        let coded = match self.number {
            Some(severity) if self.is_gelf => of_syslog_severity(severity),
            Some(number @ 10..=60) if self.is_pino && number.is_multiple_of(10) => {
                of_severity_number(number / 10 * 4)
            }
            _ => self.letter.and_then(header::of_letter),
        };
        let named = self.best.as_ref().filter(|best| best.is_certain() || coded.is_none());
        named.map(|best| best.level).or(coded).or_else(|| of_syslog_severity(self.priority?))
    }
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
        let labels = Labels::from([("severity".to_owned(), "informational".to_owned())]);
        assert_eq!(detect(&record(0), &[&labels], "link is up"), "info");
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

    fn assert_levels(cases: &[(&str, &str)]) {
        for (line, level) in cases {
            assert_eq!(detect(&record(0), &[], line), *level, "{line}");
            // If a change of the rules alters these results, increment the version of `LEVEL_CLASSIFIER`.
            let class = classify(LogLine { time_unix_nano: 0, severity_number: 0, text: line });
            assert_eq!(of_class(class.into()), Some(*level), "{line}");
        }
    }

    #[test]
    fn fields_state_levels() {
        assert_levels(&[
            (r#"level=info msg="an error""#, "info"),
            ("lvl=trc", "trace"),
            ("level=ERROR+2 msg=refused", "error"),
            (r#"{"level":"DEBUG-4"}"#, "debug"),
            ("severity=info level=error lvl=debug", "error"),
            ("level=Crit msg=info", "critical"),
            ("lvl=info msg=received severity=critical", "info"),
            ("severity=info msg=starting log_level=error", "info"),
            ("ts=2026-12-18 12:00:00 UTC user= level=warn", "warn"),
            ("{main} INFO an error", "info"),
            ("{main} an error level=info", UNKNOWN),
            (r#"{"msg":"no error","severity":"DEBUG"}"#, "debug"),
            (r#"{"message":"recovered from error","log":{"level":"info"}}"#, "info"),
            (r#"{"user":{"level":"debug"},"severity":"warn"}"#, "warn"),
            (r#"{"user":{"level":"gold"},"msg":"error","log":{"lvl":"inf"}}"#, "info"),
            (r#"{"msg":"no error","level":"info","level":"debug"}"#, "info"),
            (r#"{"msg":"no error","log":{"level":"warn","stack":"at Ca"#, "warn"),
            (r#"{"ms":NaN,"levelname":"WARNING"}"#, "warn"),
            (r#"{"severity":"EMERGENCY"}"#, "fatal"),
            (r#"{"@t":"2026-12-18T12:00:00Z","@l":"Verbose"}"#, "trace"),
            (r#"{"level":50,"msg":"refused"}"#, "error"),
            (r#"{"level":30,"msg":"ERROR is a word"}"#, "info"),
            (r#"{"MESSAGE":"link is down","PRIORITY":"4"}"#, "warn"),
            (r#"{"msg":"ERROR: no trace"}"#, "error"),
            (r#"{"t":{"$date":"2026-12-18T12:00:00Z"},"s":"D2","msg":"ERROR: none"}"#, "debug"),
            (r#"{"t":"shirt","s":"F"}"#, UNKNOWN),
            (r#"{"level":4,"short_message":"slow"}"#, "warn"),
            (r#"{"level":4,"message":"reached"}"#, UNKNOWN),
            (r#"{"text":"slow","record":{"level":{"icon":"!","name":"WARNING","no":30}}}"#, "warn"),
            (r#"{"Level":2,"LevelDisplayName":"Error"}"#, "error"),
            (r#"{"levelname":"INFO","message":"alert received","severity":"critical"}"#, "info"),
            (r#"{"levelname":"INFO","message":"changed","level":"debug"}"#, "info"),
            (r#"{"level":30,"time":1,"msg":"alert received","severity":"critical"}"#, "info"),
            (r#"{"level":30,"msg":"forwarded","meta":{"level":"error"}}"#, "info"),
            (r#"{"level":20,"msg":"saved","levelname":"INFO"}"#, "info"),
            (r#"{"@level":"info","@message":"finding","severity":"critical"}"#, "info"),
            (r#"{"@mt":"Found {Severity}","Severity":"Critical"}"#, "info"),
            (r#"{"@mt":"Slow","@l":"Warning","Severity":"Critical"}"#, "warn"),
            (r#"{"severity":"critical","event":"alert received","level":"info"}"#, "info"),
            (r#"{"LogLevel":"Information","severity":"critical"}"#, "info"),
            (r#"{"level":50,"time":1,"pid":1,"hostname":"a","code":"E1"}"#, "error"),
            (r#"{"time":1,"player":"ann","level":50}"#, UNKNOWN),
            (r#"{"error_severity":"ERROR","message":"relation x"}"#, "error"),
        ]);
    }

    #[test]
    fn records_keep_their_levels_after_prefixes_and_in_wrappers() {
        for prefix in [
            "",
            "2026-12-18T12:00:00.123456789Z ",
            "2026-12-18T12:00:00.123456789Z stdout F ",
            "2026/12/18 12:00:00 main.go:7: ",
            "[pod/shop-1/cart] 2026-12-18T12:00:00Z ",
            "Dec 18 12:00:00 web shop[12]: ",
            "Dec  8 12:00:00 web shop: ",
            "2026-12-18T12:00:00+00:00 web 3f4a[12]: ",
            "2026-12-18T12:00:00+00:00 app[web.1]: ",
            "shop-1  | ",
            "\x1b[36mshop  |\x1b[0m 2026-12-18T12:00:00Z ",
        ] {
            for fields in [r#"{"level":"error","msg":"boom"}"#, r#"at="a b" level=error msg=boom"#] {
                let line = format!("{prefix}{fields}");
                let docker = serde_json::json!({ "log": format!("{line}\n"), "stream": "stdout" });
                assert_levels(&[(&line, "error"), (&docker.to_string(), "error")]);
            }
        }
        assert_levels(&[(&(r#"{"msg":"#.repeat(100_000) + &"}".repeat(100_000)), UNKNOWN)]);
    }

    /// Each `#` is replaced by messages with the words of other levels.
    const HEADERS: &[(&str, &str)] = &[
        ("FATAL #", "fatal"),
        ("[critical] #", "critical"),
        ("SEVERE: #", "error"),
        ("Warning: #", "warn"),
        ("12:00:00 pid=7 warn: #", "warn"),
        ("panic: #", "fatal"),
        ("fatal error: #", "fatal"),
        ("fail: Shop.Cart[0] #", "error"),
        ("WARNING:shop.cart:#", "warn"),
        ("ERRO[0007] #", "error"),
        ("[08:00:01 WRN] #", "warn"),
        ("[08:00:03 INF] #", "info"),
        ("2026-12-18 12:00:00.120 +01:00 [VRB] #", "trace"),
        ("2026-12-18 12:00:00 ERROR [trace-id=5] #", "error"),
        ("12:00:00.120 [error reporter] DEBUG shop.Cart - #", "debug"),
        ("2026-12-18 12:00:00,120 - cart - WARNING - #", "warn"),
        ("2026-12-18 12:00:00,120 main ERROR #", "error"),
        ("2026-12-18 12:00:00,120 MainProcess ERROR #", "error"),
        ("2026-12-18 12:00:00,120 MainProcess MainThread root WARNING #", "warn"),
        ("2026-12-18 12:00:00,120 CartService WARNING #", "warn"),
        ("2026-12-18 12:00:00,120 /app/shop/cart.py:12 ERROR #", "error"),
        ("2026-12-18 12:00:00,120 /app/shop/cart.py WARNING #", "warn"),
        ("2026-12-18T12:00:00.120Z\tinfo\tcart/main.go:7\t#", "info"),
        ("2026-12-18 12:00:00, Info    Setup  #", "info"),
        ("2026-12-18 12:00:00.1200|Trace|Shop.Cart|#", "trace"),
        ("\x1b[2m2026-12-18T12:00:00Z\x1b[0m \x1b[33m WARN\x1b[0m cart: #", "warn"),
        ("2026/12/18 12:00:00 [emerg] 7: #", "fatal"),
        ("[Fri Dec 18 12:00:00.1 2026] [core:alert] #", "critical"),
        ("[Fri Dec 18 12:00:00 2026] [notice] #", "info"),
        ("[2026-12-18 12:00:00,120: WARNING/Worker-1] #", "warn"),
        ("[2026-12-18 12:00:00] production.ERROR: #", "error"),
        ("W, [2026-12-18T12:00:00.120 pid 7]  WARN -- : #", "warn"),
        ("2026-12-18 12:00:00.120 UTC [7] ann@shop ERROR:  #", "error"),
        ("Dec 18, 2026 1:00:00 PM shop.Main start\nFINE: #", "debug"),
        ("<28>1 2026-12-18T12:00:00Z web cron 7 - - #", "warn"),
        ("Dec 18 12:00:00 web sshd[7]: error: #", "error"),
        ("Dec 18 12:00:00 router daemon.warn dnsmasq[7]: #", "warn"),
        ("cart-1  | 2026-12-18 12:00:00 DEBUG #", "debug"),
        ("E1218 12:00:00.120000       7 main.go:9] #", "error"),
        ("12-18 12:00:00.120  1234  1240 W Cart: #", "warn"),
        ("D/Cart( 1234): #", "debug"),
        ("2026-12-18 12:00:00,120 - error - DEBUG - #", "debug"),
        ("2026-12-18 12:00:00,120 [alert] [WARNING] #", "warn"),
        ("12:00:00.120 [fatal] DEBUG shop.Cart - #", "debug"),
        ("2026-12-18 12:00:00 cart WARN [pool] #", "warn"),
        ("2026-12-18T12:00:00Z warn cart: #", "warn"),
        ("Dec 18 12:00:00 debug sshd[7]: error: #", "error"),
        ("Dec 18 12:00:00 node-1 kubelet[7]: W1218 12:00:00.120000 7 main.go:9] #", "warn"),
        ("Dec 18 12:00:00 switch 81: *Dec 18 12:00:00.120: %SYS-5-CONFIG_I: #", "info"),
        ("%ASA-4-106023: #", "warn"),
        ("2026.12.18 12:00:00.120000 [ 7 ] {} <Warning> Cart: #", "warn"),
        ("2026.12.18 12:00:00.120000 [ 7 ] {0a1b-2c3d} <Trace> Cart: #", "trace"),
        ("[2026-12-18, 12:00:00 UTC] {dag.py:7} ERROR - #", "error"),
        ("npm ERR! #", "error"),
        ("2026-12-18T12:00:00Z npm warn #", "warn"),
    ];

    #[test]
    fn header_outranks_the_message() {
        for (header, level) in HEADERS {
            for message in ["done", "retried after an error", "INFO [FATAL] debug: x", "set level=error"] {
                assert_levels(&[(&header.replace('#', message), level)]);
            }
        }
    }

    #[test]
    fn words_of_messages_and_requests_are_no_levels() {
        let lines = [
            "something is wrong: #.",
            "Received # from the peer",
            "found 3 # lines",
            "java.lang.#",
            "#-123",
            "2026-12-18 12:00:00 user ann searched for [#]",
            "Dec 18 12:00:00 web sshd[7]: Invalid user # from 10.0.0.1",
            "Dec 18 12:00:00 web sshd[7]: user # logged in",
            "2026-12-18 12:00:00 account # was locked",
            "GET /#?level=# 200",
            "2026-12-18 12:00:00 10.0.0.1 GET /logs level=# 443 - 10.0.0.2 Mozilla/5.0 - 200 0 0 15",
            "2026-12-18 12:00:00 10.0.0.1 PROPFIND /cart.py # 443",
            "2026-12-18 12:00:00.120 UTC [7] LOG:  statement: UPDATE alerts SET severity=# WHERE id=4",
            "2026-12-18 12:00:00.120 UTC [7] user=ann,db=shop LOG:  statement: UPDATE alerts SET level=#",
            "2026-12-18 12:00:00,120 Received # from the peer",
            "2026/12/18 12:00:00 Starting with log_level=# port=80",
            "2026/12/18 12:00:00 Starting level=#",
            "user=ann searched for level=#",
            r##"2026/12/18 12:00:00 request body: {"level":"#"}"##,
            r##"Dec 18 12:00:00 web shop[12]: request body: {"level":"#"}"##,
            "2026-12-18 12:00:00 10.0.0.1 GET /search q=# 443 - # 200",
            r##"10.0.0.1 - # [18/Dec/2026:12:00:00 +0000] "GET /#.png HTTP/1.1" 200 5 "-" "a level=# [#]""##,
            r##"method=GET agent="a level=# [#]" status=200"##,
            r##"{"path":"/img/#.png","referrer":"https://shop.example/?level=#","agent":"a level=# b"}"##,
            r##"{"query":{"level":"#"},"msg":"an # occurred","severity":5}"##,
            r##"{"log":{"b":{"level":"#"}},"level":50}"##,
        ];
        for line in lines {
            for word in ["error", "ERROR", "Fatal", "debug"] {
                assert_levels(&[(&line.replace('#', word), UNKNOWN)]);
            }
        }
        for line in [
            "Dec 18 12:00:00 debug kernel: link is up",
            "2026-12-18T12:00:00+00:00 info cron[7]: started",
            "TRACE /cart HTTP/1.1",
            "npm install error",
            "%CPU-3-high on web",
        ] {
            assert_levels(&[(line, UNKNOWN)]);
        }
        assert_levels(&[("Alert: disk", UNKNOWN), ("2026-12-18 12:00:00 trace exported", UNKNOWN)]);
    }

    proptest::proptest! {
        #[test]
        fn every_line_has_a_class(line in r#"([\[\]<>:{"=/. \n\x1b-]|é|E|0131|Dec|error|INFO|npm|%|\} <|;){0,40}"#) {
            let class = classify(LogLine { time_unix_nano: 0, severity_number: 0, text: &line });
            assert_eq!(of_class(class.into()), Some(of_line(&line)));
        }
    }
}
