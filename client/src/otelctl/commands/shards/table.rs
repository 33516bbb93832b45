//! Renders shards, their moves and their comparison as tables.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use indicatif::HumanDuration;
use oteld_api::admin::{
    LostShard, NodeStatus, RebalanceStatus, ReplicaState, ReplicaStatus, ShardComparison, ShardLayout,
    ShardStatus,
};

use crate::output::table::{or_unknown, table};
use crate::output::text::format_bytes;
use crate::time;

/// Formats the number of shards on each storage node, as in `s1 16, s2 15`.
pub(super) fn shard_counts(nodes: &[NodeStatus]) -> String {
    let storage = nodes.iter().filter(|node| node.replica.is_some());
    storage.map(|node| format!("{} {}", node.name, node.shards)).collect::<Vec<_>>().join(", ")
}

pub(super) fn shards(shards: &[ShardStatus]) -> String {
    let mut rows = table(&["SHARD", "EPOCH", "REPLICAS", "MOVING TO", "STEP"], &[0, 1]);
    for shard in shards {
        rows.add_row([
            shard.shard.to_string(),
            shard.epoch.to_string(),
            replicas(&shard.replicas),
            or_unknown(shard.new.as_deref().map(replicas)),
            or_unknown(shard.step),
        ]);
    }
    rows.to_string()
}

pub(super) fn layouts(layouts: &[ShardLayout]) -> String {
    let mut rows = table(&["DATA FROM", "SHARDS", "NUMBERS", "WIDTHS"], &[1]);
    for ShardLayout { from_unix_nano, first_shard, shards, widths } in layouts {
        let show = |width: u32| if width == 0 { "all".to_owned() } else { width.to_string() };
        let own = widths.by_tenant.iter().map(|(tenant, width)| format!(", {tenant}={}", show(*width)));
        let from = Some(*from_unix_nano).filter(|from| *from > 0);
        rows.add_row([
            from.map_or_else(|| "the beginning".to_owned(), time::format),
            shards.to_string(),
            format!("{first_shard} to {}", first_shard + shards - 1),
            show(widths.default) + &String::from_iter(own),
        ]);
    }
    rows.to_string()
}

pub(super) fn rebalance(status: &RebalanceStatus) -> String {
    if status.moves.is_empty() {
        return format!("The cluster is balanced: 0 moves planned. Rebalancing is {}.", status.state);
    }
    let mut rows = table(&["SHARD", "FROM", "TO", "TO COPY", ""], &[0, 3]);
    for planned in &status.moves {
        rows.add_row([
            planned.shard.to_string(),
            planned.from.join(", "),
            planned.to.join(", "),
            or_unknown(planned.bytes.map(format_bytes)),
            if planned.has_begun { "in progress" } else { "" }.to_owned(),
        ]);
    }
    let all: u64 = status.moves.iter().filter_map(|planned| planned.bytes).sum();
    let count = status.moves.len();
    let state = status.state;
    let time = match status.seconds {
        Some(seconds) => {
            format!("about {} at the last measured copy rate", HumanDuration(Duration::from_secs(seconds)))
        }
        None => "duration unknown (no copy rate measured yet)".to_owned(),
    };
    format!(
        "{rows}\n\n{count} moves, {} to copy, {time}. Rebalancing is {state}; nothing was changed.",
        format_bytes(all)
    )
}

pub(super) fn losses(losses: &[LostShard]) -> String {
    if losses.is_empty() {
        return "No shard has permanently lost a majority of its replicas.".to_owned();
    }
    let mut rows = table(&["SHARD", "LOST REPLICAS", "SURVIVORS", "SURVIVING DATA", "LOST DATA"], &[0, 3]);
    for lost in losses {
        rows.add_row([
            lost.shard.to_string(),
            lost.lost.join(", "),
            or_unknown(Some(lost.left.join(", ")).filter(|left| !left.is_empty())),
            or_unknown(lost.left_bytes.map(format_bytes)),
            lost.loss.clone(),
        ]);
    }
    rows.to_string()
}

/// Formats a replica comparison: a table of the shards that differ, each error once, and totals. A shard whose
/// replicas did not all return a hash counts as not verified, unless the returned hashes already differ.
pub(super) fn comparison(compared: &[ShardComparison]) -> String {
    let mut rows = table(&["SHARD", "EPOCH", "NODE", "ROWS", "HASH", ""], &[0, 1, 3]);
    let mut errors = BTreeSet::new();
    let mut different = 0_usize;
    let mut unverified = 0_usize;
    for shard in compared.iter().filter(|shard| !shard.equal) {
        for replica in &shard.replicas {
            errors.extend(replica.error.as_ref().map(|error| format!("{}: {error}\n", replica.node)));
        }
        let hashes: BTreeSet<_> = shard.replicas.iter().filter_map(|replica| replica.hash.as_ref()).collect();
        if hashes.len() < 2 {
            unverified += 1;
            continue;
        }
        different += 1;
        for replica in &shard.replicas {
            let result = if replica.hash.is_some() { "DIFFERS" } else { "NOT VERIFIED" };
            rows.add_row([
                shard.shard.to_string(),
                shard.epoch.to_string(),
                replica.node.clone(),
                or_unknown(replica.rows),
                or_unknown(replica.hash.as_ref()),
                result.to_owned(),
            ]);
        }
    }
    let mut out = if different > 0 { format!("{rows}\n\n") } else { String::new() };
    out.extend(errors);
    let total = compared.len();
    let equal = compared.len() - different - unverified;
    let _ = write!(
        out,
        "{total} shards compared: {equal} equal, {different} different, {unverified} not verified"
    );
    if unverified > 0 {
        out.push_str("\nIf shards are moving or a node is restarting, compare again afterwards.");
    }
    out
}

/// Formats the replicas' node names, adding the state of each replica that is not active.
fn replicas(replicas: &[ReplicaStatus]) -> String {
    let names = replicas.iter().map(|replica| match replica.state {
        ReplicaState::Active => replica.node.clone(),
        state => format!("{} ({state})", replica.node),
    });
    names.collect::<Vec<_>>().join(", ")
}
