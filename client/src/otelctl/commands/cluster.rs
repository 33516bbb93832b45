//! `otelctl cluster`: shows the health of the cluster, and recovers its meta group.

use std::fmt::Write;
use std::process::ExitCode;

use clap::Subcommand;
use oteld_api::admin::{ClusterStatus, RecoverMeta, Verdict};
use oteld_client::{Client, ClientError};

use super::node;
use crate::output::exit::{EXIT_DEGRADED, EXIT_REFUSED, EXIT_UNAVAILABLE};
use crate::output::table::{or_unknown, table};
use crate::output::{Output, print};

#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the health of the cluster, its meta group, nodes and shards.
    #[command(after_help = "\
Exit status:
  0  healthy: every shard has all its replicas; shards may be moving
  1  degraded: all data can be read and written, but a replica, node or meta member is missing
  2  unavailable: some data cannot be read or written, or the endpoint did not respond

Examples:
  otelctl cluster status
  otelctl cluster status -o json
  until otelctl cluster status >/dev/null; do sleep 1; done")]
    Status,
    /// Force a new meta Raft group after the old one permanently lost its majority.
    ///
    /// Writes and queries work without the meta group; shard moves, node joins and settings changes do not.
    #[command(after_help = "\
Without --yes, prints the plan and changes nothing. The endpoint must be an existing node of the cluster.
If the lost members still have their data directories, restart them instead.

Exit status: 0 the new group has a leader; 1 --yes is required, or the request was rejected.

Examples:
  otelctl cluster recover
  otelctl cluster recover --yes
  otelctl cluster recover new-meta:7070 --yes    # no member survived; new-meta is a new meta node")]
    Recover {
        /// Start the new group on this node: a name or inter-node HOST:PORT (default: any reachable meta
        /// node).
        node: Option<String>,
        /// Declare this storage node's data permanently lost. Repeatable; the command tells you when it is
        /// required.
        #[arg(long, value_name = "NODE")]
        lost: Vec<String>,
        /// Perform the recovery instead of printing the plan.
        #[arg(long)]
        yes: bool,
    },
}

pub(crate) async fn run(
    client: &Client,
    command: &ClusterCommand,
    output: Output,
) -> Result<ExitCode, ClientError> {
    match command {
        ClusterCommand::Status => {
            let status = client.cluster_status().await?;
            print(output, &status, || render(&status));
            Ok(ExitCode::from(match status.verdict {
                Verdict::Healthy => 0,
                Verdict::Degraded => EXIT_DEGRADED,
                Verdict::Unavailable => EXIT_UNAVAILABLE,
            }))
        }
        ClusterCommand::Recover { node, lost, yes } => {
            let asked = RecoverMeta { node: node.clone(), lost: lost.clone(), is_confirmed: *yes };
            println!("{}", client.recover_meta(&asked).await?.message);
            Ok(ExitCode::from(if *yes { 0 } else { EXIT_REFUSED }))
        }
    }
}

fn render(status: &ClusterStatus) -> String {
    let mut out = String::new();
    let id = status.cluster_id.as_deref().unwrap_or("not bootstrapped yet");
    // Writing to a String does not fail.
    let _ = writeln!(out, "{}  cluster {id}", status.verdict.to_string().to_uppercase());
    for reason in &status.reasons {
        let _ = writeln!(out, "  - {reason}");
    }
    for note in &status.notes {
        let _ = writeln!(out, "  note: {note}");
    }
    let meta = &status.meta;
    let _ = match (&meta.leader, &meta.seen_by) {
        (Some(leader), _) => writeln!(out, "\nMeta: term {}, leader {leader}", meta.term),
        (None, Some(member)) => {
            writeln!(out, "\nMeta: term {}, no leader, according to {member}", meta.term)
        }
        (None, None) => writeln!(out, "\nMeta: no member is reachable"),
    };
    let mut members = table(&["MEMBER", "ADDRESS", "ROLE", "LAST INDEX"], &[3]);
    for member in &meta.members {
        members.add_row([
            member.node.clone(),
            member.address.clone(),
            member.role.to_string(),
            or_unknown(member.last_log_index),
        ]);
    }
    let _ = writeln!(out, "{members}\n\nNodes: {}\n{}", status.nodes.len(), node::render(&status.nodes));
    let shards = &status.shards;
    let _ = writeln!(
        out,
        "\nShards: {} in total, {} under-replicated, {} moving",
        shards.total, shards.under_replicated, shards.moving
    );
    if let Some(level) = status.feature_level {
        let _ = writeln!(out, "Feature level: {level}");
    }
    out
}
