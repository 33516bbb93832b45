//! Parses numbers in Go's syntax (Go specification, "Integer literals" and "Floating-point literals").

use super::value::Value;

/// Parses a signed literal. Returns `None` if it is malformed or out of range.
pub(super) fn literal(text: &str) -> Option<Value> {
    let (sign, unsigned) = split_sign(text);
    let digits = without_underscores(unsigned)?;
    let (radix, digits) = match digits.as_bytes() {
        [b'0', b'x', ..] => (16, &digits[2..]),
        [b'0', b'o', ..] => (8, &digits[2..]),
        [b'0', b'b', ..] => (2, &digits[2..]),
        [b'0', ..] => (8, &digits[..]),
        _ => (10, &digits[..]),
    };
    if digits.contains(['.', if radix == 16 { 'p' } else { 'e' }]) {
        return float(text).map(Value::Float);
    }
    let magnitude = u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?;
    i64::try_from(i128::from(magnitude) * i128::from(sign)).ok().map(Value::Int)
}

/// Parses a float like Go's `strconv.ParseFloat`. Returns `None` if it is malformed or overflows.
pub(super) fn float(text: &str) -> Option<f64> {
    let (sign, unsigned) = split_sign(text);
    let digits = without_underscores(unsigned).filter(|digits| !digits.starts_with(['+', '-']))?;
    let magnitude = match digits.strip_prefix("0x") {
        Some(digits) => hexadecimal_float(digits)?,
        None => digits.parse().ok()?,
    };
    (magnitude.is_finite() || digits.starts_with('i') || text.starts_with(['n', 'N']))
        .then_some(magnitude * f64::from(sign))
}

fn split_sign(text: &str) -> (i8, &str) {
    (if text.starts_with('-') { -1 } else { 1 }, text.strip_prefix(['+', '-']).unwrap_or(text))
}

/// Returns `text` in lower case and without underscores, or `None` if one of them does not separate digits.
fn without_underscores(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let radix = if text.starts_with("0x") { 16 } else { 10 };
    let is_digit = |c: char| c.is_digit(radix);
    let are_separators = text.match_indices('_').all(|(at, _)| {
        (text[..at].ends_with(is_digit) || matches!(&text[..at], "0x" | "0o" | "0b"))
            && text[at + 1..].starts_with(is_digit)
    });
    are_separators.then(|| text.replace('_', ""))
}

/// Parses the part of a number such as `0x1.8p-3` after its prefix.
fn hexadecimal_float(text: &str) -> Option<f64> {
    let (mantissa, exponent) = text.split_once('p')?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mantissa = u128::from_str_radix(&format!("{whole}{fraction}"), 16).ok()?;
    let exponent = f64::from(exponent.parse::<i32>().ok()?) - 4.0 * fraction.len() as f64;
    // A single power could overflow or underflow although the product does not.
    let half = (exponent / 2.0).trunc();
    Some(mantissa as f64 * half.exp2() * (exponent - half).exp2())
}
