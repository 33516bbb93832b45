//! The mergeable state of an aggregation for one group and step: a *cell* of one to three floats.
//!
//! | aggregation | cell |
//! |---|---|
//! | `count`, `group` | count |
//! | `min`, `max` | value |
//! | `sum` | sum, compensation |
//! | `avg` | sum, compensation, count; if the count is negative, the sum is scaled by [`SCALE`] |
//! | `stddev`, `stdvar` | mean, sum of squared deviations, count |
//!
//! An empty cell begins with the stale marker, which is never the value of an expression.

use super::super::ast::Aggregation;
use super::super::is_stale;
use super::sum::{self, Sum};

/// `avg` scales its sum by `SCALE` (2^-64) once a value exceeds `UNSCALED_MAX`, so that the sum cannot overflow.
pub(super) const UNSCALED_MAX: f64 = 1e280;
pub(super) const SCALE: f64 = 1.0 / (1_u128 << 64) as f64;

/// Returns the number of floats in a cell; 0 for aggregations that need the series themselves.
#[inline]
pub(super) fn width(op: Aggregation) -> usize {
    match op {
        Aggregation::Count | Aggregation::Group | Aggregation::Min | Aggregation::Max => 1,
        Aggregation::Sum => 2,
        Aggregation::Avg | Aggregation::Stddev | Aggregation::Stdvar => 3,
        Aggregation::Topk
        | Aggregation::Bottomk
        | Aggregation::Quantile
        | Aggregation::CountValues
        | Aggregation::Limitk
        | Aggregation::LimitRatio => 0,
    }
}

/// Adds the value of each step to the cell of that step.
pub(super) fn add_all(op: Aggregation, cells: &mut [f64], values: impl Iterator<Item = Option<f64>>) {
    #[inline(always)]
    fn add_each(op: Aggregation, cells: &mut [f64], values: impl Iterator<Item = Option<f64>>) {
        for (cell, value) in cells.chunks_exact_mut(width(op)).zip(values) {
            if let Some(value) = value {
                add(op, cell, value);
            }
        }
    }
    // With a constant operator, the loop has no dispatch.
    match op {
        Aggregation::Sum => add_each(Aggregation::Sum, cells, values),
        Aggregation::Avg => add_each(Aggregation::Avg, cells, values),
        Aggregation::Min => add_each(Aggregation::Min, cells, values),
        Aggregation::Max => add_each(Aggregation::Max, cells, values),
        Aggregation::Count => add_each(Aggregation::Count, cells, values),
        op => add_each(op, cells, values),
    }
}

/// Adds one value to a cell.
#[inline(always)]
fn add(op: Aggregation, cell: &mut [f64], value: f64) {
    let single = match op {
        Aggregation::Count | Aggregation::Group => [1.0; 3],
        Aggregation::Avg if value.abs() > UNSCALED_MAX => [value * SCALE, 0.0, -1.0],
        Aggregation::Stddev | Aggregation::Stdvar if !value.is_finite() => [value, f64::NAN, 1.0],
        _ => [value, 0.0, 1.0],
    };
    merge(op, cell, &single[..cell.len()]);
}

/// Adds the values of the cell `other` to `cell`.
#[inline(always)]
pub(super) fn merge(op: Aggregation, cell: &mut [f64], other: &[f64]) {
    if is_stale(other[0]) {
        return;
    }
    if is_stale(cell[0]) {
        return cell.copy_from_slice(other);
    }
    match op {
        Aggregation::Min => cell[0] = sum::min(cell[0], other[0]),
        Aggregation::Max => cell[0] = sum::max(cell[0], other[0]),
        Aggregation::Sum => (cell[0], cell[1]) = sum_of(cell, 1.0).plus(sum_of(other, 1.0)).into_parts(),
        Aggregation::Avg => {
            let is_scaled = cell[2] < 0.0 || other[2] < 0.0;
            let scaled = |cell: &[f64]| sum_of(cell, if is_scaled && cell[2] > 0.0 { SCALE } else { 1.0 });
            (cell[0], cell[1]) = scaled(cell).plus(scaled(other)).into_parts();
            cell[2] = (cell[2].abs() + other[2].abs()) * if is_scaled { -1.0 } else { 1.0 };
        }
        // Chan, Golub and LeVeque, "Updating formulae and a pairwise algorithm for computing sample variances".
        Aggregation::Stddev | Aggregation::Stdvar => {
            let delta = other[0] - cell[0];
            let count = cell[2] + other[2];
            cell[0] += delta * (other[2] / count);
            cell[1] += other[1] + delta * delta * (cell[2] * other[2] / count);
            cell[2] = count;
        }
        _ => cell[0] += other[0],
    }
}

/// Returns the result of the aggregation; `None` if the cell is empty.
pub(super) fn result(op: Aggregation, cell: &[f64]) -> Option<f64> {
    (!is_stale(cell[0])).then(|| match op {
        Aggregation::Group => 1.0,
        Aggregation::Sum => sum_of(cell, 1.0).total(),
        Aggregation::Avg if cell[2] < 0.0 => sum_of(cell, 1.0).total() / -cell[2] / SCALE,
        Aggregation::Avg => sum_of(cell, 1.0).total() / cell[2],
        Aggregation::Stddev => (cell[1] / cell[2]).sqrt(),
        Aggregation::Stdvar => cell[1] / cell[2],
        _ => cell[0],
    })
}

fn sum_of(cell: &[f64], scale: f64) -> Sum {
    Sum::from_parts(cell[0] * scale, cell[1] * scale)
}

#[cfg(test)]
mod tests {
    use super::super::super::STALE;
    use super::*;

    /// Aggregates each part into its own cell, and merges the cells.
    fn aggregate(op: Aggregation, parts: &[&[f64]]) -> Option<f64> {
        let empty = vec![f64::from_bits(STALE); width(op)];
        let mut total = empty.clone();
        for part in parts {
            let mut cell = empty.clone();
            part.iter().for_each(|value| add(op, &mut cell, *value));
            merge(op, &mut total, &cell);
        }
        result(op, &total)
    }

    #[test]
    fn merged_cells_keep_their_precision() {
        let big = 1.7e308;
        assert_eq!(aggregate(Aggregation::Sum, &[&[1e100, 1.0], &[], &[-1e100, 2.0]]), Some(3.0));
        assert_eq!(aggregate(Aggregation::Avg, &[&[0.0, big], &[0.0], &[big]]), Some(big / 2.0));
        assert_eq!(aggregate(Aggregation::Stddev, &[&[0.1, 0.1, 0.1], &[0.1]]), Some(0.0));
        assert_eq!(aggregate(Aggregation::Stdvar, &[&[1e9, 1e9 + 2.0], &[1e9 + 4.0, 1e9 + 6.0]]), Some(5.0));
        assert_eq!(aggregate(Aggregation::Count, &[&[], &[]]), None);
    }
}
