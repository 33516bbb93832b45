//! Regular expressions in Go's RE2 syntax, which all three query languages use
//! (github.com/google/re2/wiki/Syntax; pkg.go.dev/regexp/syntax).
//!
//! The `regex` crate mostly agrees with Go, but rejects some patterns (`\Qa.b\E`, `{{.+}}`, `[[a]`) and
//! silently interprets others differently (`\d` matches Unicode digits, `[a&&b]` is an intersection, `\<` is
//! a word start). Patterns are therefore parsed with Go's rules and translated to an unambiguous subset of
//! the crate's syntax.

mod budget;
mod literals;
mod search;
mod value_list;

use std::fmt::Write;

use oteld_env::cancellation_point;
/// Escapes text, so that it matches only itself in both syntaxes.
pub use regex::escape;

pub use self::budget::Budget;
pub use self::literals::sequence;
pub use self::search::{Captures, Regex};
use crate::QueryError;

/// Parsing and compiling a query of at most this length takes a few megabytes, unless it has counted repetitions or Unicode
/// classes.
pub const SHORT_TEXT_BYTES_MAX: usize = 16 << 10;

/// Maximum number of large classes, such as `\pL` or `[\S\s]`, in an expression that ignores case. Folding the case of
/// each takes milliseconds, and cannot be cancelled.
const FOLDED_CLASSES_MAX: usize = 32;

/// A range of more characters is a large class.
const SMALL_RANGE_MAX: u32 = 4096;

/// Maximum repeat count in `{n,m}`, as in Go.
const REPEAT_MAX: u32 = 1000;

/// Compiles an unanchored regular expression in Go syntax.
///
/// # Errors
/// [`crate::QueryErrorKind::BadQuery`] if Go would reject the pattern or it needs too much memory.
pub fn anywhere(pattern: &str) -> Result<Regex, QueryError> {
    compile(pattern, &charged(pattern, translated(pattern)?)?)
}

/// Compiles a regular expression that must match the whole value. `.` also matches newlines, as in
/// Prometheus 3. Fails like [`anywhere`].
pub fn whole(pattern: &str) -> Result<Regex, QueryError> {
    compile(pattern, &whole_syntax(pattern)?)
}

/// Returns a Go pattern that matches what any of the valid `patterns` does; `None` if they cannot be combined, for example
/// because two of their groups have the same name, or the result is too large.
pub fn alternation(patterns: &[String]) -> Option<String> {
    // A quotation without an end would extend into the next pattern.
    if patterns.iter().any(|pattern| pattern.contains(r"\Q")) {
        return None;
    }
    let joined = Vec::from_iter(patterns.iter().map(|pattern| format!("(?:{pattern})"))).join("|");
    (anywhere(&joined).is_ok() && whole(&joined).is_ok()).then_some(joined)
}

/// Translates a Go pattern to a fully anchored pattern in the `regex` crate's syntax.
pub fn whole_syntax(pattern: &str) -> Result<String, QueryError> {
    charged(pattern, format!("^(?s:{})$", translated(pattern)?))
}

/// Returns the `syntax` of a pattern, if the query that this thread parses has room for it.
fn charged(pattern: &str, syntax: String) -> Result<String, QueryError> {
    budget::charge(pattern, &syntax).map(|()| syntax)
}

fn compile(pattern: &str, syntax: &str) -> Result<Regex, QueryError> {
    Regex::new(syntax).map_err(|error| syntax_error(&error.to_string(), pattern))
}

/// Creates a syntax error in Go's message format.
fn syntax_error(reason: &str, part: &str) -> QueryError {
    QueryError::bad(format!("error parsing regexp: {}: `{part}`", reason.trim_start_matches("error: ")))
}

/// Translates a pattern from Go's syntax to the `regex` crate's.
fn translated(pattern: &str) -> Result<String, QueryError> {
    let mut reader =
        Reader { rest: pattern, out: String::with_capacity(pattern.len() + 16), ..Reader::default() };
    // The preceding repetition operator, if any. Go rejects nested repetition such as `a**`.
    let mut repeated: Option<&str> = None;
    while let Some(c) = reader.rest.chars().next() {
        // An unclosed bracket is searched for in all of the rest.
        cancellation_point();
        let before = reader.rest;
        let is_operator = match c {
            '*' | '+' | '?' => {
                reader.take(1);
                reader.out.push(c);
                true
            }
            '{' => reader.counted()?,
            _ => {
                reader.item(c, pattern)?;
                false
            }
        };
        if is_operator && reader.rest.starts_with('?') {
            reader.take(1);
            reader.out.push('?');
        }
        let operator = &before[..before.len() - reader.rest.len()];
        if let Some(first) = repeated.filter(|_| is_operator) {
            return Err(syntax_error("invalid nested repetition operator", &format!("{first}{operator}")));
        }
        repeated = is_operator.then_some(operator);
    }
    if reader.depth > 0 {
        return Err(syntax_error("missing closing )", pattern));
    }
    if reader.ignores_case && reader.large_classes > FOLDED_CLASSES_MAX {
        let reason =
            format!("expression too large: it ignores the case of over {FOLDED_CLASSES_MAX} large classes");
        return Err(syntax_error(&reason, pattern));
    }
    Ok(reader.out)
}

#[derive(Default)]
struct Reader<'a> {
    rest: &'a str,
    out: String,
    /// Number of unclosed groups.
    depth: usize,
    /// Whether any part of the pattern ignores case.
    ignores_case: bool,
    large_classes: usize,
}

/// A decoded escape sequence.
enum Escaped<'a> {
    Char(char),
    /// A surrogate code point, which never occurs in valid UTF-8.
    Surrogate,
    /// A character class such as `\d`, written for use inside brackets.
    Class(&'static str),
    /// A Unicode category or script, by name.
    Unicode {
        negated: bool,
        name: &'a str,
    },
}

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    fn literal(&mut self, c: char) {
        self.out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4])));
    }

    /// Translates one pattern element other than a repetition operator.
    fn item(&mut self, c: char, pattern: &str) -> Result<(), QueryError> {
        match c {
            '(' => self.group()?,
            ')' => {
                self.depth =
                    self.depth.checked_sub(1).ok_or_else(|| syntax_error("unexpected )", pattern))?;
                self.take(1);
                self.out.push(')');
            }
            '[' => self.class()?,
            '\\' => self.escape()?,
            '^' | '$' | '.' | '|' => {
                self.take(1);
                self.out.push(c);
            }
            _ => {
                self.take(c.len_utf8());
                self.literal(c);
            }
        }
        Ok(())
    }

    /// Translates `{n}`, `{n,}` or `{n,m}` and returns true. Any other brace is a literal, and returns false.
    fn counted(&mut self) -> Result<bool, QueryError> {
        let number = |text: &str| {
            let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
            // A count that overflows exceeds the limit anyway.
            (digits && (text == "0" || !text.starts_with('0'))).then(|| text.parse().unwrap_or(u32::MAX))
        };
        let counts = self.rest[1..].split_once('}').and_then(|(counts, _)| {
            let (min, max) = counts.split_once(',').unwrap_or((counts, counts));
            let max = if max.is_empty() { None } else { Some(number(max)?) };
            Some((counts.len() + 2, number(min)?, max))
        });
        let Some((length, min, max)) = counts else {
            self.take(1);
            self.literal('{');
            return Ok(false);
        };
        let operator = self.take(length);
        if min > REPEAT_MAX || max.is_some_and(|max| max > REPEAT_MAX || max < min) {
            return Err(syntax_error("invalid repeat count", operator));
        }
        self.out.push_str(operator);
        Ok(true)
    }

    /// Translates the start of a group, or a flag setting such as `(?i)`.
    fn group(&mut self) -> Result<(), QueryError> {
        let Some(after) = self.rest.strip_prefix("(?") else {
            self.take(1);
            self.depth += 1;
            self.out.push('(');
            return Ok(());
        };
        if let Some(named) = after.strip_prefix("P<").or_else(|| after.strip_prefix('<')) {
            let word = |name: &&str| {
                !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
            };
            let name = named.split_once('>').map(|(name, _)| name).filter(word);
            let Some(name) = name else { return Err(syntax_error("invalid named capture", self.rest)) };
            self.take(self.rest.len() - named.len() + name.len() + 1);
            self.depth += 1;
            write!(self.out, "(?P<{name}>").expect("writing to a String");
            return Ok(());
        }
        let length = after.find([':', ')']).ok_or_else(|| syntax_error("missing closing )", self.rest))?;
        let flags = &after[..length];
        let (on, off) = flags.split_once('-').map_or((flags, None), |(on, off)| (on, Some(off)));
        let known = |flags: &str| flags.chars().all(|flag| "imsU".contains(flag));
        let text = self.take(length + 3);
        if !known(on) || !off.is_none_or(|off| !off.is_empty() && known(off)) {
            return Err(syntax_error("invalid or unsupported Perl syntax", text));
        }
        if text.ends_with(':') {
            self.depth += 1;
        }
        // The crate rejects duplicate flags and empty flag groups.
        let once = |flags: &str| "imsU".chars().filter(|flag| flags.contains(*flag)).collect::<String>();
        let off = off.map(once).unwrap_or_default();
        let on: String = once(on).chars().filter(|flag| !off.contains(*flag)).collect();
        self.ignores_case |= on.contains('i');
        let minus = if off.is_empty() { "" } else { "-" };
        if text.ends_with(':') {
            write!(self.out, "(?{on}{minus}{off}:").expect("writing to a String");
        } else if !flags.is_empty() {
            write!(self.out, "(?{on}{minus}{off})").expect("writing to a String");
        }
        Ok(())
    }

    /// Translates an escape sequence outside a character class.
    fn escape(&mut self) -> Result<(), QueryError> {
        if let Some(quoted) = self.rest.strip_prefix(r"\Q") {
            let literal = quoted.split_once(r"\E").map_or(quoted, |(literal, _)| literal);
            let end = if literal.len() < quoted.len() { 2 } else { 0 };
            literal.chars().for_each(|c| self.literal(c));
            self.take(2 + literal.len() + end);
            return Ok(());
        }
        // Go's word boundaries are ASCII-only.
        let slots = [(r"\A", r"\A"), (r"\z", r"\z"), (r"\b", r"(?-u:\b)"), (r"\B", r"(?-u:\B)")];
        if let Some((slot, written)) = slots.iter().find(|(slot, _)| self.rest.starts_with(slot)) {
            self.take(slot.len());
            self.out.push_str(written);
            return Ok(());
        }
        match self.escaped()? {
            Escaped::Char(c) => self.literal(c),
            Escaped::Surrogate => self.out.push_str("[a&&b]"),
            Escaped::Class(class) => write!(self.out, "[{class}]").expect("writing to a String"),
            Escaped::Unicode { negated, name } => self.unicode(negated, name),
        }
        Ok(())
    }

    fn unicode(&mut self, negated: bool, name: &str) {
        self.large_classes += 1;
        let p = if negated { 'P' } else { 'p' };
        write!(self.out, "\\{p}{{{name}}}").expect("writing to a String");
    }

    /// Parses an escape sequence that is valid both inside and outside a character class.
    fn escaped(&mut self) -> Result<Escaped<'a>, QueryError> {
        let text = self.rest;
        let mut chars = text[1..].chars();
        let Some(c) = chars.next() else {
            return Err(syntax_error("trailing backslash at end of expression", ""));
        };
        let invalid = || {
            let shown: String = text.chars().take(2).collect();
            syntax_error("invalid escape sequence", &shown)
        };
        let code = |code: u32| match char::from_u32(code) {
            Some(c) => Ok(Escaped::Char(c)),
            None if code <= u32::from(char::MAX) => Ok(Escaped::Surrogate),
            None => Err(invalid()),
        };
        let octal = |byte: &u8| (b'0'..=b'7').contains(byte);
        let (length, escaped) = match c {
            'd' => (2, Escaped::Class("0-9")),
            'D' => (2, Escaped::Class("[^0-9]")),
            's' => (2, Escaped::Class(r"\t\n\x0C\r\x20")),
            'S' => (2, Escaped::Class(r"[^\t\n\x0C\r\x20]")),
            'w' => (2, Escaped::Class("0-9A-Z_a-z")),
            'W' => (2, Escaped::Class("[^0-9A-Z_a-z]")),
            'a' => (2, Escaped::Char('\u{7}')),
            'f' => (2, Escaped::Char('\u{c}')),
            'n' => (2, Escaped::Char('\n')),
            'r' => (2, Escaped::Char('\r')),
            't' => (2, Escaped::Char('\t')),
            'v' => (2, Escaped::Char('\u{b}')),
            'p' | 'P' => {
                let name = &text[2..];
                let (length, name) = match name.strip_prefix('{') {
                    Some(name) => name.split_once('}').map(|(name, _)| (name.len() + 4, name)),
                    None => name.chars().next().map(|c| (c.len_utf8() + 2, &name[..c.len_utf8()])),
                }
                .ok_or_else(|| syntax_error("invalid character class range", text))?;
                let (inverted, name) = name.strip_prefix('^').map_or((false, name), |name| (true, name));
                if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
                    return Err(syntax_error("invalid character class range", &text[..length]));
                }
                (length, Escaped::Unicode { negated: (c == 'P') != inverted, name })
            }
            'x' => {
                let (length, digits) = match text[2..].strip_prefix('{') {
                    Some(braced) => braced.split_once('}').map(|(digits, _)| (digits.len() + 4, digits)),
                    None => text.get(2..4).map(|digits| (4, digits)),
                }
                .filter(|(_, digits)| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_hexdigit()))
                .ok_or_else(invalid)?;
                (length, code(u32::from_str_radix(digits, 16).map_err(|_| invalid())?)?)
            }
            // A single non-zero digit would be a backreference, which RE2 does not support.
            '0'..='7' if c == '0' || text.as_bytes().get(2).is_some_and(octal) => {
                let digits = text.bytes().skip(1).take(3).take_while(octal).count();
                (1 + digits, code(u32::from_str_radix(&text[1..=digits], 8).map_err(|_| invalid())?)?)
            }
            _ if c.is_ascii() && !c.is_ascii_alphanumeric() => (2, Escaped::Char(c)),
            _ => return Err(invalid()),
        };
        self.take(length);
        Ok(escaped)
    }

    /// Translates a bracketed character class.
    fn class(&mut self) -> Result<(), QueryError> {
        let text = self.rest;
        let unclosed = || syntax_error("missing closing ]", text);
        self.take(1);
        self.out.push('[');
        if self.rest.starts_with('^') {
            self.take(1);
            self.out.push('^');
        }

        // In Go, `]` is a literal if it comes first in the class.
        let begins = self.out.len();
        let mut first = true;
        while first || !self.rest.starts_with(']') {
            cancellation_point();
            first = false;
            if let Some((name, _)) = self.rest.strip_prefix("[:").and_then(|rest| rest.split_once(":]")) {
                let named = self.take(name.len() + 4);
                if !POSIX.contains(&name.trim_start_matches('^')) || name.starts_with("^^") {
                    return Err(syntax_error("invalid character class range", named));
                }
                self.large_classes += usize::from(name.starts_with('^'));
                self.out.push_str(named);
                continue;
            }

            let from = self.rest;
            let low = match self.class_char().ok_or_else(unclosed)?? {
                Escaped::Class(class) => {
                    self.large_classes += usize::from(class.starts_with("[^"));
                    self.out.push_str(class);
                    continue;
                }
                Escaped::Unicode { negated, name } => {
                    self.unicode(negated, name);
                    continue;
                }
                Escaped::Char(c) => u32::from(c),
                Escaped::Surrogate => SURROGATES.0,
            };

            // A `-` directly before the closing bracket is a literal, not a range.
            let mut high = low;
            if self.rest.starts_with('-') && !self.rest.starts_with("-]") {
                self.take(1);
                high = match self.class_char().ok_or_else(unclosed)?? {
                    Escaped::Char(c) => u32::from(c),
                    Escaped::Surrogate => SURROGATES.1,
                    _ => {
                        return Err(syntax_error(
                            "invalid escape sequence",
                            &from[..from.len() - self.rest.len()],
                        ));
                    }
                };
                if high < low {
                    let range = &from[..from.len() - self.rest.len()];
                    return Err(syntax_error("invalid character class range", range));
                }
            }
            self.range(low, high);
        }

        self.take(1);
        if self.out.len() == begins {
            // The regex crate has no syntax for an empty class, so use an empty intersection.
            self.out.push_str("a&&b");
        }
        self.out.push(']');
        Ok(())
    }

    /// The next character of a class; `None` at the end of the expression.
    fn class_char(&mut self) -> Option<Result<Escaped<'a>, QueryError>> {
        let c = self.rest.chars().next()?;
        if c == '\\' {
            return Some(self.escaped());
        }
        self.take(c.len_utf8());
        Some(Ok(Escaped::Char(c)))
    }

    /// Writes a character range as hex escapes, so that no character is parsed as an operator. Excludes
    /// surrogates.
    fn range(&mut self, low: u32, high: u32) {
        let low = if (SURROGATES.0..=SURROGATES.1).contains(&low) { SURROGATES.1 + 1 } else { low };
        let high = if (SURROGATES.0..=SURROGATES.1).contains(&high) { SURROGATES.0 - 1 } else { high };
        if low <= high {
            self.large_classes += usize::from(high - low >= SMALL_RANGE_MAX);
            write!(self.out, "\\x{{{low:X}}}-\\x{{{high:X}}}").expect("writing to a String");
        }
    }
}

/// The inclusive range of surrogate code points.
const SURROGATES: (u32, u32) = (0xd800, 0xdfff);

/// Names of the ASCII-only POSIX classes, as in `[[:alpha:]]`.
const POSIX: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn regex_semantics_match_go() {
        // (pattern, matching values, non-matching values)
        let cases: &[(&str, &[&str], &[&str])] = &[
            (r"\d+", &["12"], &["١٢", "a"]),
            (r"\w+", &["aZ_9"], &["é", "a-b"]),
            (r"\s", &[" ", "\t", "\n", "\r", "\u{c}"], &["\u{b}", "\u{a0}"]),
            (r"\D\S\W", &["é١é", "a--"], &["1é-", "a -"]),
            (r"[\w-.]+", &["a-b.c"], &["a b"]),
            (r"[\d-z]+", &["1-z"], &["a"]),
            (r"[^\D]", &["5"], &["a"]),
            (r"[a-z&&b]+", &["a&b"], &["A"]),
            (r"[+--]+", &["+,-"], &["."]),
            (r"[a~~b]+", &["a~b"], &["c"]),
            (r"[[a]+", &["[a"], &["]"]),
            (r"[]a]+", &["]a"], &["["]),
            (r"[^]a]", &["["], &["]", "a"]),
            (r"[a-]+", &["a-"], &["b"]),
            (r"[\]\\^-]+", &[r"]\^-"], &["a"]),
            (r"[[:alpha:]_]+", &["a_Z"], &["é", "1"]),
            (r"[[:^alpha:]]", &["é", "1"], &["a"]),
            (r"[[:]+", &["[:"], &["a"]),
            (r"[\pL\d]+", &["é1"], &["-"]),
            (r"\p{Greek}\P{Greek}\p{^Greek}", &["αab"], &["aαa"]),
            (r"\Qa.b|\E+", &["a.b||"], &["axb|", "a.b|a.b|"]),
            (r"\Qa.b", &["a.b"], &["axb"]),
            (r"\<\>\-\_\@", &["<>-_@"], &[""]),
            (r"\x41\x{1F600}\101\0", &["A😀A\0"], &[""]),
            (r"\a\f\v", &["\u{7}\u{c}\u{b}"], &[""]),
            (r"{{.+}}", &["{{x}}"], &["x"]),
            (r"a{,2}", &["a{,2}"], &["aa"]),
            (r"a{01}", &["a{01}"], &["a"]),
            (r"a{2,3}?b{1}", &["aab", "aaab"], &["ab"]),
            (r"}]", &["}]"], &[""]),
            (r"(?i)abc", &["ABC"], &["abd"]),
            (r"(?i:a)b", &["Ab"], &["AB"]),
            (r"(?i)\W[\W]", &["--"], &["s-", "-K"]),
            (r"(?i)a(?-i)b", &["Ab"], &["AB"]),
            (r"(?ii-s:a.)", &["Ab"], &["a\n"]),
            (r"(?)a", &["a"], &[""]),
            (r"a.b", &["a\nb", "aéb"], &["ab"]),
            (r"(?m)a$\n^b", &["a\nb"], &["ab"]),
            (r"a$", &["a"], &["a\n"]),
            (r"é\b.*", &[], &["é", "é é"]),
            (r".*\Bé", &["é", "-é"], &["aé"]),
            (r"a b#c", &["a b#c"], &["abc"]),
            (r"(?P<x>a)|(?<y>b)", &["a", "b"], &["ab"]),
            (r"\x{D800}|a", &["a"], &["\u{fffd}"]),
            (r"[\x{D800}]|[^\x{D800}]", &["a"], &[""]),
            (r"", &[""], &["a"]),
            (r"a||b", &["a", "", "b"], &["c"]),
        ];
        for (pattern, matching, others) in cases {
            let regex = whole(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}"));
            for value in *matching {
                assert!(regex.is_match(value), "{pattern} matches {value:?}");
            }
            for value in *others {
                assert!(!regex.is_match(value), "{pattern} does not match {value:?}");
            }
        }
        assert!(anywhere("b.").expect("an expression").is_match("abc"));
        assert!(!anywhere("b.").expect("an expression").is_match("ab\n"));
    }

    #[test]
    fn invalid_patterns_fail_with_go_messages() {
        let cases = [
            ("a)(b", "unexpected )"),
            ("(a", "missing closing )"),
            ("[a", "missing closing ]"),
            ("[]", "missing closing ]"),
            ("*a", "repetition operator missing expression"),
            ("a**", "invalid nested repetition operator: `**`"),
            ("a+?{2}", "invalid nested repetition operator: `+?{2}`"),
            ("a{1001}", "invalid repeat count"),
            ("a{3,2}", "invalid repeat count"),
            ("[z-a]", "invalid character class range: `z-a`"),
            ("[[:foo:]]", "invalid character class range: `[:foo:]`"),
            (r"\q", r"invalid escape sequence: `\q`"),
            (r"\1", r"invalid escape sequence: `\1`"),
            (r"\é", r"invalid escape sequence: `\é`"),
            (r"\xé", "invalid escape sequence"),
            (r"\x{110000}", "invalid escape sequence"),
            (r"[\b]", "invalid escape sequence"),
            (r"[a-\d]", "invalid escape sequence"),
            (r"\E", "invalid escape sequence"),
            (r"\Z", "invalid escape sequence"),
            (r"a\", "trailing backslash"),
            (r"\p{Nothing}", "Unicode property not found"),
            ("(?=a)", "invalid or unsupported Perl syntax"),
            ("(?x)a", "invalid or unsupported Perl syntax"),
            ("(?P<a-b>c)", "invalid named capture"),
            (r"((\w{1000}){1000}){1000}", "expression too large"),
        ];
        for (pattern, reason) in cases {
            let error = whole(pattern).expect_err(pattern);
            assert!(error.message.starts_with("error parsing regexp: "), "{}", error.message);
            assert!(error.message.contains(reason), "{pattern}: {}", error.message);
        }
    }

    #[test]
    fn only_large_classes_that_ignore_case_are_limited() {
        for class in [r"\pN", r"[\D_]", r"[[:^alpha:]_]", r"[\x{100}-\x{FFFF}]"] {
            let pattern = |flags: &str, count| format!("{flags}{}", class.repeat(count));
            assert!(
                translated(&pattern("(?i)", FOLDED_CLASSES_MAX)).is_ok()
                    && translated(&pattern("", 100)).is_ok()
            );
            let error = translated(&pattern("(?i)", FOLDED_CLASSES_MAX + 1)).expect_err(class);
            assert!(error.message.contains("expression too large"), "{}", error.message);
        }
        assert!(anywhere(&format!("(?i){}", r#"\S+ [^"]\w"#.repeat(100))).is_ok());
    }

    proptest! {
        /// Translating random sequences of regex syntax never panics or produces malformed output.
        #[test]
        fn no_expression_breaks_the_translation(
            parts in prop::collection::vec(prop::sample::select(vec![
                "a", "é", "-", "&&", "~~", "[", "]", "[^", "[:", ":]", "alpha", "(", ")", "(?", "(?i)", "(?P<", "n", ">",
                ":", "|", "*", "+", "?", "{", "}", "1", ",", "2", "0", "\\", "\\Q", "\\E", "\\d", "\\W", "\\b", "\\B",
                "\\x", "\\p", "L", "^", "$", ".", "#", " ", "\n", "\\x{D800}", "\\7",
            ]), 0..12),
        ) {
            let pattern = parts.concat();
            if let (Ok(syntax), Err(error)) = (translated(&pattern), whole(&pattern)) {
                // The crate may report only errors that depend on the whole pattern.
                let left = ["missing expression", "duplicate", "too large", "property not found", "capture"];
                prop_assert!(left.iter().any(|left| error.message.contains(left)), "{pattern} as {syntax}: {error}");
            }
        }

        #[test]
        fn a_quoted_text_matches_itself(text in "\\PC*") {
            prop_assume!(!text.contains("\\E"));
            let regex = whole(&format!("\\Q{text}\\E")).expect("an expression");
            prop_assert!(regex.is_match(&text));
        }

        #[test]
        fn an_escaped_text_matches_itself(text in any::<String>()) {
            prop_assert!(whole(&regex::escape(&text)).expect("an expression").is_match(&text));
        }
    }
}
