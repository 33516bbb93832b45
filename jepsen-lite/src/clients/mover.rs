//! Moves shards during the workload by proposing random replica sets to the metadata Raft leader.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use oteld_cluster::command::Command;
use oteld_cluster::handle::client::MetaResponse;
use oteld_cluster::plan::place_new;
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::{ClusterState, ShardEntry};
use oteld_types::widths::TenantWidths;
use oteld_types::{MoveId, NodeId, ReplicaId, Window};
use tokio::time::timeout;

use super::{Phase, Shared};

/// Number of shard moves proposed per round.
const MOVES: std::ops::Range<u64> = 1..4;

/// Timeout for a request to a metadata Raft member.
const WAIT: Duration = Duration::from_secs(2);

type Store = (NodeId, ReplicaId);

/// Proposes random shard moves until fault injection ends. Rejected proposals are ignored; they mean that the
/// shard is already moving.
pub(super) async fn mover(shared: Rc<Shared>) {
    let client = shared.targets.access.meta_client(shared.env.net);
    while shared.phase() == Phase::Work {
        let delay = Duration::from_millis(shared.env.random.in_range(shared.plan.move_pause_ms.clone()));
        shared.sleep_in_work(delay).await;
        for member in &shared.targets.meta {
            let Ok(MetaResponse::Done(read)) = timeout(WAIT, client.read(member)).await else { continue };
            for command in moves(&shared, &read.state) {
                // The sampled epochs show whether the move started.
                let _ = timeout(WAIT, client.propose(member, &command)).await;
            }
            break;
        }
    }
}

/// Changes the cluster's shard count, effective from the second two-hour time window that the run writes to.
/// Called before the workload starts; retries until the change is in effect.
pub(super) async fn change_shard_count(shared: &Shared) {
    let client = shared.targets.access.meta_client(shared.env.net);
    let from = Window(Window::of(shared.run.start_unix_nano).0 + 1);
    loop {
        for member in &shared.targets.meta {
            let Ok(MetaResponse::Done(read)) = timeout(WAIT, client.read(member)).await else { continue };
            let state = read.state;
            if state.later_layouts.iter().any(|layout| layout.is_open) {
                return;
            }
            let expect = state.shards.len() as u32;
            let shards = expect..expect + shared.plan.later_shards;
            let sets = place_new(&state, shards, state.replication_factor());
            // Odd seeds also narrow the tenants, so that queries must find the rows of different widths.
            let default = if shared.run.seed % 2 == 1 { shared.plan.later_shards / 4 } else { 0 };
            let widths = TenantWidths { default, ..TenantWidths::default() };
            let change = Command::ChangeShardCount { from, expect, sets, widths };
            let _ = timeout(WAIT, client.propose(member, &change)).await;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Picks random moves for shards that are not already moving.
fn moves(shared: &Shared, state: &ClusterState) -> Vec<Command> {
    let random = &shared.env.random;
    let stores: Vec<Store> =
        state.placeable().into_iter().map(|(candidate, replica)| (candidate.node, replica)).collect();
    let mut still: Vec<&ShardEntry> = state.shards.iter().filter(|shard| shard.moving.is_none()).collect();
    let may_begin = shared.plan.moving_max.saturating_sub(state.shards.len() - still.len()).min(still.len());
    let mut moves = Vec::new();
    for _ in 0..random.in_range(MOVES).min(may_begin as u64) {
        let shard = still.swap_remove(random.in_range(0..still.len() as u64) as usize);
        let old: Vec<Store> =
            shard.entry.old.iter().map(|Member { node, replica, .. }| (*node, *replica)).collect();
        let others: Vec<Store> = stores.iter().copied().filter(|store| !old.contains(store)).collect();
        let usual = state.settings.replication_factor as usize;
        if others.is_empty() && old.len() <= usual {
            continue;
        }
        // Usually replace one replica, as rebalancing does. Sometimes pick an arbitrary set, or resize the
        // set as a change of replication factor would.
        let replaces_all = shared.one_in(3);
        let new = if old.len() > usual {
            some(shared, old.clone(), usual)
        } else if others.len() >= 2 && shared.one_in(shared.plan.grow_one_in) {
            some(shared, stores.clone(), usual + 2)
        } else if replaces_all {
            some(shared, stores.clone(), old.len())
        } else {
            let mut new = old.clone();
            let leaves = random.in_range(0..new.len() as u64) as usize;
            new[leaves] = others[random.in_range(0..others.len() as u64) as usize];
            new
        };
        let is_other = new.iter().collect::<BTreeSet<_>>() != old.iter().collect::<BTreeSet<_>>();
        if is_other {
            let id = MoveId(random.next_u128());
            moves.push(Command::StartMove { shard: shard.shard, expect: shard.entry.epoch, id, new });
        }
    }
    moves
}

fn some(shared: &Shared, mut stores: Vec<Store>, count: usize) -> Vec<Store> {
    while stores.len() > count {
        stores.swap_remove(shared.env.random.in_range(0..stores.len() as u64) as usize);
    }
    stores
}
