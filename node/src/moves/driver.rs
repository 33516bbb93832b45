//! Drives shard moves: starts moves that replace replicas or rebalance shards, and advances every move in
//! progress.
//!
//! The driver runs on the meta group leader, because each step is a Raft command, and acts only on committed
//! state. A new leader therefore resumes where the old one stopped. Every command carries its move id and
//! expected epoch, so a step applies once even if two nodes that both believe they lead propose it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use oteld_cluster::balance::Weights;
use oteld_cluster::command::{Applied, Command};
use oteld_cluster::handle::{MetaHandle, ProposeError};
use oteld_cluster::plan::{PlannedMove, moves_to_lost_stores, next_moves, without_majority};
use oteld_cluster::rebalance::{Plan, Rebalance, finish_if_done, start_if_due};
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::{ClusterState, Node, NodeState, ShardEntry};
use oteld_env::Env;
use oteld_types::{MoveId, Shard};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info};

use crate::moves::client::{MoveClient, ShardConfigs, store};
use crate::moves::layouts::open_next;
use crate::moves::steps::{MoveResponses, PendingSteps, next_command, pending_steps};
use crate::peers::positions::Positions;

/// Maximum concurrent shard moves in the cluster. The limit can be high: shards share segment files, so
/// copying many costs about as much as copying one. Each store also copies from only one peer at a time.
pub const MOVES_MAX: usize = 64;

/// Polling intervals of the driver, while moves are in progress and while idle.
const STEP_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for fetching a node's shard sizes.
const SHARD_SIZES_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts and advances the cluster's shard moves. Active only on the metadata Raft leader.
pub struct Driver {
    pub env: Env,
    pub meta: MetaHandle,
    pub client: MoveClient,
}

/// The shard move RPCs due for one store: new configurations to install, and shards whose catch-up to check.
#[derive(Default)]
struct StoreRequests {
    fence: ShardConfigs,
    holds: ShardConfigs,
    fenced: BTreeMap<Shard, Positions>,
}

impl Driver {
    /// Runs until dropped. Does nothing while this node is not the leader.
    pub async fn run(self) {
        let mut stuck = 0;
        let mut plan = None;
        loop {
            let leads = self.meta.is_leader();
            if !leads {
                plan = None;
            }
            let is_moving = leads && self.round(&mut stuck, &mut plan).await;
            sleep(if is_moving { STEP_INTERVAL } else { IDLE_INTERVAL }).await;
        }
    }

    /// Starts any needed moves and advances each move by one step. Returns whether any is in progress.
    async fn round(&self, stuck: &mut usize, plan: &mut Option<Plan>) -> bool {
        let state = self.meta.state();
        *plan = self.current_plan(&state, plan.take()).await;

        let lost = without_majority(&state);
        if lost.len() != *stuck {
            *stuck = lost.len();
            log_stuck(&lost);
        }

        // A move to a lost store can never finish, and blocks other moves of its shard (PROTOCOL, M6).
        let hopeless = moves_to_lost_stores(&state).into_iter().map(|(shard, expect, id)| {
            info!(%shard, "cancelling a shard move: a target replica is gone");
            Command::CancelMove { shard, expect, id }
        });
        self.propose_all(hopeless.collect()).await;

        if let Some(command) = open_next(&state, &self.client).await {
            info!("opening the new shards for writes: a quorum of each old shard knows the new layout");
            self.propose(command).await;
        }
        if let Some(command) = start_if_due(&state) {
            info!(
                "starting to rebalance: a storage node holds no shards, or there are more replica sets than nodes"
            );
            self.propose(command).await;
        }
        if let Some(command) = plan.as_ref().and_then(|plan| finish_if_done(&state, plan)) {
            info!("rebalancing finished");
            self.propose(command).await;
        }

        // Repairs and drains take priority over rebalancing.
        let even = Weights::EVEN;
        let mut moves = next_moves(&state, MOVES_MAX, plan.as_ref().map_or(&even, Plan::weights));
        let is_rebalance = moves.is_empty();
        if is_rebalance && let Some(plan) = plan {
            moves = plan.next_moves(&state);
        }
        // An operator may have cancelled the rebalance in the meantime.
        if !is_rebalance || Rebalance::of(&self.meta.state()) == Rebalance::Running {
            let start = |PlannedMove { shard, expect, new }| {
                info!(%shard, ?new, "starting a shard move");
                Command::StartMove { shard, expect, id: MoveId(self.env.random.next_u128()), new }
            };
            self.propose_all(moves.into_iter().map(start).collect()).await;
        }

        // Reread the state to include the moves just started. Each step depends only on committed state and
        // the stores' responses, so a new leader can resume any move.
        let state = self.meta.state();
        let answers = self.poll_stores(&state).await;
        let moving: Vec<_> = state.shards.iter().filter(|shard| shard.moving.is_some()).collect();
        let step = |shard: &&ShardEntry| {
            next_command(shard, &answers.get(&shard.shard).cloned().unwrap_or_default())
        };
        self.propose_all(moving.iter().filter_map(step).collect()).await;
        !moving.is_empty()
    }

    /// Returns the plan of the running rebalance, if any.
    async fn current_plan(&self, state: &ClusterState, previous: Option<Plan>) -> Option<Plan> {
        if Rebalance::of(state) != Rebalance::Running {
            return None;
        }
        Some(match previous {
            Some(plan) if plan.is_current(state) => plan,
            // Measure shard sizes once per rebalance: changing weights midway could make it oscillate.
            Some(outdated) => Plan::new(state, outdated.weights().clone()),
            None => Plan::new(state, self.weigh(state).await),
        })
    }

    /// Collects shard sizes from the storage nodes that respond, using the largest replica of each shard.
    async fn weigh(&self, state: &ClusterState) -> Weights {
        let stores =
            state.nodes.values().filter(|node| node.roles.storage && node.state == NodeState::Active);
        let ask = |node: &Node| {
            let connections = self.client.connections.clone();
            let address = node.address.clone();
            async move { timeout(SHARD_SIZES_TIMEOUT, connections.status(&address)).await.ok().flatten() }
        };
        let mut bytes: BTreeMap<Shard, u64> = BTreeMap::new();
        for status in join_all(stores.map(ask)).await.into_iter().flatten() {
            for (shard, held) in status.shard_bytes {
                let most = bytes.entry(shard).or_default();
                *most = held.max(*most);
            }
        }
        Weights::of_bytes(bytes)
    }

    /// Sends each store its batched move requests, and groups the responses by shard.
    async fn poll_stores(&self, state: &ClusterState) -> BTreeMap<Shard, MoveResponses> {
        let questions = requests_by_store(state);
        let requested =
            questions.into_iter().map(|(member, StoreRequests { fence, holds, fenced })| async move {
                let is_fenced =
                    async { if fence.is_empty() { None } else { self.client.fence(member, fence).await } };
                let is_held = async {
                    if holds.is_empty() {
                        BTreeSet::new()
                    } else {
                        self.client.caught_up(member, holds, fenced).await
                    }
                };
                (member, tokio::join!(is_fenced, is_held))
            });
        let mut answers: BTreeMap<Shard, MoveResponses> = BTreeMap::new();
        for (member, (fenced, holds)) in join_all(requested).await {
            if let Some((shards, position)) = fenced {
                for shard in shards {
                    answers.entry(shard).or_default().fenced.insert(member.replica, position);
                }
            }
            for shard in holds {
                answers.entry(shard).or_default().holds.insert(member.replica);
            }
        }
        answers
    }

    /// Proposes the commands as one Raft entry. Batching avoids a metadata update per shard when many shards move, as
    /// after a disk loss.
    async fn propose_all(&self, mut commands: Vec<Command>) {
        if commands.len() > 1 {
            self.propose(Command::Each { commands }).await;
        } else if let Some(command) = commands.pop() {
            self.propose(command).await;
        }
    }

    async fn propose(&self, command: Command) {
        match self.meta.propose(command.clone()).await {
            Ok(applied) => {
                log_finished(&command, &applied);
                debug!(?command, ?applied, "applied a shard move step");
            }
            // The step was already applied or the state changed; the next round re-evaluates it.
            Err(ProposeError::Rejected(rejected)) => {
                debug!(?command, %rejected, "shard move step was rejected")
            }
            Err(error) => debug!(?command, %error, "shard move step failed; retrying"),
        }
    }
}

/// Groups the pending requests of all moving shards by store, skipping stores that no longer exist.
fn requests_by_store(state: &ClusterState) -> BTreeMap<Member, StoreRequests> {
    let exists = |member: &Member| {
        state.nodes.get(&member.node).is_some_and(|node| node.replica == Some(member.replica))
    };
    let mut questions: BTreeMap<Member, StoreRequests> = BTreeMap::new();
    for shard in &state.shards {
        let id = Shard(shard.shard.0);
        let PendingSteps { fence, holds, positions } = pending_steps(shard);
        for member in fence.iter().filter(|member| exists(member)) {
            questions.entry(store(member)).or_default().fence.insert(id, shard.entry.clone());
        }
        for member in holds.iter().filter(|member| exists(member)) {
            let requested = questions.entry(store(member)).or_default();
            requested.holds.insert(id, shard.entry.clone());
            requested.fenced.insert(id, positions.clone());
        }
    }
    questions
}

fn log_finished(command: &Command, applied: &Applied) {
    match (command, applied) {
        (Command::FinishMove { shard, .. }, Applied::Epoch(epoch)) => {
            info!(%shard, %epoch, "shard move finished");
        }
        (Command::Each { commands }, Applied::Each(effects)) => {
            let each = commands.iter().zip(effects);
            each.for_each(|(command, effect)| {
                effect.iter().for_each(|applied| log_finished(command, applied))
            });
        }
        _ => {}
    }
}

fn log_stuck(lost: &[Shard]) {
    if lost.is_empty() {
        info!("every shard has a majority of its replicas again");
        return;
    }
    error!(
        shards = lost.len(),
        first = %lost[0],
        "shards permanently lost a majority of their replicas and cannot be moved: restore a lost store's \
         directory, or accept possible data loss (`otelctl shards accept-loss`)"
    );
}
