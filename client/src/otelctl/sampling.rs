//! `otelctl sampling`. Each command edits one stage of a tenant's policy, and replaces the policy by compare-and-set.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use oteld_api::admin::sampling::{ChangeSampling, SamplingStatus};
use oteld_client::{Client, ClientError};
use oteld_types::sampling::{AdaptivePolicy, AdaptiveStage, Policy, Rates, Rule, TailCounts, TailPolicy};

use crate::arguments::Arguments;
use crate::status_table::table;
use crate::{EXIT_REFUSED, matches_tenant, print, time};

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
    /// Lower the head or remote probabilities while the tenant exceeds a budget or nodes are overloaded.
    Adaptive {
        /// Store about this many traces per second, at most.
        traces_per_second: u32,
        /// Adjust the probabilities of SDKs instead of those of fronts.
        #[arg(long)]
        remote: bool,
    },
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
        /// Confirm the deletion, which also applies to the traces that are already stored.
        #[arg(long)]
        yes: bool,
    },
    /// Turn a stage off, or remove one of its rules.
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
    arguments: &Arguments,
    command: Option<&SamplingCommand>,
) -> Result<ExitCode, ClientError> {
    let mut all = client.sampling().await?;
    let Some(command) = command else {
        all.retain(|status| matches_tenant(arguments, Some(&status.tenant)));
        print(arguments.output, &all, || render(&all));
        return Ok(ExitCode::SUCCESS);
    };
    let tenant = arguments.tenant.as_deref().unwrap_or("default");
    let policy = all.into_iter().find(|status| status.tenant == tenant).unwrap_or_default().policy;
    let tenant = tenant.to_owned();
    let expect = Some(policy.clone());
    let mut change = ChangeSampling { tenant, expect, policy, may_delete: false, may_split_traces: false };
    if let Err(reason) = command.edit(&mut change) {
        eprintln!("otelctl: cannot change the sampling policy: {reason}");
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    let response = client.change_sampling(&change).await?;
    print(arguments.output, &response, || response.message.clone());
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
            &SamplingCommand::Adaptive { traces_per_second, remote } => {
                let (stage, rates) = if remote {
                    (AdaptiveStage::Remote, &mut policy.remote)
                } else {
                    (AdaptiveStage::Head, &mut policy.head)
                };
                rates.get_or_insert(keep_all);
                policy.adaptive = Some(AdaptivePolicy { stage, traces_per_second });
            }
            SamplingCommand::Tail { rate, after, slower_than, yes } => {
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
                    Stage::Remote => policy.remote.as_mut(),
                    Stage::Head => policy.head.as_mut(),
                    Stage::Tail => policy.tail.as_mut().map(|tail| &mut tail.others),
                    Stage::Adaptive | Stage::All => None,
                };
                let removed = rates.and_then(|rates| Some(rates.rules.remove(selector.find(rates)?)));
                removed.ok_or("the stage has no such rule; `otelctl sampling` lists the rules")?;
                change.may_delete = *yes;
            }
        }
        Ok(())
    }
}

impl RuleSelector {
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
    let SamplingStatus { tenant, policy, adaptive_factor, head_dropped_spans, .. } = status;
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
    if let Some(AdaptivePolicy { stage, traces_per_second }) = policy.adaptive {
        let stage = if stage == AdaptiveStage::Head { "head" } else { "remote" };
        lines.push(format!("adaptive: {traces_per_second} traces/s; {stage} probabilities are multiplied by {adaptive_factor:.6}"));
    }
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
