//! A pull scanner for JSON log lines, which are often truncated or written by hand.
//!
//! A validating parser yields nothing for such a line. This scanner yields every value before the first structural error,
//! and tolerates control characters and unknown escapes in strings, trailing commas, and text after the document.

use std::borrow::Cow;

/// Maximum nesting depth of objects, which bounds the recursion of callers.
const DEPTH_MAX: usize = 128;

const TRUNCATED: &str = "the line ends inside a JSON value";

/// The error is the text for `__error_details__`.
pub(in super::super) type Result<T> = std::result::Result<T, &'static str>;

/// A position in a line. Skipping an object finds the same errors as reading its members, so `__error__` does not
/// depend on the projection.
#[derive(Clone, Copy)]
pub(in super::super) struct Scanner<'a> {
    line: &'a str,
    position: usize,
    depth: usize,
    /// Whether the last token was an opening bracket.
    is_first: bool,
}

impl<'a> Scanner<'a> {
    pub(in super::super) fn new(line: &'a str) -> Self {
        Scanner { line, position: 0, depth: 0, is_first: false }
    }

    /// Enters the next value if it starts with `bracket`.
    #[inline]
    pub(in super::super) fn enter(&mut self, bracket: u8) -> bool {
        self.is_first = self.take(bracket);
        self.depth += usize::from(self.is_first);
        self.is_first
    }

    /// Reads the next key of the current object, whose value the caller must consume. Leaves the object at its end.
    #[inline]
    pub(in super::super) fn key(&mut self) -> Result<Option<Cow<'a, str>>> {
        if !self.has_next(b'}')? {
            return Ok(None);
        }
        if self.peek() != Some(b'"') {
            return Err("expected a JSON key in quotes");
        }
        let start = self.position + 1;
        let has_escapes = self.skip_string()?;
        let key = &self.line[start..self.position - 1];
        if !self.take(b':') {
            return Err("expected `:` after a JSON key");
        }
        Ok(Some(if has_escapes { unescape(key).into() } else { key.into() }))
    }

    /// Returns whether the current object or array, which ends with `bracket`, has another item.
    #[inline]
    pub(super) fn has_next(&mut self, bracket: u8) -> Result<bool> {
        let is_separated = std::mem::take(&mut self.is_first) || self.take(b',');
        if self.peek().ok_or(TRUNCATED)? == bracket {
            self.position += 1;
            self.depth -= 1;
            Ok(false)
        } else if self.depth > DEPTH_MAX {
            Err("JSON is nested too deeply")
        } else if is_separated {
            Ok(true)
        } else {
            Err("expected `,` after a JSON value")
        }
    }

    /// Consumes a complete value, and returns its source.
    pub(in super::super) fn value(&mut self) -> Result<&'a str> {
        let first = self.peek().ok_or(TRUNCATED)?;
        let start = self.position;
        match first {
            b'"' => _ = self.skip_string()?,
            b'[' => self.skip_brackets(b'[', b']')?,
            b'{' => {
                self.enter(b'{');
                while self.key()?.is_some() {
                    self.value()?;
                }
            }
            _ => {
                if !matches!(self.literal()?, [b'-' | b'0'..=b'9', ..] | b"true" | b"false" | b"null") {
                    return Err("expected a JSON value");
                }
            }
        }
        Ok(&self.line[start..self.position])
    }

    /// Consumes a value without validating it, so that words such as `NaN` do not hide the following fields.
    pub(super) fn skip(&mut self) -> Result<()> {
        match self.peek().ok_or(TRUNCATED)? {
            b'"' => self.skip_string().map(drop),
            b'[' => self.skip_brackets(b'[', b']'),
            b'{' => self.skip_brackets(b'{', b'}'),
            _ => self.literal().map(drop),
        }
    }

    /// Same as [`skip`](Self::skip), but returns the source of the value.
    pub(in super::super) fn lenient_value(&mut self) -> Result<&'a str> {
        self.peek().ok_or(TRUNCATED)?;
        let start = self.position;
        self.skip()?;
        Ok(&self.line[start..self.position])
    }

    /// Consumes an unquoted value. At the end of the line, it may have lost digits, and is an error.
    #[inline]
    fn literal(&mut self) -> Result<&'a [u8]> {
        let rest = &self.line.as_bytes()[self.position..];
        let len =
            rest.iter().position(|byte| matches!(byte, b',' | b'}' | b']' | ..=b' ')).ok_or(TRUNCATED)?;
        self.position += len;
        Ok(&rest[..len])
    }

    #[inline]
    fn peek(&mut self) -> Option<u8> {
        loop {
            match *self.line.as_bytes().get(self.position)? {
                ..=b' ' => self.position += 1,
                byte => return Some(byte),
            }
        }
    }

    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.position += usize::from(is_next);
        is_next
    }

    /// Returns whether the string has escapes.
    #[inline]
    fn skip_string(&mut self) -> Result<bool> {
        let bytes = self.line.as_bytes();
        let mut has_escapes = false;
        loop {
            // Skips the opening quote, or the character after a backslash.
            let rest = bytes.get(self.position + 1..).ok_or(TRUNCATED)?;
            let len = memchr::memchr2(b'"', b'\\', rest).ok_or(TRUNCATED)?;
            self.position += len + 2;
            if rest[len] == b'"' {
                return Ok(has_escapes);
            }
            has_escapes = true;
        }
    }

    /// Finds the matching bracket without validating the elements.
    fn skip_brackets(&mut self, open: u8, close: u8) -> Result<()> {
        let mut depth = 0_usize;
        loop {
            let byte = self.peek().ok_or(TRUNCATED)?;
            if byte == b'"' {
                self.skip_string()?;
                continue;
            }
            self.position += 1;
            depth = depth + usize::from(byte == open) - usize::from(byte == close);
            if depth == 0 {
                return Ok(());
            }
        }
    }
}

/// Returns the keys of a JSON object with the source of their values, up to the first structural error. The result is
/// empty if `line` is not an object.
pub fn members(line: &str) -> Vec<(Cow<'_, str>, &str)> {
    let mut scanner = Scanner::new(line);
    if !scanner.enter(b'{') {
        return Vec::new();
    }
    std::iter::from_fn(|| Some((scanner.key().ok()??, scanner.lenient_value().ok()?))).collect()
}

/// Converts the source of a JSON value to a label value: strings are unquoted, null becomes empty, and other values
/// stay verbatim, which preserves formatting such as `1.10`.
#[inline]
pub fn text(value: &str) -> Cow<'_, str> {
    match value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(text) if text.contains('\\') => unescape(text).into(),
        Some(text) => text.into(),
        None => if value == "null" { "" } else { value }.into(),
    }
}

/// Resolves the escapes of a JSON or logfmt string. An unknown escape, as in `C:\data`, keeps its backslash.
pub(super) fn unescape(mut text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    while let Some((plain, rest)) = text.split_once('\\') {
        let (character, len) = match rest.bytes().next() {
            Some(byte @ (b'"' | b'\\' | b'/')) => (byte.into(), 1),
            Some(b'b') => ('\x08', 1),
            Some(b'f') => ('\x0c', 1),
            Some(b'n') => ('\n', 1),
            Some(b'r') => ('\r', 1),
            Some(b't') => ('\t', 1),
            Some(b'u') => code_point(&rest[1..]).map_or(('\\', 0), |(character, len)| (character, len + 1)),
            _ => ('\\', 0),
        };
        out.push_str(plain);
        out.push(character);
        text = &rest[len..];
    }
    out + text
}

/// Decodes the hex digits after `\u`, including surrogate pairs (RFC 8259, section 7). Returns the character
/// and the number of bytes consumed.
fn code_point(digits: &str) -> Option<(char, usize)> {
    let unit = |text: &str| text.get(..4).and_then(|digits| u16::from_str_radix(digits, 16).ok());
    let first = unit(digits)?;
    let second = digits[4..].strip_prefix("\\u").and_then(unit);
    let mut decoded = char::decode_utf16([first].into_iter().chain(second));
    Some(match decoded.next() {
        Some(Ok(c)) => (c, if c.len_utf16() == 2 { 10 } else { 4 }),
        _ => (char::REPLACEMENT_CHARACTER, 4),
    })
}
