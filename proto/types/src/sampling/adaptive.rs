//! The feedback controller of adaptive sampling.

use std::time::Duration;

use crate::sampling::AdaptivePolicy;

const FACTOR_MIN: f64 = 1e-6;
/// A deviation from the budget of up to this fraction is tolerated, because every change can split traces in progress.
const TOLERANCE: f64 = 0.15;
/// Overload never reduces a tenant below this fraction of its budget. Other tenants or signals may be the cause.
const OVERLOAD_SHARE_MIN: f64 = 0.1;

/// What the cluster stored during a period with a constant factor.
#[derive(Clone, Copy, Debug)]
pub struct Observation {
    pub traces: u64,
    pub period: Duration,
    /// Whether any node delayed or refused writes for lack of capacity.
    pub is_overloaded: bool,
}

impl AdaptivePolicy {
    /// Returns the factor, up to 1, that should follow `factor`. It falls to the budget in one step, halves under overload,
    /// and at most doubles.
    pub fn next_factor(&self, factor: f64, observed: Observation) -> f64 {
        let traces = observed.traces as f64;
        let budget = f64::from(self.traces_per_second) * observed.period.as_secs_f64();
        // The second term is the noise of a Poisson count. Without its cap, no count would be too low for a small budget.
        let is_near =
            (traces - budget).abs() <= (TOLERANCE * budget).max(2.0 * budget.sqrt()).min(budget / 2.0);
        let ratio = if is_near { 1.0 } else { budget / traces };
        let ratio_max =
            if observed.is_overloaded { (OVERLOAD_SHARE_MIN * budget / traces).clamp(0.5, 1.0) } else { 2.0 };
        (factor * ratio.min(ratio_max)).clamp(FACTOR_MIN, 1.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sampling::AdaptiveStage;

    /// Runs 30 rounds of 30 s with a budget of 100 traces per second. Returns the stored rate after each.
    fn simulate(mut factor: f64, offered_per_second: f64, capacity_per_second: f64) -> Vec<f64> {
        let policy = AdaptivePolicy { stage: AdaptiveStage::Head, traces_per_second: 100 };
        let round = |_| {
            let rate = offered_per_second * factor;
            let traces = (rate * 30.0) as u64;
            let period = Duration::from_secs(30);
            factor = policy.next_factor(
                factor,
                Observation { traces, period, is_overloaded: rate > capacity_per_second },
            );
            offered_per_second * factor
        };
        (0..30).map(round).collect()
    }

    proptest! {
        #[test]
        fn the_rate_settles_at_the_budget_without_overshooting(factor in -6.0..0.0_f64, offered in 0.0..7.0_f64) {
            let offered = 10_f64.powf(offered);
            let rates = simulate(10_f64.powf(factor), offered, f64::INFINITY);
            prop_assert!(rates.iter().all(|rate| *rate <= 116.0), "{rates:?}");
            prop_assert!(rates[29] >= offered.min(84.0) && rates[29] == rates[25], "{rates:?}");
        }
    }

    #[test]
    fn the_factor_recovers_with_the_smallest_budget() {
        let policy = AdaptivePolicy { stage: AdaptiveStage::Head, traces_per_second: 1 };
        let idle = Observation { traces: 0, period: Duration::from_secs(1), is_overloaded: false };
        assert_eq!(policy.next_factor(0.25, idle), 0.5);
    }

    #[test]
    fn overload_backoff_stops_at_a_tenth_of_budget() {
        assert!(simulate(1.0, 90.0, 30.0)[1..].iter().all(|rate| (15.0..=60.0).contains(rate)));
        assert_eq!(simulate(1.0, 90.0, 0.0)[29].round(), 10.0);
        assert_eq!(simulate(1.0, 5.0, 0.0)[29], 5.0);
    }
}
