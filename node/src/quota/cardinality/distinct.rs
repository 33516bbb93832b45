//! Estimates a number of distinct values in constant memory, with HyperLogLog (Flajolet et al., 2007).

/// Gives a standard error of 9%.
const REGISTERS: usize = 128;

/// The estimator of one set of values.
#[derive(Clone)]
pub(super) struct DistinctCount([u8; REGISTERS]);

impl Default for DistinctCount {
    fn default() -> Self {
        DistinctCount([0; REGISTERS])
    }
}

impl DistinctCount {
    /// Adds the value with a uniform `hash`. Returns whether the estimate may have changed.
    pub(super) fn add(&mut self, hash: u64) -> bool {
        let register = &mut self.0[hash as usize % REGISTERS];
        let rank = hash.leading_zeros() as u8 + 1;
        let is_higher = rank > *register;
        *register = rank.max(*register);
        is_higher
    }

    pub(super) fn registers(&self) -> &[u8] {
        &self.0
    }

    /// Adds the values of the estimator that has `registers`.
    pub(super) fn merge(&mut self, registers: &[u8]) {
        self.0.iter_mut().zip(registers).for_each(|(own, other)| *own = (*own).max(*other));
    }

    pub(super) fn estimate(&self) -> u64 {
        let registers = REGISTERS as f64;
        let sum: f64 = self.0.iter().map(|rank| (-f64::from(*rank)).exp2()).sum();
        let raw = 0.7213 / (1.0 + 1.079 / registers) * registers * registers / sum;
        let empty = self.0.iter().filter(|rank| **rank == 0).count();
        // Few values are counted more exactly by the registers that they leave empty.
        let is_small = raw <= 2.5 * registers && empty > 0;
        (if is_small { registers * (registers / empty as f64).ln() } else { raw }).round() as u64
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn union_counts_shared_values_once() {
        let of = |values: std::ops::Range<u64>| {
            let mut count = DistinctCount::default();
            values.for_each(|value| _ = count.add(xxh3_64(&value.to_le_bytes())));
            count
        };
        assert_eq!([of(0..0).estimate(), of(0..1).estimate()], [0, 1]);
        for values in [30, 3000, 300_000] {
            let mut union = of(0..values * 2 / 3);
            union.merge(of(values / 3..values).registers());
            assert_eq!(union.estimate(), of(0..values).estimate());
            assert!(union.estimate().abs_diff(values) < values / 3, "{values}: {}", union.estimate());
        }
    }
}
