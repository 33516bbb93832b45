//! Batch size limits, such as rows per page or segments per compaction, that simulations can shrink. Results
//! never depend on these limits. Simulated workloads are too small to reach the defaults, so the seed picks
//! smaller values to exercise the code that handles multiple pages, messages or compactions.
//!
//! Only dev builds support this. In release builds, [`bound`] compiles to its default value.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::mutant::PLANTED;

/// Seed that determines how much a simulation reduces each batch size limit; 0 keeps the defaults.
static SEED: AtomicU64 = AtomicU64::new(0);

/// Shrinks each batch size limit in this process by a factor derived from `seed`. Call once at startup.
pub fn shrink(seed: u64) {
    SEED.store(seed, Ordering::Relaxed);
}

/// Returns the batch size limit called `name`: `usual`, or possibly a smaller value in a simulation.
#[inline(always)]
pub fn bound(name: &str, usual: usize) -> usize {
    if PLANTED { drawn(name, usual) } else { usual }
}

fn drawn(name: &str, usual: usize) -> usize {
    let seed = SEED.load(Ordering::Relaxed);
    if seed == 0 {
        return usual;
    }
    // FNV-1a, followed by a multiplication that mixes all bits into the top two.
    let hash = name.bytes().fold(seed ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    let divisor = [1, 16, 256, 4096][(hash.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 62) as usize];
    (usual / divisor).max(2).min(usual)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn seeds_draw_small_bounds_and_usual_ones() {
        assert_eq!(bound("rows", 4096), 4096);
        let drawn: BTreeSet<usize> = (1..100)
            .map(|seed| {
                shrink(seed);
                bound("rows", 4096)
            })
            .collect();
        shrink(0);
        assert_eq!(drawn, BTreeSet::from([2, 16, 256, 4096]));
    }
}
