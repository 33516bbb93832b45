//! `otelctl storage`: shows storage usage, and manages tiered objects.

mod objects;

use std::process::ExitCode;

use clap::Subcommand;
use oteld_api::admin::{OrphanedObjects, StorageStatus};
use oteld_client::{Client, ClientError};

use super::backup::{self, ImportArguments};
use crate::options::{GlobalOptions, Selection};
use crate::output::table::table;
use crate::output::text::format_bytes;
use crate::output::{Output, print};
use crate::time;

#[derive(Subcommand)]
pub(crate) enum StorageCommand {
    /// Download the tiered objects and verify their checksums.
    #[command(after_help = "\
Storage nodes read the objects and record the results, so a repaired object stops affecting `cluster status`.
Also reports objects that no node references. Ignores --tenant, because tenants share objects.

Exit status: 0 all objects are intact, 1 some are missing, corrupt or archived, 2 some could not be checked.

Examples:
  otelctl storage verify --quick
  otelctl storage verify --signal logs --start 30d")]
    Verify {
        /// Compare names and sizes with a listing, and download only the objects that look faulty.
        #[arg(long)]
        quick: bool,
        #[command(flatten)]
        selection: Selection,
    },
    /// Permanently give up missing or corrupt objects, so that queries and backups no longer fail on them.
    #[command(after_help = "\
Checks the objects again and lists them. Without --yes, changes nothing. All storage nodes must be running.
If the bucket has an older version of an object, put that back instead. To get the rows back from a backup,
run `otelctl restore` for the listed signal and time range, before or after this command.

Exit status: 0 nothing is lost, or the objects were forgotten; 1 --yes is required, or the request was rejected.

Example:
  otelctl storage forget --yes")]
    Forget {
        /// Forget only these objects [default: all that are known to be faulty or absent from a listing]
        names: Vec<String>,
        /// Confirm the permanent loss of the objects' rows.
        #[arg(long)]
        yes: bool,
        /// Proceed even if a replica may have another copy of the rows. Replicas differ until these are restored.
        #[arg(long, requires = "yes")]
        force: bool,
    },
    /// Recover tiered data from an object store alone, after a cluster or all of its disks were lost.
    Import(ImportArguments),
    /// List or delete objects that removed or lost replicas left in the object store.
    #[command(after_help = "\
Each replica deletes its own objects, so a lost disk or a removed node leaves objects behind.
Deleting them requires --yes and a healthy cluster.

Example:
  otelctl storage orphans --yes")]
    Orphans {
        /// Permanently delete the orphaned objects.
        #[arg(long)]
        yes: bool,
    },
}

pub(crate) async fn run(
    client: &Client,
    global: &GlobalOptions,
    command: Option<&StorageCommand>,
) -> Result<ExitCode, ClientError> {
    match command {
        None => {
            let mut storage = client.storage().await?;
            // Keep multi-tenant segments, which may contain rows of the selected tenant.
            storage.retain(|of| global.matches_tenant(of.tenant.as_deref()));
            print(global.output, &storage, || render(&storage));
            Ok(ExitCode::SUCCESS)
        }
        Some(StorageCommand::Verify { quick, selection }) => objects::verify(global, *quick, selection).await,
        Some(StorageCommand::Forget { names, yes, force }) => {
            objects::forget(global, names, *yes, *force).await
        }
        Some(StorageCommand::Import(import)) => Ok(backup::import(global, import).await),
        Some(StorageCommand::Orphans { yes }) => orphans(client, *yes, global.output).await,
    }
}

/// Lists the orphaned objects, after deleting as many as possible if `yes` is set.
async fn orphans(client: &Client, yes: bool, output: Output) -> Result<ExitCode, ClientError> {
    let mut left = client.orphans().await?;
    let mut deleted = 0;
    while yes && !left.is_empty() {
        let before = count(&left);
        left = client.remove_orphans().await?;
        deleted += before.saturating_sub(count(&left));
        eprintln!("deleted {deleted} objects, {} remaining", count(&left));
        if left.is_empty() {
            // List again: other nodes may use a different object store.
            left = client.orphans().await?;
        }
        if count(&left) >= before {
            break;
        }
    }
    print(output, &left, || render_orphans(&left));
    Ok(ExitCode::SUCCESS)
}

fn count(orphans: &[OrphanedObjects]) -> u64 {
    orphans.iter().map(|of| of.objects).sum()
}

fn render(storage: &[StorageStatus]) -> String {
    if storage.is_empty() {
        return "No segments yet. New data stays in memory and in the WAL for up to five minutes.".to_owned();
    }
    let mut rows = table(
        &[
            "SIGNAL",
            "TENANT",
            "ROWS",
            "BYTES",
            "PER ROW",
            "LAST DAY",
            "1-7 DAYS",
            "7-30 DAYS",
            "OLDER",
            "TIERED",
            "OLDEST",
        ],
        &[2, 3, 4, 5, 6, 7, 8, 9],
    );
    for one in storage {
        let all: u64 = one.bytes_by_age.iter().sum();
        let [day, week, month, older] = one.bytes_by_age;
        rows.add_row([
            one.signal.clone(),
            one.tenant.clone().unwrap_or_else(|| "(multiple)".to_owned()),
            one.rows.to_string(),
            format_bytes(all),
            format!("{:.1} B", all as f64 / one.rows.max(1) as f64),
            format_bytes(day),
            format_bytes(week),
            format_bytes(month),
            format_bytes(older),
            format_bytes(one.tiered_bytes),
            time::format(one.oldest_unix_nano),
        ]);
    }
    rows.to_string()
}

fn render_orphans(orphans: &[OrphanedObjects]) -> String {
    if orphans.is_empty() {
        return "No orphaned objects.".to_owned();
    }
    let mut rows = table(&["REPLICA", "OBJECTS", "BYTES"], &[1, 2]);
    for of in orphans {
        rows.add_row([of.replica.clone(), of.objects.to_string(), format_bytes(of.bytes)]);
    }
    rows.to_string()
}
