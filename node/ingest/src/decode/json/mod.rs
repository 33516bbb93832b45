//! Transcodes OTLP/JSON (OTLP specification 1.x, "JSON Protobuf Encoding") to protobuf in one pass, so that
//! both encodings produce the same rows.
//!
//! Following the protobuf JSON mapping, it accepts lowerCamelCase and snake_case names, 64-bit integers as
//! numbers or strings, and null for a default value. Of unknown keys, only the first name in an object is kept, for
//! errors. As in protobuf, the arrays of duplicate keys are joined, and otherwise the last one wins. Enums must be numbers.

pub(super) mod lexer;
pub mod schema;

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use oteld_columnar::model::Signal;
use thiserror::Error;

use self::lexer::{Lexer, ParseError, Token};
use self::schema::{FIELDS_MAX, Field, Message, Type};
use super::DecodeError;
use super::unknown::JSON_NAME_FIELD;
use crate::admit::{AdmitError, Ticket};

/// Maximum nesting depth of messages, the same as in the protobuf decoder.
const DEPTH_MAX: usize = 100;

/// An error in a JSON request, with its location.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{path}{message} (at byte {offset})")]
pub struct JsonError {
    /// The path to the error, as in `resourceSpans[0].scopeSpans[1].spans[3].traceId: `; empty for the request itself.
    pub path: String,
    pub message: String,
    /// Byte offset of the error in the input.
    pub offset: usize,
}

/// A JSON request transcoded to protobuf.
pub(super) struct TranscodedRequest {
    pub(super) wire: Vec<u8>,
    /// The first value that does not match the schema. In `wire`, each such value is malformed protobuf.
    pub(super) mismatch: Option<Mismatch>,
    /// Set if the request also has the data of another signal.
    pub(super) misplaced: Option<JsonError>,
}

/// A value of the wrong type.
pub(super) struct Mismatch {
    pub(super) error: JsonError,
    /// Whether the value is a part of a point, log record or span.
    pub(super) is_in_item: bool,
}

/// Transcodes a JSON request to protobuf, charging the output's memory to `ticket`.
pub(super) fn to_wire(
    signal: Signal,
    text: &str,
    ticket: &mut Ticket,
) -> Result<TranscodedRequest, DecodeError> {
    let mut writer = Writer {
        lexer: Lexer::new(text),
        wire: Vec::new(),
        charged: 0,
        path: Vec::new(),
        is_in_item: false,
        mismatch: None,
        misplaced: None,
        ticket,
    };
    match writer.request(schema_of(signal)) {
        Ok(()) => Ok(TranscodedRequest {
            wire: writer.wire,
            mismatch: writer.mismatch,
            misplaced: writer.misplaced,
        }),
        Err(Fault::Admit(error)) => Err(error.into()),
        Err(Fault::Syntax(problem) | Fault::Mismatch(problem)) => Err(writer.error(problem).into()),
    }
}

fn schema_of(signal: Signal) -> &'static Message {
    match signal {
        Signal::Metrics => &schema::METRICS,
        Signal::Logs => &schema::LOGS,
        Signal::Traces => &schema::TRACES,
    }
}

enum Fault {
    Syntax(ParseError),
    /// A token of the wrong type, of which nothing has been written.
    Mismatch(ParseError),
    Admit(AdmitError),
}

impl From<ParseError> for Fault {
    fn from(problem: ParseError) -> Self {
        Fault::Syntax(problem)
    }
}

impl From<AdmitError> for Fault {
    fn from(error: AdmitError) -> Self {
        Fault::Admit(error)
    }
}

enum Step {
    Field(&'static str),
    Index(usize),
}

struct Writer<'a, 't> {
    lexer: Lexer<'a>,
    wire: Vec<u8>,
    /// Bytes of the output buffer already charged to the memory budget.
    charged: usize,
    path: Vec<Step>,
    is_in_item: bool,
    mismatch: Option<Mismatch>,
    misplaced: Option<JsonError>,
    ticket: &'t mut Ticket,
}

/// The byte range in the protobuf output of each field of a message.
type FieldRanges = [(usize, usize); FIELDS_MAX];

impl<'a> Writer<'a, '_> {
    fn request(&mut self, message: &'static Message) -> Result<(), Fault> {
        if self.lexer.value()? != Token::Object {
            return Ok(self.lexer.problem("the request is not an object")?);
        }
        self.message(message, 0)?;
        Ok(self.lexer.end()?)
    }

    /// Transcodes a JSON object whose opening brace has been consumed.
    fn message(&mut self, message: &'static Message, depth: usize) -> Result<(), Fault> {
        let mut written: FieldRanges = [(0, 0); FIELDS_MAX];
        let mut first = true;
        let mut has_unknown = false;
        let mut misplaced = None;
        while let Some(name) = self.lexer.name(first)? {
            first = false;
            let token = self.lexer.value()?;
            let Some((index, field)) = message.field(&name) else {
                if token != Token::Null && !std::mem::replace(&mut has_unknown, true) {
                    self.length_delimited(JSON_NAME_FIELD, name.as_bytes())?;
                }
                if depth == 0 && token == Token::Array && self.lexer.peek() != Some(b']') {
                    misplaced = misplaced.or(self.other_signal(&name));
                }
                self.lexer.skip(token)?;
                continue;
            };
            self.path.push(Step::Field(field.name));
            if !field.repeated {
                self.erase(&mut written, index);
            }
            let start = self.wire.len();
            match token {
                Token::Null => {}
                Token::Array if field.repeated => self.elements(field, depth)?,
                token if field.repeated => {
                    self.mark_mismatch(field, Some(token), self.problem("expected an array"))?
                }
                token => self.value_or_marker(field, token, depth)?,
            }
            written[index] = (start, self.wire.len());
            self.path.pop();
        }
        // A request that has no data of its own signal is rejected as unknown content.
        if depth == 0 && written[0].0 < written[0].1 {
            self.misplaced = misplaced;
        }
        Ok(())
    }

    /// Returns an error if `name` is the key under which the request of another signal has its data.
    fn other_signal(&self, name: &str) -> Option<JsonError> {
        let signal = Signal::ALL.into_iter().find(|signal| schema_of(*signal).field(name).is_some())?;
        let message = format!("this data was not stored: send it to /v1/{}", signal.name());
        Some(JsonError { path: format!("{name}: "), message, offset: self.lexer.position() })
    }

    /// Removes the output of an earlier duplicate of a JSON key, so that the last value wins.
    fn erase(&mut self, written: &mut FieldRanges, index: usize) {
        let (start, end) = written[index];
        if start == end {
            return;
        }
        self.wire.drain(start..end);
        for (other_start, other_end) in written.iter_mut().filter(|(other_start, _)| *other_start >= end) {
            *other_start -= end - start;
            *other_end -= end - start;
        }
    }

    fn elements(&mut self, field: &'static Field, depth: usize) -> Result<(), Fault> {
        let was_in_item = self.is_in_item;
        self.is_in_item |= field.has_items;
        let mut index = 0;
        while self.lexer.element(index == 0)? {
            self.path.push(Step::Index(index));
            match self.lexer.value()? {
                Token::Null => self.default_value(field)?,
                token => self.value_or_marker(field, token, depth)?,
            }
            self.path.pop();
            index += 1;
        }
        self.is_in_item = was_in_item;
        Ok(())
    }

    #[inline]
    fn value_or_marker(
        &mut self,
        field: &'static Field,
        token: Token<'a>,
        depth: usize,
    ) -> Result<(), Fault> {
        let bracket = matches!(token, Token::Object | Token::Array).then(|| token.clone());
        match self.value(field, token, depth) {
            Err(Fault::Mismatch(problem)) => self.mark_mismatch(field, bracket, problem),
            result => result,
        }
    }

    /// Skips the value that `unread` starts, and writes a malformed field in its place. The protobuf decoder then rejects
    /// exactly the items that depend on it.
    #[cold]
    fn mark_mismatch(
        &mut self,
        field: &Field,
        unread: Option<Token<'a>>,
        problem: ParseError,
    ) -> Result<(), Fault> {
        if self.mismatch.is_none() {
            self.mismatch = Some(Mismatch { error: self.error(problem), is_in_item: self.is_in_item });
        }
        if let Some(token) = unread {
            self.lexer.skip(token)?;
        }
        if matches!(field.kind, Type::Message(_)) {
            // No field has the number 0.
            return self.length_delimited(field.number, &[0]);
        }
        // An empty group, which no field is.
        self.key(field.number, 3);
        self.key(field.number, 4);
        self.charge_growth()
    }

    fn default_value(&mut self, field: &'static Field) -> Result<(), Fault> {
        match field.kind {
            Type::String | Type::Bytes | Type::HexBytes | Type::Message(_) => {
                self.length_delimited(field.number, &[])
            }
            Type::Bool => self.varint(field, 0),
            _ => self.value(field, Token::Number("0"), 0),
        }
    }

    fn value(&mut self, field: &'static Field, token: Token<'a>, depth: usize) -> Result<(), Fault> {
        match field.kind {
            Type::Message(message) => self.nested(field, message, token, depth),
            Type::String => match token {
                Token::String(text) => self.length_delimited(field.number, text.as_bytes()),
                _ => self.expected("a string"),
            },
            Type::Bytes => match token {
                Token::String(text) => match base64_bytes(&text) {
                    Some(bytes) => self.length_delimited(field.number, &bytes),
                    None => self.expected("base64"),
                },
                _ => self.expected("a string of base64"),
            },
            Type::HexBytes => match token {
                Token::String(text) => match hex::decode(text.as_bytes()) {
                    Ok(bytes) => self.length_delimited(field.number, &bytes),
                    // Emit a one-byte id, which is never valid, so the item is handled as it would be in
                    // protobuf.
                    Err(_) => self.length_delimited(field.number, &[0]),
                },
                _ => self.expected("a string of hex digits"),
            },
            Type::Bool => match token {
                Token::Bool(value) => self.varint(field, u64::from(value)),
                _ => self.expected("true or false"),
            },
            Type::Double => match double(&token) {
                Some(value) => self.fixed64(field.number, value.to_bits()),
                None => self.expected("a number, \"NaN\", \"Infinity\" or \"-Infinity\""),
            },
            Type::Enum => match token {
                Token::String(_) => self.fail("enum names are not allowed in OTLP/JSON, send the number"),
                token => self.int32(field, &token),
            },
            Type::Int32 => self.int32(field, &token),
            Type::Sint32 => {
                let value: i32 = self.integer(&token, "a 32-bit integer")?;
                self.varint(field, u64::from(((value << 1) ^ (value >> 31)) as u32))
            }
            Type::Int64 { or_double } => match self.whole(&token)? {
                JsonInteger::Integer(value) => self.varint(field, value as u64),
                JsonInteger::Beyond(value) => self.fixed64(or_double, value.to_bits()),
            },
            Type::Uint32 => {
                let value: u32 = self.integer(&token, "an unsigned 32-bit integer")?;
                self.varint(field, u64::from(value))
            }
            Type::Uint64 => {
                let value = self.integer(&token, "an unsigned 64-bit integer")?;
                self.varint(field, value)
            }
            Type::Fixed32 => {
                let value: u32 = self.integer(&token, "an unsigned 32-bit integer")?;
                self.key(field.number, 5);
                self.wire.extend_from_slice(&value.to_le_bytes());
                self.charge_growth()
            }
            Type::Fixed64 => {
                let value = self.integer(&token, "an unsigned 64-bit integer")?;
                self.fixed64(field.number, value)
            }
            Type::Sfixed64 { or_double } => match self.whole(&token)? {
                JsonInteger::Integer(value) => self.fixed64(field.number, value as u64),
                JsonInteger::Beyond(value) => self.fixed64(or_double, value.to_bits()),
            },
        }
    }

    fn nested(
        &mut self,
        field: &'static Field,
        message: &'static Message,
        token: Token<'a>,
        depth: usize,
    ) -> Result<(), Fault> {
        if token != Token::Object {
            return self.expected("an object");
        }
        if depth == DEPTH_MAX {
            return self.fail("JSON values are nested too deep");
        }
        self.key(field.number, 2);
        // The length is filled in afterwards, in a varint of fixed width.
        let start = self.wire.len();
        self.wire.extend_from_slice(&[0; LENGTH_WIDTH]);
        self.message(message, depth + 1)?;
        let length = self.wire.len() - start - LENGTH_WIDTH;
        for (n, byte) in self.wire[start..start + LENGTH_WIDTH].iter_mut().enumerate() {
            let more = if n + 1 < LENGTH_WIDTH { 0x80 } else { 0 };
            *byte = ((length >> (7 * n)) & 0x7f) as u8 | more;
        }
        self.charge_growth()
    }

    fn int32(&mut self, field: &Field, token: &Token<'a>) -> Result<(), Fault> {
        let value: i32 = self.integer(token, "a 32-bit integer")?;
        self.varint(field, i64::from(value) as u64)
    }

    fn integer<T: TryFrom<i128>>(&self, token: &Token<'a>, what: &'static str) -> Result<T, Fault> {
        let value = match token {
            Token::Number(text) => integer(text),
            Token::String(text) => integer(text),
            _ => None,
        };
        match value.and_then(|value| T::try_from(value).ok()) {
            Some(value) => Ok(value),
            None => Err(Fault::Mismatch(self.problem(format!("expected {what}")))),
        }
    }

    fn whole(&self, token: &Token<'a>) -> Result<JsonInteger, Fault> {
        const BEYOND: f64 = (1_u64 << 63) as f64;
        let integer = self.integer(token, "a 64-bit integer");
        match double(token).filter(|value| value.is_finite() && value.abs() >= BEYOND) {
            Some(value) if integer.is_err() => Ok(JsonInteger::Beyond(value)),
            _ => integer.map(JsonInteger::Integer),
        }
    }

    fn key(&mut self, number: u32, wire_type: u64) {
        self.raw_varint(u64::from(number) << 3 | wire_type);
    }

    fn raw_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.wire.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.wire.push(value as u8);
    }

    fn varint(&mut self, field: &Field, value: u64) -> Result<(), Fault> {
        self.key(field.number, 0);
        self.raw_varint(value);
        self.charge_growth()
    }

    fn fixed64(&mut self, number: u32, value: u64) -> Result<(), Fault> {
        self.key(number, 1);
        self.wire.extend_from_slice(&value.to_le_bytes());
        self.charge_growth()
    }

    fn length_delimited(&mut self, number: u32, bytes: &[u8]) -> Result<(), Fault> {
        self.key(number, 2);
        self.raw_varint(bytes.len() as u64);
        self.wire.extend_from_slice(bytes);
        self.charge_growth()
    }

    fn charge_growth(&mut self) -> Result<(), Fault> {
        if let Some(grown) = self.wire.len().checked_sub(self.charged) {
            self.ticket.charge(grown)?;
            self.charged = self.wire.len();
        }
        Ok(())
    }

    fn expected(&self, what: &str) -> Result<(), Fault> {
        self.fail(format!("expected {what}"))
    }

    fn fail(&self, message: impl Into<Cow<'static, str>>) -> Result<(), Fault> {
        Err(Fault::Mismatch(self.problem(message)))
    }

    fn problem(&self, message: impl Into<Cow<'static, str>>) -> ParseError {
        ParseError { message: message.into(), offset: self.lexer.position() }
    }

    fn error(&self, problem: ParseError) -> JsonError {
        JsonError { path: self.path_text(), message: problem.message.into_owned(), offset: problem.offset }
    }

    fn path_text(&self) -> String {
        let mut text = String::new();
        for step in &self.path {
            match step {
                Step::Field(name) if text.is_empty() => text.push_str(name),
                Step::Field(name) => text.extend([".", name]),
                Step::Index(index) => {
                    fmt::Write::write_fmt(&mut text, format_args!("[{index}]"))
                        .expect("writing to a String cannot fail");
                }
            }
        }
        if text.len() > PATH_LENGTH_MAX {
            // Slicing is safe because schema names are ASCII. Keep both ends, which are the most informative.
            let half = PATH_LENGTH_MAX / 2;
            text = format!("{} ... {}", &text[..half], &text[text.len() - half..]);
        }
        if !text.is_empty() {
            text.push_str(": ");
        }
        text
    }
}

/// Maximum length of the JSON path in an error message, in characters.
const PATH_LENGTH_MAX: usize = 200;

/// Width in bytes of a backpatched length varint; enough for 32 GiB.
const LENGTH_WIDTH: usize = 5;

/// Parses an integer. As protobuf JSON allows, it may have a fraction or exponent if its value is integral.
fn integer(text: &str) -> Option<i128> {
    if !is_number(text) {
        return None;
    }
    if !text.contains(['.', 'e', 'E']) {
        return text.parse().ok();
    }
    let value: f64 = text.parse().ok()?;
    let exact = value.fract() == 0.0 && value.abs() <= (1_u64 << 53) as f64;
    exact.then_some(value as i128)
}

/// A parsed JSON integer. Values outside `i64` become the nearest double, matching how clients encode such
/// values in protobuf.
enum JsonInteger {
    Integer(i64),
    Beyond(f64),
}

fn double(token: &Token<'_>) -> Option<f64> {
    let text: &str = match token {
        Token::Number(text) => text,
        Token::String(text) => text,
        _ => return None,
    };
    match text {
        "NaN" => Some(f64::NAN),
        "Infinity" => Some(f64::INFINITY),
        "-Infinity" => Some(f64::NEG_INFINITY),
        text if is_number(text) => text.parse().ok().filter(|value: &f64| value.is_finite()),
        _ => None,
    }
}

/// Whether `text` starts like a JSON number. Excludes forms that only Rust parses, such as `+1` and `inf`.
fn is_number(text: &str) -> bool {
    text.strip_prefix('-').unwrap_or(text).starts_with(|first: char| first.is_ascii_digit())
}

/// Decodes standard or URL-safe base64, with or without padding, as the protobuf JSON mapping requires.
fn base64_bytes(text: &str) -> Option<Vec<u8>> {
    let config = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let alphabet =
        if text.contains(['-', '_']) { &base64::alphabet::URL_SAFE } else { &base64::alphabet::STANDARD };
    GeneralPurpose::new(alphabet, config).decode(text).ok()
}
