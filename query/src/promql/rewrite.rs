//! Rewrites queries to work around limitations of the `promql-parser` crate.
//!
//! Version 0.11 rejects some syntax that Prometheus 3 accepts: backslashes in backtick strings, `1_000`,
//! `offset 0s`, and metrics named `anchored` or `smoothed`. It also compiles regular expressions itself, with
//! semantics that differ from Go's. Queries are therefore rewritten into an equivalent form that the crate
//! parses correctly. Regular expressions are escaped to literals, which the planner unescapes.

use promql_parser::util::{escape_string, unquote_string};

/// Rewrites `query` into syntax that `promql-parser` accepts. Syntax errors are left for the parser to
/// report.
pub(super) fn rewrite(query: &str) -> String {
    let mut written = String::with_capacity(query.len() + 16);
    let mut state = State::default();
    let mut rest = query;
    while let Some(token) = Token::first(rest) {
        let after = &rest[token.text().len()..];
        match token {
            Token::String(text) => written.push_str(&state.string(text)),
            Token::Word(text) if !state.in_braces && is_new_keyword(text) && state.wants_operand() => {
                // Use a quoted string for a label in `by (…)`, and a quoted-name selector for a metric.
                if state.in_label_list() {
                    written.push_str(&format!("\"{text}\""));
                } else if let Some(matchers) = after.trim_start().strip_prefix('{') {
                    written.push_str(&format!("{{\"{text}\","));
                    state.see(Token::Other("{"));
                    rest = matchers;
                    continue;
                } else {
                    written.push_str(&format!("{{\"{text}\"}}"));
                }
            }
            Token::Number(text) => written.push_str(&number(text, state.in_brackets)),
            Token::Space(_) => written.push(' '),
            Token::Word(text) | Token::Other(text) => written.push_str(text),
        }
        state.see(token);
        rest = after;
    }
    written
}

/// Restores the regular expressions that [`rewrite`] escaped in a pretty-printed query.
pub(super) fn restore(formatted: &str) -> String {
    let mut restored = String::with_capacity(formatted.len());
    let mut state = State::default();
    let mut rest = formatted;
    while let Some(token) = Token::first(rest) {
        match token {
            Token::String(text) if state.after_regex() => {
                let pattern =
                    unquote_string(text).map(|packed| unescape_pattern(&packed)).unwrap_or_default();
                restored.push_str(&format!("\"{}\"", escape_string(&pattern)));
            }
            _ => restored.push_str(token.text()),
        }
        state.see(token);
        rest = &rest[token.text().len()..];
    }
    restored
}

/// Recovers a regular expression that [`rewrite`] escaped.
pub(super) fn unescape_pattern(packed: &str) -> String {
    let mut pattern = String::with_capacity(packed.len());
    let mut chars = packed.chars().skip(1);
    while let Some(c) = chars.next() {
        pattern.extend(if c == '\\' { chars.next() } else { Some(c) });
    }
    pattern
}

/// Escapes a regular expression to a literal so that `promql-parser` does not interpret it. The parser
/// rejects a selector whose matchers all match the empty string; a prefix character is added to avoid that
/// check.
fn escape_pattern(pattern: &str, negated: bool) -> String {
    format!("{}{}", if negated { '|' } else { 'x' }, regex::escape(pattern))
}

/// Returns whether `promql-parser` treats `word` as a selector modifier in any position.
fn is_new_keyword(word: &str) -> bool {
    ["anchored", "smoothed"].iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}

/// Normalizes a number or duration: removes digit separators and writes a zero duration as `0`, except in a
/// range, which must not be zero.
fn number(text: &str, in_brackets: bool) -> String {
    let bytes = text.as_bytes();
    let is_digit = |at: Option<usize>| at.and_then(|at| bytes.get(at)).is_some_and(u8::is_ascii_hexdigit);
    let between = |at: usize| is_digit(at.checked_sub(1)) && is_digit(Some(at + 1));
    if text.contains('_') && text.match_indices('_').all(|(at, _)| between(at)) {
        return text.replace('_', "");
    }
    let mut units = text.split(|c: char| c.is_ascii_digit()).filter(|unit| !unit.is_empty()).peekable();
    let is_duration =
        units.peek().is_some() && units.all(|unit| ["y", "w", "d", "h", "m", "s", "ms"].contains(&unit));
    let is_zero = text.bytes().all(|byte| byte == b'0' || byte.is_ascii_alphabetic());
    if is_duration && is_zero && !in_brackets { "0".to_owned() } else { text.to_owned() }
}

#[derive(Clone, Copy, Debug)]
enum Token<'a> {
    /// A string literal including its quotes. The closing quote is missing if it is unterminated.
    String(&'a str),
    /// A keyword or a name.
    Word(&'a str),
    Number(&'a str),
    /// White space or a comment.
    Space(&'a str),
    /// One operator or bracket.
    Other(&'a str),
}

impl<'a> Token<'a> {
    fn first(text: &'a str) -> Option<Self> {
        let c = text.chars().next()?;
        let run = |of: fn(char) -> bool| &text[..text.find(|c: char| !of(c)).unwrap_or(text.len())];
        Some(match c {
            '"' | '\'' | '`' => Token::String(&text[..string_length(text, c)]),
            '#' => Token::Space(&text[..text.find('\n').unwrap_or(text.len())]),
            _ if c.is_whitespace() => Token::Space(run(char::is_whitespace)),
            _ if c.is_ascii_digit() => {
                Token::Number(run(|c| c.is_ascii_alphanumeric() || c == '_' || c == '.'))
            }
            _ if c.is_alphabetic() || c == '_' || c == ':' => {
                Token::Word(run(|c| c.is_alphanumeric() || c == '_' || c == ':'))
            }
            _ => {
                let operators = ["=~", "!~", "==", "!=", "<=", ">="];
                let length = if operators.iter().any(|two| text.starts_with(two)) { 2 } else { c.len_utf8() };
                Token::Other(&text[..length])
            }
        })
    }

    fn text(self) -> &'a str {
        match self {
            Token::String(text)
            | Token::Word(text)
            | Token::Number(text)
            | Token::Space(text)
            | Token::Other(text) => text,
        }
    }
}

fn string_length(text: &str, quote: char) -> usize {
    let mut escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = quote != '`',
            _ if c == quote => return at + 1,
            _ => {}
        }
    }
    text.len()
}

/// The context of preceding tokens that determines how the next token is rewritten.
#[derive(Default)]
struct State<'a> {
    /// The last token other than whitespace or a comment.
    last: Option<Token<'a>>,
    in_braces: bool,
    in_brackets: bool,
    /// For each open parenthesis, whether it holds a list of labels.
    parentheses: Vec<bool>,
}

impl<'a> State<'a> {
    fn see(&mut self, token: Token<'a>) {
        match token {
            Token::Space(_) => return,
            Token::Other("(") => {
                let lists = ["by", "without", "on", "ignoring", "group_left", "group_right"];
                let is_list = |word: &str| lists.iter().any(|list| word.eq_ignore_ascii_case(list));
                self.parentheses.push(matches!(self.last, Some(Token::Word(word)) if is_list(word)));
            }
            Token::Other(")") => drop(self.parentheses.pop()),
            Token::Other(brace @ ("{" | "}")) => self.in_braces = brace == "{",
            Token::Other(bracket @ ("[" | "]")) => self.in_brackets = bracket == "[",
            _ => {}
        }
        self.last = Some(token);
    }

    fn in_label_list(&self) -> bool {
        self.parentheses.last() == Some(&true)
    }

    fn after_regex(&self) -> bool {
        matches!(self.last, Some(Token::Other("=~" | "!~")))
    }

    /// Returns whether the next token must be an operand, such as a metric name.
    fn wants_operand(&self) -> bool {
        match self.last {
            None => true,
            Some(Token::Other(text)) => ![")", "]", "}"].contains(&text),
            Some(Token::Word(word)) => ["and", "or", "unless", "atan2", "bool"]
                .iter()
                .any(|operator| word.eq_ignore_ascii_case(operator)),
            Some(_) => false,
        }
    }

    fn string(&self, text: &str) -> String {
        // Backslashes are literal in backtick strings, which the crate's lexer gets wrong.
        let is_raw = text.starts_with('`') && text.contains('\\');
        if !is_raw && !self.after_regex() {
            return text.to_owned();
        }
        let Ok(plain) = unquote_string(text) else { return text.to_owned() };
        let negated = matches!(self.last, Some(Token::Other("!~")));
        let plain = if self.after_regex() { escape_pattern(&plain, negated) } else { plain };
        format!("\"{}\"", escape_string(&plain))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unsupported_syntax_is_rewritten() {
        let cases = [
            ("rate(x{a=\"b\"}[5m] offset 1m)", "rate(x{a=\"b\"}[5m] offset 1m)"),
            ("up offset 0s + 1_000", "up offset 0 + 1000"),
            ("up offset -0h0m", "up offset -0"),
            ("x[0s]", "x[0s]"),
            ("1__0 + 0x_1 + 10_", "1__0 + 0x_1 + 10_"),
            (r"label_replace(x, `a`, `\1`, `b`, 'c')", r#"label_replace(x, `a`, "\\1", `b`, 'c')"#),
            (r"x{a=~`\d+`, b!~'[\\w]', c=`=~`}", r#"x{a=~"x\\\\d\\+", b!~"|\\[\\\\w\\]", c=`=~`}"#),
            ("anchored / smoothed{a='b'}", "{\"anchored\"} / {\"smoothed\",a='b'}"),
            ("sum by (anchored) (x{anchored='a'}) # anchored", "sum by (\"anchored\") (x{anchored='a'})  "),
            ("sum(anchored)", "sum({\"anchored\"})"),
            ("x[5m] anchored", "x[5m] anchored"),
            ("x{a=\"b", "x{a=\"b"),
        ];
        for (query, written) in cases {
            assert_eq!(rewrite(query), written, "{query}");
        }
    }

    #[test]
    fn escaped_patterns_round_trip() {
        for pattern in ["", r"\d+", "a|b", r"\\", "é{2}", "[^a]"] {
            assert_eq!(unescape_pattern(&escape_pattern(pattern, false)), pattern);
            assert_eq!(unescape_pattern(&escape_pattern(pattern, true)), pattern);
        }
        assert_eq!(restore(&rewrite(r"x{a=~`\d`,b='c'}")), r#"x{a=~"\\d",b='c'}"#);
    }
}
