//! `otelctl shards`: lists, moves, rebalances, compares and recovers shards.

mod table;
mod widths;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use oteld_api::admin::{ChangeReplicas, RebalanceChange, RebalanceState, RebalanceStatus, ShardStatus};
use oteld_client::{Client, ClientError};

use crate::output::exit::{EXIT_DIFFERENT, EXIT_REFUSED};
use crate::output::{Output, print};
use crate::topology::{RemainingWork, follow};

#[derive(Subcommand)]
pub(crate) enum ShardsCommand {
    /// List shards with their epoch, replica states and running moves.
    #[command(after_help = "Example:\n  otelctl shards list")]
    List,
    /// Move shards until data is spread evenly across the storage nodes.
    #[command(after_help = "\
Rebalancing starts automatically when a storage node joins, and moves a few shards at a time.
Writes and queries continue. The operation keeps running if you interrupt this command; run the command
again to follow its progress.

Examples:
  otelctl shards rebalance --dry-run
  otelctl shards rebalance
  otelctl shards rebalance --pause")]
    Rebalance(RebalanceArguments),
    /// Change the replication factor (the number of replicas per shard).
    #[command(after_help = "\
Lowering the replication factor deletes the surplus replicas and requires --yes.
Writes and queries continue. The operation keeps running if you interrupt this command; run the command
again to follow its progress.

Example:
  otelctl shards replicas 3")]
    Replicas {
        /// Replicas per shard, 1 to 7. Requires at least that many storage nodes.
        replicas: u32,
        /// Confirm a lower replication factor, which deletes replicas, or a higher one under size limits.
        #[arg(long)]
        yes: bool,
        /// Start the change without waiting for it to finish.
        #[arg(long)]
        no_wait: bool,
    },
    /// Show or change the shard count. More shards spread the load over more nodes.
    #[command(after_help = "\
The new count takes effect for timestamps beyond `ingest.clock_skew_max`, by default about a day from now.
Older data stays in its current shards until it expires. No data is copied.

Example:
  otelctl shards count 128")]
    Count {
        /// New shard count; about ten per storage node is enough. Omit to show the current count.
        shards: Option<u32>,
    },
    /// Show or change how many shards each tenant uses. Small tenants cost less on few shards.
    #[command(after_help = "\
A change takes effect like one of the shard count, about a day from now, and adds as many new shards. Make
several changes in one command. `otelctl cluster status` advises when to change a width.

Examples:
  otelctl shards width --default 4 shop=32 bank=all
  otelctl shards width shop=default")]
    Width(widths::WidthArguments),
    /// Move one replica of a shard to another node. A later rebalance may move it back.
    #[command(after_help = "Example:\n  otelctl shards move 17 --from storage-1 --to storage-4")]
    Move {
        shard: u32,
        #[arg(long)]
        from: String,
        #[arg(long)]
        to: String,
        /// Start the move without waiting for it to finish.
        #[arg(long)]
        no_wait: bool,
    },
    /// Recover shards that permanently lost their quorum. Acknowledged data may be lost.
    #[command(after_help = "\
Without --yes, lists the affected shards and changes nothing. If the data directory of a lost replica
still exists, start its node with that directory instead.

Exit status: 0 nothing is lost, or the loss was accepted; 1 --yes is required.

Example:
  otelctl shards accept-loss
  otelctl shards accept-loss --yes")]
    AcceptLoss {
        /// Confirm the permanent loss of the listed data.
        #[arg(long)]
        yes: bool,
    },
    /// Verify that the replicas of each shard hold the same rows. Reads all data, so it can be slow.
    #[command(after_help = "\
Rows with timestamps in the last minute are ignored, because they may still be replicating. Only shards
that differ are listed; -o json shows the row count and hash of every replica.

Exit status: 0 all shards are equal, 1 some differ or could not be verified, 2 no response.

Examples:
  otelctl shards compare --timeout 600
  otelctl shards compare 0 17")]
    Compare {
        /// Numbers of the shards to compare [default: all]
        shards: Vec<u32>,
    },
}

#[derive(Args)]
pub(crate) struct RebalanceArguments {
    /// Show the planned moves and their sizes without changing anything.
    #[arg(long, conflicts_with_all = ["pause", "resume", "cancel"])]
    dry_run: bool,
    /// Let running moves finish, but start no new ones.
    #[arg(long, conflicts_with_all = ["resume", "cancel"])]
    pause: bool,
    /// Resume after --pause (same as passing no option).
    #[arg(long, conflicts_with = "cancel")]
    resume: bool,
    /// Stop rebalancing and roll back running moves.
    #[arg(long)]
    cancel: bool,
    /// Start rebalancing without waiting for it to finish.
    #[arg(long)]
    no_wait: bool,
}

pub(crate) async fn run(
    client: &Client,
    command: &ShardsCommand,
    output: Output,
) -> Result<ExitCode, ClientError> {
    match command {
        ShardsCommand::List => {
            let shards = client.shards().await?;
            print(output, &shards, || table::shards(&shards));
            Ok(ExitCode::SUCCESS)
        }
        ShardsCommand::Rebalance(arguments) => rebalance(client, arguments, output).await,
        ShardsCommand::Replicas { replicas, yes, no_wait } => {
            let change = ChangeReplicas { replicas: *replicas, may_delete: *yes };
            change_replicas(client, change, *no_wait).await
        }
        ShardsCommand::Count { shards } => {
            if let Some(shards) = shards {
                println!("{}", client.change_shard_count(*shards).await?.message);
            }
            let layouts = client.layouts().await?;
            print(output, &layouts, || table::layouts(&layouts));
            Ok(ExitCode::SUCCESS)
        }
        ShardsCommand::Width(arguments) => widths::run(client, arguments, output).await,
        ShardsCommand::Move { shard, from, to, no_wait } => {
            move_shard(client, *shard, (from, to), *no_wait).await
        }
        ShardsCommand::AcceptLoss { yes } => accept_loss(client, *yes, output).await,
        ShardsCommand::Compare { shards } => {
            let compared = client.compare_shards(shards).await?;
            print(output, &compared, || table::comparison(&compared));
            let equal = !compared.is_empty() && compared.iter().all(|shard| shard.equal);
            Ok(ExitCode::from(if equal { 0 } else { EXIT_DIFFERENT }))
        }
    }
}

async fn rebalance(
    client: &Client,
    arguments: &RebalanceArguments,
    output: Output,
) -> Result<ExitCode, ClientError> {
    if arguments.dry_run {
        let status = client.rebalance_status().await?;
        print(output, &status, || table::rebalance(&status));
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
    println!("rebalancing finished; shards per node: {}", table::shard_counts(&client.nodes().await?));
    Ok(ExitCode::SUCCESS)
}

async fn change_replicas(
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

async fn move_shard(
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
    println!("{}", table::shards(&shards));
    if shards.iter().flat_map(|one| &one.replicas).any(|replica| replica.node == to) {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("the move was rolled back");
    Ok(ExitCode::from(EXIT_REFUSED))
}

/// Lists the shards that lost their quorum, and accepts the data loss if `yes` is set.
async fn accept_loss(client: &Client, yes: bool, output: Output) -> Result<ExitCode, ClientError> {
    let losses = client.losses().await?;
    print(output, &losses, || table::losses(&losses));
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
