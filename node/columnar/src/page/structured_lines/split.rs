//! Splits a JSON or logfmt line into keys and values, from which it can be printed again byte for byte.
//!
//! Only well-formed lines are accepted. A parser then extracts from each member what it would extract from a line with only
//! that member.

use super::spelling::{JSON_ROOT, LOGFMT_ROOT};
use crate::attributes::GROUP_PATH_BYTES_MAX;

/// A part of a line. The members of a group follow it, with a greater depth.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Member<'a> {
    pub(super) depth: usize,
    /// All text before the value, except for a comma.
    pub(super) key: &'a str,
    pub(super) value: MemberValue<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum MemberValue<'a> {
    /// A JSON object, or all pairs of a logfmt line.
    Group,
    /// The text in the line, with its escapes, but without the enclosing quotes or square brackets.
    Text(&'a str),
    /// The key is white space, or ends with `null`.
    None,
}

/// Appends the members of `line`. Returns `None` if it is not well-formed, in which case they are incomplete.
pub(super) fn split<'a>(line: &'a str, members: &mut Vec<Member<'a>>) -> Option<()> {
    let mut splitter = Splitter { line, position: 0, members };
    if splitter.take(b'{') {
        splitter.members.push(Member { depth: 0, key: JSON_ROOT, value: MemberValue::Group });
        splitter.json_members(1, JSON_ROOT.len())?;
        splitter.push_space(0, is_json_space);
    } else {
        splitter.members.push(Member { depth: 0, key: LOGFMT_ROOT, value: MemberValue::Group });
        splitter.logfmt_pairs()?;
        splitter.push_space(0, is_logfmt_space);
    }
    (splitter.position == line.len()).then_some(())
}

fn is_json_space(byte: u8) -> bool {
    byte <= b' '
}

fn is_logfmt_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\r' | b'\n')
}

struct Splitter<'a, 'm> {
    line: &'a str,
    position: usize,
    members: &'m mut Vec<Member<'a>>,
}

impl<'a> Splitter<'a, '_> {
    /// Reads an object after its opening brace. `path_bytes` is the length of its column's path.
    fn json_members(&mut self, depth: usize, path_bytes: usize) -> Option<()> {
        if self.after(is_json_space) != Some(b'}') {
            self.json_member(depth, path_bytes)?;
            while self.take(b',') {
                self.json_member(depth, path_bytes)?;
            }
        }
        self.push_space(depth, is_json_space);
        self.take(b'}').then_some(())
    }

    fn json_member(&mut self, depth: usize, path_bytes: usize) -> Option<()> {
        let start = self.position;
        self.skip(is_json_space);
        self.take(b'"').then_some(())?;
        // With escapes, keys that differ could have the same name.
        self.skip(|byte| byte != b'"' && byte != b'\\');
        self.take(b'"').then_some(())?;
        self.skip(is_json_space);
        self.take(b':').then_some(())?;
        self.skip(is_json_space);

        let first = self.peek()?;
        self.position += usize::from(matches!(first, b'"' | b'[' | b'{'));
        let key = &self.line[start..self.position];
        let text = match first {
            b'{' => {
                let path_bytes =
                    Some(path_bytes + 1 + key.len()).filter(|len| *len <= GROUP_PATH_BYTES_MAX)?;
                self.members.push(Member { depth, key, value: MemberValue::Group });
                return self.json_members(depth + 1, path_bytes);
            }
            b'"' => self.rest_of_string()?,
            b'[' => self.rest_of_array()?,
            _ => match self.skip(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte)) {
                "null" => {
                    let key = &self.line[start..self.position];
                    self.members.push(Member { depth, key, value: MemberValue::None });
                    return Some(());
                }
                word if matches!(word.as_bytes(), [b'-' | b'0'..=b'9', ..] | b"true" | b"false") => word,
                _ => return None,
            },
        };
        self.members.push(Member { depth, key, value: MemberValue::Text(text) });
        Some(())
    }

    /// Reads up to the matching square bracket. The braces in between must match too, because a parser that skips the
    /// enclosing object counts only those.
    fn rest_of_array(&mut self) -> Option<&'a str> {
        let start = self.position;
        let mut brackets = 1_usize;
        let mut braces = 0_usize;
        while brackets > 0 {
            let byte = self.peek()?;
            self.position += 1;
            match byte {
                b'"' => _ = self.rest_of_string()?,
                b'[' => brackets += 1,
                b']' => brackets -= 1,
                b'{' => braces += 1,
                b'}' => braces = braces.checked_sub(1)?,
                _ => {}
            }
        }
        (braces == 0).then(|| &self.line[start..self.position - 1])
    }

    fn logfmt_pairs(&mut self) -> Option<()> {
        let mut start = 0;
        loop {
            let name = self.skip(|byte| byte.is_ascii_alphanumeric() || b"_.-@/".contains(&byte));
            (!name.is_empty() && self.take(b'=')).then_some(())?;
            let is_quoted = self.take(b'"');
            let key = &self.line[start..self.position];
            let text = if is_quoted {
                self.rest_of_string()?
            } else {
                self.skip(|byte| byte.is_ascii_graphic() && byte != b'"')
            };
            self.members.push(Member { depth: 1, key, value: MemberValue::Text(text) });

            if self.after(is_logfmt_space).is_none() {
                return Some(());
            }
            start = self.position;
            (!self.skip(is_logfmt_space).is_empty()).then_some(())?;
        }
    }

    /// Reads up to the next quote that is not escaped, and returns the text before it.
    #[inline]
    fn rest_of_string(&mut self) -> Option<&'a str> {
        let bytes = self.line.as_bytes();
        let start = self.position;
        loop {
            let found = self.position + memchr::memchr2(b'"', b'\\', bytes.get(self.position..)?)?;
            if bytes[found] == b'"' {
                self.position = found + 1;
                return Some(&self.line[start..found]);
            }
            self.position = found + 2;
        }
    }

    fn push_space(&mut self, depth: usize, is_space: impl Fn(u8) -> bool) {
        let key = self.skip(is_space);
        self.members.extend((!key.is_empty()).then_some(Member { depth, key, value: MemberValue::None }));
    }

    #[inline]
    fn peek(&self) -> Option<u8> {
        self.line.as_bytes().get(self.position).copied()
    }

    /// Returns the next byte that is not skipped, without advancing.
    #[inline]
    fn after(&self, is_skipped: impl Fn(u8) -> bool) -> Option<u8> {
        self.line.as_bytes()[self.position..].iter().copied().find(|byte| !is_skipped(*byte))
    }

    #[inline]
    fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.position += usize::from(is_next);
        is_next
    }

    /// Advances over a run of bytes, and returns it. `is_in_run` must treat all bytes outside ASCII alike.
    #[inline]
    fn skip(&mut self, is_in_run: impl Fn(u8) -> bool) -> &'a str {
        let rest = &self.line[self.position..];
        let len = rest.bytes().position(|byte| !is_in_run(byte)).unwrap_or(rest.len());
        self.position += len;
        &rest[..len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each member as its depth, its key, and its value in angle brackets.
    fn members_of(line: &str) -> Option<String> {
        let mut members = Vec::new();
        split(line, &mut members)?;
        let describe = |Member { depth, key, value }: Member<'_>| match value {
            MemberValue::Text(text) => format!("{depth}{key}<{text}>"),
            MemberValue::Group | MemberValue::None => format!("{depth}{key}"),
        };
        Some(Vec::from_iter(members.into_iter().map(describe)).join("|"))
    }

    #[test]
    fn well_formed_lines_are_split() {
        assert_eq!(
            members_of("{\"a\": \"x\\\"y\", \"b\":{\"c\":[1.5,\"]\"],\"d\":null },\"e\":-1}\n").unwrap(),
            "0{|1\"a\": \"<x\\\"y>|1 \"b\":{|2\"c\":[<1.5,\"]\">|2\"d\":null|2 |1\"e\":<-1>|0\n"
        );
        assert_eq!(
            members_of("ts=1 msg=\"a b\"  none= path=/a=b\n").unwrap(),
            "0|1ts=<1>|1 msg=\"<a b>|1  none=<>|1 path=</a=b>|0\n"
        );
    }

    #[test]
    fn other_lines_are_rejected() {
        let deep = format!("{}1{}", r#"{"key":"#.repeat(20), "}".repeat(20));
        for line in [
            "",
            " a=1",
            "INFO a=1",
            "a=1 word",
            r#"a="x"y=1"#,
            r#"a=x"y""#,
            r#"{"a":1"#,
            r#"{"a":1,}"#,
            r#"{"a":1 ,"b":2}"#,
            r#"{"a":NaN}"#,
            r#"{"a"::"x"}"#,
            r#"{"a":[}]}"#,
            r#"{"\u0061":1}"#,
            r#"{"a":"x"} and more"#,
            &deep,
        ] {
            assert_eq!(members_of(line), None, "{line}");
        }
    }
}
