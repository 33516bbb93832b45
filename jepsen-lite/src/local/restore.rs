//! The last check of a run: backs the cluster up with `otelctl`, restores the backup into a new cluster with another
//! shard count, and compares the rows of both.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use oteld_api::admin::{COMPARE_PATH, ShardComparison};
use tokio::time::{Instant, sleep};

use super::cluster::{Cluster, Options};
use super::network::Network;
use super::process::{Launch, Process};
use crate::clients::Access;
use crate::driver::Cluster as _;
use crate::driver::requests::{NodeRequestError, get_json};
use crate::nemesis::topology::Topology;

/// Name of the only node of the new cluster.
const NODE: &str = "restored";

/// Timeout for each step, generous enough for a long run on a busy machine.
const STEP_WAIT: Duration = Duration::from_secs(1_200);

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The number of rows in a cluster, and a hash of them that does not depend on their shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest {
    rows: u64,
    hash: u128,
}

/// The reason the check did not pass.
#[derive(Debug, thiserror::Error)]
pub(super) enum RestoreFailure {
    #[error(
        "the restored backup differs from the cluster: {} rows with hash {:032x} instead of {} with {:032x}",
        .restored.rows, .restored.hash, .expected.rows, .expected.hash
    )]
    RowsDiffer { restored: Digest, expected: Digest },
    /// A step failed before the rows could be compared.
    #[error("{0:#}")]
    NotCompared(#[from] anyhow::Error),
}

/// The reason a cluster has no digest yet.
#[derive(Debug, thiserror::Error)]
enum DigestError {
    #[error(transparent)]
    Request(NodeRequestError),
    #[error("the replicas of shard {shard} differ")]
    ReplicasDiffer { shard: u32 },
}

/// Returns the path of the `otelctl` that belongs to the binary `oteld`.
pub fn otelctl_beside(oteld: &Path) -> PathBuf {
    oteld.with_file_name("otelctl")
}

/// Runs the check on the idle cluster of `options`, whose admin API is at `source`. Returns the number of rows.
///
/// # Errors
/// Fails if a command fails or the rows differ.
pub(super) async fn check(options: &Options, source: &str) -> Result<u64, RestoreFailure> {
    let expected = digest(source).await?;
    otelctl(options, source, "backup").await?;
    let node = vec![NODE.to_owned()];
    let mut cluster = Cluster::prepare(&Options {
        topology: Topology { storage: node.clone(), meta: node.clone(), fronts: node },
        network: Network::Loopback,
        upgrade_from: None,
        replication_factor: 1,
        shards: if options.shards == 8 { 4 } else { 8 },
        power_loss: false,
        ..options.clone()
    })?;
    cluster.start().await.context("cannot start a cluster for the restore")?;
    let target = cluster.node(NODE)?.addresses.query.clone();
    otelctl(options, &target, "restore").await?;
    match digest(&target).await? {
        restored if restored == expected => Ok(restored.rows),
        restored => Err(RestoreFailure::RowsDiffer { restored, expected }),
    }
}

/// Runs `otelctl backup` or `otelctl restore` on the run's backup directory.
async fn otelctl(options: &Options, address: &str, command: &str) -> Result<()> {
    let backup = options.dir.join("backup");
    let log = options.dir.join(format!("{command}.log"));
    let arguments = ["--endpoint", &format!("http://{address}"), command, &backup.display().to_string()];
    let launch = Launch {
        program: otelctl_beside(&options.oteld),
        arguments: arguments.map(str::to_owned).to_vec(),
        log: log.clone(),
        guarded: options.guarded,
    };
    let failed =
        |how: String| anyhow!("`otelctl {command}` failed: {how}; its output is in {}", log.display());
    let mut process = Process::start(&launch).map_err(|error| failed(error.to_string()))?;
    let deadline = Instant::now() + STEP_WAIT;
    while Instant::now() < deadline {
        match process.ended().map_err(|error| failed(error.to_string()))? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(failed(status.to_string())),
            None => sleep(POLL_INTERVAL).await,
        }
    }
    Err(failed(format!("timed out after {} s", STEP_WAIT.as_secs())))
}

/// Waits until the replicas of every shard are equal, and returns the cluster's digest.
async fn digest(address: &str) -> Result<Digest> {
    let path = format!("{COMPARE_PATH}?before_unix_nano={}", u64::MAX);
    let deadline = Instant::now() + STEP_WAIT;
    loop {
        let compared = get_json::<Vec<ShardComparison>>(&Access::default(), address, &path, STEP_WAIT).await;
        let compared = compared.map_err(DigestError::Request);
        match compared.and_then(|shards| shards.iter().try_fold(Digest::default(), add_shard)) {
            Ok(digest) => return Ok(digest),
            Err(error) if Instant::now() >= deadline => {
                bail!("cannot hash the rows at {address} to check a restore: {error}");
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

fn add_shard(sum: Digest, shard: &ShardComparison) -> Result<Digest, DigestError> {
    let replica = shard.replicas.first().filter(|_| shard.equal);
    let own =
        replica.and_then(|replica| replica.rows.zip(u128::from_str_radix(replica.hash.as_ref()?, 16).ok()));
    let (rows, hash) = own.ok_or(DigestError::ReplicasDiffer { shard: shard.shard })?;
    Ok(Digest { rows: sum.rows + rows, hash: sum.hash.wrapping_add(hash) })
}
