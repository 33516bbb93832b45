//! `otelctl sampling`. Each command edits one stage of a tenant's policy, and replaces the policy by compare-and-set.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use oteld_api::admin::sampling::{ChangeSampling, SamplingStatus};
use oteld_client::{Client, ClientError};
use oteld_types::sampling::{
    AdaptivePolicy, AdaptiveStage, Factors, Policy, Rates, Rule, TailCounts, TailPolicy,
};

use crate::options::GlobalOptions;
use crate::output::exit::EXIT_REFUSED;
use crate::output::print;
use crate::output::table::table;
use crate::time;

#[derive(Subcommand)]
pub(crate) enum SamplingCommand {
    /// Set the probability that SDKs with Jaeger's remote sampler fetch, and apply when they start a trace.
    Remote(RateArguments),
    /// Store only a share of the traces that start from now on. The others are dropped, including failed ones.
    Head {
        #[command(flatten)]
        rate: RateArguments,
        /// Accept that a rule applies to single spans, and so can drop part of a trace.
        #[arg(long)]
        partial_traces: bool,
    },
    /// Lower the head or remote probabilities while the tenant or a service exceeds a budget, or nodes are overloaded.
    Adaptive(BudgetArguments),
    /// Permanently delete older traces, except failed ones, slow ones and a share of the rest.
    Tail {
        #[command(flatten)]
        rate: RateArguments,
        /// Retain all traces for this long, at least 1h. Required the first time.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
        after: Option<Duration>,
        /// Also retain all traces that last longer than this.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
        slower_than: Option<Duration>,
        /// Confirm the deletion, which also applies to the traces that are already stored. It starts after a notice, by default
        /// an hour.
        #[arg(long)]
        yes: bool,
        /// Delete at once, without the notice in which the change can be undone.
        #[arg(long, requires = "yes")]
        now: bool,
    },
    /// Turn a stage off, or remove one of its rules or budgets.
    Off {
        stage: Stage,
        #[command(flatten)]
        selector: RuleSelector,
        /// Confirm the removal of a tail rule, after which more traces may be deleted.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Stage {
    Remote,
    Head,
    Adaptive,
    Tail,
    All,
}

#[derive(Args)]
pub(crate) struct RateArguments {
    /// Keep this share of the traces, from 0 to 1.
    #[arg(value_parser = parse_probability, allow_negative_numbers = true)]
    probability: f64,
    #[command(flatten)]
    selector: RuleSelector,
}

#[derive(Args)]
pub(crate) struct BudgetArguments {
    /// Store about this many traces per second, at most.
    traces_per_second: u32,
    /// Set the budget of this service, instead of that of the tenant.
    #[arg(long)]
    service: Option<String>,
    /// Set the budget of each service that has none of its own.
    #[arg(long, conflicts_with = "service")]
    each_service: bool,
    /// Adjust the probabilities of SDKs instead of those of fronts, for all budgets.
    #[arg(long)]
    remote: bool,
    /// Accept that fronts apply the budget of a service to single spans, and so can drop part of a trace.
    #[arg(long)]
    partial_traces: bool,
}

#[derive(Args)]
pub(crate) struct RuleSelector {
    /// Change only the rule for this service.
    #[arg(long)]
    service: Option<String>,
    /// Change only the rule for this span name of the service.
    #[arg(long, requires = "service")]
    operation: Option<String>,
}

fn parse_probability(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|value| (0.0..=1.0).contains(value))
        .ok_or("expected a number from 0 to 1, such as 0.05")
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    command: Option<&SamplingCommand>,
) -> Result<ExitCode, ClientError> {
    let mut all = client.sampling().await?;
    let Some(command) = command else {
        all.retain(|status| global.matches_tenant(Some(&status.tenant)));
        print(global.output, &all, || render(&all));
        return Ok(ExitCode::SUCCESS);
    };
    let tenant = global.tenant_or_default();
    let policy = all.into_iter().find(|status| status.tenant == tenant).unwrap_or_default().policy;
    let tenant = tenant.to_owned();
    let expect = Some(policy.clone());
    let mut change = ChangeSampling {
        tenant,
        expect,
        policy,
        may_delete: false,
        is_immediate: false,
        may_split_traces: false,
    };
    if let Err(reason) = command.edit(&mut change) {
        eprintln!("otelctl: cannot change the sampling policy: {reason}");
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    let response = client.change_sampling(&change).await?;
    print(global.output, &response, || response.message.clone());
    Ok(ExitCode::SUCCESS)
}

impl SamplingCommand {
    fn edit(&self, change: &mut ChangeSampling) -> Result<(), &'static str> {
        let policy = &mut change.policy;
        let keep_all = Rates::uniform(1.0);
        match self {
            SamplingCommand::Remote(rate) => rate.set_in(policy.remote.get_or_insert(keep_all)),
            SamplingCommand::Head { rate, partial_traces } => {
                rate.set_in(policy.head.get_or_insert(keep_all));
                change.may_split_traces = *partial_traces;
            }
            SamplingCommand::Adaptive(budget) => {
                budget.set_in(policy);
                change.may_split_traces = budget.partial_traces;
            }
            SamplingCommand::Tail { rate, after, slower_than, yes, now } => {
                if policy.tail.is_none() && after.is_none() {
                    return Err("pass --after with the time for which all traces are retained, such as 1d");
                }
                let tail = policy.tail.get_or_insert(TailPolicy {
                    after_seconds: 0,
                    slower_than_ms: None,
                    others: keep_all,
                });
                tail.after_seconds = after.map_or(tail.after_seconds, |after| after.as_secs());
                tail.slower_than_ms =
                    slower_than.map(|limit| limit.as_millis() as u64).or(tail.slower_than_ms);
                rate.set_in(&mut tail.others);
                change.is_immediate = *now;
                change.may_delete = *yes;
            }
            SamplingCommand::Off { stage, selector: RuleSelector { service: None, .. }, .. } => match stage {
                Stage::Remote => policy.remote = None,
                Stage::Head => policy.head = None,
                Stage::Adaptive => policy.adaptive = None,
                Stage::Tail => policy.tail = None,
                Stage::All => *policy = Policy::default(),
            },
            SamplingCommand::Off { stage, selector, yes } => {
                let rates = match stage {
                    Stage::Adaptive => return selector.remove_budget(policy),
                    Stage::Remote => policy.remote.as_mut(),
                    Stage::Head => policy.head.as_mut(),
                    Stage::Tail => policy.tail.as_mut().map(|tail| &mut tail.others),
                    Stage::All => None,
                };
                let removed = rates.and_then(|rates| Some(rates.rules.remove(selector.find(rates)?)));
                removed.ok_or("the stage has no such rule; `otelctl sampling` lists the rules")?;
                change.may_delete = *yes;
            }
        }
        Ok(())
    }
}

impl BudgetArguments {
    fn set_in(&self, policy: &mut Policy) {
        let (stage, rates) = if self.remote {
            (AdaptiveStage::Remote, &mut policy.remote)
        } else {
            (AdaptiveStage::Head, &mut policy.head)
        };
        rates.get_or_insert(Rates::uniform(1.0));
        let adaptive = policy.adaptive.get_or_insert(AdaptivePolicy::new(stage));
        adaptive.stage = stage;
        match &self.service {
            Some(service) => _ = adaptive.services.insert(service.clone(), self.traces_per_second),
            None if self.each_service => adaptive.each_service = Some(self.traces_per_second),
            None => adaptive.traces_per_second = Some(self.traces_per_second),
        }
    }
}

impl RuleSelector {
    /// Removes the budget of the service, and turns adaptive sampling off if that was its last one.
    fn remove_budget(&self, policy: &mut Policy) -> Result<(), &'static str> {
        let service = self.service.as_ref().filter(|_| self.operation.is_none());
        let removed = service.and_then(|service| policy.adaptive.as_mut()?.services.remove(service));
        policy.adaptive.take_if(|adaptive| *adaptive == AdaptivePolicy::new(adaptive.stage));
        removed.map(drop).ok_or("there is no such budget; `otelctl sampling` lists the budgets")
    }

    fn find(&self, rates: &Rates) -> Option<usize> {
        rates
            .rules
            .iter()
            .position(|rule| Some(&rule.service) == self.service.as_ref() && rule.operation == self.operation)
    }
}

impl RateArguments {
    fn set_in(&self, rates: &mut Rates) {
        let probability = self.probability;
        let operation = self.selector.operation.clone();
        match (self.selector.service.clone(), self.selector.find(rates)) {
            (None, _) => rates.probability = probability,
            (Some(_), Some(index)) => rates.rules[index].probability = probability,
            (Some(service), None) => rates.rules.push(Rule { service, operation, probability }),
        }
    }
}

fn render(all: &[SamplingStatus]) -> String {
    if all.is_empty() {
        return "Sampling is off: all traces are stored. See `otelctl sampling --help`.".to_owned();
    }
    all.iter().map(render_tenant).collect::<Vec<_>>().join("\n\n")
}

fn render_tenant(status: &SamplingStatus) -> String {
    let SamplingStatus { tenant, policy, adaptive_factors, head_dropped_spans, .. } = status;
    let mut rows = table(&["STAGE", "SERVICE", "OPERATION", "PROBABILITY"], &[]);
    let others = policy.tail.as_ref().map(|tail| &tail.others);
    for (stage, rates) in
        [("remote", policy.remote.as_ref()), ("head", policy.head.as_ref()), ("tail", others)]
    {
        rows.add_row([
            stage,
            "*",
            "*",
            &rates.map_or("off".to_owned(), |rates| rates.probability.to_string()),
        ]);
        for Rule { service, operation, probability } in rates.iter().flat_map(|rates| &rates.rules) {
            rows.add_row([stage, service, operation.as_deref().unwrap_or("*"), &probability.to_string()]);
        }
    }
    let mut lines = vec![format!("tenant {tenant}\n{rows}")];
    lines.extend(policy.adaptive.as_ref().map(|adaptive| render_budgets(adaptive, adaptive_factors)));
    if policy.head.is_some() || *head_dropped_spans > 0 {
        lines.push(format!("head: dropped {head_dropped_spans} spans since the fronts started"));
    }
    if let Some(TailPolicy { after_seconds, slower_than_ms, .. }) = policy.tail {
        let after = humantime::format_duration(Duration::from_secs(after_seconds));
        let slow = slower_than_ms.map(|ms| format!(" and those slower than {ms} ms")).unwrap_or_default();
        lines.push(format!("tail: applies after {after}; always retains failed traces{slow}"));
    }
    if status.tail_until_unix_nano > 0 {
        let TailCounts { kept_traces, dropped_traces, kept_spans, dropped_spans } = status.tail;
        lines.push(format!(
            "tail: sampled until {}; retained {kept_traces} traces ({kept_spans} spans), dropped {dropped_traces} ({dropped_spans} spans)",
            time::format(status.tail_until_unix_nano)
        ));
    }
    lines.join("\n")
}

fn render_budgets(adaptive: &AdaptivePolicy, factors: &Factors) -> String {
    let mut rows = table(&["BUDGET OF", "TRACES/S", "FACTOR"], &[]);
    let mut add = |subject: &str, budget: Option<u32>, factor: f64| {
        if let Some(budget) = budget {
            rows.add_row([subject, &budget.to_string(), &format!("{factor:.6}")]);
        }
    };
    add("the tenant", adaptive.traces_per_second, factors.tenant);
    for name in BTreeSet::from_iter(adaptive.services.keys().chain(factors.services.keys())) {
        add(&format!("service {name}"), adaptive.budget_of(name), factors.of(name));
    }
    add("each other service", adaptive.each_service, factors.tenant);
    let stage = if adaptive.stage == AdaptiveStage::Head { "head" } else { "remote" };
    format!("adaptive: {stage} probabilities are multiplied by these factors\n{rows}")
}
