//! A pull lexer for JSON (RFC 8259).
//!
//! One bad value must not cost a whole batch, so it also reads what senders write by mistake: the bare `NaN` and `Infinity`
//! of Python, unescaped control characters, and the unpaired surrogates of a string that JavaScript has truncated inside a
//! character. These become U+FFFD, as in Go. A string with an invalid escape, such as a Windows path, was not escaped at all,
//! and is read verbatim.

use std::borrow::Cow;

/// A syntax or type error in the JSON input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParseError {
    pub(crate) message: Cow<'static, str>,
    /// Byte offset of the error in the input.
    pub(crate) offset: usize,
}

/// A JSON scalar, or the opening bracket of an object or array.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token<'a> {
    Object,
    Array,
    String(Cow<'a, str>),
    /// A number, as unparsed text.
    Number(&'a str),
    Bool(bool),
    Null,
}

pub(crate) struct Lexer<'a> {
    text: &'a str,
    position: usize,
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Lexer { text, position: 0 }
    }

    /// Reads any value, and returns its source text.
    pub(crate) fn raw_value(&mut self) -> Result<&'a str, ParseError> {
        let start = self.position;
        let token = self.value()?;
        self.skip(token)?;
        Ok(self.text[start..self.position].trim_start())
    }

    /// Current byte offset in the input.
    pub(crate) fn position(&self) -> usize {
        self.position
    }

    /// Rewinds the lexer to an earlier byte offset.
    pub(crate) fn rewind(&mut self, position: usize) {
        self.position = position;
    }

    pub(crate) fn problem<T>(&self, message: impl Into<Cow<'static, str>>) -> Result<T, ParseError> {
        Err(ParseError { message: message.into(), offset: self.position })
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        let bytes = self.text.as_bytes();
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = bytes.get(self.position) {
            self.position += 1;
        }
        bytes.get(self.position).copied()
    }

    fn expect(&mut self, byte: u8) -> Result<(), ParseError> {
        if self.peek() == Some(byte) {
            self.position += 1;
            return Ok(());
        }
        self.problem(format!("expected {:?}", byte as char))
    }

    /// Fails if anything other than whitespace remains in the input.
    pub(crate) fn end(&mut self) -> Result<(), ParseError> {
        if self.peek().is_none() { Ok(()) } else { self.problem("unexpected text after the request") }
    }

    /// Reads a scalar, or the opening bracket of an object or array.
    pub(crate) fn value(&mut self) -> Result<Token<'a>, ParseError> {
        match self.peek() {
            Some(b'{') => {
                self.position += 1;
                Ok(Token::Object)
            }
            Some(b'[') => {
                self.position += 1;
                Ok(Token::Array)
            }
            Some(b'"') => Ok(Token::String(self.string()?)),
            Some(b'N') => self.word("NaN", Token::Number("NaN")),
            Some(b'I') => self.word("Infinity", Token::Number("Infinity")),
            Some(b'-') if self.text[self.position..].starts_with("-I") => {
                self.word("-Infinity", Token::Number("-Infinity"))
            }
            Some(b'-' | b'0'..=b'9') => Ok(Token::Number(self.number()?)),
            Some(b't') => self.word("true", Token::Bool(true)),
            Some(b'f') => self.word("false", Token::Bool(false)),
            Some(b'n') => self.word("null", Token::Null),
            Some(_) => self.problem("expected a JSON value"),
            None => self.problem("unexpected end of input: expected a value"),
        }
    }

    fn word(&mut self, word: &str, token: Token<'a>) -> Result<Token<'a>, ParseError> {
        if self.text.as_bytes()[self.position..].starts_with(word.as_bytes()) {
            self.position += word.len();
            return Ok(token);
        }
        self.problem("expected a JSON value")
    }

    /// Reads the next key of an object; `None` at its end. `first` must be true right after the opening
    /// brace.
    pub(crate) fn name(&mut self, first: bool) -> Result<Option<Cow<'a, str>>, ParseError> {
        if !self.another(b'}', first)? {
            return Ok(None);
        }
        if self.peek() != Some(b'"') {
            return self.problem("expected a member name in quotes");
        }
        let name = self.string()?;
        self.expect(b':')?;
        Ok(Some(name))
    }

    /// True when the array has another element, which can be read next.
    pub(crate) fn element(&mut self, first: bool) -> Result<bool, ParseError> {
        self.another(b']', first)
    }

    fn another(&mut self, close: u8, first: bool) -> Result<bool, ParseError> {
        match self.peek() {
            Some(byte) if byte == close => {
                self.position += 1;
                Ok(false)
            }
            Some(_) if first => Ok(true),
            Some(b',') => {
                self.position += 1;
                if self.peek() == Some(close) {
                    return self.problem("trailing comma in an object or array");
                }
                Ok(true)
            }
            Some(_) => self.problem(format!("expected ',' or {:?}", close as char)),
            None => self.problem("unexpected end of input inside an object or array"),
        }
    }

    fn number(&mut self) -> Result<&'a str, ParseError> {
        let bytes = self.text.as_bytes();
        let start = self.position;
        let digits = |from: usize| bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let mut end = start + usize::from(bytes[start] == b'-');
        let whole = digits(end);
        if whole == 0 || whole > 1 && bytes[end] == b'0' {
            return self.problem("invalid JSON number");
        }
        end += whole;
        if bytes.get(end) == Some(&b'.') {
            let fraction = digits(end + 1);
            if fraction == 0 {
                return self.problem("invalid JSON number");
            }
            end += 1 + fraction;
        }
        if let Some(b'e' | b'E') = bytes.get(end) {
            let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
            let exponent = digits((end + 1 + sign).min(bytes.len()));
            if exponent == 0 {
                return self.problem("invalid JSON number");
            }
            end += 1 + sign + exponent;
        }
        self.position = end;
        Ok(&self.text[start..end])
    }

    fn string(&mut self) -> Result<Cow<'a, str>, ParseError> {
        self.position += 1;
        let start = self.position;
        let mut built: Option<String> = None;
        let mut is_verbatim = false;
        loop {
            let rest = &self.text[self.position..];
            let plain = rest.bytes().take_while(|byte| *byte != b'"' && *byte != b'\\').count();
            let piece = &rest[..plain];
            self.position += plain;
            match rest.as_bytes().get(plain) {
                Some(b'"') => {
                    self.position += 1;
                    return Ok(match built {
                        Some(built) if !is_verbatim => Cow::Owned(built + piece),
                        _ => Cow::Borrowed(&self.text[start..self.position - 1]),
                    });
                }
                Some(_) => {
                    let built = built.get_or_insert_default();
                    built.push_str(piece);
                    if let Some(character) = self.escape() {
                        built.push(character);
                    } else {
                        is_verbatim = true;
                        self.position += 1;
                    }
                }
                None => return self.problem("unexpected end of input inside a string"),
            }
        }
    }

    /// Returns `None`, and consumes nothing, if the sequence is invalid.
    fn escape(&mut self) -> Option<char> {
        let code = self.text.as_bytes().get(self.position + 1).copied();
        let character = match code {
            Some(plain @ (b'"' | b'\\' | b'/')) => plain as char,
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => return self.unicode_escape(),
            _ => return None,
        };
        self.position += 2;
        Some(character)
    }

    fn unicode_escape(&mut self) -> Option<char> {
        let unit = |position: usize| {
            let bytes = self.text.as_bytes().get(position..position + 6)?;
            let hex = bytes.strip_prefix(b"\\u")?;
            hex.iter().try_fold(0, |value, digit| Some(value * 16 + (*digit as char).to_digit(16)?))
        };
        let character = match unit(self.position) {
            Some(high @ 0xd800..=0xdbff) => match unit(self.position + 6) {
                Some(low @ 0xdc00..=0xdfff) => {
                    char::from_u32(0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00))
                }
                _ => None,
            },
            Some(unit) => char::from_u32(unit),
            None => None,
        };
        let character = character.or_else(|| unit(self.position).map(|_| char::REPLACEMENT_CHARACTER))?;
        self.position += if character > '\u{ffff}' { 12 } else { 6 };
        Some(character)
    }

    /// Skips the rest of the value that starts with `token`, however deep it is. Each level takes a byte.
    pub(crate) fn skip(&mut self, token: Token<'a>) -> Result<(), ParseError> {
        let mut open = Vec::new();
        let mut token = token;
        loop {
            let mut first = false;
            match token {
                Token::Object | Token::Array => {
                    open.push(token == Token::Object);
                    first = true;
                }
                _ => {}
            }
            loop {
                let Some(object) = open.last() else { return Ok(()) };
                let another = if *object { self.name(first)?.is_some() } else { self.element(first)? };
                if another {
                    break;
                }
                open.pop();
                first = false;
            }
            token = self.value()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(text: &str) -> Result<(), ParseError> {
        let mut lexer = Lexer::new(text);
        let token = lexer.value()?;
        lexer.skip(token)?;
        lexer.end()
    }

    #[test]
    fn accepts_and_rejects_the_same_input_as_serde_json() {
        for text in [
            "{}",
            "[]",
            " [ 1 , -0.5e+3 ] ",
            "{\"a\":{\"b\":[[],{}]},\"c\":null}",
            "\"\\u00e9\\ud83e\\udd80\"",
            "1e5",
            "0",
            "-0",
            "true",
            "",
            "{",
            "[1,]",
            "{\"a\":1,}",
            "{a:1}",
            "01",
            "1.",
            ".5",
            "1e",
            "+1",
            "Nan",
            "\"a",
            "[1 2]",
            "{\"a\" 1}",
            "tru",
            "[1]]",
            "-",
            "{\"a\":1 \"b\":2}",
            "[,1]",
            "1e+",
        ] {
            assert_eq!(
                whole(text).is_ok(),
                serde_json::from_str::<serde_json::Value>(text).is_ok(),
                "{text}"
            );
        }
    }

    #[test]
    fn common_mistakes_of_senders_are_read() {
        for (text, expected) in [
            ("NaN", Token::Number("NaN")),
            ("Infinity", Token::Number("Infinity")),
            ("-Infinity", Token::Number("-Infinity")),
            ("\"a\n\x1b\"", Token::String("a\n\x1b".into())),
            (r#""\ud83e""#, Token::String("\u{fffd}".into())),
            (r#""C:\new\Users\u12""#, Token::String(r"C:\new\Users\u12".into())),
            (r#""\u+123\é""#, Token::String(r"\u+123\é".into())),
            (r#""\udd80""#, Token::String("\u{fffd}".into())),
            (r#""\ud83e\u0041""#, Token::String("\u{fffd}A".into())),
        ] {
            assert_eq!(Lexer::new(text).value(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn skipping_does_not_recurse() {
        assert!(whole(&"[".repeat(1_000_000)).is_err());
    }
}
