//! Decimal arithmetic for `addf`, `subf`, `mulf` and `divf`, in which 0.1 + 0.2 is 0.3, as in Loki.
//!
//! An operation that needs more than 28 digits falls back to binary arithmetic.

use rust_decimal::{Decimal, RoundingStrategy};

/// The decimal places of a quotient.
const QUOTIENT_PLACES: u32 = 16;

/// Converts through text, which gives the shortest decimal that rounds to each operand.
fn apply(left: f64, right: f64, operation: fn(Decimal, Decimal) -> Option<Decimal>) -> Option<f64> {
    let [left, right] = [left, right].map(|value| Decimal::from_str_exact(&value.to_string()).ok());
    operation(left?, right?)?.normalize().to_string().parse().ok()
}

pub(super) fn add(left: f64, right: f64) -> f64 {
    apply(left, right, Decimal::checked_add).unwrap_or(left + right)
}

pub(super) fn multiply(left: f64, right: f64) -> f64 {
    let product = apply(left, right, |left, right| {
        left.checked_mul(right).filter(|_| left.scale() + right.scale() <= Decimal::MAX_SCALE)
    });
    product.unwrap_or(left * right)
}

pub(super) fn divide(left: f64, right: f64) -> f64 {
    let quotient = apply(left, right, |left, right| {
        Some(
            left.checked_div(right)?
                .round_dp_with_strategy(QUOTIENT_PLACES, RoundingStrategy::MidpointAwayFromZero),
        )
    });
    quotient.unwrap_or(left / right)
}
