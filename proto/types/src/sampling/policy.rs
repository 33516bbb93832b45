//! A tenant's sampling policy. These types are both the admin API's JSON and part of the cluster metadata.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::sampling::Threshold;

/// Limits on the rules of one stage. Every node holds a copy of them.
const RULES_MAX: usize = 200;
const NAME_BYTES_MAX: usize = 256;

/// Tail sampling must leave time for late spans.
const TAIL_AFTER_SECONDS_MIN: u64 = 3600;

/// How a tenant's traces are sampled. An absent stage is off.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// The probabilities that SDKs fetch from `/sampling`, and apply when they start a trace.
    pub remote: Option<Rates>,
    /// The probabilities that fronts apply to each span before they store it.
    pub head: Option<Rates>,
    pub adaptive: Option<AdaptivePolicy>,
    pub tail: Option<TailPolicy>,
}

/// Sampling probabilities by service and operation. The most specific rule applies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rates {
    /// The probability, from 0 to 1, if no rule matches.
    pub probability: f64,
    #[serde(default)]
    pub rules: Vec<Rule>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// The exact `service.name`.
    pub service: String,
    /// The exact span name. If absent, the rule matches all operations of the service.
    pub operation: Option<String>,
    /// From 0 to 1.
    pub probability: f64,
}

/// Lowers the probabilities of one stage while the tenant or a service exceeds its budget, or nodes are overloaded. Budgets
/// count the stored traces per second in the whole cluster, and are at least 1. There must be at least one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AdaptivePolicy {
    pub stage: AdaptiveStage,
    /// The budget of all services together.
    pub traces_per_second: Option<u32>,
    /// The budget of each service that is not in `services`.
    pub each_service: Option<u32>,
    /// Budgets by the exact `service.name`.
    #[serde(default)]
    pub services: BTreeMap<String, u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AdaptiveStage {
    Remote,
    Head,
}

/// Which traces outlive an initial period. Traces with a failed span always do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TailPolicy {
    /// All traces are retained for this long; at least 3600.
    pub after_seconds: u64,
    /// Traces that last longer than this are retained.
    pub slower_than_ms: Option<u64>,
    /// The probabilities of the remaining traces, by their root span.
    pub others: Rates,
}

/// The properties of a trace on which tail sampling depends.
#[derive(Clone, Copy, Debug)]
pub struct TraceFacts<'a> {
    pub id: &'a [u8; 16],
    pub has_failed: bool,
    pub duration_nanos: u64,
    /// The service and name of the root span; `None` if an earlier decision may have dropped the root.
    pub root: Option<(&'a str, &'a str)>,
}

/// An invalid value in a [`Policy`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyError {
    /// The path of the field, such as `head.rules[2].probability`.
    pub field: String,
    pub reason: String,
}

impl fmt::Display for PolicyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invalid sampling policy: `{}` {}", self.field, self.reason)
    }
}

fn require(is_valid: bool, field: impl Into<String>, reason: impl Into<String>) -> Result<(), PolicyError> {
    if is_valid { Ok(()) } else { Err(PolicyError { field: field.into(), reason: reason.into() }) }
}

impl Policy {
    /// # Errors
    /// Names the first invalid field.
    pub fn validate(&self) -> Result<(), PolicyError> {
        let tail = self.tail.as_ref().map(|tail| &tail.others);
        for (path, rates) in
            [("remote", self.remote.as_ref()), ("head", self.head.as_ref()), ("tail.others", tail)]
        {
            rates.map_or(Ok(()), |rates| rates.validate(path))?;
        }
        if let Some(adaptive) = &self.adaptive {
            adaptive.validate()?;
            let rates = if adaptive.stage == AdaptiveStage::Head { &self.head } else { &self.remote };
            require(
                rates.is_some(),
                "adaptive.stage",
                "names a stage that is off: turn adaptive sampling off first",
            )?;
        }
        let after_seconds = self.tail.as_ref().map_or(u64::MAX, |tail| tail.after_seconds);
        require(after_seconds >= TAIL_AFTER_SECONDS_MIN, "tail.after_seconds", "must be at least 3600 (1h)")
    }

    /// Returns whether head sampling can give the spans of one trace different probabilities.
    pub fn splits_traces(&self) -> bool {
        let is_by_service = |adaptive: &AdaptivePolicy| {
            adaptive.stage == AdaptiveStage::Head && adaptive.has_service_budgets()
        };
        self.head.as_ref().is_some_and(|rates| !rates.is_uniform())
            || self.adaptive.as_ref().is_some_and(is_by_service)
    }
}

fn check_name(name: &str, field: String) -> Result<(), PolicyError> {
    require(
        (1..=NAME_BYTES_MAX).contains(&name.len()),
        field,
        format!("must have 1 to {NAME_BYTES_MAX} bytes"),
    )
}

impl AdaptivePolicy {
    /// Creates a policy without budgets, which is not valid yet.
    pub fn new(stage: AdaptiveStage) -> Self {
        AdaptivePolicy { stage, traces_per_second: None, each_service: None, services: BTreeMap::new() }
    }

    pub fn has_service_budgets(&self) -> bool {
        self.each_service.is_some() || !self.services.is_empty()
    }

    /// Returns the budget of a service. One whose name could not be in a rule has none.
    pub fn budget_of(&self, service: &str) -> Option<u32> {
        let each = self.each_service.filter(|_| service.len() <= NAME_BYTES_MAX);
        self.services.get(service).copied().or(each)
    }

    fn validate(&self) -> Result<(), PolicyError> {
        let check_budget = |budget, field: &str| require(budget != Some(0), field, "must be at least 1");
        check_budget(self.traces_per_second, "adaptive.traces_per_second")?;
        check_budget(self.each_service, "adaptive.each_service")?;
        let too_many = format!("must have at most {RULES_MAX} services");
        require(self.services.len() <= RULES_MAX, "adaptive.services", too_many)?;
        for (service, budget) in &self.services {
            check_name(service, "adaptive.services".to_owned())?;
            check_budget(Some(*budget), &format!("adaptive.services.{service}"))?;
        }
        let has_budget = self.traces_per_second.is_some() || self.has_service_budgets();
        require(has_budget, "adaptive", "needs `traces_per_second`, `each_service` or `services`")
    }
}

impl Rates {
    /// Creates rates without rules.
    pub fn uniform(probability: f64) -> Self {
        Rates { probability, rules: Vec::new() }
    }

    fn validate(&self, path: &str) -> Result<(), PolicyError> {
        let check_probability = |path: &str, value: f64| {
            let reason = format!("must be between 0 and 1, not {value}");
            require((0.0..=1.0).contains(&value), format!("{path}.probability"), reason)
        };
        check_probability(path, self.probability)?;
        require(
            self.rules.len() <= RULES_MAX,
            format!("{path}.rules"),
            format!("must have at most {RULES_MAX} rules"),
        )?;
        let mut keys = BTreeSet::new();
        for (index, Rule { service, operation, probability }) in self.rules.iter().enumerate() {
            let path = format!("{path}.rules[{index}]");
            check_probability(&path, *probability)?;
            check_name(service, format!("{path}.service"))?;
            operation.as_ref().map_or(Ok(()), |name| check_name(name, format!("{path}.operation")))?;
            require(
                keys.insert((service, operation)),
                path,
                "has the same service and operation as an earlier rule",
            )?;
        }
        Ok(())
    }

    /// Returns the probability of an operation, or with `None` that of the service's operations without a rule.
    pub fn probability_of(&self, service: &str, operation: Option<&str>) -> f64 {
        let matches = |rule: &&Rule| {
            rule.service == service && (rule.operation.is_none() || rule.operation.as_deref() == operation)
        };
        let rule = self.rules.iter().filter(matches).max_by_key(|rule| rule.operation.is_some());
        rule.map_or(self.probability, |rule| rule.probability)
    }

    /// Returns whether every span has the same probability.
    fn is_uniform(&self) -> bool {
        self.rules.iter().all(|rule| rule.probability == self.probability)
    }

    fn probability_min(&self) -> f64 {
        self.rules.iter().map(|rule| rule.probability).fold(self.probability, f64::min)
    }
}

impl TailPolicy {
    /// Returns whether a trace is retained. If a trace is dropped, so is every subset of its spans that has the same
    /// `root` or none.
    pub fn retains(&self, trace: TraceFacts<'_>) -> bool {
        let probability = match trace.root {
            Some((service, operation)) => self.others.probability_of(service, Some(operation)),
            None => self.others.probability_min(),
        };
        trace.has_failed
            || self.slower_than_ms.is_some_and(|ms| trace.duration_nanos > ms.saturating_mul(1_000_000))
            || Threshold::of(probability).keeps_at_tail(trace.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(service: &str, operation: Option<&str>, probability: f64) -> Rule {
        Rule { service: service.to_owned(), operation: operation.map(str::to_owned), probability }
    }

    #[test]
    fn the_most_specific_rule_applies() {
        let rules = vec![rule("a", Some("x"), 0.1), rule("a", None, 0.2), rule("b", Some("x"), 0.3)];
        let rates = Rates { probability: 0.9, rules };
        let spans = [("a", "x"), ("a", "y"), ("b", "x"), ("b", "y"), ("c", "x")];
        assert_eq!(
            spans.map(|(service, name)| rates.probability_of(service, Some(name))),
            [0.1, 0.2, 0.3, 0.9, 0.9]
        );
        assert_eq!(["a", "b"].map(|service| rates.probability_of(service, None)), [0.2, 0.9]);
    }

    #[test]
    fn an_error_names_the_invalid_field() {
        let head = |rules| Policy { head: Some(Rates { probability: 1.0, rules }), ..Policy::default() };
        let tail = |after_seconds, probability| Policy {
            tail: Some(TailPolicy {
                after_seconds,
                slower_than_ms: None,
                others: Rates::uniform(probability),
            }),
            ..Policy::default()
        };
        let adaptive = |stage, budget| Policy {
            adaptive: Some(AdaptivePolicy { traces_per_second: Some(budget), ..AdaptivePolicy::new(stage) }),
            ..head(vec![])
        };
        let services = |budgets: &[(&str, u32)]| {
            let services = budgets.iter().map(|(name, budget)| (name.to_string(), *budget)).collect();
            let adaptive = AdaptivePolicy { services, ..AdaptivePolicy::new(AdaptiveStage::Head) };
            Policy { adaptive: Some(adaptive), ..head(vec![]) }
        };
        assert!(services(&[("a", 1)]).splits_traces() && !adaptive(AdaptiveStage::Head, 1).splits_traces());
        assert_eq!(
            (tail(3600, 0.0).validate(), adaptive(AdaptiveStage::Head, 1).validate()),
            (Ok(()), Ok(()))
        );
        for (policy, field) in [
            (head(vec![rule("a", None, 0.5), rule("b", None, 1.5)]), "head.rules[1].probability"),
            (head(vec![rule("", None, 0.5)]), "head.rules[0].service"),
            (head(vec![rule("a", Some(""), 0.5)]), "head.rules[0].operation"),
            (head(vec![rule("a", None, 0.5); 2]), "head.rules[1]"),
            (head(vec![rule("a", None, 0.5); RULES_MAX + 1]), "head.rules"),
            (tail(3600, f64::NAN), "tail.others.probability"),
            (tail(3599, 0.5), "tail.after_seconds"),
            (adaptive(AdaptiveStage::Head, 0), "adaptive.traces_per_second"),
            (adaptive(AdaptiveStage::Remote, 1), "adaptive.stage"),
            (services(&[("a", 0)]), "adaptive.services.a"),
            (services(&[("", 1)]), "adaptive.services"),
            (services(&[]), "adaptive"),
        ] {
            assert_eq!(policy.validate().map_err(|error| error.field), Err(field.to_owned()));
        }
    }
}
