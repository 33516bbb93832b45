//! The exact quantile of a list of samples.

use std::cmp::Ordering;

/// How a quantile treats NaN and infinite samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonFinite {
    /// As in Prometheus, NaN sorts first. An infinite neighbour with weight 0 makes the result NaN.
    NanFirst,
    /// Samples sort by [`f64::total_cmp`], and a neighbour with weight 0 is ignored.
    TotalOrder,
}

/// Computes the `q`-quantile with linear interpolation between neighbouring samples, in linear time. Returns NaN if
/// there are no samples, and an infinity if `q` is outside of 0 to 1.
pub fn quantile(q: f64, mut values: Vec<f64>, non_finite: NonFinite) -> f64 {
    if values.is_empty() || q.is_nan() {
        return f64::NAN;
    }
    if !(0.0..=1.0).contains(&q) {
        return if q < 0.0 { f64::NEG_INFINITY } else { f64::INFINITY };
    }
    let rank = q * (values.len() - 1) as f64;
    let (low, high) = match non_finite {
        NonFinite::NanFirst => neighbours(&mut values, rank as usize, nan_first),
        NonFinite::TotalOrder => neighbours(&mut values, rank as usize, f64::total_cmp),
    };
    let weight = rank - rank.floor();
    if weight == 0.0 && non_finite == NonFinite::TotalOrder {
        return low;
    }
    low * (1.0 - weight) + high * weight
}

fn nan_first(a: &f64, b: &f64) -> Ordering {
    b.is_nan().cmp(&a.is_nan()).then_with(|| a.total_cmp(b))
}

/// Returns the value at `index` in sorted order, and its successor. The last value is its own successor.
fn neighbours(values: &mut [f64], index: usize, order: impl Fn(&f64, &f64) -> Ordering + Copy) -> (f64, f64) {
    let (_, low, above) = values.select_nth_unstable_by(index, order);
    (*low, above.iter().copied().min_by(order).unwrap_or(*low))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conventions_differ_only_for_non_finite_samples() {
        for (q, values, expected) in [
            (0.25, [4.0, 1.0, 2.0], "[1.5, 1.5]"),
            (1.0, [4.0, 1.0, 2.0], "[4.0, 4.0]"),
            (-1.0, [4.0, 1.0, 2.0], "[-inf, -inf]"),
            (0.5, [2.0, f64::NAN.abs(), 1.0], "[1.0, 2.0]"),
            (0.5, [2.0, f64::INFINITY, 1.0], "[NaN, 2.0]"),
        ] {
            let found =
                [NonFinite::NanFirst, NonFinite::TotalOrder].map(|rule| quantile(q, values.to_vec(), rule));
            assert_eq!(format!("{found:?}"), expected, "{q} of {values:?}");
        }
    }
}
