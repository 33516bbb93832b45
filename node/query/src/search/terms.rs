//! Splits the text of a search into terms.

use oteld_query_foundation::QueryError;
use oteld_query_foundation::duration::duration_nanos;

/// Maximum number of terms. Each needs a query of its own, with all earlier terms.
const TERMS_MAX: usize = 24;

/// The comparison operators, each before its prefixes.
const OPERATORS: [&str; 4] = [">=", "<=", ">", "<"];

/// The endings of source files and of host names. Those that often end a key too, such as `org` or `c`, are omitted.
const NAME_ENDINGS: &str = "cc cpp cs dart erl ex exs go hpp java js jsx kt lua mjs php py rb rs scala sh swift ts tsx \
                            com internal io local net svc";

/// The default ports of common servers. Round numbers are omitted, because many fields have them as values.
const SERVER_PORTS: &str = "1433 1521 2181 2379 3306 4222 4317 4318 5432 5672 6379 8080 8443 9042 9090 9092 9200 \
                            11211 27017 50051";

#[derive(Debug, PartialEq)]
pub(super) struct Term<'a> {
    /// The term as it was written.
    pub source: &'a str,
    pub is_negated: bool,
    /// Empty for [`Test::Contains`].
    pub key: &'a str,
    pub test: Test<'a>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Test<'a> {
    Contains(String),
    Equals(String),
    /// A value in which `*` stands for any text.
    Wildcard(&'a str),
    Exists,
    /// An operator, and a number or a duration.
    Compare(&'static str, &'a str),
}

/// Returns the terms of `text`. Anything that has no other meaning is a word, so that a pasted message can be found.
pub(super) fn parse(text: &str) -> Result<Vec<Term<'_>>, QueryError> {
    let mut terms = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        // Negating only the first word would return the rows that the search is meant to exclude.
        if after_not(rest).is_some_and(|operand| operand.starts_with('(')) {
            let advice = "put NOT before each term, or put the text in double quotes";
            return Err(QueryError::bad(format!("NOT before a parenthesis is not supported; {advice}")));
        }
        let (term, after) = term(rest);
        if term.source == "OR" {
            let advice = "repeat a key for several values, or put the word in double quotes";
            return Err(QueryError::bad(format!("OR is not supported; {advice}")));
        }
        terms.extend((term.source != "AND" && term.test != Test::Contains(String::new())).then_some(term));
        rest = after.trim_start();
        if terms.len() > TERMS_MAX {
            let advice = "put a long message in double quotes";
            return Err(QueryError::bad(format!("the search has more than {TERMS_MAX} terms; {advice}")));
        }
    }
    Ok(terms)
}

/// Returns the first term of `text`, and the text after it.
fn term(text: &str) -> (Term<'_>, &str) {
    let mut body = text;
    let mut is_negated = false;
    while let Some(operand) = after_not(body) {
        body = operand;
        is_negated = !is_negated;
    }
    if let Some(operand) = after_minus(body) {
        body = operand;
        is_negated = !is_negated;
    }
    let (key, test, rest) = match (quoted(body), field_test(body)) {
        (Some((phrase, rest)), _) => ("", Test::Contains(phrase), rest),
        (None, Some(field)) => field,
        (None, None) => {
            let (word, rest) = first_word(body);
            // A word matches any part of a text anyway.
            ("", Test::Contains(word.trim_matches('*').to_owned()), rest)
        }
    };
    (Term { source: &text[..text.len() - rest.len()], is_negated, key, test }, rest)
}

/// Returns the operand of a leading `NOT`. Without an operand, `NOT` is a word.
fn after_not(text: &str) -> Option<&str> {
    let (word, rest) = first_word(text);
    let operand = rest.trim_start();
    (word == "NOT" && !operand.is_empty()).then_some(operand)
}

/// Returns the operand of a leading `-`. A lone `-` and an option such as `--force` are words.
fn after_minus(text: &str) -> Option<&str> {
    text.strip_prefix('-').filter(|rest| rest.starts_with(|c: char| c != '-' && !c.is_whitespace()))
}

/// Parses `key:value` or a comparison.
fn field_test(text: &str) -> Option<(&str, Test<'_>, &str)> {
    let (key, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && !"_.-/".contains(c))?);
    if !key.starts_with(|c: char| c.is_alphabetic() || c == '_') {
        return None;
    }
    let after_colon = rest.strip_prefix(':');
    if let Some((value, rest)) = after_colon.and_then(quoted) {
        return Some((key, Test::Equals(value), rest));
    }
    let (value, rest) = first_word(after_colon.unwrap_or(rest));
    let comparison =
        OPERATORS.into_iter().find_map(|operator| Some((operator, value.strip_prefix(operator)?)));
    let test = match comparison.filter(|(_, operand)| is_number(operand) || is_duration(operand)) {
        Some((operator, operand)) => Test::Compare(operator, operand),
        // Such as `List<String>`, `Error:`, `http://host`, `std::io` and `C:\temp`.
        None if after_colon.is_none() || value.is_empty() => return None,
        None if value.starts_with("//") || value.starts_with([':', '\\']) => return None,
        None if is_location(key, value) => return None,
        None if value.chars().all(|c| c == '*') => Test::Exists,
        None if value.contains('*') => Test::Wildcard(value),
        None => Test::Equals(value.to_owned()),
    };
    Some((key, test, rest))
}

/// Returns whether `key:value` is a host and its port, or a source file and its line. The form alone decides, because
/// testing both the field and the text would make every search for a number read all attributes.
/// `node/console/src/model/terms.ts` has the same rule.
fn is_location(key: &str, value: &str) -> bool {
    let (number, rest) = value.split_at(value.find(|c: char| !c.is_ascii_digit()).unwrap_or(value.len()));
    let is_whole = rest.is_empty() || rest.starts_with([':', '/', ',', ')']);
    let is_among = |list: &str, item: &str| list.split(' ').any(|known| known == item);
    let name = key.to_ascii_lowercase();
    let is_known = match name.rsplit_once('.') {
        Some((_, ending)) => is_among(NAME_ENDINGS, ending),
        None if name.contains('_') || name.ends_with("id") || name.ends_with("port") => false,
        None => name == "localhost" || is_among(SERVER_PORTS, number),
    };
    is_known && is_whole && (1..=5).contains(&number.len())
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()))
}

/// Parses text in double quotes, which may still lack the closing one.
fn quoted(text: &str) -> Option<(String, &str)> {
    let mut characters = text.strip_prefix('"')?.chars();
    let mut value = String::new();
    while let Some(character) = characters.next().filter(|character| *character != '"') {
        let is_escape = character == '\\' && characters.as_str().starts_with(['"', '\\']);
        value.extend(if is_escape { characters.next() } else { Some(character) });
    }
    Some((value, characters.as_str()))
}

/// Returns whether `text` is a decimal number that both languages can parse.
pub(super) fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, "0"));
    [whole, fraction]
        .iter()
        .all(|part| part.bytes().all(|byte| byte.is_ascii_digit()) && part.parse::<i64>().is_ok())
}

pub(super) fn is_duration(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit()) && !is_number(text) && duration_nanos(text).is_some()
}
