//! Measures the metadata overhead of a large cluster:
//! `cargo run --release -p oteld-cluster --example scale -- 200 4096`.
//!
//! Nodes join and one fails while a model of the leader inspects the state every 200 ms, starts shard moves
//! and advances each by one step. Stores respond instantly and copy nothing, so only metadata costs are
//! measured: rounds until the cluster is balanced, leader time, Raft log entries, and bytes sent to watchers.

#![allow(clippy::disallowed_methods, reason = "it measures real time")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use oteld_cluster::balance::Weights;
use oteld_cluster::command::Command;
use oteld_cluster::handle::patch;
use oteld_cluster::plan::{PlannedMove, next_moves, place_new};
use oteld_cluster::rebalance::{Plan, Rebalance, finish_if_done, start_if_due};
use oteld_cluster::state::{ClusterState, FEATURE_LEVEL, MoveStep, NodeState, Roles, Settings, ShardEntry};
use oteld_types::{ClusterId, LogPrefix, MetaId, MoveId, NodeId, ReplicaId, Shard};
use xxhash_rust::xxh3::xxh3_64;

const ROUND: Duration = Duration::from_millis(200);
const MOVES_MAX: usize = 64;

struct World {
    state: ClusterState,
    index: u64,
    moves: u128,
    weights: Weights,
    plan: Option<Plan>,
}

/// Cost of rebalancing after one topology change.
#[derive(Default)]
struct Cost {
    rounds: u32,
    leader: Duration,
    /// Number of Raft log entries. Each is a change that is broadcast to every node.
    entries: u64,
    /// Bytes of metadata updates that each node receives.
    heard: usize,
    copied: usize,
}

impl World {
    fn apply(&mut self, command: Command) {
        self.index += 1;
        self.state.apply(self.index, command).expect("is accepted");
    }

    fn join(&mut self) {
        let node = self.state.next_node.0;
        self.apply(Command::RegisterNode {
            name: format!("storage-{node}"),
            address: format!("storage-{node}.oteld.svc.cluster.local:7070"),
            roles: Roles { storage: true, ..Roles::default() },
            zone: Some(format!("zone-{}", node % 3)),
            replica: Some(ReplicaId(u128::from(node) << 64 | 7)),
            feature_level: FEATURE_LEVEL,
        });
    }

    /// Repeats the simulated leader's planning round until the metadata stops changing. Returns the total
    /// cost.
    fn settle(&mut self) -> Cost {
        let mut cost = Cost::default();
        loop {
            let before = self.state.clone();
            let started = Instant::now();
            let copied = self.round();
            cost.leader += started.elapsed();
            if self.state.changed_at == before.changed_at {
                return cost;
            }
            cost.rounds += 1;
            cost.entries += self.state.changed_at - before.changed_at;
            cost.heard += patch(&before, &self.state).encode().len();
            cost.copied += copied;
        }
    }

    /// Runs one planning round of the simulated metadata leader. Returns the number of shard moves started.
    fn round(&mut self) -> usize {
        if let Some(command) = start_if_due(&self.state) {
            self.apply(command);
        }
        let mut moves = next_moves(&self.state, MOVES_MAX, &self.weights);
        if moves.is_empty() && Rebalance::of(&self.state) == Rebalance::Running {
            let plan = self.plan.take().filter(|plan| plan.is_current(&self.state));
            let plan = plan.unwrap_or_else(|| Plan::new(&self.state, self.weights.clone()));
            moves = plan.next_moves(&self.state);
            match finish_if_done(&self.state, &plan) {
                Some(command) => self.apply(command),
                None => self.plan = Some(plan),
            }
        }
        let copied = moves.len();
        let start = |PlannedMove { shard, expect, new }| {
            self.moves += 1;
            Command::StartMove { shard, expect, id: MoveId(self.moves), new }
        };
        let starts: Vec<Command> = moves.into_iter().map(start).collect();
        self.apply_all(starts);
        let moving = self.state.shards.iter().filter_map(step);
        self.apply_all(moving.collect());
        copied
    }

    fn apply_all(&mut self, commands: Vec<Command>) {
        if !commands.is_empty() {
            self.apply(Command::Each { commands });
        }
    }
}

/// Returns the command that advances a shard's move, assuming that all stores have responded.
fn step(shard: &ShardEntry) -> Option<Command> {
    let expect = shard.entry.epoch;
    let moving = shard.moving.as_ref()?;
    let entry = &shard.entry;
    let shard = shard.shard;
    let id = moving.id;
    Some(match moving.step {
        MoveStep::Joint => {
            let positions = entry.old.iter().map(|member| (member.replica, LogPrefix::default()));
            Command::RecordFence { shard, expect, id, positions: positions.collect() }
        }
        MoveStep::Fenced { .. } => {
            let holds = entry.new.iter().flatten().map(|member| member.replica).collect();
            Command::FinishMove { shard, expect, id, holds }
        }
    })
}

fn replica_sets(state: &ClusterState) -> usize {
    let nodes = |shard: &ShardEntry| BTreeSet::from_iter(shard.entry.old.iter().map(|member| member.node));
    BTreeSet::from_iter(state.shards.iter().map(nodes)).len()
}

fn timed<T>(work: impl Fn() -> T) -> (T, f64) {
    let started = Instant::now();
    (0..9).for_each(|_| drop(std::hint::black_box(work())));
    let done = work();
    (done, started.elapsed().as_secs_f64() * 100.0)
}

fn main() {
    let mut numbers = std::env::args().skip(1).map(|number| number.parse::<u32>().expect("a number"));
    let nodes = numbers.next().unwrap_or(200);
    let shards = numbers.next().unwrap_or(4096);
    let mut world =
        World { state: ClusterState::default(), index: 0, moves: 0, weights: Weights::EVEN, plan: None };
    let settings = Settings { replication_factor: 3, shards, ..Settings::default() };
    world.apply(Command::InitCluster {
        cluster: ClusterId(1),
        settings,
        next_meta: MetaId(2),
        feature_level: FEATURE_LEVEL,
    });
    (0..nodes).for_each(|_| world.join());
    let sets = place_new(&world.state, 0..shards, 3);
    let counts = sets.iter().flatten().fold(BTreeMap::<NodeId, u32>::new(), |mut counts, (node, _)| {
        *counts.entry(*node).or_default() += 1;
        counts
    });
    world.apply(Command::PlaceShards { sets });
    let (encoded, encode_ms) = timed(|| world.state.encode());
    let (_, decode_ms) = timed(|| ClusterState::decode(&encoded).expect("it was encoded"));
    let (_, clone_ms) = timed(|| world.state.clone());
    let (_, plan_ms) = timed(|| next_moves(&world.state, MOVES_MAX, &world.weights));
    println!("{nodes} nodes, {shards} shards: a state of {} KiB", encoded.len() / 1024);
    println!(
        "encode {encode_ms:.1} ms, decode {decode_ms:.1} ms, clone {clone_ms:.1} ms, plan moves {plan_ms:.1} ms"
    );
    println!("replicas per node: {:?} to {:?}", counts.values().min(), counts.values().max());
    let mut tell = |what: &str, change: &dyn Fn(&mut World)| {
        change(&mut world);
        let Cost { rounds, leader, entries, heard, copied } = world.settle();
        println!(
            "{what}: {copied} replicas move in {:.1} s, in {entries} log entries; the leader spends {:.2} s, and each \
             node receives {} KiB; {} replica sets",
            (ROUND * rounds).as_secs_f64(),
            leader.as_secs_f64(),
            heard / 1024,
            replica_sets(&world.state),
        );
    };
    tell("a node joins", &World::join);
    tell("ten nodes join", &|world| (0..10).for_each(|_| world.join()));
    tell("a node is lost", &|world| {
        let expect = NodeState::Active;
        let to = NodeState::Down;
        world.apply(Command::SetNodeState { node: NodeId(7), expect, to });
    });
    world.join();
    world.settle();
    drain_and_return(&mut world, "equal shards");
    let sizes = (0..shards).map(|shard| (Shard(shard), (1 + xxh3_64(&shard.to_le_bytes()) % 10) << 30));
    world.weights = Weights::of_bytes(sizes.collect());
    world.apply(Rebalance::Running.set(&world.state));
    world.settle();
    drain_and_return(&mut world, "shards of 1 to 10 GiB");
}

/// Drains and reactivates three nodes in turn, and prints how many of their former shards they get back.
fn drain_and_return(world: &mut World, label: &str) {
    let mut moved = 0;
    let mut received = 0;
    let mut regained = 0;
    for node in [1, 2, 3].map(NodeId) {
        let shards = |world: &World| -> BTreeSet<Shard> {
            world.state.shards_of(node).map(|entry| entry.shard).collect()
        };
        let before = shards(world);
        world.apply(Command::SetNodeState { node, expect: NodeState::Active, to: NodeState::Draining });
        world.settle();
        world.apply(Command::SetNodeState { node, expect: NodeState::Draining, to: NodeState::Active });
        moved += world.settle().copied;
        received += shards(world).len();
        regained += shards(world).intersection(&before).count();
    }
    println!(
        "nodes return, {label}: {moved} moves, {received} to the returning node, {regained} of its former \
         shards; loads in a zone differ by {:.1} %",
        (0..3).map(|zone| load_spread_percent(world, zone)).fold(0.0, f64::max),
    );
}

/// Returns the difference between the highest and the lowest load of the active nodes in a zone, relative to their mean.
fn load_spread_percent(world: &World, zone: u64) -> f64 {
    let nodes = world.state.placeable().into_iter().map(|(candidate, _)| candidate.node);
    let mut loads: Vec<u64> = nodes
        .filter(|node| node.0 % 3 == zone)
        .map(|node| world.state.shards_of(node).map(|shard| world.weights.of(shard)).sum())
        .collect();
    loads.sort_unstable();
    let mean = loads.iter().sum::<u64>() as f64 / loads.len() as f64;
    (loads[loads.len() - 1] - loads[0]) as f64 * 100.0 / mean
}
