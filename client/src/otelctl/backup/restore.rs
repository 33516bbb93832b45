//! Restores a backup into a cluster of any size, keeping its existing data.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use oteld_client::admin::RetentionStatus;
use oteld_client::admin::backup::RestoreProgress;
use oteld_client::client::{Client, ClientError};
use reqwest::Body;
use tokio::time::{Instant, sleep};

use super::target::Target;
use super::{Backup, BackupError, BackupFile, SEGMENTS, load, names, progress};

/// Read timeout for restore requests.
const READ_TIMEOUT: Duration = Duration::from_secs(180);

/// Maximum concurrent uploads. Small, because the server already writes each file's rows in parallel.
const FILES_MAX: usize = 2;

/// How long the upload of one file is retried before the restore fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_BACKOFF: Duration = Duration::from_secs(2);

pub(super) async fn restore(
    endpoint: &str,
    target: &Target,
    name: Option<&str>,
) -> Result<bool, BackupError> {
    let names = names(target).await?;
    let name = match name {
        Some(name) if names.iter().any(|known| known == name) => name,
        Some(name) => {
            return Err(BackupError(format!(
                "backup {name} not found in {}; list backups with `otelctl backup --list`",
                target.name
            )));
        }
        None => names.last().ok_or_else(|| BackupError(format!("no backups found in {}", target.name)))?,
    };
    let backup = load(target, name).await?;
    // Detect missing files now instead of hours into the restore.
    let there = target.list(SEGMENTS).await?;
    if let Some(file) = backup.files.iter().find(|file| there.get(&file.name) != Some(&file.segment.bytes)) {
        return Err(BackupError(format!(
            "cannot restore: {} is missing from {} or has the wrong length",
            file.name, target.name
        )));
    }
    let client = Client::for_files(endpoint, READ_TIMEOUT)?;
    warn_of_retention(&client, &backup).await?;
    let bar = progress(backup.bytes());
    // Restore the newest data first, because users need it most.
    let mut files = backup.files.clone();
    files.sort_by_key(|file| std::cmp::Reverse(file.segment.max_time_unix_nano));
    let sent = files.iter().map(|file| send_with_retries(&client, target, &backup, file, &bar));
    let sent = stream::iter(sent).buffer_unordered(FILES_MAX);
    let all = sent.try_fold(RestoreProgress::default(), async |all, one| {
        Ok(RestoreProgress { rows: all.rows + one.rows, expired: all.expired + one.expired, ..all })
    });
    let RestoreProgress { rows, expired, .. } = all.await?;
    bar.finish_and_clear();
    println!("backup {name}: restored {rows} rows (counted before deduplication)");
    if expired > 0 {
        println!("skipped {expired} rows that are outside this cluster's retention");
    }
    Ok(true)
}

async fn warn_of_retention(client: &Client, backup: &Backup) -> Result<(), BackupError> {
    let now = client.cluster_status().await?.retention;
    for then in &backup.cluster.retention {
        let is_same = |now: &&RetentionStatus| (&now.signal, &now.tenant) == (&then.signal, &then.tenant);
        let Some(now) = now.iter().find(is_same) else { continue };
        if now.seconds != 0 && (then.seconds == 0 || then.seconds > now.seconds) {
            eprintln!(
                "warning: this cluster retains {} for {} days, less than the source cluster; older data will be skipped",
                now.signal,
                now.seconds / 86_400
            );
        }
    }
    Ok(())
}

/// Uploads one file, retrying on errors other than 4xx. Retries are safe because rows are deduplicated.
async fn send_with_retries(
    client: &Client,
    target: &Target,
    backup: &Backup,
    file: &BackupFile,
    bar: &ProgressBar,
) -> Result<RestoreProgress, BackupError> {
    let patient_until = Instant::now() + RETRY_TIMEOUT;
    loop {
        let bytes = Body::wrap_stream(target.stream(&file.name).await?);
        let error = match client.restore(&backup.cluster, &file.segment, bytes, |_| ()).await {
            Ok(restored) => {
                bar.inc(file.segment.bytes);
                return Ok(restored);
            }
            Err(error) => error,
        };
        let is_wrong = matches!(error, ClientError::Refused { status: 400..500, .. });
        let error = BackupError(format!("{}: {error}", file.name));
        if is_wrong || Instant::now() > patient_until {
            return Err(error);
        }
        bar.suspend(|| eprintln!("{error}; retrying"));
        sleep(RETRY_BACKOFF).await;
    }
}
