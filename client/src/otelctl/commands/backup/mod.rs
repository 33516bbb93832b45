//! Backup, restore and import (`docs/format/backup.md`).
//!
//! ```text
//! backups/2026-01-31T12-00-00.000Z.json          manifest; writing it commits the backup
//! segments/<signal>-<window>/<content>.seg       segment file, shared by any number of backups
//! locks/<id>.json                                lease of a running backup
//! ```

mod options;
mod target;
mod catalog;
mod deletions;
mod encryption;
mod lock;
mod sources;
mod window;
mod create;
mod prune;
mod upload;
mod expiry;
mod restore;
mod import;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::process::ExitCode;

use anyhow::bail;
use bytesize::ByteSize;
use oteld_client::manifest::{Backup, BackupFile};
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

use crate::options::GlobalOptions;
use crate::output::exit::EXIT_UNAVAILABLE;
use crate::output::{Output, byte_progress, print};
use crate::time::now_unix_nano;
use catalog::Catalog;
use encryption::BackupKeys;
pub(crate) use options::{BackupArguments, ImportArguments, RestoreArguments};
use target::{FileDigest, Target};

const EXIT_INCOMPLETE: u8 = 1;

/// What a command that ran to its end could not do, one message each.
type Problems = Vec<String>;

/// Returns a number that differs between processes and between calls.
fn unique_id() -> u64 {
    xxh3_64(format!("{}/{}", now_unix_nano(), std::process::id()).as_bytes())
}

pub(crate) async fn backup(global: &GlobalOptions, backup: &BackupArguments) -> ExitCode {
    let run = async {
        if global.tenant.is_some() {
            bail!("a backup always covers all tenants; omit --tenant here, and pass it to `otelctl restore`");
        }
        let keys = BackupKeys::read(&backup.key)?;
        let target = Target::open(&backup.target, !backup.list && !backup.verify)?;
        match (backup.list, backup.verify) {
            (true, _) => list(&target, global.output).await,
            (_, true) => verify(&target, keys.as_ref()).await,
            _ => create::create(global, backup, &target, keys.as_ref()).await,
        }
    };
    exit(run.await)
}

pub(crate) async fn restore(global: &GlobalOptions, restore: &RestoreArguments) -> ExitCode {
    exit(restore::restore(global, restore).await)
}

pub(crate) async fn import(global: &GlobalOptions, import: &ImportArguments) -> ExitCode {
    exit(import::import(global, import).await)
}

fn exit(outcome: anyhow::Result<Problems>) -> ExitCode {
    match outcome {
        Ok(problems) => {
            problems.iter().for_each(|problem| eprintln!("otelctl: {problem}"));
            ExitCode::from(if problems.is_empty() { 0 } else { EXIT_INCOMPLETE })
        }
        Err(error) => {
            eprintln!("otelctl: {error:#}");
            ExitCode::from(EXIT_UNAVAILABLE)
        }
    }
}

/// One entry in the output of `backup --list`.
#[derive(Serialize)]
struct BackupSummary<'a> {
    name: &'a str,
    bytes: u64,
    files: usize,
    cluster_id: &'a str,
    is_complete: bool,
    /// Whether a restore needs the backup key.
    needs_key: bool,
}

impl<'a> BackupSummary<'a> {
    fn of(name: &'a str, backup: &'a Backup) -> Self {
        BackupSummary {
            name,
            bytes: backup.bytes(),
            files: backup.files().count(),
            cluster_id: &backup.cluster.cluster_id,
            is_complete: backup.is_complete(),
            needs_key: backup.settings.encrypted.is_some() && !backup.settings.secrets.is_empty(),
        }
    }
}

impl fmt::Display for BackupSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BackupSummary { name, bytes, files, cluster_id, is_complete, needs_key } = self;
        let key = if *needs_key { ", needs its key" } else { "" };
        let incomplete = if *is_complete { "" } else { ", INCOMPLETE" };
        write!(f, "{name}  {} in {files} files, cluster {cluster_id}{key}{incomplete}", ByteSize(*bytes))
    }
}

async fn list(target: &Target, output: Output) -> anyhow::Result<Problems> {
    let catalog = Catalog::load(target).await?;
    let listed: Vec<_> =
        catalog.backups.iter().map(|(name, backup)| BackupSummary::of(name, backup)).collect();
    print(output, &listed, || {
        if listed.is_empty() {
            format!("{} contains no readable backups.", target.name)
        } else {
            listed.iter().map(|summary| format!("{summary}\n")).collect()
        }
    });
    Ok(catalog.unreadable.into_values().collect())
}

/// Verifies the length and checksum of every file of every backup, and that `keys` decrypt the settings.
async fn verify(target: &Target, keys: Option<&BackupKeys>) -> anyhow::Result<Problems> {
    let catalog = Catalog::load(target).await?;

    // Incremental backups share files. Read each file once, and report all backups that depend on it.
    let mut files: BTreeMap<&str, (&BackupFile, BTreeSet<&str>)> = BTreeMap::new();
    for (name, backup) in &catalog.backups {
        for file in backup.files() {
            files.entry(&file.name).or_insert((file, BTreeSet::new())).1.insert(name);
        }
    }

    let bar = byte_progress(files.values().map(|(file, _)| file.segment.bytes).fold(0, u64::saturating_add));
    let mut problems = Problems::new();
    for (name, (file, backups)) in &files {
        let cause = match target.digest(name).await {
            Ok(found) if found == FileDigest::of(file) => None,
            Ok(_) => Some(format!("{name} is corrupt")),
            Err(error) => Some(error.to_string()),
        };
        problems.extend(
            cause.map(|cause| {
                format!("{cause}; it is part of {}", Vec::from_iter(backups.clone()).join(", "))
            }),
        );
        bar.inc(file.segment.bytes);
    }
    bar.finish_and_clear();

    println!(
        "{} backups, {} files, {} of them corrupt or missing",
        catalog.backups.len(),
        files.len(),
        problems.len()
    );
    if !problems.is_empty() {
        println!(
            "Delete the corrupt files and run a new backup, which copies their rows again if the cluster has them. \
             The older backups stay damaged until --keep or you delete their manifests, `backups/NAME.json`."
        );
    } else if catalog.backups.is_empty() {
        problems.push(format!("{} contains no readable backups", target.name));
    }
    problems.extend(catalog.unreadable.values().cloned());
    for (name, backup) in catalog.backups.iter().filter(|(_, backup)| backup.settings.encrypted.is_some()) {
        problems
            .extend(keys.and_then(|keys| keys.decrypt(name, backup).err()).map(|error| error.to_string()));
    }
    Ok(problems)
}
