//! Converts between the text of a field and a number, if the number gives back the same text.

use crate::column::Scalar;

/// A decimal has at most this many digits before and after its point, so that a double represents it uniquely and
/// [`Scalar::text`] writes it without an exponent.
const WHOLE_DIGITS_MAX: usize = 9;
const FRACTION_DIGITS: usize = 6;
const FRACTION_SCALE: u64 = 10_u64.pow(FRACTION_DIGITS as u32);

/// Converts the strings of a column to integers or to doubles; `None` unless all of them allow it.
pub(super) fn typed(texts: &[Scalar<'_>]) -> Option<Vec<Scalar<'static>>> {
    let all = |parse: fn(&str) -> Option<Scalar<'static>>| {
        texts.iter().map(|text| parse(&text.text())).collect::<Option<Vec<_>>>()
    };
    all(integer).or_else(|| all(decimal))
}

/// Returns whether `text` has a sign and digits as the shortest form of a number would.
fn starts_regularly(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    text != "-0" && matches!(digits.as_bytes(), [b'1'..=b'9', ..] | [b'0'] | [b'0', b'.', ..])
}

fn integer(text: &str) -> Option<Scalar<'static>> {
    text.parse().ok().filter(|_| starts_regularly(text)).map(Scalar::Int)
}

fn decimal(text: &str) -> Option<Scalar<'static>> {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) =
        digits.split_once('.').map_or((digits, None), |(whole, rest)| (whole, Some(rest)));
    let is_short = |digits: &str, max| {
        (1..=max).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit())
    };
    let is_regular = starts_regularly(text)
        && is_short(whole, WHOLE_DIGITS_MAX)
        && fraction.is_none_or(|digits| is_short(digits, FRACTION_DIGITS) && !digits.ends_with('0'));
    text.parse().ok().filter(|_| is_regular).map(Scalar::Double)
}

/// Returns an upper bound of the number of bytes that [`write()`] appends.
pub(super) fn len_max(value: Scalar<'_>) -> usize {
    let with_sign = |magnitude: u64| 2 + magnitude.checked_ilog10().unwrap_or(0) as usize;
    match value {
        Scalar::Text(text) => text.len(),
        Scalar::Int(number) => with_sign(number.unsigned_abs()),
        Scalar::Double(number) => with_sign(number.abs() as u64) + 1 + FRACTION_DIGITS,
        Scalar::Bool(_) | Scalar::Other(_) => 0,
    }
}

/// Appends a string, or the text of a result of [`typed`]. This is several times faster than [`Scalar::text`].
#[inline]
pub(super) fn write(value: Scalar<'_>, out: &mut Vec<u8>) {
    let mut buffer = itoa::Buffer::new();
    match value {
        Scalar::Text(text) => out.extend_from_slice(text.as_bytes()),
        Scalar::Int(number) => out.extend_from_slice(buffer.format(number).as_bytes()),
        Scalar::Double(number) => {
            let scaled = (number.abs() * FRACTION_SCALE as f64 + 0.5) as u64;
            out.extend((number < 0.0).then_some(b'-'));
            out.extend_from_slice(buffer.format(scaled / FRACTION_SCALE).as_bytes());
            // The leading 1 preserves the zeros after the point.
            let fraction = buffer.format(FRACTION_SCALE + scaled % FRACTION_SCALE)[1..].trim_end_matches('0');
            out.extend((!fraction.is_empty()).then_some(b'.'));
            out.extend_from_slice(fraction.as_bytes());
        }
        Scalar::Bool(_) | Scalar::Other(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]

        #[test]
        fn typed_values_give_back_their_text(
            texts in prop::collection::vec("[-+]?(0|[0-9]{1,10}|[0-9]{17,20})([.e][0-9]{0,7}|\\.0{1,6}1)?", 1..3),
        ) {
            let strings = Vec::from_iter(texts.iter().map(|text| Scalar::Text(text)));
            for (value, text) in typed(&strings).unwrap_or(strings).into_iter().zip(&texts) {
                let mut written = Vec::new();
                write(value, &mut written);
                prop_assert_eq!((&written[..], &*value.text()), (text.as_bytes(), &**text));
                prop_assert!(written.len() <= len_max(value));
            }
        }
    }

    #[test]
    fn regular_numbers_are_typed() {
        let typed = |texts: [&str; 2]| typed(&texts.map(Scalar::Text));
        assert_eq!(typed(["200", "-1"]).unwrap(), [Scalar::Int(200), Scalar::Int(-1)]);
        assert_eq!(typed(["12", "0.05"]).unwrap(), [Scalar::Double(12.0), Scalar::Double(0.05)]);
        assert_eq!(typed(["12", "1.10"]), None);
    }
}
