//! The JSON forms of Loki push. A stream has a `stream` object and `values`, or in the legacy form a `labels` string and
//! `entries`. Unknown fields beside entries are ignored, and values of any type are converted to text.

use std::borrow::Cow;

use chrono::DateTime;

use super::super::json::lexer::{Lexer, ParseError, Token};
use super::super::rejects::Reason;
use super::super::unknown::{Container, PUSH_REQUEST, PUSH_STREAM, UnknownField};
use super::super::{DecodeError, Decoder, JsonError};
use super::{Entry, Pairs, Push, PushedStream, labels};

pub(super) fn request(push: &mut Push<'_>, message: &[u8]) -> Result<(), DecodeError> {
    let text = push.decoder.utf8(message)?;
    let lexer = &mut Lexer::new(&text);
    let mut streams = None;
    let mut unknown = None;
    members(lexer, |lexer, name| {
        if !name.eq_ignore_ascii_case("streams") {
            unknown.get_or_insert(name);
            return skip(lexer);
        }
        let streams = streams.get_or_insert(0);
        elements(lexer, |lexer, _| {
            *streams += 1;
            if lexer.peek() == Some(b'{') { stream(push, lexer) } else { reject_value(push, None, lexer) }
        })
    })?;
    // A body of another protocol must not be acknowledged as an empty request.
    let Some(streams) = streams else {
        return lexer.problem("the field `streams` is missing").map_err(invalid);
    };
    lexer.end().map_err(invalid)?;
    reject_if_unknown(push, &PUSH_REQUEST, streams, unknown)
}

fn stream(push: &mut Push<'_>, lexer: &mut Lexer<'_>) -> Result<(), DecodeError> {
    // The entries that precede their labels are read afterwards.
    let mut stream = None;
    let mut deferred = Vec::new();
    let mut count = 0;
    let mut unknown = None;
    members(lexer, |lexer, name| {
        match (&*name, lexer.peek(), &stream) {
            ("stream", Some(b'{'), _) | ("labels", Some(b'{'), None) => {
                stream = Some(push.stream(lexer.raw_value().map_err(invalid)?, label_object)?);
            }
            ("stream" | "labels", Some(first), None) if first != b'n' => {
                stream = Some(push.stream(&text(lexer)?, labels::parse)?);
            }
            ("values" | "entries", _, Some(stream)) => count += entries(push, Option::as_ref(stream), lexer)?,
            ("values" | "entries", _, None) => {
                push.decoder.push(&mut deferred, lexer.position())?;
                skip(lexer)?;
            }
            ("stream" | "labels", ..) => skip(lexer)?,
            _ => {
                unknown.get_or_insert(name);
                skip(lexer)?;
            }
        }
        Ok(())
    })?;
    let stream = stream.map_or_else(|| push.stream("{}", label_object), Ok)?;
    let end = lexer.position();
    for position in deferred {
        lexer.rewind(position);
        count += entries(push, stream.as_ref(), lexer)?;
    }
    lexer.rewind(end);
    reject_if_unknown(push, &PUSH_STREAM, count, unknown)
}

/// Skips a stream or a list of entries that has the wrong type, and counts it as one rejected entry.
fn reject_value(
    push: &mut Push<'_>,
    stream: Option<&PushedStream>,
    lexer: &mut Lexer<'_>,
) -> Result<(), DecodeError> {
    skip(lexer)?;
    push.add(stream, None)
}

/// Rejects an object that has no `elements`, but an `unknown` member.
fn reject_if_unknown(
    push: &mut Push<'_>,
    container: &Container,
    elements: usize,
    unknown: Option<Cow<'_, str>>,
) -> Result<(), DecodeError> {
    let Some(name) = unknown.filter(|_| elements == 0) else { return Ok(()) };
    push.decoder.report_unknown(Reason::Unknown, container, &UnknownField::Name(name))
}

fn label_object<'m>(decoder: &mut Decoder<'_>, source: &'m str) -> Result<Option<Pairs<'m>>, DecodeError> {
    let mut labels = Pairs::new();
    pairs(decoder, &mut Lexer::new(source), &mut labels)?;
    Ok(Some(labels))
}

fn pairs<'m>(
    decoder: &mut Decoder<'_>,
    lexer: &mut Lexer<'m>,
    pairs: &mut Pairs<'m>,
) -> Result<(), DecodeError> {
    members(lexer, |lexer, name| decoder.push(pairs, (name, text(lexer)?)))
}

/// Reads a list of entries, and returns its length.
fn entries(
    push: &mut Push<'_>,
    stream: Option<&PushedStream>,
    lexer: &mut Lexer<'_>,
) -> Result<usize, DecodeError> {
    if !matches!(lexer.peek(), Some(b'[' | b'n')) {
        return reject_value(push, stream, lexer).map(|()| 1);
    }
    let mut count = 0;
    elements(lexer, |lexer, _| {
        count += 1;
        let entry = entry(&mut push.decoder, lexer)?;
        push.add(stream, entry)
    })?;
    Ok(count)
}

/// Reads an entry in either form. Returns `None` if it has no line.
fn entry<'m>(decoder: &mut Decoder<'_>, lexer: &mut Lexer<'m>) -> Result<Option<Entry<'m>>, DecodeError> {
    const FIELDS: [&str; 3] = ["ts", "line", "structuredMetadata"];
    let mut time_unix_nano = 0;
    let mut line = None;
    let mut metadata = Pairs::new();
    let mut field = |lexer: &mut Lexer<'m>, name: &str| match (name, lexer.peek()) {
        ("ts" | "timestamp", _) => text(lexer).map(|text| time_unix_nano = timestamp(&text).unwrap_or(0)),
        ("line", _) => text(lexer).map(|text| line = Some(text)),
        ("structuredMetadata", Some(b'{')) => pairs(decoder, lexer, &mut metadata),
        ("structuredMetadata", _) => match text(lexer)? {
            // PHP and Lua encode an empty map as an array.
            value if value == "[]" => Ok(()),
            value => decoder.push(&mut metadata, ("metadata".into(), value)),
        },
        _ => skip(lexer),
    };
    match lexer.peek() {
        Some(b'[') => elements(lexer, |lexer, index| field(lexer, FIELDS.get(index).unwrap_or(&"")))?,
        Some(b'{') => members(lexer, |lexer, name| field(lexer, &name))?,
        _ => skip(lexer)?,
    }
    Ok(line.map(|line| Entry { time_unix_nano, line, metadata }))
}

/// Parses Unix nanoseconds or an RFC 3339 time.
fn timestamp(text: &str) -> Option<u64> {
    let float = || text.parse::<f64>().ok().filter(|nanos| nanos.is_finite()).map(|nanos| nanos as u64);
    let date = || u64::try_from(DateTime::parse_from_rfc3339(text).ok()?.timestamp_nanos_opt()?).ok();
    text.parse().ok().or_else(float).or_else(date)
}

/// Reads any value as text: the contents of a string, nothing for null, and otherwise its source.
fn text<'m>(lexer: &mut Lexer<'m>) -> Result<Cow<'m, str>, DecodeError> {
    if !matches!(lexer.peek(), Some(b'"' | b'n')) {
        return lexer.raw_value().map(Cow::Borrowed).map_err(invalid);
    }
    Ok(if let Token::String(text) = lexer.value().map_err(invalid)? { text } else { "".into() })
}

/// Calls `read` with the name of each member of an object. It must consume the value.
fn members<'m>(
    lexer: &mut Lexer<'m>,
    mut read: impl FnMut(&mut Lexer<'m>, Cow<'m, str>) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    if lexer.value().map_err(invalid)? != Token::Object {
        return lexer.problem("expected an object").map_err(invalid);
    }
    let mut is_first = true;
    while let Some(name) = lexer.name(std::mem::take(&mut is_first)).map_err(invalid)? {
        read(lexer, name)?;
    }
    Ok(())
}

/// Calls `read` with the index of each element of an array. It must consume the element. Null has no elements.
fn elements<'m>(
    lexer: &mut Lexer<'m>,
    mut read: impl FnMut(&mut Lexer<'m>, usize) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    match lexer.value().map_err(invalid)? {
        Token::Array => {}
        Token::Null => return Ok(()),
        _ => return lexer.problem("expected an array").map_err(invalid),
    }
    let mut index = 0;
    while lexer.element(index == 0).map_err(invalid)? {
        read(lexer, index)?;
        index += 1;
    }
    Ok(())
}

fn skip(lexer: &mut Lexer<'_>) -> Result<(), DecodeError> {
    lexer.raw_value().map(|_| ()).map_err(invalid)
}

fn invalid(ParseError { message, offset }: ParseError) -> DecodeError {
    DecodeError::PushJson(JsonError { path: String::new(), message: message.into_owned(), offset })
}
