//! Backups: the files of segments, copied as they are, and a list of them for each backup.
//!
//! ```text
//! backups/2026-01-31T12-00-00Z.json          a `Backup`: what it consists of
//! segments/<store>/<number>.seg              a file that never changes, in any number of backups
//! ```
//!
//! So each backup is whole, and only copies what the last one lacks. A backup counts once its list is there.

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
use target::{Sum, Target};

const BACKUPS: &str = "backups";
const SEGMENTS: &str = "segments";

/// Files that are copied at once.
const FILES_MAX: usize = 4;

/// The reason why there is no backup, or nothing is restored.
#[derive(Debug)]
pub(crate) struct Failed(String);

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<ClientError> for Failed {
    fn from(error: ClientError) -> Self {
        Failed(error.to_string())
    }
}

/// What a backup consists of.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Backup {
    /// 1; a reader refuses what is newer.
    format: u32,
    cluster: BackupSources,
    files: Vec<BackedUp>,
}

/// A file of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct BackedUp {
    name: String,
    #[serde(flatten)]
    segment: SegmentFile,
}

const FORMAT: u32 = 1;

impl BackedUp {
    fn sum(&self) -> Sum {
        Sum { bytes: self.segment.bytes, checksum: self.segment.checksum.clone() }
    }
}

impl Backup {
    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.segment.bytes).sum()
    }
}

/// Names of the backups in a place, oldest first.
async fn names(target: &Target) -> Result<Vec<String>, Failed> {
    let files = target.list(BACKUPS).await?.into_keys();
    let name =
        |file: String| Some(file.strip_prefix(BACKUPS)?.strip_prefix('/')?.strip_suffix(".json")?.to_owned());
    let names: BTreeSet<String> = files.filter_map(name).collect();
    Ok(names.into_iter().collect())
}

async fn load(target: &Target, name: &str) -> Result<Backup, Failed> {
    let file = format!("{BACKUPS}/{name}.json");
    let bytes = target.read(&file).await?;
    let backup: Backup = serde_json::from_slice(&bytes)
        .map_err(|error| Failed(format!("{file} in {} is no list of a backup: {error}", target.name)))?;
    match backup.format {
        FORMAT => Ok(backup),
        newer => Err(Failed(format!("{file} has format {newer}: a newer otelctl reads it"))),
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

fn exit(done: Result<bool, Failed>) -> ExitCode {
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_REFUSED),
        Err(error) => {
            eprintln!("otelctl: {error}");
            ExitCode::from(EXIT_UNAVAILABLE)
        }
    }
}

/// A backup as `--list` shows it.
#[derive(Serialize)]
struct Listed {
    name: String,
    bytes: u64,
    files: usize,
    cluster_id: String,
}

async fn list(target: &Target, output: Output) -> Result<bool, Failed> {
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
        listed.push(Listed { name, bytes, files, cluster_id });
    }
    let line = |Listed { name, bytes, files, cluster_id }: &Listed| {
        format!("{name}  {} in {files} files, of cluster {cluster_id}\n", ByteSize(*bytes))
    };
    print(output, &listed, || match listed.is_empty() {
        true => format!("{} has no backup that can be read.", target.name),
        false => listed.iter().map(line).collect(),
    });
    Ok(is_whole)
}

/// Reads every file of every backup.
async fn verify(target: &Target) -> Result<bool, Failed> {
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
            let why =
                found.err().map_or_else(|| "its content has changed".to_owned(), |error| error.to_string());
            eprintln!("{} is damaged: {why}", file.name);
        }
    }
    println!("{} backups, {} files, {wrong} of them damaged", names.len(), checked.len());
    if wrong > 0 {
        println!(
            "Delete these files, and make a backup: it copies again what is missing, if the cluster still has it."
        );
    }
    Ok(wrong == 0)
}
