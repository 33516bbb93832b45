//! Exponential backoff with jitter.

use std::time::Duration;

use crate::Random;

/// Retry delays that double from `initial` up to `max`.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Backoff { initial, max, next: initial }
    }

    /// Returns the delay before the next attempt, and doubles the one after it.
    ///
    /// The delay varies randomly by up to 20 %, so that callers that failed together do not retry together.
    pub fn next_delay(&mut self, random: &Random) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay / 1000 * random.in_range(800..1201) as u32
    }

    /// Upper bound of the next delay.
    pub fn peek(&self) -> Duration {
        self.next / 1000 * 1200
    }

    /// Returns to the initial delay, after a success.
    pub fn reset(&mut self) {
        self.next = self.initial;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_to_maximum_with_seeded_jitter() {
        let delays = |seed| {
            let random = Random::from_seed(seed);
            let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
            [1, 2, 4, 5, 5].map(Duration::from_secs).map(|nominal| {
                let delay = backoff.next_delay(&random);
                assert!((nominal * 4 / 5..=nominal * 6 / 5).contains(&delay), "{delay:?} for {nominal:?}");
                delay
            })
        };
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
    }
}
