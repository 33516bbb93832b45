//! Backups: verbatim copies of segment files, plus one manifest per backup.
//!
//! ```text
//! backups/2026-01-31T12-00-00Z.json          manifest (a `Backup`)
//! segments/<store>/<number>.seg              immutable file, shared by any number of backups
//! ```
//!
//! Each backup is complete, but copies only the files that the previous one lacks. Writing the manifest
//! commits the backup.

mod create;
mod restore;
mod target;

use std::collections::BTreeSet;
use std::fmt;
use std::process::ExitCode;

use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};
use oteld_client::admin::backup::{BackupSources, SegmentFile};
use oteld_client::client::ClientError;
use serde::{Deserialize, Serialize};

use crate::arguments::{Arguments, BackupArguments, Output, RestoreArguments};
use crate::{EXIT_REFUSED, EXIT_UNAVAILABLE, print};
use target::{FileDigest, Target};

const BACKUPS: &str = "backups";
const SEGMENTS: &str = "segments";

/// Maximum number of files copied concurrently.
const FILES_MAX: usize = 4;

/// Error message of a failed backup or restore.
#[derive(Debug)]
pub(crate) struct BackupError(String);

impl fmt::Display for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<ClientError> for BackupError {
    fn from(error: ClientError) -> Self {
        BackupError(error.to_string())
    }
}

/// Backup manifest: the source cluster's settings and the list of segment files.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Backup {
    /// Manifest format version, currently 1. Readers reject other versions.
    format: u32,
    cluster: BackupSources,
    files: Vec<BackupFile>,
}

/// Manifest entry for one segment file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BackupFile {
    name: String,
    #[serde(flatten)]
    segment: SegmentFile,
}

const FORMAT: u32 = 1;

impl BackupFile {
    fn sum(&self) -> FileDigest {
        FileDigest { bytes: self.segment.bytes, checksum: self.segment.checksum.clone() }
    }
}

impl Backup {
    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.segment.bytes).sum()
    }
}

/// Returns the names of the backups in `target`, oldest first.
async fn names(target: &Target) -> Result<Vec<String>, BackupError> {
    let files = target.list(BACKUPS).await?.into_keys();
    let name =
        |file: String| Some(file.strip_prefix(BACKUPS)?.strip_prefix('/')?.strip_suffix(".json")?.to_owned());
    let names: BTreeSet<String> = files.filter_map(name).collect();
    Ok(names.into_iter().collect())
}

async fn load(target: &Target, name: &str) -> Result<Backup, BackupError> {
    let file = format!("{BACKUPS}/{name}.json");
    let bytes = target.read(&file).await?;
    let backup: Backup = serde_json::from_slice(&bytes).map_err(|error| {
        BackupError(format!("{file} in {} is not a valid backup manifest: {error}", target.name))
    })?;
    match backup.format {
        FORMAT => Ok(backup),
        newer => Err(BackupError(format!("{file} has unsupported format version {newer}; upgrade otelctl"))),
    }
}

fn progress(bytes: u64) -> ProgressBar {
    let bar = ProgressBar::new(bytes);
    let template =
        "{bar:30} {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, about {eta} left {msg}";
    bar.with_style(ProgressStyle::with_template(template).expect("the template is valid"))
}

pub(crate) async fn backup(arguments: &Arguments, asked: &BackupArguments) -> ExitCode {
    let done = async {
        let target = Target::open(&asked.target, !asked.list && !asked.verify)?;
        if asked.list {
            return list(&target, arguments.output).await;
        }
        if asked.verify {
            return verify(&target).await;
        }
        create::create(&arguments.endpoint, &target, asked.keep).await
    };
    exit(done.await)
}

pub(crate) async fn restore(arguments: &Arguments, asked: &RestoreArguments) -> ExitCode {
    let done = async {
        let target = Target::open(&asked.source, false)?;
        restore::restore(&arguments.endpoint, &target, asked.backup.as_deref()).await
    };
    exit(done.await)
}

fn exit(done: Result<bool, BackupError>) -> ExitCode {
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_REFUSED),
        Err(error) => {
            eprintln!("otelctl: {error}");
            ExitCode::from(EXIT_UNAVAILABLE)
        }
    }
}

/// One entry in the output of `backup --list`.
#[derive(Serialize)]
struct BackupSummary {
    name: String,
    bytes: u64,
    files: usize,
    cluster_id: String,
}

async fn list(target: &Target, output: Output) -> Result<bool, BackupError> {
    let (mut listed, mut is_whole) = (Vec::new(), true);
    for name in names(target).await? {
        let backup = match load(target, &name).await {
            Ok(backup) => backup,
            Err(error) => {
                eprintln!("otelctl: {error}");
                is_whole = false;
                continue;
            }
        };
        let (bytes, files, cluster_id) = (backup.bytes(), backup.files.len(), backup.cluster.cluster_id);
        listed.push(BackupSummary { name, bytes, files, cluster_id });
    }
    let line = |BackupSummary { name, bytes, files, cluster_id }: &BackupSummary| {
        format!("{name}  {} in {files} files, cluster {cluster_id}\n", ByteSize(*bytes))
    };
    print(output, &listed, || match listed.is_empty() {
        true => format!("{} contains no readable backups.", target.name),
        false => listed.iter().map(line).collect(),
    });
    Ok(is_whole)
}

/// Verifies the length and checksum of every file of every backup. Returns true if all match.
async fn verify(target: &Target) -> Result<bool, BackupError> {
    let names = names(target).await?;
    let (mut checked, mut wrong) = (BTreeSet::new(), 0);
    for name in &names {
        for file in load(target, name).await?.files {
            if !checked.insert(file.name.clone()) {
                continue;
            }
            let found = target.sum(&file.name).await;
            if found.as_ref().is_ok_and(|found| *found == file.sum()) {
                continue;
            }
            wrong += 1;
            let why = found
                .err()
                .map_or_else(|| "length or checksum mismatch".to_owned(), |error| error.to_string());
            eprintln!("{} is corrupt: {why}", file.name);
        }
    }
    println!("{} backups, {} files, {wrong} of them corrupt", names.len(), checked.len());
    if wrong > 0 {
        println!(
            "Delete the corrupt files and run a new backup, which copies them again if the cluster still has them."
        );
    }
    Ok(wrong == 0)
}
