//! Number formatting compatible with Go and Prometheus.

use std::ops::Range;

/// Go's `strconv.FormatFloat(value, 'f', -1, 64)`: for label values such as `le`.
pub fn format_float(value: f64) -> String {
    if value.is_nan() {
        "NaN".to_owned()
    } else if value.is_infinite() {
        if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned()
    } else {
        let mut text = String::new();
        if push_ordinary(&mut text, value) { text } else { value.to_string() }
    }
}

/// Appends `value` and returns true if it is zero or its magnitude is from 1e-4 to 1e15. Several times faster
/// than the standard library; ryu writes no exponent in this range.
fn push_ordinary(text: &mut String, value: f64) -> bool {
    if value.to_bits() == 0 || ((1.0..1e15).contains(&value.abs()) && value as i64 as f64 == value) {
        text.push_str(itoa::Buffer::new().format(value as i64));
    } else if let Some(thousandths) = thousandths(value) {
        text.push_str(itoa::Buffer::new().format(thousandths / 1000));
        text.push('.');
        let mut fraction = thousandths % 1000;
        while fraction > 0 {
            text.push(char::from(b'0' + (fraction / 100) as u8));
            fraction = fraction % 100 * 10;
        }
    } else if (1e-4..1e15).contains(&value.abs()) {
        text.push_str(ryu::Buffer::new().format_finite(value));
    } else {
        return false;
    }
    true
}

/// Returns 1000 times a positive `value` with at most three decimals. ryu is slowest for such values, because it removes
/// the trailing zeros one at a time.
fn thousandths(value: f64) -> Option<u64> {
    let scaled = (value * 1e3 + 0.5) as u64;
    ((1e-3..1e12).contains(&value) && scaled as f64 / 1e3 == value).then_some(scaled)
}

/// Appends [`format_sample`] of `value`, without an allocation for ordinary magnitudes. The text needs no
/// escaping in JSON.
pub fn push_sample(text: &mut String, value: f64) {
    if !push_ordinary(text, value) {
        text.push_str(&format_sample(value));
    }
}

/// Formats a sample value for the HTTP API, like Prometheus' `util/jsonutil`. Uses scientific notation if the
/// magnitude is below 1e-6 or at least 1e21, otherwise [`format_float`].
pub fn format_sample(value: f64) -> String {
    with_exponent_outside(value, 1e-6..1e21)
}

/// Formats like Go's `%g`, in scientific notation if the magnitude is below 1e-4 or at least 1e6. Used to
/// render histograms as label values.
pub(crate) fn format_short(value: f64) -> String {
    with_exponent_outside(value, 1e-4..1e6)
}

fn with_exponent_outside(value: f64, plain: Range<f64>) -> String {
    let size = value.abs();
    if value.is_nan() || value.is_infinite() || size == 0.0 || plain.contains(&size) {
        return format_float(value);
    }
    let text = format!("{value:e}");
    let (mantissa, exponent) = text.split_once('e').expect("the exponent format has an e");
    match exponent.strip_prefix('-') {
        Some(digits) => format!("{mantissa}e-{digits:0>2}"),
        None => format!("{mantissa}e+{exponent:0>2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn short_decimals_match_the_standard_library(digits: i64, shift in 10..63_u32) {
            let value = (digits >> shift) as f64 / 1e3;
            proptest::prop_assert_eq!(format_float(value).len(), value.to_string().len());
            proptest::prop_assert_eq!(format_float(value).parse(), Ok(value));
        }

        #[test]
        fn formatted_floats_are_shortest_and_round_trip(digits: i64, shift in 0..63_u32, exponent in -22..4) {
            let value = (digits >> shift) as f64 * 10_f64.powi(exponent);
            let text = format_float(value);
            proptest::prop_assert_eq!((text.parse(), text.len()), (Ok(value), value.to_string().len()));
            let mut pushed = String::from("[");
            push_sample(&mut pushed, value);
            proptest::prop_assert_eq!(pushed, format!("[{}", format_sample(value)));
        }
    }

    #[test]
    fn sample_formatting_matches_prometheus() {
        let cases = [
            (0.0, "0"),
            (-0.0, "-0"),
            (1.0, "1"),
            (0.5, "0.5"),
            (1e6, "1000000"),
            (1e21, "1e+21"),
            (1.5e300, "1.5e+300"),
            (1e-7, "1e-07"),
            (-2.5e-12, "-2.5e-12"),
            (f64::INFINITY, "+Inf"),
            (f64::NEG_INFINITY, "-Inf"),
            (f64::NAN, "NaN"),
            (-0.0, "-0"),
        ];
        for (value, text) in cases {
            assert_eq!(format_sample(value), text);
        }
    }
}
