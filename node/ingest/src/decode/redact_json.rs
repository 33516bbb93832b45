//! Applies the rules for keys to the JSON in a string, such as a structured log line, also after other text.
//!
//! The rest of the text stays as it is. A line that is cut off or malformed is redacted as far as it is JSON.

use oteld_types::policy::{KeyAction, MASK, PATH_SEPARATOR, Redactor};
use serde_json::json;

use super::json::lexer::{Lexer, ParseError, Token};
use super::redact::Redaction;
use super::{DecodeError, Decoder};

/// Deeper values are masked.
const DEPTH_MAX: usize = 32;
/// Rules see only the end of a longer path, which bounds the time for each entry.
const PATH_BYTES_MAX: usize = 1024;
/// A path has only the start of a longer name, so that its end also has the parent's name.
const NAME_BYTES_MAX: usize = PATH_BYTES_MAX / 2;

impl Decoder<'_> {
    /// Returns `None` if no rule changes `text`, which is the value at `path`.
    #[inline]
    pub(super) fn redact_json(&mut self, path: &str, text: &str) -> Result<Option<String>, DecodeError> {
        let Some(redactor) = self.redactor else { return Ok(None) };
        let redacted = redact(redactor, path, text, 0).inspect(|_| self.note(Redaction::Removed));
        self.ticket.charge(redacted.as_ref().map_or(0, String::capacity))?;
        Ok(redacted)
    }
}

fn redact(redactor: &Redactor, path: &str, text: &str, depth: usize) -> Option<String> {
    let mut lexer = Lexer::new(text);
    let mut next =
        if matches!(lexer.peek(), Some(b'{' | b'[')) { Some(0) } else { Some(find_json(text, 0)?) };
    let path = path_end(path);
    let mut rewriter =
        Rewriter { redactor, text, lexer, path: path.to_owned(), output: String::new(), copied: 0 };
    while let Some(start) = next {
        rewriter.lexer.rewind(start);
        rewriter.path.truncate(path.len());
        // Even a malformed value advances the lexer, so the time is linear.
        _ = rewriter.value(None, depth);
        next = find_json(text, rewriter.lexer.position());
    }
    (rewriter.copied > 0).then(|| rewriter.output + &text[rewriter.copied..])
}

fn path_end(path: &str) -> &str {
    &path[path.floor_char_boundary(path.len().saturating_sub(PATH_BYTES_MAX))..]
}

/// Returns the start of the next JSON object at or after `from`, or of the quoted string that escapes one, as in logfmt.
fn find_json(text: &str, from: usize) -> Option<usize> {
    let rest = &text[from..];
    let mut quotes =
        rest.match_indices('"').map(|(at, _)| at).filter(|at| !rest[..*at].ends_with('\\')).peekable();
    let mut last_quote = None;
    let found = rest.match_indices('{').find_map(|(brace, _)| {
        match rest[brace + 1..].trim_ascii_start().as_bytes() {
            [b'"', ..] => Some(brace),
            [b'\\', ..] => {
                while let Some(quote) = quotes.next_if(|quote| *quote < brace) {
                    last_quote = Some(quote);
                }
                last_quote
            }
            _ => None,
        }
    });
    found.map(|at| from + at)
}

/// Copies a text while it replaces parts of it.
struct Rewriter<'a> {
    redactor: &'a Redactor,
    text: &'a str,
    lexer: Lexer<'a>,
    /// The path of the current value.
    path: String,
    /// The result for the first `copied` bytes of `text`.
    output: String,
    copied: usize,
}

impl Rewriter<'_> {
    fn value(&mut self, action: Option<KeyAction>, depth: usize) -> Result<(), ParseError> {
        let first = self.lexer.peek();
        let start = self.lexer.position();
        match (first, action) {
            (Some(b'[' | b'{' | b'"'), _) if depth >= DEPTH_MAX => {
                self.skip_and_replace(start, &json!(MASK).to_string())
            }
            (Some(b'{'), Some(_)) => self.skip_and_replace(start, &json!(MASK).to_string()),
            (Some(b'{'), None) => self.members(depth),
            (Some(b'['), _) => {
                self.lexer.value()?;
                let mut is_first = true;
                while self.lexer.element(std::mem::take(&mut is_first))? {
                    self.value(action, depth + 1)?;
                }
                Ok(())
            }
            (_, Some(_)) => self.hash(start),
            (_, None) => {
                // Shippers wrap the line of a program in a string.
                if let Token::String(text) = self.lexer.value()?
                    && let Some(redacted) = redact(self.redactor, &self.path, &text, depth + 1)
                {
                    self.replace(start, &json!(redacted).to_string());
                }
                Ok(())
            }
        }
    }

    /// An entry matches by the last keys of its path, as in a map.
    fn members(&mut self, depth: usize) -> Result<(), ParseError> {
        self.lexer.value()?;
        let parent_len = self.path.len();
        let mut is_first = true;
        let mut has_kept = false;
        loop {
            self.lexer.peek();
            let start = self.lexer.position();
            let Some(name) = self.lexer.name(is_first)? else { break };
            self.path.truncate(parent_len);
            self.path.extend((parent_len > 0).then_some(PATH_SEPARATOR));
            self.path.push_str(&name[..name.floor_char_boundary(NAME_BYTES_MAX)]);
            let action =
                [&*name, path_end(&self.path)].into_iter().filter_map(|key| self.redactor.action(key)).min();
            if action == Some(KeyAction::Drop) {
                self.skip_and_replace(start, "")?;
            } else {
                if !has_kept && !is_first {
                    // The comma has nothing left to separate.
                    self.output.push_str(&self.text[self.copied..start]);
                    self.copied = start + 1;
                }
                has_kept = true;
                self.value(action, depth + 1)?;
            }
            is_first = false;
        }
        self.path.truncate(parent_len);
        Ok(())
    }

    /// Hashes the text of a scalar, like that of an attribute.
    fn hash(&mut self, start: usize) -> Result<(), ParseError> {
        let hash = match self.lexer.value() {
            Ok(Token::Null) => return Ok(()),
            Ok(Token::String(text)) => self.redactor.hash(text.as_bytes()),
            Ok(_) => self.redactor.hash(&self.text.as_bytes()[start..self.lexer.position()]),
            Err(error) => return Err(self.cut(start, error)),
        };
        self.replace(start, &json!(hash).to_string());
        Ok(())
    }

    /// Skips the next value, and replaces the text from `start` to its end.
    fn skip_and_replace(&mut self, start: usize, replacement: &str) -> Result<(), ParseError> {
        self.lexer.raw_value().map_err(|error| self.cut(start, error))?;
        self.replace(start, replacement);
        Ok(())
    }

    /// Masks the rest of the text, because the end of a malformed value is unknown.
    fn cut(&mut self, start: usize, error: ParseError) -> ParseError {
        self.lexer.rewind(self.text.len());
        self.replace(start, MASK);
        error
    }

    /// Replaces the text from `start` to the position of the lexer.
    fn replace(&mut self, start: usize, replacement: &str) {
        self.output.push_str(&self.text[self.copied..start]);
        self.output.push_str(replacement);
        self.copied = self.lexer.position();
    }
}
