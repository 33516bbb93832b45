//! Finds the values in a JSON or logfmt line.
//!
//! Only regular lines are accepted, for which this holds: replacing a value with another word changes nothing else of what a
//! parser of that format extracts, even if the line is truncated or its brackets do not match.

use std::ops::Range;

/// The syntax of a structured line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineFormat {
    Json,
    Logfmt,
}

impl LineFormat {
    pub(super) fn of(line: &[u8]) -> Self {
        if line.first() == Some(&b'{') { LineFormat::Json } else { LineFormat::Logfmt }
    }
}

/// Appends the byte ranges of the non-empty values of `line`, without their quotes; `None` if the line is not regular.
pub(super) fn split(line: &[u8], values: &mut Vec<Range<usize>>) -> Option<()> {
    match LineFormat::of(line) {
        LineFormat::Json => split_json(line, values),
        LineFormat::Logfmt => split_logfmt(line, values),
    }
}

fn split_json(line: &[u8], values: &mut Vec<Range<usize>>) -> Option<()> {
    let mut at = 0;
    // Whether the previous token was a colon, a comma or an opening square bracket.
    let mut expects_value = false;
    while let Some(&byte) = line.get(at) {
        match byte {
            1..=b' ' => at += 1,
            b'{' | b'}' | b'[' | b']' | b',' => {
                expects_value = matches!(byte, b'[' | b',');
                at += 1;
            }
            b'"' => {
                let text = quoted(line, at)?;
                at = text.end + 1 + run_len(line, text.end + 1, |byte| matches!(byte, 1..=b' '));
                expects_value = line.get(at) == Some(&b':');
                if expects_value {
                    at += 1;
                } else if !text.is_empty() {
                    values.push(text);
                }
            }
            _ => {
                let end =
                    at + run_len(line, at, |byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
                if !expects_value
                    || end == at
                    || !matches!(line.get(end), Some(b',' | b'}' | b']' | 1..=b' '))
                {
                    return None;
                }
                if matches!(&line[at..end], [b'-' | b'0'..=b'9', ..] | b"true" | b"false") {
                    values.push(at..end);
                }
                (at, expects_value) = (end, false);
            }
        }
    }
    Some(())
}

fn split_logfmt(line: &[u8], values: &mut Vec<Range<usize>>) -> Option<()> {
    let is_space = |byte: u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    let mut at = 0;
    while at < line.len() {
        let key_end = at + run_len(line, at, |byte| byte.is_ascii_alphanumeric() || b"_.-@/".contains(&byte));
        if key_end == at || line.get(key_end) != Some(&b'=') {
            return None;
        }
        let start = key_end + 1;
        let (value, end) = if line.get(start) == Some(&b'"') {
            quoted(line, start).map(|text| (text.clone(), text.end + 1))?
        } else {
            let end = start + run_len(line, start, |byte| byte.is_ascii_graphic() && byte != b'"');
            (start..end, end)
        };
        if !value.is_empty() {
            values.push(value);
        }
        at = end + run_len(line, end, is_space);
        if at == end && at < line.len() {
            return None;
        }
    }
    Some(())
}

/// Returns the range between the quote at `open` and the next one that is not escaped.
#[inline]
fn quoted(line: &[u8], open: usize) -> Option<Range<usize>> {
    let mut at = open + 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', line.get(at..)?)?;
        if line[at] == b'"' {
            return Some(open + 1..at);
        }
        at += 2;
    }
}

#[inline]
fn run_len(line: &[u8], start: usize, is_in_run: impl Fn(u8) -> bool) -> usize {
    line[start..].iter().take_while(|byte| is_in_run(**byte)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_regular_lines_are_found() {
        for (line, expected) in [
            (r#"{"a": "x\"y", "b":{"c":[1.5,true,null]},"d":""}"#, Some(r#"x\"y|1.5|true"#)),
            (r#"{"a":NaN,"b":2,"#, Some("2")),
            ("ts=1 msg=\"a b\" none= path=/a=b\n", Some("1|a b|/a=b")),
            (r#"{"a":1"#, None),
            (r#"{"a"::"x"}"#, None),
            (r#"{"a":"x"} and more"#, None),
            ("INFO a=1", None),
            (r#"a="x"y"#, None),
        ] {
            let mut values = Vec::new();
            let found = split(line.as_bytes(), &mut values);
            let text = found.map(|()| Vec::from_iter(values.into_iter().map(|value| &line[value])).join("|"));
            assert_eq!(text.as_deref(), expected, "{line}");
        }
    }
}
