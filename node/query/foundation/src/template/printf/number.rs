//! Formats integers and floats.

use super::Flags;
use super::text::quoted;
use crate::template::unicode::is_printable;

/// Appends a formatted integer. Returns false if the verb does not apply to integers.
pub(super) fn write_integer(out: &mut String, verb: char, flags: &Flags, value: i64) -> bool {
    let size = value.unsigned_abs();
    let mut buffer = itoa::Buffer::new();
    let (prefix, digits) = match verb {
        'v' | 'd' => ("", buffer.format(size)),
        'b' => ("0b", &*format!("{size:b}")),
        'o' | 'O' => ("0", &*format!("{size:o}")),
        'x' => ("0x", &*format!("{size:x}")),
        'X' => ("0X", &*format!("{size:X}")),
        _ => return write_character(out, verb, flags, value),
    };
    if flags.precision == Some(0) && value == 0 {
        flags.pad_with_spaces(out, "");
        return true;
    }
    let sign = sign(value < 0, flags);
    let fills_width = flags.zero && !flags.left;
    let digits_min =
        flags.precision.unwrap_or(if fills_width { flags.width.saturating_sub(sign.len()) } else { 0 });
    let zeros = "0".repeat(digits_min.saturating_sub(digits.len()));
    let has_prefix = flags.sharp && !(prefix == "0" && (value == 0 || !zeros.is_empty()));
    let parts =
        [sign, if verb == 'O' { "0o" } else { "" }, if has_prefix { prefix } else { "" }, &zeros, digits];
    if flags.width == 0 {
        out.extend(parts);
    } else {
        flags.pad_with_spaces(out, &parts.concat());
    }
    true
}

fn write_character(out: &mut String, verb: char, flags: &Flags, code: i64) -> bool {
    let valid = u32::try_from(code).ok().and_then(char::from_u32);
    let text = valid.unwrap_or(char::REPLACEMENT_CHARACTER).to_string();
    match verb {
        'c' => flags.pad(out, &text),
        'q' => flags.pad(out, &quoted(&text, '\'', flags.plus)),
        'U' => {
            let digits_min = flags.precision.unwrap_or(0).max(4);
            let shown =
                if flags.sharp && valid.is_some_and(is_printable) { &format!(" '{text}'") } else { "" };
            flags.pad_with_spaces(out, &format!("U+{code:0digits_min$X}{shown}"));
        }
        _ => return false,
    }
    true
}

fn sign(is_negative: bool, flags: &Flags) -> &'static str {
    match (is_negative, flags.plus, flags.space) {
        (true, _, _) => "-",
        (_, true, _) => "+",
        (_, _, true) => " ",
        _ => "",
    }
}

/// Formats a float like Go's `%.{digits}g`.
pub(in crate::template) fn significant(value: f64, digits: usize) -> String {
    let mut out = String::new();
    write_float(&mut out, 'g', &Flags { precision: Some(digits), ..Flags::default() }, value);
    out
}

/// Appends a formatted float. Returns false if the verb does not apply to floats.
pub(super) fn write_float(out: &mut String, verb: char, flags: &Flags, value: f64) -> bool {
    if !"vbeEfFgGxX".contains(verb) {
        return false;
    }
    let sign = sign(value.is_sign_negative() && !value.is_nan(), flags);
    if !value.is_finite() {
        let name = if value.is_nan() { "NaN" } else { "Inf" };
        let sign = if sign.is_empty() && value.is_infinite() { "+" } else { sign };
        flags.pad_with_spaces(out, &format!("{sign}{name}"));
        return true;
    }
    let size = value.abs();
    let mut text = match verb.to_ascii_lowercase() {
        'f' => format!("{size:.*}", flags.precision.unwrap_or(6)),
        'e' => {
            let (mantissa, exponent) = scientific(size, flags.precision.or(Some(6)));
            format!("{mantissa}e{exponent:+03}")
        }
        'b' => {
            let (mantissa, exponent) = binary_parts(size);
            format!("{mantissa}p{exponent:+}")
        }
        'x' => hexadecimal(size, flags.precision),
        _ => general(size, flags.precision),
    };
    if flags.sharp && verb != 'b' {
        let digits_min = if "vgGx".contains(verb) { flags.precision.unwrap_or(6) } else { 0 };
        text = with_point(&text, digits_min);
    }
    if verb.is_ascii_uppercase() {
        text.make_ascii_uppercase();
    }
    if flags.zero && !flags.left || flags.width == 0 {
        out.push_str(sign);
        Flags { width: flags.width.saturating_sub(sign.len()), ..*flags }.pad(out, &text);
    } else {
        flags.pad(out, &format!("{sign}{text}"));
    }
    true
}

/// Returns the decimal mantissa and exponent. Without `decimals`, the mantissa is the shortest that round-trips.
fn scientific(size: f64, decimals: Option<usize>) -> (String, i32) {
    let mut text = decimals.map_or_else(|| format!("{size:e}"), |decimals| format!("{size:.decimals$e}"));
    let at = text.find('e').expect("the format has an exponent");
    let exponent = text[at + 1..].parse().expect("the exponent is an integer");
    text.truncate(at);
    (text, exponent)
}

/// Formats like `%g`: without trailing zeros, and with an exponent only if that is below -4 or reaches the precision.
fn general(size: f64, precision: Option<usize>) -> String {
    if precision.is_none() && (size == 0.0 || (1e-4..1e6).contains(&size)) {
        return size.to_string();
    }
    let decimals = precision.map(|digits| digits.saturating_sub(1));
    let (mantissa, exponent) = scientific(size, decimals);
    match decimals {
        Some(decimals) if (-4..=decimals as i32).contains(&exponent) => {
            without_trailing_zeros(&format!("{size:.*}", (decimals as i32 - exponent) as usize)).to_owned()
        }
        _ => format!("{}e{exponent:+03}", without_trailing_zeros(&mantissa)),
    }
}

fn without_trailing_zeros(number: &str) -> &str {
    if number.contains('.') { number.trim_end_matches('0').trim_end_matches('.') } else { number }
}

/// Returns the integer mantissa and the binary exponent of a float that is not negative.
fn binary_parts(size: f64) -> (u64, i32) {
    let fraction = size.to_bits() & ((1 << 52) - 1);
    match (size.to_bits() >> 52) as i32 {
        0 => (fraction, -1074),
        biased => (fraction | 1 << 52, biased - 1075),
    }
}

/// Formats like `%x`, such as `0x1.8p+01`.
fn hexadecimal(size: f64, precision: Option<usize>) -> String {
    // Move the leading one to bit 52, also in a subnormal number.
    let (mut mantissa, mut exponent) = binary_parts(size);
    let shift = mantissa.leading_zeros() - 11;
    mantissa <<= shift;
    exponent = if mantissa == 0 { 0 } else { exponent + 52 - shift as i32 };

    // Round half to even, which can carry into a second leading bit.
    if let Some(digits @ ..13) = precision {
        let unit = 1 << (52 - 4 * digits);
        mantissa = (mantissa as f64 / unit as f64).round_ties_even() as u64 * unit;
        if mantissa >> 53 == 1 {
            mantissa >>= 1;
            exponent += 1;
        }
    }
    let fraction = format!("{:013x}", mantissa & ((1 << 52) - 1));
    let fraction = fraction.trim_end_matches('0');
    let digits = precision.unwrap_or(fraction.len());
    format!("0x{}{}{fraction:0<digits$}p{exponent:+03}", mantissa >> 52, if digits > 0 { "." } else { "" })
}

/// Applies the flag `#`: adds a decimal point, and trailing zeros up to `digits_min` significant digits.
fn with_point(number: &str, digits_min: usize) -> String {
    let marker = if number.starts_with("0x") { 'p' } else { 'e' };
    let (mantissa, exponent) = number.split_at(number.find(marker).unwrap_or(number.len()));
    let digits = mantissa.trim_start_matches(['0', '.']).bytes().filter(|byte| *byte != b'.').count();
    let zeros = "0".repeat(digits_min.saturating_sub(digits + usize::from(mantissa == "0")));
    format!("{mantissa}{}{zeros}{exponent}", if mantissa.contains('.') { "" } else { "." })
}
