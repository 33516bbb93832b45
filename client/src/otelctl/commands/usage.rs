//! `otelctl usage`, and the size limits of `otelctl retention`.

use std::process::ExitCode;

use anyhow::anyhow;
use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use oteld_api::usage::{ChangeSizeLimit, ClusterUsage, SizeLimitEffect, Usage, UsageList, UsageParameters};
use oteld_client::{Client, ClientError};
use serde::Serialize;

use crate::options::GlobalOptions;
use crate::output::exit::EXIT_REFUSED;
use crate::output::table::table;
use crate::output::text::{abbreviated, format_bytes};
use crate::output::{Output, completeness, print};
use crate::time;

/// Longer names are cut in tables. Their commands have the whole text.
const NAME_CHARS_MAX: usize = 60;

#[derive(Args)]
#[command(after_help = "\
Sizes include all replicas and the object store. LAST DAY is the size of the last 24 hours, and DAILY GROWTH extrapolates
it in a tenant's first day. TO REDUCE previews a shorter retention; an unread metric gets that command once it is a day
old, and reads have been recorded for a week. The services, metrics and patterns are those of --tenant, and are estimated
from a sample.

Examples:
  otelctl usage
  otelctl --tenant shop usage patterns --limit 30
  otelctl usage unread -o json")]
pub(crate) struct UsageArguments {
    /// Show only this table.
    #[arg(value_enum)]
    table: Option<Section>,
    /// Show at most this many rows in each table.
    #[arg(long, default_value = "10")]
    limit: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Section {
    Tenants,
    Services,
    Metrics,
    /// The metrics that no query or rule has read in 30 days.
    Unread,
    Patterns,
}

#[derive(Args)]
#[command(after_help = "\
While the tenant is larger, its oldest two-hour windows of metrics, logs and traces are deleted. The size includes
all replicas, but no rollups. The last two windows are always kept.

Examples:
  otelctl --tenant shop retention size 500GB --dry-run
  otelctl --tenant shop retention size 500GB --yes
  otelctl --tenant shop retention size unlimited")]
pub(crate) struct SizeArguments {
    /// The limit with a unit, such as 500GB or 2TiB, or `unlimited`.
    #[arg(value_parser = parse_limit)]
    size: SizeLimit,
    /// Show the most that the limit would delete of the stored data, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Set the limit, which permanently deletes the oldest data, now and whenever the tenant exceeds it.
    #[arg(long)]
    yes: bool,
}

#[derive(Clone, Copy)]
struct SizeLimit(Option<u64>);

/// Rejects a bare number: a user who means gigabytes would lose nearly all data.
fn parse_limit(text: &str) -> anyhow::Result<SizeLimit> {
    match text.parse() {
        _ if text == "unlimited" => Ok(SizeLimit(None)),
        Ok(ByteSize(bytes @ 1..)) if text.ends_with(char::is_alphabetic) => Ok(SizeLimit(Some(bytes))),
        _ => Err(anyhow!("expected a positive size with a unit, such as 500GB, or `unlimited`")),
    }
}

#[derive(Serialize)]
struct Report {
    cluster: Option<ClusterUsage>,
    tenant: Option<Usage>,
}

pub(crate) async fn show(
    client: &Client,
    global: &GlobalOptions,
    &UsageArguments { table: only, limit }: &UsageArguments,
) -> Result<ExitCode, ClientError> {
    let is_shown = |section| only.is_none_or(|only| only == section);
    let mut report = Report { cluster: None, tenant: None };
    if is_shown(Section::Tenants) {
        report.cluster = match client.cluster_usage().await {
            // A tenant's own token cannot list the tenants, and the admin API can have another port.
            Err(error @ ClientError::Refused { status: 403 | 404, .. }) if only.is_none() => {
                eprintln!("note: the tenants are not listed: {}", error.cause());
                None
            }
            usage => Some(usage?),
        };
    }
    if only != Some(Section::Tenants) {
        report.tenant = Some(client.usage(&UsageParameters { limit: Some(limit) }).await?);
    }
    print(global.output, &report, || {
        let mut tables = Vec::from_iter(report.cluster.as_ref().map(|usage| tenants(usage, global, limit)));
        if let Some(usage) = &report.tenant {
            let unread = format!("Metrics not read since {}", time::format(usage.reads_since_unix_nano));
            let lists = [
                (Section::Services, "Services", &usage.services),
                (Section::Metrics, "Metrics", &usage.metrics),
                (Section::Unread, &unread, &usage.unread_metrics),
                (Section::Patterns, "Log patterns", &usage.patterns),
            ];
            let shown = lists.into_iter().filter(|(section, ..)| is_shown(*section));
            tables.extend(shown.map(|(section, title, list)| consumers(section, title, list)));
        }
        tables.push("Sizes include all replicas, but not the rows of the last five minutes.".to_owned());
        tables.join("\n\n")
    });
    let of_cluster = report.cluster.into_iter().flat_map(|usage| usage.warnings);
    let mut warnings =
        Vec::from_iter(of_cluster.chain(report.tenant.into_iter().flat_map(|usage| usage.warnings)));
    warnings.dedup();
    Ok(completeness::report(&warnings))
}

/// Formats a table below a line with its totals.
fn titled(title: String, rows: &comfy_table::Table, count: usize) -> String {
    match rows.row_count() {
        0 => title,
        shown if shown < count => {
            format!("{title}\n{}\n{} more; raise --limit", rows.trim_fmt(), count - shown)
        }
        _ => format!("{title}\n{}", rows.trim_fmt()),
    }
}

fn tenants(usage: &ClusterUsage, global: &GlobalOptions, limit: usize) -> String {
    let header = ["TENANT", "SIZE", "LAST DAY", "DAILY GROWTH", "ROLLUPS", "LIMIT", "TO REDUCE"];
    let mut rows = table(&header, &[1, 2, 3, 4, 5]);
    let selected = Vec::from_iter(usage.tenants.iter().filter(|of| global.matches_tenant(Some(&of.tenant))));
    for of in selected.iter().take(limit) {
        let [bytes, last_day, rollups] = [of.bytes, of.last_day_bytes, of.rollup_bytes].map(format_bytes);
        let growth = of.daily_growth_bytes.map_or("-".to_owned(), format_bytes);
        let limit = of.bytes_max.map_or("-".to_owned(), format_bytes);
        rows.add_row([of.tenant.clone(), bytes, last_day, growth, rollups, limit, of.command.clone()]);
    }
    let bytes = format_bytes(usage.tenants.iter().map(|tenant| tenant.bytes).sum());
    let title = format!(
        "Tenants: {} with {bytes}, and {} of WAL",
        usage.tenants.len(),
        format_bytes(usage.wal_bytes)
    );
    titled(title, &rows, selected.len())
}

fn consumers(section: Section, title: &str, list: &UsageList) -> String {
    let names: &[&str] = match section {
        Section::Services => &["SERVICE", "SIGNAL"],
        Section::Patterns => &["PATTERN", "SERVICE"],
        _ => &["METRIC"],
    };
    let header = [names, &["SIZE", "LAST DAY", "TO REDUCE"]].concat();
    let mut rows = table(&header, &[names.len(), names.len() + 1]);
    for row in &list.rows {
        let mut cells =
            vec![shortened(&row.name), shortened(row.service.as_deref().unwrap_or(row.signal.name()))];
        cells.truncate(names.len());
        cells.extend([
            format_bytes(row.bytes),
            format_bytes(row.last_day_bytes),
            row.command.clone().unwrap_or("-".to_owned()),
        ]);
        rows.add_row(cells);
    }
    titled(format!("{title}: {} with {}", list.count, format_bytes(list.bytes)), &rows, list.count)
}

fn shortened(name: &str) -> String {
    if name.is_empty() { "(none)".to_owned() } else { abbreviated(name, NAME_CHARS_MAX) }
}

pub(crate) async fn change_limit(
    client: &Client,
    global: &GlobalOptions,
    &SizeArguments { size: SizeLimit(bytes_max), dry_run, yes }: &SizeArguments,
) -> Result<ExitCode, ClientError> {
    let tenant = global.tenant_or_default().to_owned();
    let is_confirmed = yes || !dry_run && is_raised(client, &tenant, bytes_max).await?;
    let request = ChangeSizeLimit { tenant, bytes_max, is_confirmed };
    let effect = client.change_size_limit(&request).await?;
    print(global.output, &effect, || describe(&request, &effect));
    if is_confirmed || dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    if global.output == Output::Table {
        eprintln!("The limit was not set. Pass --yes to let it delete the oldest data permanently.");
    }
    Ok(ExitCode::from(EXIT_REFUSED))
}

/// Returns whether `bytes_max` removes or raises the limit of a tenant, which needs no confirmation.
async fn is_raised(client: &Client, tenant: &str, bytes_max: Option<u64>) -> Result<bool, ClientError> {
    let Some(bytes_max) = bytes_max else { return Ok(true) };
    let mut own = client.retention().await?.into_iter().filter(|of| of.tenant.as_deref() == Some(tenant));
    Ok(own.any(|of| of.bytes_max.is_some_and(|current| current < bytes_max)))
}

fn describe(request: &ChangeSizeLimit, effect: &SizeLimitEffect) -> String {
    let ChangeSizeLimit { tenant, bytes_max, is_confirmed } = request;
    let Some(bytes_max) = *bytes_max else {
        let verb = if *is_confirmed { "has" } else { "would have" };
        return format!("tenant {tenant} {verb} no size limit; deleted data stays deleted");
    };
    let deleted = effect.before_unix_nano.map_or("nothing now".to_owned(), |before| {
        format!(
            "up to {}: all metrics, logs and traces before {}",
            format_bytes(effect.deleted_bytes),
            time::format(before)
        )
    });
    let (article, verb) = if *is_confirmed { ("its new", "will delete") } else { ("a", "would delete") };
    let mut text = format!(
        "tenant {tenant} has {}, of which {} is compacted and counts; {article} limit of {} {verb} {deleted}",
        format_bytes(effect.stored_bytes),
        format_bytes(effect.bytes),
        format_bytes(bytes_max)
    );
    if let Some(due) = effect.due_unix_nano.filter(|_| *is_confirmed) {
        text += &format!("\nTo keep that data, raise the limit before {}.", time::format(due));
    }
    if effect.stored_bytes.saturating_sub(effect.deleted_bytes) > bytes_max {
        text += "\nThe last two windows are always kept, and alone exceed this limit.";
    }
    text
}
