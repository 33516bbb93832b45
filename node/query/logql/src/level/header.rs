//! Finds the level in the header of a text line: the timestamp, host, process, thread and logger before the message.
//!
//! Formats order these fields freely, so the scan passes over anything that can be such a field, and ends at the first
//! sign of a sentence or of a request's data. Within the header, only capitals or punctuation make a word a level.

use super::{of_stated, of_syslog_severity};

/// A level must start within this many bytes of a line.
const HEADER_BYTES_MAX: usize = 256;

/// A header has at most this many plain words, such as the names of a host, a program and a logger.
const PLAIN_WORDS_MAX: usize = 3;

/// Returns the level that the header of a line states.
pub(super) fn level(line: &str) -> Option<&'static str> {
    of_priority(line).or_else(|| of_words(line)).or_else(|| of_second_line(line))
}

/// Returns whether `text` is only what a logger, syslog or a container tool puts before a JSON or logfmt record. After a
/// word of a message or a request, such fields are data.
pub(super) fn is_prefix(text: &str) -> bool {
    if text.len() >= HEADER_BYTES_MAX || text.contains(['\n', '{']) {
        return false;
    }
    // Compose's label, and syslog's host and tag, can be any words.
    let labelled = text.split_once(" |").filter(|(label, _)| !label.trim().contains(' '));
    let text = labelled.map_or(text, |(_, rest)| rest);
    let has_syslog_date = text.get(..3).is_some_and(is_calendar);
    let tagged = text.split_once(": ").filter(|(head, _)| has_syslog_date || head.ends_with(']'));
    let parts = tagged.map_or([text, ""], |(head, rest)| [head.rsplitn(3, ' ').nth(2).unwrap_or(""), rest]);
    parts.into_iter().flat_map(Words::new).all(|word| match word.kind() {
        Kind::Numeric | Kind::Name => !word.text.starts_with('/') || word.is_source_file(),
        Kind::Capitals | Kind::Plain { .. } => matches!(word.text, "UTC" | "GMT" | "stdout" | "stderr" | "F"),
    })
}

/// Reads syslog's `<PRI>` (RFC 5424, section 6.2.1).
fn of_priority(line: &str) -> Option<&'static str> {
    let rest = line.strip_prefix('<')?;
    let digits = rest.bytes().take(4).position(|byte| byte == b'>')?;
    let priority = rest[..digits].parse::<u8>().ok().filter(|priority| *priority < 192)?;
    of_syslog_severity(priority % 8)
}

/// Reads the letter before the date in the format of klog and glog, such as `E0131 12:00:00.500000`.
fn of_klog(word: &Word<'_>) -> Option<&'static str> {
    let (letter, date) = word.text.as_bytes().split_first()?;
    let has_clock = matches!(word.rest.as_bytes(), [b' ', _, _, b':', ..]);
    of_letter(*letter)
        .filter(|_| has_clock && matches!(date.len(), 4 | 8) && date.iter().all(u8::is_ascii_digit))
}

/// Reads the severity in Cisco's `%LINK-3-UPDOWN:`.
fn of_cisco(word: &Word<'_>) -> Option<&'static str> {
    let severity = word.text.rsplit('-').nth(1).filter(|_| word.after == b':')?;
    of_syslog_severity(severity.parse().ok()?)
}

pub(super) fn of_letter(letter: u8) -> Option<&'static str> {
    Some(match letter {
        b'V' => "trace",
        b'D' => "debug",
        b'I' => "info",
        b'W' => "warn",
        b'E' => "error",
        b'F' => "fatal",
        _ => return None,
    })
}

/// `java.util.logging` writes the time and the method on one line, and `LEVEL: message` on the next.
fn of_second_line(text: &str) -> Option<&'static str> {
    if !is_calendar(text.get(..3)?) || !text.get(..14)?.contains(", ") {
        return None;
    }
    let (_, second) = text.split_once('\n')?;
    of_stated(second.split_once(": ")?.0)
}

fn of_words(line: &str) -> Option<&'static str> {
    let mut header = Header::default();
    let mut words = Words::new(line);
    while let Some(word) = words.next() {
        if let Some(level) = header.level_of(&word) {
            return of_next_field(&word, words).or(Some(level));
        }
        if !header.add(&word) {
            break;
        }
    }
    None
}

/// A logger or a thread can be named like a level. The level then follows in capitals, and is set off as a field:
/// `alert - INFO - `, `[error] [INFO]` or `[error] INFO shop.Cart - `.
fn of_next_field(name: &Word<'_>, mut words: Words<'_>) -> Option<&'static str> {
    let starts_with_capitals =
        matches!(words.line.as_bytes()[words.position..], [b'A'..=b'Z', b'A'..=b'Z', ..]);
    if !starts_with_capitals || name.text.starts_with(char::is_uppercase) {
        return None;
    }
    let word = words.next().filter(|word| is_capitals(word.text))?;
    let level = of_stated(word.text)?;
    let precedes_logger = words.next().is_some_and(|logger| logger.rest.trim_start().starts_with("- "));
    (word.is_enclosed() || word.is_column() || name.is_enclosed() && precedes_logger).then_some(level)
}

/// The part that a word can play in a header.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    /// It has a digit, or names a month or a weekday.
    Numeric,
    /// Capitals only, such as a zone or a component.
    Capitals,
    /// Letters only, as in a sentence. The first word of a sentence, unlike a thread, has just one capital, at its start.
    Plain { can_be_thread: bool },
    /// A name with punctuation, or anything in brackets.
    #[default]
    Name,
}

/// The words of a header so far.
#[derive(Default)]
struct Header {
    previous: Kind,
    plain_words: usize,
    has_number: bool,
    starts_with_month: bool,
    has_clock: bool,
    /// Whether the last number can be seconds with a fraction.
    has_fraction: bool,
    /// Whether a word other than those of a timestamp has occurred.
    has_name: bool,
}

impl Header {
    fn level_of(&self, word: &Word<'_>) -> Option<&'static str> {
        let text = word.text;
        match text.as_bytes() {
            // Android's logcat and Telegraf.
            [letter] | [letter, b'!'] => {
                let follows_time = self.has_clock && !self.has_name && !word.is_bracketed;
                return of_letter(*letter)
                    .filter(|_| follows_time || word.is_enclosed() && word.before == b'[');
            }
            // Most words of a header are numbers.
            [b'0'..=b'9', ..] => return None,
            [b'A'..=b'Z', b'0'..=b'9', ..] => return of_klog(word),
            [b'%', ..] => return of_cisco(word),
            b"npm" => return of_stated(word.rest.strip_prefix(' ')?.split([' ', '!']).next()?),
            [letter @ b'A'..=b'Z', b'/', b'A'..=b'Z' | b'a'..=b'z', _, ..] => {
                return of_letter(*letter).filter(|_| !self.has_name && matches!(word.after, b'(' | b':'));
            }
            _ => {}
        }
        let Some(level) = of_stated(text) else { return self.level_in_name(word) };
        let is_upper_case = is_capitals(text);
        let is_marked = match self.previous {
            _ if word.is_enclosed() => true,
            _ if word.is_bracketed => is_upper_case,
            // A thread or a host can precede the level, as in `12:00:00,120 main ERROR`, but so can the start of a sentence.
            Kind::Plain { can_be_thread } if word.before == b' ' => {
                let follows_thread = can_be_thread && self.has_clock && self.plain_words == 1;
                let is_field = self.has_fraction || self.starts_with_month || !word.precedes_lower_case();
                is_upper_case && follows_thread && is_field
            }
            Kind::Capitals if word.before == b' ' && !self.has_number => false,
            _ if is_upper_case => !word.is_part_of_request(),
            _ if word.is_column() => true,
            _ if is_common_word(text) => false,
            _ if word.after == b':' || word.rest.starts_with(" error:") => true,
            _ => self.has_clock && !self.has_name && !word.is_host_of_syslog(self.starts_with_month),
        };
        is_marked.then_some(level)
    }

    /// Reads a level that is joined to another field: Celery's `[WARNING/Worker-1]`, Monolog's `app.ERROR:`, and syslog's
    /// `daemon.err`.
    fn level_in_name(&self, word: &Word<'_>) -> Option<&'static str> {
        if word.is_bracketed {
            return of_stated(word.text.split_once('/').filter(|(first, _)| is_capitals(first))?.0);
        }
        let dot = word.text.bytes().rposition(|byte| byte == b'.')?;
        let first = &word.text[..dot];
        let last = &word.text[dot + 1..];
        let is_facility = matches!(
            first.trim_end_matches(|character: char| character.is_ascii_digit()),
            "auth" | "authpriv" | "cron" | "daemon" | "kern" | "local" | "mail" | "syslog" | "user"
        );
        let is_marked = is_facility && self.plain_words <= 1 || word.after == b':' && is_capitals(last);
        of_stated(last).filter(|_| is_marked && self.has_clock)
    }

    /// Adds a word that is no level. Returns false if the word shows that the message has begun.
    fn add(&mut self, word: &Word<'_>) -> bool {
        let kind = word.kind();
        let follows_plain = matches!(self.previous, Kind::Plain { .. }) && word.before == b' ';
        let is_message = match kind {
            _ if word.is_bracketed => false,
            // The path of a request follows its method.
            _ if word.text.starts_with('/') => self.previous == Kind::Capitals || !word.is_source_file(),
            _ if is_http_method(word.text) => true,
            // In syslog, the program or a sequence number follows the host.
            _ if follows_plain && self.has_clock && self.plain_words == 1 && word.can_be_tag() => false,
            Kind::Plain { .. } if follows_plain => true,
            Kind::Plain { .. } => self.plain_words == PLAIN_WORDS_MAX,
            Kind::Numeric => follows_plain && word.text.bytes().all(|byte| byte.is_ascii_digit()),
            Kind::Capitals | Kind::Name => false,
        };
        self.plain_words += usize::from(matches!(kind, Kind::Plain { .. }));
        self.has_clock |= kind == Kind::Numeric && self.previous == Kind::Numeric && word.before == b':';
        if kind == Kind::Numeric {
            self.has_fraction = word.before == b',' || word.text.as_bytes().get(2) == Some(&b'.');
            self.starts_with_month |= !self.has_number && is_calendar(word.text);
            self.has_number = true;
        }
        self.has_name |= !matches!(kind, Kind::Numeric | Kind::Capitals);
        self.previous = kind;
        !is_message
    }
}

pub(super) fn is_capitals(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_uppercase())
}

/// Returns whether the name of a level more often starts a sentence, or labels a value.
fn is_common_word(word: &str) -> bool {
    ["alert", "emergency", "fine", "note", "trace"].iter().any(|known| word.eq_ignore_ascii_case(known))
}

fn is_http_method(word: &str) -> bool {
    matches!(word, "GET" | "HEAD" | "POST" | "PUT" | "PATCH" | "DELETE" | "OPTIONS")
}

fn is_calendar(word: &str) -> bool {
    matches!(
        word,
        "Jan" | "Feb" | "Mar" | "Apr" | "May" | "Jun" | "Jul" | "Aug" | "Sep" | "Oct" | "Nov" | "Dec"
    ) || matches!(word, "Mon" | "Tue" | "Wed" | "Thu" | "Fri" | "Sat" | "Sun")
}

/// The text between two separators.
struct Word<'a> {
    text: &'a str,
    /// The nearest separator on each side other than a space, or else a space. `|` also stands for a tab and a lone dash.
    before: u8,
    after: u8,
    is_bracketed: bool,
    /// The line after the word.
    rest: &'a str,
}

impl Word<'_> {
    fn kind(&self) -> Kind {
        let bytes = self.text.as_bytes();
        if bytes.iter().any(u8::is_ascii_digit) || is_calendar(self.text) {
            Kind::Numeric
        } else if self.is_bracketed || bytes.iter().any(|byte| byte.is_ascii_punctuation() && *byte != b'\'')
        {
            Kind::Name
        } else if is_capitals(self.text) {
            Kind::Capitals
        } else if matches!(self.text, "MainProcess" | "MainThread") {
            Kind::Name
        } else {
            let can_be_thread =
                bytes[0].is_ascii_lowercase() || bytes[1..].iter().any(u8::is_ascii_uppercase);
            Kind::Plain { can_be_thread }
        }
    }

    /// Returns whether a path is Python's `pathname`, or has a line number.
    fn is_source_file(&self) -> bool {
        self.text.rsplit('.').next() == Some("py") || matches!(self.rest.as_bytes(), [b':', b'0'..=b'9', ..])
    }

    fn is_column(&self) -> bool {
        self.after == b'|' || self.before == self.after && matches!(self.after, b',' | b';')
    }

    fn is_enclosed(&self) -> bool {
        matches!((self.before, self.after), (b'[' | b':', b']') | (b'<', b'>'))
    }

    fn precedes_lower_case(&self) -> bool {
        matches!(self.rest.as_bytes(), [b' ', b'a'..=b'z', ..])
    }

    /// In the common log format, the name that a visitor logs in with precedes `[31/Jan/2026:`. `TRACE` is also a method.
    fn is_part_of_request(&self) -> bool {
        matches!(self.rest.as_bytes(), [b' ', b'[', _, _, b'/', _, _, _, b'/', ..])
            || self.text == "TRACE" && self.rest.starts_with(" /")
    }

    fn can_be_tag(&self) -> bool {
        matches!(self.after, b':' | b'[' | b'(')
    }

    /// The host precedes a tag such as `sshd[7]:`. Only after syslog's own date is a tag without a process id evident.
    fn is_host_of_syslog(&self, has_syslog_date: bool) -> bool {
        let tag = self.rest.strip_prefix(' ').and_then(|rest| rest.split(' ').next()).unwrap_or_default();
        let has_process_id = tag.strip_suffix("]:").is_some_and(|tag| tag.ends_with(char::is_numeric));
        tag.starts_with(char::is_alphabetic) && (has_process_id || has_syslog_date && tag.ends_with(':'))
    }
}

/// An iterator over the words of a line, up to a quote or a brace, which start data.
struct Words<'a> {
    line: &'a str,
    position: usize,
    /// The number of open brackets, and the last separator.
    depth: usize,
    before: u8,
}

const fn is_separator(byte: u8) -> bool {
    matches!(byte, 0..=b' ' | b'"' | b'(' | b')' | b',' | b':'..=b'<' | b'>' | b'[' | b']' | b'{' | b'|')
}

/// The results of [`is_separator`], which every byte of a header needs.
const SEPARATORS: [bool; 256] = {
    let mut table = [false; _];
    let mut byte = 0;
    while byte < table.len() {
        table[byte] = is_separator(byte as u8);
        byte += 1;
    }
    table
};

/// Returns the length of the field in ClickHouse's `{id} <Error>`, or in Airflow's `{dag.py:7} ERROR`. `text` follows the brace.
fn braced_field_len(text: &[u8]) -> Option<usize> {
    let len = text.iter().take(HEADER_BYTES_MAX).position(|byte| matches!(byte, b'}' | b'"' | b' '))?;
    matches!(text[len..], [b'}', b' ', b'<' | b'A'..=b'Z', ..]).then_some(len)
}

impl<'a> Words<'a> {
    fn new(line: &'a str) -> Self {
        let mut words = Words { line, position: 0, depth: 0, before: b' ' };
        words.skip_separators();
        words
    }

    /// Moves to the next word, or to the end of the line if the header ends first. Returns the first separator.
    fn skip_separators(&mut self) -> u8 {
        let bytes = self.line.as_bytes();
        let mut first = b' ';
        self.before = b' ';
        while self.position < HEADER_BYTES_MAX {
            let (separator, len) = match bytes[self.position..] {
                [b' ', ..] => (b' ', 1),
                [] | [b'\n' | b'"', ..] => break,
                [b'{', ref rest @ ..] if self.depth == 0 => match braced_field_len(rest) {
                    Some(len) => (b' ', len + 2),
                    None => break,
                },
                // An ANSI escape sequence that sets a colour.
                [b'\x1b', b'[', ref rest @ ..] => {
                    (b' ', 3 + rest.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b';')).count())
                }
                [b'\t', ..] | [b'-', b' ', ..] => (b'|', 1),
                [byte, ..] if is_separator(byte) => (byte, 1),
                _ => return first,
            };
            self.position = bytes.len().min(self.position + len);
            if separator != b' ' {
                self.depth =
                    (self.depth + usize::from(separator == b'[')).saturating_sub((separator == b']').into());
                self.before = separator;
                first = if first == b' ' { separator } else { first };
            }
        }
        self.position = bytes.len();
        first
    }
}

impl<'a> Iterator for Words<'a> {
    type Item = Word<'a>;

    fn next(&mut self) -> Option<Word<'a>> {
        let rest = self.line.get(self.position..).filter(|rest| !rest.is_empty())?;
        let len = rest.bytes().position(|byte| SEPARATORS[usize::from(byte)]);
        let (text, rest) = rest.split_at(len.unwrap_or(rest.len()));
        let before = self.before;
        let is_bracketed = self.depth > 0;
        self.position += text.len();
        Some(Word { text, before, after: self.skip_separators(), is_bracketed, rest })
    }
}
