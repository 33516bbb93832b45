//! A token bucket that can go into debt, so that it admits requests of any size and can be corrected afterwards.

use std::time::Duration;

use oteld_types::policy::Quota;
use tokio::time::Instant;

/// An idle tenant saves up this many seconds of its rate.
const BURST_SECONDS: f64 = 2.0;

/// A number of items and a number of uncompressed bytes.
pub(super) type Cost = [f64; 2];

/// Limits the items and bytes per second of one tenant.
pub(super) struct RateLimiter {
    /// The rates per second; `None` is unlimited.
    rates: [Option<u64>; 2],
    balances: Cost,
    updated: Instant,
    /// The cost per body byte of the latest request, as an estimate for the next.
    pub cost_per_byte: Cost,
}

impl Default for RateLimiter {
    fn default() -> Self {
        RateLimiter {
            rates: [None; 2],
            balances: [0.0; 2],
            updated: Instant::now(),
            cost_per_byte: [0.01, 1.0],
        }
    }
}

impl RateLimiter {
    /// Returns the time until the tenant is out of debt. A changed rate starts with a full bucket.
    pub(super) fn delay(&mut self, quota: &Quota) -> Duration {
        let now = Instant::now();
        let mut delay = 0.0_f64;
        let elapsed = (now - std::mem::replace(&mut self.updated, now)).as_secs_f64();
        for (index, rate) in
            [quota.ingest_items_per_second, quota.ingest_bytes_per_second].into_iter().enumerate()
        {
            let is_changed = std::mem::replace(&mut self.rates[index], rate) != rate;
            let Some(rate) = rate.map(|rate| rate as f64) else { continue };
            let refilled = if is_changed { f64::MAX } else { self.balances[index] + rate * elapsed };
            self.balances[index] = refilled.min(rate * BURST_SECONDS);
            delay = delay.max(-self.balances[index] / rate);
        }
        Duration::try_from_secs_f64(delay).unwrap_or(Duration::MAX)
    }

    /// Subtracts `cost`, which is negative for a refund.
    pub(super) fn charge(&mut self, cost: Cost) {
        self.balances.iter_mut().zip(cost).for_each(|(balance, cost)| *balance -= cost);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_stricter_rate_determines_the_delay() {
        let mut quota = Quota {
            ingest_items_per_second: Some(10),
            ingest_bytes_per_second: Some(100),
            ..Quota::default()
        };
        let mut limiter = RateLimiter::default();
        limiter.delay(&quota);
        tokio::time::advance(Duration::from_secs(60)).await;
        assert_eq!(limiter.delay(&quota), Duration::ZERO);
        limiter.charge([50.0, 900.0]);
        assert_eq!(limiter.delay(&quota), Duration::from_secs(7));
        tokio::time::advance(Duration::from_secs(1)).await;
        quota.ingest_bytes_per_second = None;
        assert_eq!(limiter.delay(&quota), Duration::from_secs(2));
    }
}
