//! The feedback controller of adaptive sampling.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sampling::AdaptivePolicy;

const FACTOR_MIN: f64 = 1e-6;
/// A deviation from the budget of up to this fraction is tolerated, because every change can split traces in progress.
const TOLERANCE: f64 = 0.15;
/// Overload never reduces a tenant below this fraction of its budget. Other tenants or signals may be the cause.
const OVERLOAD_SHARE_MIN: f64 = 0.1;

/// Maximum number of services with a factor of their own. The metadata keeps dozens of versions of them.
const SERVICE_FACTORS_MAX: usize = 100;

/// The numbers, from 0 to 1, by which the probabilities of the adaptive stage are multiplied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Factors {
    pub tenant: f64,
    /// The services whose own budget requires a lower factor, which replaces that of the tenant.
    pub services: BTreeMap<String, f64>,
}

impl Default for Factors {
    fn default() -> Self {
        Factors { tenant: 1.0, services: BTreeMap::new() }
    }
}

impl Factors {
    pub fn of(&self, service: &str) -> f64 {
        self.services.get(service).copied().unwrap_or(self.tenant)
    }

    pub fn is_valid(&self) -> bool {
        self.services.len() <= SERVICE_FACTORS_MAX
            && self.services.values().chain([&self.tenant]).all(|factor| (0.0..=1.0).contains(factor))
    }
}

/// What the cluster stored during a period with constant factors.
#[derive(Clone, Debug)]
pub struct Observation {
    pub traces: u64,
    /// The traces that depend on the probabilities of each service.
    pub services: BTreeMap<String, u64>,
    pub period: Duration,
    /// Whether any node delayed or refused writes for lack of capacity.
    pub is_overloaded: bool,
}

impl AdaptivePolicy {
    /// Returns the factors that should follow `current`. If too many services exceed their budget, those that exceed it
    /// most get a factor.
    pub fn next_factors(&self, current: &Factors, observed: &Observation) -> Factors {
        let tenant = (self.traces_per_second)
            .map_or(1.0, |budget| observed.next_factor(current.tenant, observed.traces, budget));
        let of_service = |service: &String| {
            let traces = observed.services.get(service).copied().unwrap_or_default();
            let factor = observed.next_factor(current.of(service), traces, self.budget_of(service)?);
            (factor < tenant).then(|| (service.clone(), factor))
        };
        let names = BTreeSet::from_iter(observed.services.keys().chain(current.services.keys()));
        let mut services = Vec::from_iter(names.into_iter().filter_map(of_service));
        services.sort_by(|(_, a), (_, b)| a.total_cmp(b));
        Factors { tenant, services: services.into_iter().take(SERVICE_FACTORS_MAX).collect() }
    }

    /// Resets the factors that have no budget in this policy.
    pub fn remove_unbudgeted(&self, factors: &mut Factors) {
        factors.services.retain(|service, _| self.budget_of(service).is_some());
        if self.traces_per_second.is_none() {
            factors.tenant = 1.0;
        }
    }
}

impl Observation {
    /// Returns the factor, up to 1, that should follow the one that resulted in `traces`. It falls to the budget in one
    /// step, halves under overload, and at most doubles.
    fn next_factor(&self, factor: f64, traces: u64, traces_per_second: u32) -> f64 {
        let traces = traces as f64;
        let budget = f64::from(traces_per_second) * self.period.as_secs_f64();
        // The second term is the noise of a Poisson count. Without its cap, no count would be too low for a small budget.
        let is_near =
            (traces - budget).abs() <= (TOLERANCE * budget).max(2.0 * budget.sqrt()).min(budget / 2.0);
        let ratio = if is_near { 1.0 } else { budget / traces };
        let ratio_max =
            if self.is_overloaded { (OVERLOAD_SHARE_MIN * budget / traces).clamp(0.5, 1.0) } else { 2.0 };
        (factor * ratio.min(ratio_max)).clamp(FACTOR_MIN, 1.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sampling::AdaptiveStage;

    const PERIOD: Duration = Duration::from_secs(30);

    fn policy(traces_per_second: Option<u32>, each_service: Option<u32>) -> AdaptivePolicy {
        AdaptivePolicy { traces_per_second, each_service, ..AdaptivePolicy::new(AdaptiveStage::Head) }
    }

    /// Runs a round in which the services `0`, `1` and so on offer traces at these rates. Returns their next stored rates.
    fn round(policy: &AdaptivePolicy, factors: &mut Factors, offered: &[f64], capacity: f64) -> Vec<f64> {
        let stored = |factors: &Factors| {
            Vec::from_iter(offered.iter().zip(0..).map(|(rate, name)| rate * factors.of(&name.to_string())))
        };
        let count = |rate: f64| (rate * PERIOD.as_secs_f64()) as u64;
        let rates = stored(factors);
        let total: f64 = rates.iter().sum();
        let services = (0..).zip(rates).map(|(name, rate)| (name.to_string(), count(rate))).collect();
        let observed =
            Observation { traces: count(total), services, period: PERIOD, is_overloaded: total > capacity };
        *factors = policy.next_factors(factors, &observed);
        assert!(factors.is_valid());
        stored(factors)
    }

    /// Runs 30 rounds with a budget of 100 traces per second. Returns the stored rate after each.
    fn simulate(tenant: f64, offered_per_second: f64, capacity_per_second: f64) -> Vec<f64> {
        let factors = &mut Factors { tenant, ..Factors::default() };
        let policy = &policy(Some(100), None);
        (0..30).map(|_| round(policy, factors, &[offered_per_second], capacity_per_second)[0]).collect()
    }

    proptest! {
        #[test]
        fn the_rate_settles_at_the_budget_without_overshooting(factor in -6.0..0.0_f64, offered in 0.0..7.0_f64) {
            let offered = 10_f64.powf(offered);
            let rates = simulate(10_f64.powf(factor), offered, f64::INFINITY);
            prop_assert!(rates.iter().all(|rate| *rate <= 116.0), "{rates:?}");
            prop_assert!(rates[29] >= offered.min(84.0) && rates[29] == rates[25], "{rates:?}");
        }

        #[test]
        fn rates_settle_within_all_budgets_and_reach_one(
            offered in proptest::collection::vec(0.0..5.0_f64, 1..8),
            tenant in proptest::option::of(100..1000_u32),
        ) {
            let offered = Vec::from_iter(offered.into_iter().map(|exponent| 10_f64.powf(exponent)));
            let policy = AdaptivePolicy { services: [("0".to_owned(), 300)].into(), ..policy(tenant, Some(100)) };
            let factors = &mut Factors::default();
            let rounds = Vec::from_iter((0..100).map(|_| round(&policy, factors, &offered, f64::INFINITY)));
            prop_assert_eq!(&rounds[98], &rounds[99]);
            let tenant_share = tenant.map_or(0.0, |budget| rounds[99].iter().sum::<f64>() / f64::from(budget));
            prop_assert!(tenant_share <= 1.16);
            for (service, rate) in rounds[99].iter().enumerate() {
                let share = rate / if service == 0 { 300.0 } else { 100.0 };
                prop_assert!(share <= 1.16);
                prop_assert!(*rate == offered[service] || share >= 0.84 || tenant_share >= 0.84, "{:?}", rounds[99]);
            }
        }
    }

    #[test]
    fn only_the_busiest_services_get_a_factor_until_they_are_idle() {
        let policy = policy(None, Some(100));
        let factors = &mut Factors::default();
        let offered = Vec::from_iter((0..150).map(|service| f64::from(200 + service)));
        let stored = round(&policy, factors, &offered, f64::INFINITY);
        assert_eq!(stored[..50], offered[..50]);
        assert!(stored[50..].iter().all(|rate| rate.round() == 100.0));
        (0..2).for_each(|_| drop(round(&policy, factors, &[], f64::INFINITY)));
        assert_eq!(*factors, Factors::default());
    }

    #[test]
    fn the_factor_recovers_with_the_smallest_budget() {
        let period = Duration::from_secs(1);
        let idle = Observation { traces: 0, services: BTreeMap::new(), period, is_overloaded: false };
        assert_eq!(idle.next_factor(0.25, 0, 1), 0.5);
    }

    #[test]
    fn overload_backoff_stops_at_a_tenth_of_budget() {
        assert!(simulate(1.0, 90.0, 30.0)[1..].iter().all(|rate| (15.0..=60.0).contains(rate)));
        assert_eq!(simulate(1.0, 90.0, 0.0)[29].round(), 10.0);
        assert_eq!(simulate(1.0, 5.0, 0.0)[29], 5.0);
    }
}
