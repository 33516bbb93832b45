//! Converts values to text like the OpenTelemetry Collector's `pcommon.Value.AsString`, with Go's number formatting.
//!
//! The text of log bodies is indexed, so these rules are part of the segment format.

use std::borrow::Cow;
use std::cmp::Ordering;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::AnyValue;

/// The initial size in bytes of the buffer for an array or a map.
const JSON_CAPACITY: usize = 64;

/// A value as text: strings as they are, arrays and maps as JSON with sorted keys, bytes as base64.
pub fn value_text(value: &AnyValue) -> Cow<'_, str> {
    match value {
        AnyValue::Empty => Cow::Borrowed(""),
        AnyValue::String(text) => Cow::Borrowed(text),
        AnyValue::Bool(value) => Cow::Borrowed(if *value { "true" } else { "false" }),
        AnyValue::Int(value) => Cow::Owned(value.to_string()),
        AnyValue::Double(value) => Cow::Owned(double_text(*value)),
        AnyValue::Bytes(bytes) => Cow::Owned(BASE64.encode(bytes)),
        AnyValue::Array(_) | AnyValue::KeyValues(_) => {
            let mut json = Vec::with_capacity(JSON_CAPACITY);
            write_json(value, &mut json);
            Cow::Owned(String::from_utf8(json).expect("JSON is UTF-8"))
        }
    }
}

/// Formats a double like Go's JSON encoder: in scientific notation if its magnitude is below 1e-6 or at least 1e21.
fn double_text(value: f64) -> String {
    match value.abs() {
        f64::INFINITY => if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned(),
        size if size >= 1e21 => format!("{value:e}").replace('e', "e+"),
        size if size > 0.0 && size < 1e-6 => format!("{value:e}"),
        _ => value.to_string(),
    }
}

fn write_json(value: &AnyValue, json: &mut Vec<u8>) {
    match value {
        AnyValue::Empty => json.extend_from_slice(b"null"),
        AnyValue::Int(number) => json.extend_from_slice(itoa::Buffer::new().format(*number).as_bytes()),
        AnyValue::Bool(_) => json.extend_from_slice(value_text(value).as_bytes()),
        AnyValue::Double(double) if double.is_finite() => {
            json.extend_from_slice(value_text(value).as_bytes())
        }
        // JSON has no infinities or NaN; a string preserves the value.
        AnyValue::Double(_) | AnyValue::Bytes(_) => write_string(&value_text(value), json),
        AnyValue::String(text) => write_string(text, json),
        AnyValue::Array(values) => {
            json.push(b'[');
            for (index, value) in values.iter().enumerate() {
                json.extend((index > 0).then_some(b','));
                write_json(value, json);
            }
            json.push(b']');
        }
        AnyValue::KeyValues(attributes) => {
            // The last of equal keys wins.
            let mut sorted = Vec::from_iter(attributes.0.iter().rev());
            sorted.sort_by(|(key, _), (other, _)| compare_keys(key, other));
            sorted.dedup_by(|(key, _), (other, _)| compare_keys(key, other).is_eq());
            json.push(b'{');
            for (index, (key, value)) in sorted.into_iter().enumerate() {
                json.extend((index > 0).then_some(b','));
                write_string(key, json);
                json.push(b':');
                write_json(value, json);
            }
            json.push(b'}');
        }
    }
}

/// Same as `a.cmp(b)`. Keys mostly differ in their first bytes, so a call to `memcmp` would take longer.
#[inline]
fn compare_keys(a: &str, b: &str) -> Ordering {
    match a.bytes().zip(b.bytes()).find(|(a, b)| a != b) {
        Some((a, b)) => a.cmp(&b),
        None => a.len().cmp(&b.len()),
    }
}

#[inline]
fn write_string(text: &str, json: &mut Vec<u8>) {
    let needs_escape = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
    if text.bytes().fold(false, |any, byte| any | needs_escape(byte)) {
        return serde_json::to_writer(json, text).expect("writing to a Vec cannot fail");
    }
    json.reserve(text.len() + 2);
    json.push(b'"');
    json.extend_from_slice(text.as_bytes());
    json.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::super::Attributes;
    use super::*;

    proptest::proptest! {
        #[test]
        fn maps_are_written_like_those_of_serde_json(
            pairs in proptest::collection::vec(("[ab\"é]{0,3}", "[a\\\\\"\\x00-\\x21\\x7fé]{0,3}"), 0..9),
        ) {
            let map = Attributes(pairs.iter().map(|(key, value)| (key.as_str().into(), value.as_str().into())).collect());
            let expected = serde_json::to_string(&std::collections::BTreeMap::from_iter(pairs)).unwrap();
            proptest::prop_assert_eq!(value_text(&AnyValue::KeyValues(map)).into_owned(), expected);
        }
    }

    #[test]
    fn values_become_text_as_in_the_collector() {
        let doubles = AnyValue::Array(
            [f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 1.0, 2.5e22, 1e-9].map(AnyValue::Double).to_vec(),
        );
        let map = AnyValue::KeyValues(Attributes(vec![
            (
                "b".into(),
                AnyValue::Array(vec![AnyValue::Empty, true.into(), AnyValue::Bytes(b"hi"[..].into())]),
            ),
            ("a\"".into(), AnyValue::from("x\n")),
            ("d".into(), "replaced".into()),
            ("c".into(), AnyValue::KeyValues(Attributes::default())),
            ("d".into(), AnyValue::Array(Vec::new())),
        ]));
        let cases = [
            (AnyValue::Empty, ""),
            (AnyValue::Bytes(b"hello"[..].into()), "aGVsbG8="),
            (AnyValue::Array(vec![1.into(), "a".into(), true.into()]), r#"[1,"a",true]"#),
            (AnyValue::Double(1e-9), "1e-9"),
            (AnyValue::Double(f64::NEG_INFINITY), "-Inf"),
            (AnyValue::Double(0.5), "0.5"),
            (doubles, r#"["NaN","+Inf","-Inf",1,2.5e+22,1e-9]"#),
            (map, r#"{"a\"":"x\n","b":[null,true,"aGk="],"c":{},"d":[]}"#),
        ];
        for (value, text) in cases {
            assert_eq!(value_text(&value), text);
            if let AnyValue::Array(_) | AnyValue::KeyValues(_) = value {
                serde_json::from_str::<serde_json::Value>(text).expect("it is JSON");
            }
        }
    }
}
