//! Drains and reactivates simulated nodes, like `otelctl node drain` and `otelctl node activate`. The leader
//! then moves the shards.

use std::collections::BTreeSet;
use std::time::Duration;

use oteld_cluster::command::Command;
use oteld_cluster::handle::client::{MetaClient, MetaResponse};
use oteld_cluster::state::{ClusterState, NodeState};
use oteld_env::Net;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Timeout for a request to a metadata Raft member.
const WAIT: Duration = Duration::from_secs(2);

/// Interval between metadata polls.
const PAUSE: Duration = Duration::from_millis(50);

/// Reconciles node states in the metadata with the names in `drained`, until canceled.
pub(super) async fn follow(net: Net, members: Vec<String>, drained: watch::Receiver<BTreeSet<String>>) {
    let client = MetaClient::new(net);
    loop {
        for member in &members {
            let Ok(MetaResponse::Done(read)) = timeout(WAIT, client.read(member)).await else { continue };
            let Some(change) = change(&read.state, &drained.borrow()) else { break };
            if let Ok(MetaResponse::Done(_)) = timeout(WAIT, client.propose(member, &change)).await {
                break;
            }
        }
        sleep(PAUSE).await;
    }
}

fn change(state: &ClusterState, drained: &BTreeSet<String>) -> Option<Command> {
    state.nodes.iter().find_map(|(id, node)| {
        let to = match (node.state, drained.contains(&node.name)) {
            (NodeState::Active, true) => NodeState::Draining,
            (NodeState::Draining, false) => NodeState::Active,
            _ => return None,
        };
        Some(Command::SetNodeState { node: *id, expect: node.state, to })
    })
}
