//! The `logfmt` stage: `key=value` pairs of a line become labels.

use std::borrow::Cow;

use oteld_env::cancellation_point;

use super::LabelSink;
use super::json_scanner::unescape;

/// Extracts `fields`, given as (label, key), or all keys if `fields` is empty. If a listed key repeats, its
/// last value wins. Malformed pairs are skipped, or end the line with an error if `strict`. Keys without a value are
/// omitted unless `keep_empty`.
pub(in super::super) fn extract(
    line: &str,
    strict: bool,
    keep_empty: bool,
    fields: &[(String, String)],
    labels: &mut impl LabelSink,
) {
    let mut found = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() {
        match pair(&mut rest) {
            Ok((key, value)) if !fields.is_empty() || labels.wants(key) => found.push((key, value)),
            Err(reason) if strict => {
                labels.fail("LogfmtParserErr", || reason.to_owned());
                break;
            }
            _ => {}
        }
        rest = rest.trim_start();
    }
    if fields.is_empty() {
        for (key, value) in found {
            if !value.is_empty() || keep_empty {
                labels.extract(key, &value);
            }
        }
        return;
    }
    for (label, wanted) in fields {
        cancellation_point();
        let value = found.iter().rfind(|(key, _)| key == wanted).map_or("", |(_, value)| value);
        labels.extract(label, value);
    }
}

/// Returns the pairs of a line, up to the first malformed one. A word without `=` has no value.
pub(in super::super) fn pairs(mut rest: &str) -> impl Iterator<Item = (&str, Option<Cow<'_, str>>)> {
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        let len = rest.len();
        let (key, value) = pair(&mut rest).ok()?;
        Some((key, (len - rest.len() > key.len()).then_some(value)))
    })
}

/// Consumes one `key=value` pair from `rest`. Consumes at least one character, even on error.
fn pair<'a>(rest: &mut &'a str) -> Result<(&'a str, Cow<'a, str>), &'static str> {
    let (key, after) = rest.split_at(token_len(rest, b'='));
    let value = match after.as_bytes().first() {
        Some(b'"') => return Err(skip_word(rest, "logfmt key contains a quote")),
        _ if key.is_empty() => return Err(skip_word(rest, "logfmt value has no key")),
        Some(b'=') => &after[1..],
        _ => {
            *rest = after;
            return Ok((key, Cow::Borrowed("")));
        }
    };
    if let Some(quoted) = value.strip_prefix('"') {
        return match unquote(quoted) {
            Some((text, after)) => {
                *rest = after;
                Ok((key, text))
            }
            None => {
                *rest = "";
                Err("unterminated quoted value")
            }
        };
    }
    let end = token_len(value, b' ');
    *rest = &value[end..];
    if rest.starts_with('"') {
        return Err(skip_word(rest, "unquoted logfmt value contains a quote"));
    }
    Ok((key, Cow::Borrowed(&value[..end])))
}

/// Consumes the rest of a malformed pair, and returns `reason`.
fn skip_word(rest: &mut &str, reason: &'static str) -> &'static str {
    *rest = rest.trim_start_matches(|c: char| !c.is_whitespace());
    reason
}

/// Returns the length of `text` up to the first whitespace, quote or `delimiter`.
#[inline]
fn token_len(text: &str, delimiter: u8) -> usize {
    let ascii = text.bytes().take_while(|byte| matches!(byte, b'#'..=b'~') && *byte != delimiter).count();
    match text.as_bytes().get(ascii) {
        Some(byte) if *byte != delimiter && *byte != b' ' => {
            let end =
                text[ascii..].find(|c: char| c == char::from(delimiter) || c == '"' || c.is_whitespace());
            end.map_or(text.len(), |end| ascii + end)
        }
        _ => ascii,
    }
}

/// Unescapes a quoted value up to its closing quote. Returns the value and the remaining input.
fn unquote(quoted: &str) -> Option<(Cow<'_, str>, &str)> {
    let plain = memchr::memchr2(b'"', b'\\', quoted.as_bytes())?;
    if let Some(after) = quoted[plain..].strip_prefix('"') {
        return Some((Cow::Borrowed(&quoted[..plain]), after));
    }
    let mut end = plain;
    while quoted.as_bytes()[end] == b'\\' {
        end += 2 + memchr::memchr2(b'"', b'\\', quoted.as_bytes().get(end + 2..)?)?;
    }
    Some((unescape(&quoted[..end]).into(), &quoted[end + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_values_are_unescaped() {
        for (line, value) in [
            (r#"k="a\"b\n" x=1"#, "a\"b\n"),
            (r#"k="\\" x=1"#, "\\"),
            (r#"k="C:\\temp\\new" x=1"#, r"C:\temp\new"),
            (r#"k="\t\u00e9\ud83d\ude00." x=1"#, "\té😀."),
            (r#"k="\ud83d!" x=1"#, "\u{fffd}!"),
            (r#"k="é \/ \u12" x=1"#, r"é / \u12"),
            (r#"k="" k="later" x=1"#, "later"),
        ] {
            let found = Vec::from_iter(pairs(line));
            assert!(found.ends_with(&[("k", Some(value.into())), ("x", Some("1".into()))]), "{found:?}");
        }
    }
}
