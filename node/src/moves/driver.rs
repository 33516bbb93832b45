//! Carries moves on: starts those that replace stores which should not hold shards any more and those that rebalance
//! shards, and takes every move under way one step further.
//!
//! It runs on the leader of the meta group, since each step is a command there, and reads what to do from the
//! committed state alone. So a new leader goes on where the old one stopped, and a step that was taken twice, also by
//! two nodes that both think that they lead, is taken once: every command names its move and the epoch it expects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use oteld_cluster::balance::Weights;
use oteld_cluster::command::{Applied, Command};
use oteld_cluster::handle::{MetaHandle, ProposeError};
use oteld_cluster::plan::{PlannedMove, hopeless_moves, next_moves, without_majority};
use oteld_cluster::rebalance::{Rebalance, next_rebalance, next_rebalance_moves};
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::{ClusterState, Node, NodeState, ShardEntry};
use oteld_env::Env;
use oteld_ids::{MoveId, Shard};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info};

use crate::moves::client::{Entries, MoveClient, store};
use crate::moves::layouts::open_next;
use crate::moves::steps::{Answers, PendingSteps, asks, next_command};
use crate::peers::positions::Positions;

/// Moves under way at once, in the whole cluster. Many shards of one store are copied together at about the cost of
/// one, and a store copies from one peer at a time.
pub const MOVES_MAX: usize = 64;

/// Pauses between two looks, while moves are under way and while nothing moves.
const STEP_PAUSE: Duration = Duration::from_millis(200);
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// Longest wait for what a node holds.
const WEIGH_WAIT: Duration = Duration::from_secs(2);

/// The feature level at which an entry of the log may have several commands.
const SINCE_LEVEL: u32 = 6;

/// Drives all moves of the cluster.
pub struct Driver {
    pub env: Env,
    pub meta: MetaHandle,
    pub client: MoveClient,
}

/// Shards to ask one store about, with their entries.
#[derive(Default)]
struct Questions {
    fence: Entries,
    holds: Entries,
    fenced: BTreeMap<Shard, Positions>,
}

impl Driver {
    /// Runs until it is dropped; idle while this node does not lead.
    pub async fn run(self) {
        let mut stuck = 0;
        let mut weights = None;
        loop {
            let leads = self.meta.leads();
            if !leads {
                weights = None;
            }
            let is_moving = leads && self.round(&mut stuck, &mut weights).await;
            sleep(if is_moving { STEP_PAUSE } else { IDLE_PAUSE }).await;
        }
    }

    /// Starts the moves that are due and takes a step of each; true while there are any.
    async fn round(&self, stuck: &mut usize, weights: &mut Option<Weights>) -> bool {
        let state = self.meta.state();
        // Weighed once for a whole rebalance: with others in the middle it could go round in circles.
        match Rebalance::of(&state) {
            Rebalance::Running if weights.is_some() => {}
            Rebalance::Running => *weights = Some(self.weigh(&state).await),
            _ => *weights = None,
        }
        let even = Weights::EVEN;
        let weights = weights.as_ref().unwrap_or(&even);
        let lost = without_majority(&state);
        if lost.len() != *stuck {
            *stuck = lost.len();
            say_stuck(&lost);
        }
        let hopeless = hopeless_moves(&state).into_iter().map(|(shard, expect, id)| {
            info!(%shard, "a move is cancelled: a store that it leads to is gone");
            Command::CancelMove { shard, expect, id }
        });
        self.propose_all(&state, hopeless.collect()).await;
        if let Some(command) = open_next(&state, &self.client).await {
            info!("a majority of all stores knows of the new shards: they take rows");
            self.propose(command).await;
        }
        if let Some(command) = next_rebalance(&state, weights) {
            info!(is = ?Rebalance::of(&state), "shards are rebalanced, or are in their places again");
            self.propose(command).await;
        }
        let mut moves = next_moves(&state, MOVES_MAX, weights);
        let is_rebalance = moves.is_empty();
        if is_rebalance {
            moves = next_rebalance_moves(&state, weights);
        }
        // Somebody may have cancelled it since.
        if !is_rebalance || Rebalance::of(&self.meta.state()) == Rebalance::Running {
            let start = |PlannedMove { shard, expect, new }| {
                info!(%shard, ?new, "a move starts");
                Command::StartMove { shard, expect, id: MoveId(self.env.random.next_u128()), new }
            };
            self.propose_all(&state, moves.into_iter().map(start).collect()).await;
        }
        let state = self.meta.state();
        let answers = self.ask_all(&state).await;
        let moving: Vec<_> = state.shards.iter().filter(|shard| shard.moving.is_some()).collect();
        let step = |shard: &&ShardEntry| {
            next_command(shard, &answers.get(&shard.shard).cloned().unwrap_or_default())
        };
        self.propose_all(&state, moving.iter().filter_map(step).collect()).await;
        !moving.is_empty()
    }

    /// Bytes of all shards, as far as their stores answer.
    async fn weigh(&self, state: &ClusterState) -> Weights {
        let stores =
            state.nodes.values().filter(|node| node.roles.storage && node.state == NodeState::Active);
        let ask = |node: &Node| {
            let (connections, address) = (self.client.connections.clone(), node.address.clone());
            async move { timeout(WEIGH_WAIT, connections.status(&address)).await.ok().flatten() }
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

    /// Asks every store once, about all of its shards.
    async fn ask_all(&self, state: &ClusterState) -> BTreeMap<Shard, Answers> {
        let questions = questions(state);
        let asked = questions.into_iter().map(|(member, Questions { fence, holds, fenced })| async move {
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
        let mut answers: BTreeMap<Shard, Answers> = BTreeMap::new();
        for (member, (fenced, holds)) in join_all(asked).await {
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

    /// Proposes commands in one entry of the log, so that all who follow the metadata hear of one change, and a lost disk
    /// costs a few.
    async fn propose_all(&self, state: &ClusterState, mut commands: Vec<Command>) {
        if state.feature_level >= SINCE_LEVEL && commands.len() > 1 {
            commands = vec![Command::Each { commands }];
        }
        for command in commands {
            self.propose(command).await;
        }
    }

    async fn propose(&self, command: Command) {
        match self.meta.propose(command.clone()).await {
            Ok(applied) => {
                say_finished(&command, &applied);
                debug!(?command, ?applied, "a step of a move");
            }
            // Somebody else took it, or the state went on: the next round looks again.
            Err(ProposeError::Rejected(rejected)) => {
                debug!(?command, %rejected, "a step of a move was refused")
            }
            Err(error) => debug!(?command, %error, "a step of a move is to be repeated"),
        }
    }
}

/// The questions to each store that exists, about all shards that move.
fn questions(state: &ClusterState) -> BTreeMap<Member, Questions> {
    let exists = |member: &Member| {
        state.nodes.get(&member.node).is_some_and(|node| node.replica == Some(member.replica))
    };
    let mut questions: BTreeMap<Member, Questions> = BTreeMap::new();
    for shard in &state.shards {
        let (id, PendingSteps { fence, holds, positions }) = (Shard(shard.shard.0), asks(shard));
        for member in fence.iter().filter(|member| exists(member)) {
            questions.entry(store(member)).or_default().fence.insert(id, shard.entry.clone());
        }
        for member in holds.iter().filter(|member| exists(member)) {
            let asked = questions.entry(store(member)).or_default();
            asked.holds.insert(id, shard.entry.clone());
            asked.fenced.insert(id, positions.clone());
        }
    }
    questions
}

fn say_finished(command: &Command, applied: &Applied) {
    match (command, applied) {
        (Command::FinishMove { shard, .. }, Applied::Epoch(epoch)) => {
            info!(%shard, %epoch, "a move is finished");
        }
        (Command::Each { commands }, Applied::Each(effects)) => {
            let each = commands.iter().zip(effects);
            each.for_each(|(command, effect)| {
                effect.iter().for_each(|applied| say_finished(command, applied))
            });
        }
        _ => {}
    }
}

fn say_stuck(lost: &[Shard]) {
    if lost.is_empty() {
        info!("every shard has a majority of its stores again");
        return;
    }
    error!(
        shards = lost.len(),
        first = %lost[0],
        "shards have lost a majority of their stores for good, and are not moved: bring a lost store's directory \
         back, or accept the loss of what only they held (`otelctl shards accept-loss`)"
    );
}
