//! Decimal arithmetic for `addf`, `subf`, `mulf` and `divf`, in which 0.1 + 0.2 is 0.3, as in Loki.
//!
//! If the digits of an operation exceed 128 bits, it falls back to binary arithmetic.

/// The decimal places of a quotient.
const QUOTIENT_PLACES: i32 = 16;

/// The number `digits` × 10^`exponent`.
#[derive(Clone, Copy)]
struct Decimal {
    digits: i128,
    exponent: i32,
}

impl Decimal {
    /// Returns the shortest decimal that rounds to `value`; `None` if it is not finite.
    fn new(value: f64) -> Option<Self> {
        let text = format!("{value:e}");
        let (mantissa, exponent) = text.split_once('e')?;
        let places = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.len() as i32);
        Some(Decimal {
            digits: mantissa.replace('.', "").parse().ok()?,
            exponent: exponent.parse::<i32>().ok()? - places,
        })
    }

    /// Returns the digits of both numbers at a common exponent, and that exponent.
    fn align(self, other: Self) -> Option<(i128, i128, i32)> {
        let exponent = self.exponent.min(other.exponent);
        let scale = |one: Self| one.digits.checked_mul(10_i128.checked_pow(one.exponent.abs_diff(exponent))?);
        Some((scale(self)?, scale(other)?, exponent))
    }
}

fn apply(left: f64, right: f64, operation: fn(Decimal, Decimal) -> Option<Decimal>) -> Option<f64> {
    let Decimal { digits, exponent } = operation(Decimal::new(left)?, Decimal::new(right)?)?;
    format!("{digits}e{exponent}").parse().ok()
}

pub(super) fn add(left: f64, right: f64) -> f64 {
    let sum = apply(left, right, |left, right| {
        let (left, right, exponent) = left.align(right)?;
        Some(Decimal { digits: left.checked_add(right)?, exponent })
    });
    sum.unwrap_or(left + right)
}

pub(super) fn multiply(left: f64, right: f64) -> f64 {
    let product = apply(left, right, |left, right| {
        Some(Decimal {
            digits: left.digits.checked_mul(right.digits)?,
            exponent: left.exponent + right.exponent,
        })
    });
    product.unwrap_or(left * right)
}

/// Rounds half away from zero.
pub(super) fn divide(left: f64, right: f64) -> f64 {
    let quotient = apply(left, right, |left, right| {
        let (left, right, _) = Decimal { exponent: left.exponent + QUOTIENT_PLACES, ..left }.align(right)?;
        let doubled = left.checked_mul(2)?.checked_div(right)?;
        Some(Decimal { digits: doubled / 2 + doubled % 2, exponent: -QUOTIENT_PLACES })
    });
    quotient.unwrap_or(left / right)
}
