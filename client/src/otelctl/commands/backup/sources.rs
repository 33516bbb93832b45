//! Takes snapshots that together cover all shards, retrying while shards move or nodes restart.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::future::join_all;
use indicatif::ProgressBar;
use oteld_api::admin::backup::{BackupStore, StoreSnapshot, TakeSnapshot};
use oteld_client::{Client, ClientError};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

const RETRY_BACKOFF: Duration = Duration::from_secs(1);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of the most recently failed nodes that the next attempt avoids.
const AVOIDED_MAX: usize = 2;

/// A node's snapshot and the shards to copy from it.
pub(super) struct Source {
    pub(super) node: String,
    pub(super) shards: Vec<u32>,
    pub(super) snapshot: StoreSnapshot,
    /// Held from an export until its files are downloaded, because the next export deletes them.
    pub(super) export: Mutex<()>,
}

/// Collects the snapshots of one attempt to copy the cluster's data.
pub(super) struct Sources<'a> {
    client: &'a Client,
    bar: &'a ProgressBar,
    pub(super) sources: Vec<Source>,
    /// A description of each group of shards that the snapshots do not fully cover.
    pub(super) gaps: Vec<String>,
    failed_nodes: Vec<String>,
}

impl<'a> Sources<'a> {
    /// Takes the snapshots, if possible not from the nodes in `avoid`. After `retry_timeout`, settles for snapshots
    /// without a read quorum, or for none, and records these as gaps.
    ///
    /// # Errors
    /// Fails if the endpoint does not respond until the timeout.
    pub(super) async fn take(
        client: &'a Client,
        bar: &'a ProgressBar,
        avoid: &BTreeSet<String>,
        retry_timeout: Duration,
    ) -> anyhow::Result<Sources<'a>> {
        let mut sources =
            Sources { client, bar, sources: Vec::new(), gaps: Vec::new(), failed_nodes: Vec::new() };
        let deadline = Instant::now() + retry_timeout;
        let mut reported = String::new();
        loop {
            let is_last = Instant::now() >= deadline;
            let Err(error) = sources.take_remaining(avoid, is_last).await else { return Ok(sources) };
            if is_last {
                return Err(error);
            }
            let cause = error.to_string();
            if cause != reported {
                bar.suspend(|| eprintln!("{cause}; retrying"));
                reported = cause;
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Unpins the snapshots, so that they do not delay the erasure of deleted rows. Those that remain expire.
    pub(super) async fn release(&self) {
        let releases = self.sources.iter().map(|of| self.client.release_snapshot(&of.node, &of.snapshot));
        _ = timeout(RELEASE_TIMEOUT, join_all(releases)).await;
    }

    async fn take_remaining(&mut self, avoid: &BTreeSet<String>, is_last: bool) -> anyhow::Result<()> {
        let avoid: Vec<String> =
            avoid.iter().chain(self.failed_nodes.iter().rev().take(AVOIDED_MAX)).cloned().collect();
        let plan = self.client.backup_sources(&avoid).await?;
        let covered: BTreeSet<u32> = self.sources.iter().flat_map(|source| &source.shards).copied().collect();
        let remaining =
            |shards: Vec<u32>| Vec::from_iter(shards.into_iter().filter(|shard| !covered.contains(shard)));
        let mut failures = Vec::new();
        let unreachable = remaining(plan.unreachable_shards);
        if !unreachable.is_empty() {
            failures.push(format!("shards {unreachable:?} have no reachable replica"));
        }
        for BackupStore { node, shards, .. } in plan.stores {
            let mut request = TakeSnapshot { node, shards: remaining(shards), eventual: false };
            if request.shards.is_empty() {
                continue;
            }
            let Err(error) = self.take_one(&request).await else { continue };
            request.eventual = true;
            let outcome = if is_last && self.take_one(&request).await.is_ok() {
                "were copied without a read quorum and may lack recent rows"
            } else {
                "cannot be read"
            };
            failures.push(format!("shards {:?} {outcome}: {}", request.shards, error.cause()));
            self.failed_nodes.push(request.node);
        }
        if is_last {
            self.gaps.append(&mut failures);
        }
        failures.into_iter().next().map_or(Ok(()), |failure| Err(anyhow!(failure)))
    }

    async fn take_one(&mut self, request: &TakeSnapshot) -> Result<(), ClientError> {
        self.bar.set_message(format!("(flushing {})", request.node));
        let snapshot = self.client.take_snapshot(request).await?;
        self.bar.set_message("");
        let node = request.node.clone();
        let shards = request.shards.clone();
        self.sources.push(Source { node, shards, snapshot, export: Mutex::new(()) });
        Ok(())
    }
}
