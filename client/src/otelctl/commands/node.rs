//! `otelctl node`: lists, drains, activates and removes nodes.

use std::process::ExitCode;

use clap::Subcommand;
use oteld_api::admin::{ClusterStatus, NodeChange, NodeState, NodeStatus};
use oteld_client::{Client, ClientError};

use crate::output::exit::EXIT_REFUSED;
use crate::output::table::{or_unknown, table};
use crate::output::text::{format_age, format_bytes};
use crate::output::{Output, print};
use crate::topology::{RemainingWork, follow};

#[derive(Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes with their address, roles, zone, version, state, shards, disk usage, ingest rate and last heartbeat.
    #[command(after_help = "Example:\n  otelctl node list -o json")]
    List,
    /// Move all shards off a node so that it can be shut down.
    #[command(after_help = "\
Writes and queries continue. The operation keeps running if you interrupt this command; run the command
again to follow its progress. Fails if too few nodes would remain for the replication factor.

Example:
  otelctl node drain storage-3 && otelctl node remove storage-3")]
    Drain {
        name: String,
        /// Start the drain without waiting for it to finish.
        #[arg(long)]
        no_wait: bool,
    },
    /// End a drain and let the node hold shards again.
    Activate { name: String },
    /// Remove a drained or permanently lost node from the cluster.
    ///
    /// A running node must be drained first. The shards of an unreachable node are first re-replicated from
    /// their other replicas. The node cannot rejoin with its data directory, but a node with an empty one
    /// may reuse the name.
    #[command(after_help = "Example:\n  otelctl node remove storage-3")]
    Remove {
        name: String,
        /// Declare the node dead even if shards lose their quorum. This deletes nothing; see
        /// `shards accept-loss`.
        #[arg(long)]
        lost: bool,
        /// Remove a drained member of the meta group even if the group then tolerates fewer failures.
        #[arg(long)]
        yes: bool,
        /// Do not wait for re-replication. Run the command again afterwards to finish the removal.
        #[arg(long)]
        no_wait: bool,
    },
}

pub(crate) async fn run(
    client: &Client,
    command: &NodeCommand,
    output: Output,
) -> Result<ExitCode, ClientError> {
    let (name, change, no_wait) = match command {
        NodeCommand::List => {
            let nodes = client.nodes().await?;
            print(output, &nodes, || render(&nodes));
            return Ok(ExitCode::SUCCESS);
        }
        NodeCommand::Drain { name, no_wait } => (name, NodeChange::Drain, *no_wait),
        NodeCommand::Activate { name } => (name, NodeChange::Activate, true),
        NodeCommand::Remove { name, lost: true, .. } => (name, NodeChange::Lost, true),
        NodeCommand::Remove { name, yes, no_wait, .. } => {
            if !yes && let Some(warning) = avoidable_loss(&client.cluster_status().await?, name) {
                eprintln!("{name} was not removed: {warning}. To remove it anyway, pass --yes.");
                return Ok(ExitCode::from(EXIT_REFUSED));
            }
            (name, NodeChange::Remove, *no_wait)
        }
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
        NodeChange::Drain => match client.cluster_status().await?.meta.removal_warning(name) {
            Some(warning) => println!("{name} is drained, but keep it running: {warning}"),
            None => println!(
                "{name} is drained and can be shut down; run `otelctl node remove {name}` to remove it"
            ),
        },
        _ if client.nodes().await?.iter().any(|node| node.name == *name) => {
            println!("{}", client.change_node(name, change).await?.message);
        }
        _ => {}
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a warning if the removal of a drained node, running or stopped, weakens the meta group. A lost member has weakened
/// it already, and a running node with shards cannot be removed.
fn avoidable_loss(status: &ClusterStatus, name: &str) -> Option<String> {
    let node = status.nodes.iter().find(|node| node.name == name)?;
    status.meta.removal_warning(name).filter(|_| node.shards == 0 && node.state != NodeState::Down)
}

pub(super) fn render(nodes: &[NodeStatus]) -> String {
    let mut rows = table(
        &[
            "NODE",
            "ADDRESS",
            "ROLES",
            "ZONE",
            "VERSION",
            "STATE",
            "SHARDS",
            "DISK",
            "FREE",
            "FULL IN",
            "ITEMS/S",
            "HEARTBEAT",
        ],
        &[6, 7, 8, 9, 10, 11],
    );
    for node in nodes {
        let roles: Vec<String> = node.roles.iter().map(ToString::to_string).collect();
        rows.add_row([
            node.name.clone(),
            node.address.clone(),
            roles.join(","),
            or_unknown(node.zone.as_ref()),
            or_unknown(node.version.as_ref()),
            node.state.to_string(),
            node.shards.to_string(),
            or_unknown(node.disk_bytes.map(format_bytes)),
            or_unknown(node.disk_free_bytes.map(format_bytes)),
            or_unknown(node.days_until_full.map(|days| format!("{days:.0$} days", usize::from(days < 10.0)))),
            or_unknown(node.ingest_items_per_second.map(|rate| format!("{rate:.0}"))),
            or_unknown(node.last_heartbeat_ms.map(format_age)),
        ]);
    }
    rows.to_string()
}
