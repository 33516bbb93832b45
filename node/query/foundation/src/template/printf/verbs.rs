//! Applies a verb to a value, or to each element of a collection or struct.

use oteld_env::cancellation_point;

use super::{Flags, number, text};
use crate::template::execute::VALUE_BYTES_MAX;
use crate::template::methods::go_string;
use crate::template::value::{IntType, Struct, Value};

/// Appends a value as `%v` does.
pub(in crate::template) fn write_plain(out: &mut String, value: &Value) {
    write(out, 'v', &Flags::default(), value);
}

/// Appends a formatted value. Stops once `out` exceeds [`VALUE_BYTES_MAX`], for which the executor fails the template.
pub(super) fn write(out: &mut String, verb: char, flags: &Flags, value: &Value) {
    if out.len() > VALUE_BYTES_MAX {
        return;
    }
    if matches!(verb, 'v' | 's' | 'q' | 'x' | 'X')
        && !flags.go_syntax
        && let Some(text) = value.string_method()
    {
        text::write_string(out, verb, flags, &text);
        return;
    }
    let is_valid = match (verb, value) {
        ('v' | 'T', Value::Nil) => padded(out, flags, "<nil>"),
        ('T', _) => text::write_string(out, 's', flags, value.kind()),
        ('v' | 't', Value::Bool(value)) => padded(out, flags, if *value { "true" } else { "false" }),
        ('v', Value::Typed(IntType::Byte, value)) if flags.go_syntax => {
            number::write_integer(out, 'x', &Flags { sharp: true, ..*flags }, *value)
        }
        ('v', Value::Time(unix_nano)) => padded(out, flags, &go_string(*unix_nano)),
        (_, Value::Int(value) | Value::Typed(_, value)) => number::write_integer(out, verb, flags, *value),
        (_, Value::Float(value)) => number::write_float(out, verb, flags, *value),
        (_, Value::Text(text)) => text::write_string(out, verb, flags, text),
        (_, Value::List(..) | Value::Map(..) | Value::Struct(_) | Value::Pointer(_)) => {
            write_composite(out, verb, flags, value);
            true
        }
        (_, Value::Nil | Value::Bool(_) | Value::Time(_)) => false,
    };
    if !is_valid {
        out.extend(['%', '!', verb, '(']);
        match value {
            Value::Typed(_, integer) => {
                out.extend([value.kind(), "="]);
                number::write_integer(out, 'v', flags, *integer);
            }
            _ => write_with_type(out, flags, value),
        }
        out.push(')');
    }
}

/// Appends `type=value`, as in Go's diagnostics.
pub(super) fn write_with_type(out: &mut String, flags: &Flags, value: &Value) {
    out.push_str(value.kind());
    if !matches!(value, Value::Nil) {
        out.push('=');
        write(out, 'v', flags, value);
    }
}

fn padded(out: &mut String, flags: &Flags, text: &str) -> bool {
    flags.pad(out, text);
    true
}

fn write_composite(out: &mut String, verb: char, flags: &Flags, value: &Value) {
    let (type_name, open, close) = match value {
        Value::List(..) => (value.kind(), "[", "]"),
        Value::Map(..) => (value.kind(), "map[", "]"),
        _ => (value.kind().trim_start_matches('*'), "{", "}"),
    };
    if matches!(value, Value::Pointer(_)) {
        out.push('&');
    }
    out.extend(if flags.go_syntax { [type_name, "{"] } else { [open, ""] });
    match value {
        Value::List(_, values) => {
            write_elements(out, verb, flags, values.iter().map(|value| ((), value)), |_, ()| {})
        }
        Value::Map(_, entries) => write_elements(out, verb, flags, entries.iter(), |out, key| {
            write(out, verb, flags, &key.as_str().into());
            out.push(':');
        }),
        Value::Struct(inner) | Value::Pointer(inner) => write_fields(out, verb, flags, inner),
        _ => {}
    }
    out.push_str(if flags.go_syntax { "}" } else { close });
}

fn write_fields(out: &mut String, verb: char, flags: &Flags, inner: &Struct) {
    write_elements(out, verb, flags, inner.fields.iter().map(|(name, value)| (*name, value)), |out, name| {
        if flags.field_names || flags.go_syntax {
            out.extend([name, ":"]);
        }
    });
}

fn write_elements<'a, Key>(
    out: &mut String,
    verb: char,
    flags: &Flags,
    elements: impl Iterator<Item = (Key, &'a Value)>,
    write_key: impl Fn(&mut String, Key),
) {
    for (index, (key, value)) in elements.enumerate() {
        cancellation_point();
        if out.len() > VALUE_BYTES_MAX {
            return;
        }
        if index > 0 {
            out.push_str(if flags.go_syntax { ", " } else { " " });
        }
        write_key(out, key);
        match value {
            Value::Nil => out.push_str(if flags.go_syntax { "interface {}(nil)" } else { "<nil>" }),
            _ => write(out, verb, flags, value),
        }
    }
}
