//! Randomness, from the operating system or from a seed.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// A source of random numbers that all parts of a node share. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Random(Arc<Mutex<StdRng>>);

impl Random {
    /// Creates a generator seeded by the operating system.
    pub fn from_os() -> Self {
        Random(Arc::new(Mutex::new(rand::make_rng())))
    }

    /// Creates a deterministic generator: the same seed yields the same sequence.
    pub fn from_seed(seed: u64) -> Self {
        Random(Arc::new(Mutex::new(StdRng::seed_from_u64(seed))))
    }

    /// A uniform 64-bit number.
    pub fn next_u64(&self) -> u64 {
        self.0.lock().next_u64()
    }

    /// Returns a uniformly random 128-bit number, suitable as a unique id.
    pub fn next_u128(&self) -> u128 {
        self.0.lock().random()
    }

    /// A uniform number in `range`, which must not be empty.
    pub fn in_range(&self, range: std::ops::Range<u64>) -> u64 {
        self.0.lock().random_range(range)
    }
}
