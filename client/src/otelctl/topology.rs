//! Commands that change the topology (drain, remove, move, rebalance) and display their progress.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use oteld_api::admin::{
    ChangeReplicas, NodeChange, NodeState, RebalanceChange, RebalanceState, RebalanceStatus, ShardStatus,
};
use oteld_client::{Client, ClientError};
use tokio::time::Instant;

use crate::EXIT_REFUSED;
use crate::arguments::{NodeCommand, Output, RebalanceArguments};
use crate::status_table;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long progress polling tolerates an unreachable endpoint, which may be restarting.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time without progress after which the cluster's health problems are printed.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Remaining work of a topology change.
struct RemainingWork {
    /// Number of shards that still have to move.
    shards: u64,
    bytes: u64,
    /// Reason why the operation was interrupted, if it was.
    stopped: Option<String>,
}

pub(crate) async fn node(
    client: &Client,
    command: &NodeCommand,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let (name, change, no_wait) = match command {
        NodeCommand::List => {
            let nodes = client.nodes().await?;
            crate::print(output, &nodes, || status_table::nodes(&nodes));
            return Ok(ExitCode::SUCCESS);
        }
        NodeCommand::Drain { name, no_wait } => (name, NodeChange::Drain, *no_wait),
        NodeCommand::Activate { name } => (name, NodeChange::Activate, true),
        NodeCommand::Remove { name, lost: true, .. } => (name, NodeChange::Lost, true),
        NodeCommand::Remove { name, no_wait, .. } => (name, NodeChange::Remove, *no_wait),
    };
    println!("{}", client.change_node(name, change).await?.message);
    if no_wait {
        return Ok(ExitCode::SUCCESS);
    }
    let left = async || {
        let nodes = client.nodes().await?;
        // A removed node is no longer listed.
        let node = nodes.into_iter().find(|node| node.name == *name);
        let is_active = node.as_ref().is_some_and(|node| node.state == NodeState::Active);
        let stopped = is_active.then(|| format!("{name} was activated again"));
        let (shards, bytes) =
            node.map_or((0, 0), |node| (node.shards.into(), node.shard_bytes.unwrap_or_default()));
        Ok(RemainingWork { shards, bytes, stopped })
    };
    if !follow(client, left).await? {
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    match change {
        NodeChange::Drain => {
            println!("{name} is drained and can be shut down; run `otelctl node remove {name}` to remove it");
        }
        _ if client.nodes().await?.iter().any(|node| node.name == *name) => {
            println!("{}", client.change_node(name, change).await?.message);
        }
        _ => {}
    }
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn rebalance(
    client: &Client,
    arguments: &RebalanceArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    if arguments.dry_run {
        let status = client.rebalance_status().await?;
        crate::print(output, &status, || status_table::rebalance(&status));
        return Ok(ExitCode::SUCCESS);
    }
    let change = match (arguments.pause, arguments.cancel) {
        (true, _) => RebalanceChange::Pause,
        (_, true) => RebalanceChange::Cancel,
        _ => RebalanceChange::Start,
    };
    println!("{}", client.change_rebalance(change).await?.message);
    if change != RebalanceChange::Start || arguments.no_wait {
        return Ok(ExitCode::SUCCESS);
    }
    let left = async || {
        let RebalanceStatus { state, moves, .. } = client.rebalance_status().await?;
        let stopped = matches!(state, RebalanceState::Paused | RebalanceState::Cancelled);
        let shards = match state {
            RebalanceState::Idle => 0,
            // Keep waiting until the leader confirms that the cluster is balanced.
            _ => moves.len().max(1) as u64,
        };
        let bytes = moves.iter().filter_map(|planned| planned.bytes).sum();
        Ok(RemainingWork { shards, bytes, stopped: stopped.then(|| format!("rebalancing is {state}")) })
    };
    if !follow(client, left).await? {
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    println!("rebalancing finished; shards per node: {}", status_table::shard_counts(&client.nodes().await?));
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn move_shard(
    client: &Client,
    shard: u32,
    (from, to): (&str, &str),
    no_wait: bool,
) -> Result<ExitCode, ClientError> {
    println!("{}", client.move_shard(shard, from, to).await?.message);
    let left = async || {
        let shards = client.shards().await?;
        let moving = shards.into_iter().find(|one| one.shard == shard && one.new.is_some());
        Ok(RemainingWork { shards: moving.iter().count() as u64, bytes: 0, stopped: None })
    };
    if no_wait || !follow(client, left).await? {
        return Ok(ExitCode::SUCCESS);
    }
    let shards: Vec<ShardStatus> =
        client.shards().await?.into_iter().filter(|one| one.shard == shard).collect();
    println!("{}", status_table::shards(&shards));
    if shards.iter().flat_map(|one| &one.replicas).any(|replica| replica.node == to) {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("the move was rolled back");
    Ok(ExitCode::from(EXIT_REFUSED))
}

pub(crate) async fn replicas(
    client: &Client,
    change: ChangeReplicas,
    no_wait: bool,
) -> Result<ExitCode, ClientError> {
    let wanted = change.replicas;
    println!("{}", client.change_replicas(change).await?.message);
    let left = async || {
        let shards = client.shards().await?;
        let is_done = |shard: &&ShardStatus| shard.replicas.len() == wanted as usize && shard.new.is_none();
        let done = shards.iter().filter(is_done).count();
        Ok(RemainingWork { shards: (shards.len() - done) as u64, bytes: 0, stopped: None })
    };
    if !no_wait {
        follow(client, left).await?;
        println!("all {} shards now have replication factor {wanted}", client.shards().await?.len());
    }
    Ok(ExitCode::SUCCESS)
}

/// Lists the shards that lost their quorum, and accepts the data loss if `yes` is set.
pub(crate) async fn accept_loss(client: &Client, yes: bool, output: Output) -> Result<ExitCode, ClientError> {
    let losses = client.losses().await?;
    crate::print(output, &losses, || status_table::losses(&losses));
    if losses.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    if !yes {
        eprintln!("Nothing was changed. To accept the data loss, run `otelctl shards accept-loss --yes`.");
        return Ok(ExitCode::from(EXIT_REFUSED));
    }
    let shards = losses.iter().map(|lost| lost.shard).collect();
    println!("{}", client.accept_loss(shards).await?.message);
    Ok(ExitCode::SUCCESS)
}

/// Polls `left` and shows progress until no work remains. Returns false if the operation was interrupted.
/// Prints the cluster's health problems when progress stalls.
async fn follow(
    client: &Client,
    left: impl AsyncFn() -> Result<RemainingWork, ClientError>,
) -> Result<bool, ClientError> {
    let first = left().await?;
    if first.shards > 0 {
        eprintln!("The operation continues if you interrupt this command; run it again to follow progress.");
    }
    let has_bytes = first.bytes > 0;
    let bar = ProgressBar::new(if has_bytes { first.bytes } else { first.shards });
    let template = if has_bytes {
        "{bar:30} {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, about {eta} left; {msg}"
    } else {
        "{bar:30} {msg}"
    };
    bar.set_style(ProgressStyle::with_template(template).expect("the template is valid"));
    let is_seen = std::io::stderr().is_terminal();
    let mut now = first;
    let mut said = None;
    let mut heard = Instant::now();
    let mut moved = Instant::now();
    loop {
        let message = format!("shards left: {}", now.shards);
        if !is_seen && now.shards > 0 && said != Some(now.shards) {
            let bytes = if has_bytes { format!(", {}", BinaryBytes(now.bytes)) } else { String::new() };
            eprintln!("{message}{bytes}");
            said = Some(now.shards);
        }
        let value = if has_bytes { now.bytes } else { now.shards };
        bar.set_length(bar.length().unwrap_or_default().max(value));
        bar.set_position(bar.length().unwrap_or_default() - value);
        bar.set_message(message);
        if now.shards == 0 || now.stopped.is_some() {
            bar.finish_and_clear();
            now.stopped.iter().for_each(|reason| eprintln!("{reason}"));
            return Ok(now.stopped.is_none());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        now = match left().await {
            Ok(next) => {
                heard = Instant::now();
                if (next.shards, next.bytes) != (now.shards, now.bytes) {
                    moved = heard;
                }
                next
            }
            Err(ClientError::NoResponse { .. }) if heard.elapsed() < UNREACHABLE_TIMEOUT => now,
            Err(error) => return Err(error),
        };
        if moved.elapsed() >= STALL_TIMEOUT {
            moved = Instant::now();
            let status = client.cluster_status().await;
            let reasons = status.map(|status| [status.reasons, status.notes].concat()).unwrap_or_default();
            let say = || eprintln!("no progress for {} s; {}", STALL_TIMEOUT.as_secs(), reasons.join("; "));
            bar.suspend(say);
        }
    }
}
