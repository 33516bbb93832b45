//! Patterns for the `pattern` stage and the line filters `|>` and `!>`. `<name>` captures a label and `<_>`
//! is a wildcard.

use memchr::memmem::Finder;
use oteld_query_foundation::QueryError;

use super::LabelSink;

#[derive(Debug)]
pub(super) struct Pattern {
    /// Text before the first capture; the line must start with it.
    prefix: String,
    /// Each capture's name (`None` for `<_>`) and the literal that terminates it (empty for end of line).
    captures: Vec<(Option<String>, Finder<'static>)>,
}

impl Pattern {
    pub(super) fn new(text: &str) -> Result<Self, QueryError> {
        let bad = |reason: &str| QueryError::bad(format!("invalid pattern `{text}`: {reason}"));
        let (prefix, mut rest) = until_capture(text);
        let mut captures: Vec<(Option<String>, Finder<'static>)> = Vec::new();
        while let Some(name) = rest {
            let (name, after) = name;
            let (literal, next) = until_capture(after);
            if literal.is_empty() && next.is_some() {
                return Err(bad("captures must be separated by literal text"));
            }
            let named = (name != "_").then(|| name.to_owned());
            if named.is_some() && captures.iter().any(|(other, _)| *other == named) {
                return Err(bad("duplicate capture name"));
            }
            captures.push((named, Finder::new(literal).into_owned()));
            rest = next;
        }
        if captures.iter().all(|(name, _)| name.is_none()) {
            return Err(bad("at least one capture must be named"));
        }
        Ok(Pattern { prefix: prefix.to_owned(), captures })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.captures.iter().filter_map(|(name, _)| name.as_deref())
    }

    /// Extracts captures into `labels`, stopping when the line no longer matches the pattern.
    pub(super) fn extract(&self, line: &str, labels: &mut impl LabelSink) {
        // Comparing with an empty `String` passes a dangling pointer to `memcmp`, which is slow with AVX-512.
        let rest = if self.prefix.is_empty() { Some(line) } else { line.strip_prefix(self.prefix.as_str()) };
        let Some(mut rest) = rest else { return };
        for (name, end) in &self.captures {
            let (value, after) = match end.needle().len() {
                0 => (rest, Some("")),
                len => end
                    .find(rest.as_bytes())
                    .map_or((rest, None), |at| (&rest[..at], Some(&rest[at + len..]))),
            };
            if let Some(name) = name {
                labels.extract(name, value);
            }
            let Some(after) = after else { return };
            rest = after;
        }
    }
}

/// A line filter pattern, which has no named captures: `|> "<_>text<_>"`. As in Loki, `<_>` matches at least
/// one character, a trailing literal must end the line, and a leading literal may occur anywhere.
pub(super) struct LinePattern {
    first: String,
    /// The literal following each wildcard, in order. Only the last can be empty.
    rest: Vec<String>,
}

impl LinePattern {
    pub(super) fn new(text: &str) -> Result<Self, QueryError> {
        let bad = |reason: String| QueryError::bad(format!("invalid pattern `{text}`: {reason}"));
        let (first, mut capture) = until_capture(text);
        let mut rest = Vec::new();
        while let Some((name, after)) = capture {
            if name != "_" {
                return Err(bad(format!("named capture <{name}> is not allowed in a line filter")));
            }
            let (literal, next) = until_capture(after);
            if literal.is_empty() && next.is_some() {
                return Err(bad("captures must be separated by literal text".to_owned()));
            }
            rest.push(literal.to_owned());
            capture = next;
        }
        Ok(LinePattern { first: first.to_owned(), rest })
    }

    /// The strings that every matching line contains.
    pub(super) fn literals(&self) -> impl Iterator<Item = &String> {
        [&self.first].into_iter().chain(&self.rest)
    }

    pub(super) fn matches(&self, line: &str) -> bool {
        let Some((last, between)) = self.rest.split_last() else {
            return if self.first.is_empty() { line.is_empty() } else { line.ends_with(self.first.as_str()) };
        };
        let Some((_, line)) = line.split_once(self.first.as_str()) else { return false };
        let Some(mut line) = line.strip_suffix(last.as_str()) else { return false };
        for text in between {
            match line.split_once(text.as_str()) {
                Some((captured, after)) if !captured.is_empty() => line = after,
                _ => return false,
            }
        }
        !line.is_empty()
    }
}

/// Splits at the first `<name>`. Returns the preceding literal and, if a capture exists, its name and the
/// remaining text.
fn until_capture(text: &str) -> (&str, Option<(&str, &str)>) {
    for (at, _) in text.match_indices('<') {
        let inside = &text[at + 1..];
        let Some((name, after)) = inside.split_once('>') else { continue };
        let starts = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
        if starts && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return (&text[..at], Some((name, after)));
        }
    }
    (text, None)
}
