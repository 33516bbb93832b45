//! `otelctl tenant` and `otelctl redact`. Each change edits a tenant's policy, and replaces it by compare-and-set.

use anyhow::anyhow;
use bytesize::ByteSize;
use clap::{Args, Subcommand, ValueEnum};
use oteld_api::admin::access::{ChangeTenant, DiscardCount, DiscardExample, TenantList, TenantStatus};
use oteld_client::{Client, ClientError};
use oteld_types::policy::{Quota, RedactionRules, TenantPolicy};

use crate::options::GlobalOptions;
use crate::output::print;
use crate::output::table::table;
use crate::time;

#[derive(Subcommand)]
pub(crate) enum TenantCommand {
    /// List the limits, the usage, and the rejected and deduplicated writes of tenants (the default).
    List,
    /// Change limits and settings. A limit takes a number, `unlimited`, or `default` to inherit it from --all-tenants.
    #[command(after_help = "\
Examples:
  otelctl tenant set shop --ingest-rate 50000 --active-series 200000
  otelctl tenant set --all-tenants --ingest-bytes 10MiB --concurrent-queries 8 --query-memory 256MiB")]
    Set {
        /// The tenant; same as --tenant.
        name: Option<String>,
        /// Change the defaults, which apply to each tenant without a limit of its own.
        #[arg(long)]
        all_tenants: bool,
        #[command(flatten)]
        limits: LimitArguments,
    },
}

#[derive(Args)]
#[group(required = true, multiple = true)]
pub(crate) struct LimitArguments {
    /// Limit the points, log records and spans per second, on all fronts together.
    #[arg(long, value_name = "ITEMS", value_parser = parse_count)]
    ingest_rate: Option<Limit>,
    /// Limit the uncompressed bytes per second, on all fronts together.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    ingest_bytes: Option<Limit>,
    /// Reject new series beyond this many active ones on a front, first those of the metric or service that explodes.
    /// Replaces the limit that derives from memory.
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    active_series: Option<Limit>,
    /// Queue further queries while a front runs this many.
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    concurrent_queries: Option<Limit>,
    /// Limit the memory of all running queries, on each node.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    query_memory: Option<Limit>,
    /// Choose the response of the Prometheus, Loki, Tempo and Jaeger APIs if shards are unavailable.
    #[arg(long, value_name = "CHOICE", value_enum)]
    partial_response: Option<PartialResponse>,
}

/// The value of [`TenantPolicy::partial_response`].
#[derive(Clone, Copy, ValueEnum)]
enum PartialResponse {
    /// Return the partial result with a warning, which many clients hide.
    Allow,
    /// Return an error.
    Deny,
    /// Inherit the choice from --all-tenants, whose default is `deny`.
    Default,
}

/// The value of a field of [`Quota`].
#[derive(Clone, Copy)]
struct Limit(Option<u64>);

#[derive(Subcommand)]
pub(crate) enum RedactCommand {
    /// List the rules (the default).
    List,
    /// Remove the attributes with these keys; `*` matches any text. Series that differ only in them collide.
    Drop(RuleArguments),
    /// Replace the values of the attributes with these keys by a keyed hash; `*` matches any text.
    Hash(RuleArguments),
    /// Replace the matches of these regular expressions by `***`, in log bodies, attribute values and span names.
    Mask(RuleArguments),
    /// Remove the rules with these patterns. The data is then stored unchanged.
    Remove(RuleArguments),
}

#[derive(Args)]
pub(crate) struct RuleArguments {
    #[arg(required = true)]
    patterns: Vec<String>,
    /// Change the rules that apply to every tenant, instead of the rules of --tenant.
    #[arg(long)]
    all_tenants: bool,
}

pub(crate) async fn limits(
    client: &Client,
    global: &GlobalOptions,
    command: Option<&TenantCommand>,
) -> Result<(), ClientError> {
    let Some(TenantCommand::Set { name, all_tenants, limits: new }) = command else {
        return list(client, global, render_limits).await;
    };
    if name.as_ref().zip(global.tenant.as_ref()).is_some_and(|(name, tenant)| name != tenant) {
        return Err(ClientError::Invalid("the name and --tenant differ; give only one".to_owned()));
    }
    change(
        client,
        name.as_ref().or(global.tenant.as_ref()),
        *all_tenants,
        |TenantPolicy { limits, partial_response, .. }| {
            for (field, new) in [
                (&mut limits.ingest_items_per_second, new.ingest_rate),
                (&mut limits.ingest_bytes_per_second, new.ingest_bytes),
                (&mut limits.active_series, new.active_series),
                (&mut limits.concurrent_queries, new.concurrent_queries),
                (&mut limits.query_memory_bytes, new.query_memory),
            ] {
                *field = new.map_or(*field, |Limit(limit)| limit);
            }
            *partial_response = match new.partial_response {
                None => *partial_response,
                Some(PartialResponse::Allow) => Some(true),
                Some(PartialResponse::Deny) => Some(false),
                Some(PartialResponse::Default) => None,
            };
            Ok(())
        },
    )
    .await
}

pub(crate) async fn redact(
    client: &Client,
    global: &GlobalOptions,
    command: Option<&RedactCommand>,
) -> Result<(), ClientError> {
    use RedactCommand::{Drop, Hash, Mask, Remove};
    let Some(command @ (Drop(rules) | Hash(rules) | Mask(rules) | Remove(rules))) = command else {
        return list(client, global, render_rules).await;
    };
    change(client, global.tenant.as_ref(), rules.all_tenants, |policy| {
        let RedactionRules { drop, hash, mask } = &mut policy.redaction;
        for pattern in rules.patterns.iter().cloned() {
            match command {
                Drop(_) => drop.extend([pattern]),
                Hash(_) => hash.extend([pattern]),
                Mask(_) => mask.extend([pattern]),
                _ if drop.remove(&pattern) | hash.remove(&pattern) | mask.remove(&pattern) => {}
                _ => return Err("no rule has this pattern; see `otelctl redact list`"),
            }
        }
        Ok(())
    })
    .await
}

async fn list(
    client: &Client,
    global: &GlobalOptions,
    render: fn(&TenantList) -> String,
) -> Result<(), ClientError> {
    let mut list = client.tenants().await?;
    list.tenants.retain(|tenant, _| global.matches_tenant(Some(tenant)));
    print(global.output, &list, || render(&list));
    Ok(())
}

async fn change(
    client: &Client,
    tenant: Option<&String>,
    all_tenants: bool,
    edit: impl FnOnce(&mut TenantPolicy) -> Result<(), &'static str>,
) -> Result<(), ClientError> {
    let TenantList { defaults, mut tenants, .. } = client.tenants().await?;
    let current = tenant.map_or(defaults, |tenant| tenants.remove(tenant).unwrap_or_default().policy);
    let mut change =
        ChangeTenant { tenant: tenant.cloned(), all_tenants, policy: current.clone(), expect: Some(current) };
    edit(&mut change.policy).map_err(|reason| ClientError::Invalid(reason.to_owned()))?;
    println!("{}", client.change_tenant(&change).await?.message);
    Ok(())
}

fn policies(list: &TenantList) -> impl Iterator<Item = (&str, &TenantPolicy)> {
    [("<all>", &list.defaults)]
        .into_iter()
        .chain(list.tenants.iter().map(|(name, status)| (&**name, &status.policy)))
}

fn render_limits(list: &TenantList) -> String {
    let mut limits = table(
        &["LIMITS", "ITEMS/S", "BYTES/S", "ACTIVE SERIES", "QUERIES", "QUERY MEMORY", "PARTIAL RESPONSE"],
        &[1, 2, 3, 4, 5],
    );
    for (tenant, policy) in policies(list) {
        let cells = Quota::or(policy.limits, list.defaults.limits).named().map(|(name, limit)| match limit {
            None => "-".to_owned(),
            Some(bytes) if name.contains("bytes") => ByteSize(bytes).to_string(),
            Some(count) => count.to_string(),
        });
        let is_allowed = policy.partial_response.or(list.defaults.partial_response).unwrap_or(false);
        let partial = if is_allowed { "allow" } else { "deny" };
        limits.add_row([&[tenant.to_owned()][..], &cells[..], &[partial.to_owned()][..]].concat());
    }
    let header = ["USAGE", "BYTES", "ACTIVE SERIES", "ITEMS", "QUERIES", "REFUSED QUERIES"];
    let mut usages = table(&header, &[1, 2, 3, 4, 5]);
    for (tenant, TenantStatus { usage, .. }) in &list.tenants {
        let name = if usage.is_noisy { format!("{tenant} (noisy)") } else { tenant.clone() };
        let series = if usage.active_series == 0 { "-".to_owned() } else { usage.active_series.to_string() };
        let counts = [usage.received_items, usage.queries, usage.refused_queries];
        usages.add_row(
            [
                &[name, ByteSize(usage.received_bytes).to_string(), series][..],
                &counts.map(|count| count.to_string()),
            ]
            .concat(),
        );
    }
    let warnings = list.warnings.iter().map(|warning| format!("warning: {warning}"));
    let tables = [limits.trim_fmt(), usages.trim_fmt()].into_iter().chain(render_discards(list));
    Vec::from_iter(tables.chain(warnings)).join("\n\n")
}

/// Renders the counts of rejected and deduplicated writes, followed by their examples; `None` if there are none.
fn render_discards(list: &TenantList) -> Option<String> {
    let mut counts = table(&["DISCARDED", "SIGNAL", "REASON", "REQUESTS", "ITEMS"], &[3, 4]);
    let mut examples = String::new();
    for (tenant, status) in &list.tenants {
        for DiscardCount { signal, reason, requests, items, examples: latest } in &status.discards {
            let items = if *items == 0 { "-".to_owned() } else { items.to_string() };
            counts.add_row([tenant, signal, reason, &requests.to_string(), &items]);
            let Some(DiscardExample { time_unix_nano, service, client, message, .. }) = latest.first() else {
                continue;
            };
            examples += &format!("\n{}  {tenant}  {signal}  {reason}", time::format(*time_unix_nano));
            for (name, value) in [("service", service), ("client", client)] {
                if !value.is_empty() {
                    examples += &format!("  {name}: {value}");
                }
            }
            examples += &format!("\n    {message}");
        }
    }
    let heading = if examples.is_empty() { "" } else { "\n\nLATEST EXAMPLES" };
    (!counts.is_empty()).then(|| format!("{}{heading}{examples}", counts.trim_fmt()))
}

fn render_rules(list: &TenantList) -> String {
    let mut rules = table(&["TENANT", "ACTION", "PATTERN"], &[]);
    for (tenant, TenantPolicy { redaction: RedactionRules { drop, hash, mask }, .. }) in policies(list) {
        for (action, patterns) in [("drop", drop), ("hash", hash), ("mask", mask)] {
            rules.add_rows(patterns.iter().map(|pattern| [tenant, action, pattern]));
        }
    }
    rules.trim_fmt()
}

fn parse_count(text: &str) -> anyhow::Result<Limit> {
    parse_limit(text, text.parse().ok(), "a positive number")
}

fn parse_size(text: &str) -> anyhow::Result<Limit> {
    parse_limit(text, text.parse().ok().map(|ByteSize(bytes)| bytes), "a positive size such as 10MiB")
}

/// Rejects 0, which could mean either nothing or everything.
fn parse_limit(text: &str, number: Option<u64>, expected: &str) -> anyhow::Result<Limit> {
    match (text, number) {
        ("default", _) => Ok(Limit(None)),
        ("unlimited", _) => Ok(Limit(Some(0))),
        (_, Some(1..)) => Ok(Limit(number)),
        _ => Err(anyhow!("expected {expected}, `unlimited` or `default`")),
    }
}
