//! `printf` with Go's verbs (package fmt).

use super::functions::TEXT_BYTES_MAX;
use super::value::{Value, float};

/// Maximum `printf` width and precision. Bounded because padding costs memory for every line.
const WIDTH_MAX: usize = 1024;

/// The flags, width and precision between `%` and the verb.
#[derive(Default)]
struct Flags {
    left: bool,
    plus: bool,
    space: bool,
    zero: bool,
    sharp: bool,
    width: usize,
    precision: Option<usize>,
}

/// Formats `arguments` according to `format`. As in Go, mismatches are reported inline, e.g. `%!s(MISSING)`.
/// Stops once the output exceeds [`TEXT_BYTES_MAX`], because indexes such as `%[1]s` can repeat a large argument.
pub(super) fn printf(format: &str, values: &[Value]) -> String {
    let mut out = String::new();
    let mut arguments = values.iter();
    let mut has_index = false;
    let mut rest = format;
    while let Some((before, after)) = rest.split_once('%')
        && out.len() <= TEXT_BYTES_MAX
    {
        out.push_str(before);
        let (flags, mut after) = flags(after, &mut arguments);
        let mut problem = "MISSING";
        if let Some((index, tail)) =
            after.strip_prefix('[').map(|text| text.split_once(']').unwrap_or_default())
        {
            let selected = index.parse::<usize>().ok().and_then(|index| values.get(index.checked_sub(1)?..));
            (arguments, has_index, problem, after) =
                (selected.unwrap_or_default().iter(), true, "BADINDEX", tail);
        }
        let Some(verb) = after.chars().next() else {
            out.push_str("%!(NOVERB)");
            return out;
        };
        rest = &after[verb.len_utf8()..];
        if verb == '%' {
            out.push('%');
            continue;
        }
        match arguments.next() {
            Some(value) => out.push_str(&pad(verbatim(verb, &flags, value), &flags)),
            None => out.push_str(&format!("%!{verb}({problem})")),
        }
    }
    out.push_str(rest);
    let extra: Vec<String> = arguments.map(|value| format!("{}={}", value.kind(), value.show())).collect();
    if !extra.is_empty() && !has_index {
        out.push_str(&format!("%!(EXTRA {})", extra.join(", ")));
    }
    out
}

/// Parses the flags at the start of `text`. A width or precision of `*` consumes an argument.
fn flags<'a>(text: &'a str, arguments: &mut std::slice::Iter<'_, Value>) -> (Flags, &'a str) {
    let mut flags = Flags::default();
    let mut rest = text;
    while let Some(flag) = rest.chars().next() {
        match flag {
            '-' => flags.left = true,
            '+' => flags.plus = true,
            ' ' => flags.space = true,
            '0' => flags.zero = true,
            '#' => flags.sharp = true,
            _ => break,
        }
        rest = &rest[1..];
    }
    let mut number = |rest: &mut &str| {
        if let Some(after) = rest.strip_prefix('*') {
            *rest = after;
            let number = arguments.next().map_or(0, Value::int);
            flags.left |= number < 0;
            return WIDTH_MAX.min(number.unsigned_abs() as usize);
        }
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        let number = rest[..digits].parse().unwrap_or(0);
        *rest = &rest[digits..];
        WIDTH_MAX.min(number)
    };
    flags.width = number(&mut rest);
    if let Some(after) = rest.strip_prefix('.') {
        rest = after;
        flags.precision = Some(number(&mut rest));
    }
    (flags, rest)
}

/// Formats a value according to a `printf` verb, without padding.
fn verbatim(verb: char, flags: &Flags, value: &Value) -> String {
    let sign = |text: String| match (text.starts_with(['-', '+']), flags.plus, flags.space) {
        (false, true, _) => format!("+{text}"),
        (false, false, true) => format!(" {text}"),
        _ => text,
    };
    let cut = |text: &str| match flags.precision {
        Some(precision) => text.chars().take(precision).collect(),
        None => text.to_owned(),
    };
    match (verb, value) {
        ('v', Value::Int(_) | Value::Float(_)) if !flags.plus => sign(value.show()),
        ('T', _) => value.kind().to_owned(),
        ('v', _) => value.show(),
        ('s', Value::Text(text)) => cut(text),
        ('s', Value::Time(_) | Value::List(_) | Value::Map(_)) => value.show(),
        ('q', Value::Text(text)) => format!("{:?}", cut(text)),
        ('x', Value::Text(text)) => text.bytes().map(|byte| format!("{byte:02x}")).collect(),
        ('X', Value::Text(text)) => text.bytes().map(|byte| format!("{byte:02X}")).collect(),
        ('t', Value::Bool(value)) => value.to_string(),
        ('d', Value::Int(value)) => sign(value.to_string()),
        ('b' | 'o' | 'x' | 'X', Value::Int(value)) => {
            let (digits, prefix) = match verb {
                'b' => (format!("{:b}", value.unsigned_abs()), "0b"),
                'o' => (format!("{:o}", value.unsigned_abs()), "0"),
                'x' => (format!("{:x}", value.unsigned_abs()), "0x"),
                _ => (format!("{:X}", value.unsigned_abs()), "0X"),
            };
            let prefix = if flags.sharp { prefix } else { "" };
            sign(format!("{}{prefix}{digits}", if *value < 0 { "-" } else { "" }))
        }
        ('c', Value::Int(value)) => u32::try_from(*value)
            .ok()
            .and_then(char::from_u32)
            .unwrap_or(char::REPLACEMENT_CHARACTER)
            .to_string(),
        ('f' | 'F', Value::Float(value)) if value.is_finite() => {
            sign(format!("{value:.*}", flags.precision.unwrap_or(6)))
        }
        ('e', Value::Float(value)) if value.is_finite() => {
            let text = format!("{value:.*e}", flags.precision.unwrap_or(6));
            let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
            let exponent: i32 = exponent.parse().unwrap_or(0);
            sign(format!("{digits}e{}{:02}", if exponent < 0 { '-' } else { '+' }, exponent.abs()))
        }
        ('g', Value::Float(value)) if value.is_finite() => {
            sign(flags.precision.map_or_else(|| float(*value), |digits| significant(*value, digits)))
        }
        ('g' | 'f' | 'F' | 'e', Value::Float(value)) => sign(float(*value)),
        _ => format!("%!{verb}({}={})", value.kind(), value.show()),
    }
}

/// Formats a float like Go's `%.{digits}g`.
pub(super) fn significant(value: f64, digits: usize) -> String {
    let rounded: f64 = format!("{value:.*e}", digits.max(1) - 1).parse().unwrap_or(value);
    let scientific = format!("{rounded:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return float(value) };
    match exponent.parse().unwrap_or(0) {
        exponent if (-4..digits.max(1) as i32).contains(&exponent) => rounded.to_string(),
        exponent => format!("{mantissa}e{exponent:+03}"),
    }
}

fn pad(text: String, flags: &Flags) -> String {
    let missing = flags.width.saturating_sub(text.chars().count());
    if missing == 0 {
        return text;
    }
    if flags.left {
        return text + &" ".repeat(missing);
    }
    if !flags.zero {
        return " ".repeat(missing) + &text;
    }
    let digits = text.find(|c| !matches!(c, '+' | '-' | ' ')).unwrap_or(0);
    format!("{}{}{}", &text[..digits], "0".repeat(missing), &text[digits..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verbs_match_go() {
        let text = Value::from("warn");
        let int = Value::Int(-42);
        let float = Value::Float(2.71729);
        for (format, value, expected) in [
            ("%s|", &text, "warn|"),
            ("%-6s|", &text, "warn  |"),
            ("%6s|", &text, "  warn|"),
            ("%.2s|", &text, "wa|"),
            ("%q", &text, "\"warn\""),
            ("%d", &text, "%!d(string=warn)"),
            ("%06d", &int, "-00042"),
            ("%x", &int, "-2a"),
            ("%.2f%%", &float, "2.72%"),
            ("%.3g", &float, "2.72"),
            ("%8.1f", &float, "     2.7"),
            ("%+v", &float, "2.71729"),
            ("%s %s", &text, "warn %!s(MISSING)"),
            ("none", &text, "none%!(EXTRA string=warn)"),
            ("%", &text, "%!(NOVERB)"),
        ] {
            assert_eq!(printf(format, std::slice::from_ref(value)), expected, "{format}");
        }
        assert_eq!(printf("%v", &[Value::Float(1e6)]), "1e+06");
        assert_eq!(printf("%v", &[Value::Float(0.25)]), "0.25");
        assert_eq!(printf("%9999999s", &[Value::Nil]).len(), 1024);
    }
}
