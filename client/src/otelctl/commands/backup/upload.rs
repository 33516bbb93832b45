//! Uploads segment files to a front, which distributes their rows. Shared by restore and import.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::bail;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use indicatif::ProgressBar;
use oteld_api::admin::backup::{RestoreParameters, RestoreProgress};
use oteld_client::{Client, ClientError};
use reqwest::Body;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::target::{Target, without_xml};
use super::{Problems, unique_id};
use crate::options::{GlobalOptions, Selection};
use crate::output::byte_progress;

/// Maximum concurrent uploads. Small, because the server already sends each file to several replicas at once.
const FILES_MAX: usize = 2;

/// How long the upload of one file is retried while the cluster is unavailable.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_BACKOFF: Duration = Duration::from_secs(2);

/// Number of attempts to read a file from the source.
const READ_ATTEMPTS: u32 = 3;

/// A file to upload.
pub(super) struct Upload {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// Describes the file's rows to the operator, such as their signal and time range.
    pub(super) content: String,
    pub(super) parameters: RestoreParameters,
}

/// The rows that a restore or an import wrote.
#[derive(Debug, Default, Serialize)]
pub(super) struct Totals {
    /// The rows acknowledged by a write quorum, by signal.
    pub(super) rows: BTreeMap<String, u64>,
    /// The rows skipped because they are outside the cluster's retention.
    pub(super) expired: u64,
    /// The rows skipped because a deletion request selects them.
    pub(super) deleted: u64,
    /// The spans skipped because tail sampling drops their traces.
    pub(super) sampled_out: u64,
}

impl Totals {
    pub(super) fn sum(&self) -> u64 {
        self.rows.values().sum()
    }

    /// Explains why no rows were written, if there was no other problem.
    pub(super) fn reason_if_empty(&self) -> Option<String> {
        let reason = "no rows match: the source is empty, or the selection excludes all of it";
        (self.sum() + self.deleted + self.sampled_out == 0).then(|| reason.to_owned())
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let of = |signal| self.rows.get(signal).copied().unwrap_or(0);
        write!(
            f,
            "{} rows ({} points, {} log records, {} spans)",
            self.sum(),
            of("metrics"),
            of("logs"),
            of("traces")
        )?;
        if self.deleted > 0 {
            write!(f, "; skipped {} deleted rows", self.deleted)?;
        }
        if self.sampled_out > 0 {
            write!(f, "; skipped {} spans that tail sampling drops", self.sampled_out)?;
        }
        match self.expired {
            0 => Ok(()),
            expired => write!(f, "; skipped {expired} rows that are outside this cluster's retention"),
        }
    }
}

/// Returns the parameters that all uploads of a new run share.
///
/// # Errors
/// Fails if the selected time range is empty.
pub(super) fn parameters(global: &GlobalOptions, selection: &Selection) -> anyhow::Result<RestoreParameters> {
    if selection.start.zip(selection.end).is_some_and(|(start, end)| start >= end) {
        bail!("--start must be before --end");
    }
    Ok(RestoreParameters {
        run: format!("{:016x}", unique_id()),
        tenant: global.tenant.clone(),
        signal: selection.signal.clone(),
        start_unix_nano: selection.start.unwrap_or(0),
        end_unix_nano: selection.end,
        ..RestoreParameters::default()
    })
}

/// Uploads the files in order, and continues after those that are unreadable or corrupt. Skipped rows are `problems`.
///
/// # Errors
/// Fails if the cluster rejects an upload or stays unavailable.
pub(super) async fn upload_all(
    client: &Client,
    source: &Target,
    uploads: &[Upload],
    problems: &mut Problems,
) -> anyhow::Result<Totals> {
    let mut outcomes = send_all(client, source, Vec::from_iter(uploads)).await?;
    // A trace whose spans were skipped may have been retained since, on account of its spans in another page or file.
    let partial =
        outcomes.extract_if(.., |(_, of)| matches!(of, Outcome::Restored(of) if of.sampled_out > 0));
    let partial = Vec::from_iter(partial.map(|(upload, _)| upload));
    outcomes.extend(send_all(client, source, partial).await?);

    let mut totals = Totals::default();
    // The contents of the files with expired rows, and the number of these rows, by signal.
    let mut skipped = BTreeMap::<String, (BTreeSet<&String>, u64)>::new();
    for (Upload { name, content, .. }, outcome) in outcomes {
        match outcome {
            Outcome::Restored(progress) => {
                let RestoreProgress { signal, rows, expired, deleted, sampled_out, unreadable, .. } =
                    progress;
                if expired > 0 {
                    let (contents, sum) = skipped.entry(signal.clone()).or_default();
                    contents.insert(content);
                    *sum += expired;
                }
                *totals.rows.entry(signal).or_default() += rows;
                totals.expired += expired;
                totals.deleted += deleted;
                totals.sampled_out += sampled_out;
                if unreadable > 0 {
                    problems
                        .push(format!("{content}: {unreadable} rows are lost in corrupt pages of {name}"));
                }
            }
            Outcome::Skipped { cause } => problems.push(format!("{content}: skipped {name}: {cause}")),
        }
    }
    for (signal, (contents, rows)) in skipped {
        let ends =
            BTreeSet::from_iter(contents.first().into_iter().chain(contents.last()).map(|end| end.as_str()));
        problems.push(format!(
            "skipped {rows} rows of {signal} that are outside this cluster's retention ({})",
            Vec::from_iter(ends).join(", through ")
        ));
    }
    Ok(totals)
}

/// The result of an upload after which the next files can be uploaded.
enum Outcome {
    Restored(RestoreProgress),
    /// The file is unreadable or invalid.
    Skipped {
        cause: String,
    },
}

async fn send_all<'a>(
    client: &Client,
    source: &Target,
    uploads: Vec<&'a Upload>,
) -> anyhow::Result<Vec<(&'a Upload, Outcome)>> {
    let bar = byte_progress(uploads.iter().map(|upload| upload.bytes).sum());
    let sent = uploads
        .into_iter()
        .map(|upload| send(client, source, upload, &bar).map_ok(move |outcome| (upload, outcome)));
    let sent = stream::iter(sent).buffer_unordered(FILES_MAX);
    let outcomes = sent.inspect_ok(|(upload, _)| bar.inc(upload.bytes)).try_collect().await?;
    bar.finish_and_clear();
    Ok(outcomes)
}

/// Uploads one file with retries, which are idempotent.
async fn send(
    client: &Client,
    source: &Target,
    upload: &Upload,
    bar: &ProgressBar,
) -> anyhow::Result<Outcome> {
    // The first attempt alone can take longer than the timeout.
    let mut first_failure = None;
    let mut reads = 0;
    loop {
        // A failed read of the body surfaces as a request error. Record it separately, so that an unreadable
        // file is not mistaken for a cluster failure.
        let read_error = Arc::new(OnceLock::new());
        let outcome = match source.stream(&upload.name).await {
            Ok(chunks) => {
                let read_error = read_error.clone();
                let chunks = chunks.inspect_err(move |error| drop(read_error.set(without_xml(error))));
                Ok(client.restore(&upload.parameters, Body::wrap_stream(chunks)).await)
            }
            Err(error) => Err(error.to_string()),
        };

        // An invalid or unreadable file is skipped. A persistent cluster error aborts the restore.
        let cause = match read_error.get().cloned().map_or(outcome, Err) {
            Ok(Ok(restored)) => return Ok(Outcome::Restored(restored)),
            Ok(Err(ClientError::Refused { status: 422, message, .. })) => {
                return Ok(Outcome::Skipped { cause: message });
            }
            Ok(Err(error)) => {
                let is_final = matches!(error, ClientError::Refused { status: 400..500 | 507, .. });
                if is_final || first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_TIMEOUT {
                    bail!("cannot restore {}: {error}", upload.name);
                }
                error.to_string()
            }
            Err(cause) if reads + 1 == READ_ATTEMPTS => return Ok(Outcome::Skipped { cause }),
            Err(cause) => {
                reads += 1;
                cause
            }
        };
        bar.suspend(|| eprintln!("{}: {cause}; retrying", upload.name));
        sleep(RETRY_BACKOFF).await;
    }
}
