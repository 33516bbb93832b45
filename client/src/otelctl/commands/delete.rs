//! `otelctl delete`, and the retention rules of `otelctl retention`.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use oteld_api::admin::deletion::{
    CopiesPreview, CreatedDeletion, DeleteRows, DeletionExample, DeletionPreview, DeletionStatus,
    LiftDeletions,
};
use oteld_api::usage::shell_word;
use oteld_client::{Client, ClientError};
use oteld_types::Signal;
use serde_json::json;

use crate::options::{GlobalOptions, parse_signal, translate_search};
use crate::output::exit::{EXIT_PARTIAL, EXIT_REFUSED};
use crate::output::table::table;
use crate::output::text::{format_retention, printable, row_unit};
use crate::output::{Output, print};
use crate::time::{self, now_unix_nano, parse_time};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Subcommand)]
pub(crate) enum DeleteCommand {
    /// Delete the log records that a LogQL log query selects.
    Logs(Request),
    /// Delete the spans that a TraceQL span filter selects.
    Traces(Request),
    /// Delete the points and rollups of the series that a PromQL selector matches.
    Metrics(Request),
    /// List the deletions, and show whether their bytes have left all disks and the object store.
    Status {
        /// Wait until all of them are erased.
        #[arg(long)]
        wait: bool,
    },
    /// Lift erased deletions, so that the rows which they select can be written again. The deleted rows do not return.
    Lift {
        #[arg(required_unless_present = "erased", conflicts_with = "erased")]
        ids: Vec<u64>,
        /// Lift all erased deletions, or those of --tenant.
        #[arg(long)]
        erased: bool,
    },
}

#[derive(Args)]
pub(crate) struct Request {
    /// The rows to delete. The cluster keeps this text, so select a secret by its prefix or its surroundings.
    /// Text without `{` is a search of logs or spans, which only shows its rows and the query that deletes them.
    query: String,
    /// Delete from this event time on: an age like 3d, a day like 2026-01-31, a time like 2026-01-31T12:00:00Z, or unix
    /// seconds (default: the oldest row).
    #[arg(long, visible_alias = "since", value_name = "TIME", value_parser = parse_time)]
    start: Option<u64>,
    /// Delete before this event time, in the same formats as --start (default: now).
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    end: Option<u64>,
    /// Permanently delete the rows. Without this, only show them.
    #[arg(long)]
    yes: bool,
    /// Wait until the bytes are erased.
    #[arg(long, requires = "yes")]
    wait: bool,
    #[command(flatten)]
    safeguards: Safeguards,
}

#[derive(Args)]
pub(crate) struct Safeguards {
    /// Accept a query that selects everything, or has a label matcher or line filter that accepts the empty value.
    #[arg(long)]
    all: bool,
    /// Do not count the rows first, for example if that exceeds a query limit.
    #[arg(long, requires = "yes")]
    no_preview: bool,
}

#[derive(Subcommand)]
pub(crate) enum RuleCommand {
    /// Delete the rows that a query selects when they reach an age. Replaces the rule with the same query.
    Add {
        #[arg(value_parser = parse_signal, value_name = "metrics|logs|traces")]
        signal: Signal,
        /// A PromQL selector, a LogQL log query or a TraceQL span filter. A search only shows its rows and its query.
        query: String,
        /// The period to retain the rows for, such as 36h or 3d.
        keep: String,
        /// Show what the rule would delete first, and change nothing.
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
        /// Add the rule, which permanently deletes older rows after a notice, by default an hour.
        #[arg(long)]
        yes: bool,
        /// Delete the older rows at once, without the notice in which the rule can be removed.
        #[arg(long, requires = "yes")]
        now: bool,
        #[command(flatten)]
        safeguards: Safeguards,
    },
    /// List the rules.
    List,
    /// Stop a rule from deleting further rows.
    Remove { id: u64 },
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    command: &DeleteCommand,
) -> Result<ExitCode, ClientError> {
    let (signal, request) = match command {
        DeleteCommand::Logs(request) => (Signal::Logs, request),
        DeleteCommand::Traces(request) => (Signal::Traces, request),
        DeleteCommand::Metrics(request) => (Signal::Metrics, request),
        DeleteCommand::Status { wait } => {
            return show(client, global, *wait, |status| status.keep_seconds.is_none()).await;
        }
        DeleteCommand::Lift { ids, .. } => return lift(client, global, ids).await,
    };
    let rows = DeleteRows {
        start_unix_nano: request.start.unwrap_or(0),
        end_unix_nano: request.end,
        ..selection(global, signal, &request.query, &request.safeguards)
    };
    let id = match delete(global, rows, &request.safeguards, request.yes).await? {
        Outcome::Deleted(created) => created.id,
        Outcome::Previewed { next_step } => {
            eprintln!("Nothing was deleted. {next_step}");
            return Ok(ExitCode::from(EXIT_REFUSED));
        }
    };
    if request.wait {
        until_erased(client, |status| status.id == id).await?;
        if !report_remaining_copies(client).await {
            return Ok(ExitCode::from(EXIT_PARTIAL));
        }
    }
    if global.output == Output::Table {
        let rest = if request.wait {
            "their bytes are erased"
        } else {
            "`otelctl delete status` shows when their bytes are erased"
        };
        println!("deletion {id}: queries no longer return the rows; {rest}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Lifts the deletions `ids`, or all erased ones if there are none.
async fn lift(client: &Client, global: &GlobalOptions, ids: &[u64]) -> Result<ExitCode, ClientError> {
    if has_other_owner(client, global, ids).await? {
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    let mut ids = BTreeSet::from_iter(ids.iter().copied());
    if ids.is_empty() {
        let is_selected = |status: &DeletionStatus| {
            status.is_request
                && status.is_erased()
                && status.lift.is_none_or(|lift| !lift.is_complete)
                && global.matches_tenant(Some(&status.tenant))
        };
        ids.extend(client.deletions().await?.into_iter().filter(is_selected).map(|status| status.id));
    }
    let response = client.lift_deletions(&LiftDeletions { ids }).await?;
    print(global.output, &response, || response.message.clone());
    Ok(ExitCode::SUCCESS)
}

/// Returns whether a deletion or rule among `ids` belongs to another tenant than `--tenant`, and reports it.
async fn has_other_owner(client: &Client, global: &GlobalOptions, ids: &[u64]) -> Result<bool, ClientError> {
    let is_foreign =
        |status: &DeletionStatus| ids.contains(&status.id) && !global.matches_tenant(Some(&status.tenant));
    let foreign = client.deletions().await?.into_iter().find(is_foreign);
    if let Some(DeletionStatus { id, tenant, .. }) = &foreign {
        eprintln!("Nothing was changed: the id {id} belongs to tenant {tenant}.");
    }
    Ok(foreign.is_some())
}

/// Names the copies that no node erases. Returns false if the object store has objects of lost replicas.
async fn report_remaining_copies(client: &Client) -> bool {
    eprintln!(
        "note: erasure does not reach backups, labels that a rule has rewritten, or the old versions that a bucket \
         keeps"
    );
    let warning = match client.orphans().await {
        Ok(orphans) if orphans.is_empty() => return true,
        Ok(orphans) => format!(
            "{} orphaned objects of lost replicas may still have deleted rows; delete them with `otelctl storage orphans --yes`",
            orphans.iter().map(|of| of.objects).sum::<u64>()
        ),
        Err(error) => {
            format!("cannot check the object store for orphaned objects with deleted rows: {error}")
        }
    };
    eprintln!("warning: {warning}");
    false
}

pub(crate) async fn rules(
    client: &Client,
    global: &GlobalOptions,
    command: &RuleCommand,
) -> Result<ExitCode, ClientError> {
    match command {
        RuleCommand::Add { signal, query, keep, dry_run, yes, now, safeguards } => {
            let rows = DeleteRows {
                keep: Some(keep.clone()),
                is_immediate: *now,
                ..selection(global, *signal, query, safeguards)
            };
            match delete(global, rows, safeguards, *yes).await? {
                Outcome::Deleted(CreatedDeletion { id, due_unix_nano }) if global.output == Output::Table => {
                    println!("added retention rule {id}");
                    if let Some(due) = due_unix_nano {
                        println!(
                            "To keep these rows, run `otelctl retention rule remove {id}` before {}.",
                            time::format(due)
                        );
                    }
                }
                Outcome::Previewed { next_step } if !dry_run => {
                    eprintln!("The rule was not added. {next_step}");
                    return Ok(ExitCode::from(EXIT_REFUSED));
                }
                _ => {}
            }
        }
        RuleCommand::List => {
            return show(client, global, false, |status| status.keep_seconds.is_some()).await;
        }
        RuleCommand::Remove { id } => {
            if has_other_owner(client, global, &[*id]).await? {
                return Ok(ExitCode::from(EXIT_REFUSED));
            }
            println!("{}", client.end_retention_rule(*id).await?.message);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn selection(global: &GlobalOptions, signal: Signal, query: &str, safeguards: &Safeguards) -> DeleteRows {
    let tenant = global.tenant_or_default().to_owned();
    DeleteRows {
        tenant,
        signal,
        query: query.to_owned(),
        may_select_all: safeguards.all,
        ..DeleteRows::default()
    }
}

enum Outcome {
    Deleted(CreatedDeletion),
    /// Nothing has changed. `next_step` tells the operator how to delete the rows.
    Previewed {
        next_step: &'static str,
    },
}

/// Shows the selected rows, and deletes them if `is_confirmed`.
///
/// A search never deletes. It reads any text somehow: `user.id:` with an unset variable is a word that the lines of all
/// users have. The operator confirms its query instead, which has one meaning.
async fn delete(
    global: &GlobalOptions,
    mut rows: DeleteRows,
    safeguards: &Safeguards,
    is_confirmed: bool,
) -> Result<Outcome, ClientError> {
    // The scans can take long.
    let client = global.tenant_client(None)?;
    let translated = translate_search(rows.signal, &rows.query)?;
    if let Some(query) = &translated {
        eprintln!("The search translates to: {}", shell_word(query));
        rows.query.clone_from(query);
    }
    let mut preview = None;
    if !safeguards.no_preview {
        let shown = preview.insert(client.preview_deletion(&rows).await?);
        if is_confirmed {
            // The output of a script must not repeat the secret that it deletes.
            shown.examples.clear();
            shown.copies.iter_mut().for_each(|copies| copies.examples.clear());
        }
        if global.output == Output::Table {
            println!("{}", describe(&rows, shown));
        }
        // Rows that are newer than the preview must not be deleted unseen.
        rows.end_unix_nano = rows.keep.is_none().then_some(shown.end_unix_nano);
    }
    let may_delete = is_confirmed && translated.is_none();
    let created = if may_delete { Some(client.delete_rows(&rows).await?) } else { None };
    if global.output == Output::Json {
        let id = created.as_ref().map(|created| created.id);
        print(Output::Json, &json!({"query": rows.query, "preview": preview, "id": id}), String::new);
    }
    let next_step = if translated.is_some() {
        "To delete these rows permanently, replace the search with the query above, and pass --yes."
    } else {
        "Pass --yes to delete these rows permanently."
    };
    Ok(created.map_or(Outcome::Previewed { next_step }, Outcome::Deleted))
}

fn describe(rows: &DeleteRows, preview: &DeletionPreview) -> String {
    let unit = row_unit(rows.signal);
    let range = time::format_range(preview.start_unix_nano, preview.end_unix_nano);
    let mut text = format!("{} {unit} of tenant {} match, {range}", preview.rows, rows.tenant);
    if preview.rollup_days > 0 {
        let DeletionPreview { rollup_days, rollup_series_max, .. } = preview;
        text +=
            &format!("\n{rollup_days} days of rollups match, with up to {rollup_series_max} series a day");
    }
    text += &describe_examples(&preview.examples);
    for CopiesPreview { tenant, kind, rows, rollup_days, examples } in &preview.copies {
        let rollups =
            if *rollup_days > 0 { format!(" and {rollup_days} days of rollups") } else { String::new() };
        text += &format!(
            "\n{rows} points{rollups} of {kind} of tenant {tenant} repeat their text, and are deleted too"
        );
        text += &describe_examples(examples);
    }
    text
}

fn describe_examples(examples: &[DeletionExample]) -> String {
    let line =
        |of: &DeletionExample| format!("\n  {} {}", time::format(of.time_unix_nano), printable(&of.text));
    examples.iter().map(line).collect()
}

async fn show(
    client: &Client,
    global: &GlobalOptions,
    wait: bool,
    is_listed: impl Fn(&DeletionStatus) -> bool,
) -> Result<ExitCode, ClientError> {
    let is_listed =
        |status: &DeletionStatus| is_listed(status) && global.matches_tenant(Some(&status.tenant));
    if wait {
        until_erased(client, is_listed).await?;
    }
    let mut statuses = client.deletions().await?;
    statuses.retain(is_listed);
    print(global.output, &statuses, || {
        let mut rows = table(&["ID", "TENANT", "SIGNAL", "DELETED", "STATE", "QUERY"], &[0]);
        for status in &statuses {
            let range = match status.keep_seconds {
                Some(seconds) => format!("after {}", format_retention(seconds)),
                None => time::format_range(status.start_unix_nano, status.end_unix_nano),
            };
            let range = match status.future_times {
                0 => range,
                count => format!("{range}, and {count} later times"),
            };
            let DeletionStatus { id, tenant, signal, query, .. } = status.clone();
            rows.add_row([id.to_string(), tenant, signal.name().to_owned(), range, state(status), query]);
        }
        rows.to_string()
    });
    let has_erased = statuses.iter().any(|status| status.is_request && status.is_erased());
    let is_incomplete = has_erased && !report_remaining_copies(client).await;
    Ok(if wait && is_incomplete { ExitCode::from(EXIT_PARTIAL) } else { ExitCode::SUCCESS })
}

fn state(status: &DeletionStatus) -> String {
    let DeletionStatus { segments, objects, pending_nodes, unreachable_nodes, .. } = status;
    if let Some(lift) = status.lift {
        if lift.is_complete { "lifted" } else { "partly lifted; repeat the lift" }.to_owned()
    } else if segments + objects > 0 {
        format!("{segments} segments and {objects} objects left")
    } else if !pending_nodes.is_empty() {
        format!("removing the last copies on {}", pending_nodes.join(", "))
    } else if !unreachable_nodes.is_empty() {
        format!("waiting for {} to return", unreachable_nodes.join(", "))
    } else {
        "erased".to_owned()
    }
}

/// Waits until the selected deletions are erased, and reports each change of the oldest one that is not.
async fn until_erased(
    client: &Client,
    is_selected: impl Fn(&DeletionStatus) -> bool,
) -> Result<(), ClientError> {
    let mut reported = String::new();
    loop {
        let statuses = client.deletions().await?;
        let Some(pending) = statuses.iter().find(|status| is_selected(status) && !status.is_erased()) else {
            return Ok(());
        };
        let progress = format!("deletion {}: {}", pending.id, state(pending));
        if progress != reported {
            eprintln!("{} {progress}", time::format(now_unix_nano()));
            reported = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
