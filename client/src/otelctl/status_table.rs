//! Renders admin API responses as text tables.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use bytesize::ByteSize;
use comfy_table::{CellAlignment, Table, presets};
use indicatif::HumanDuration;
use oteld_api::admin::{
    ClusterStatus, LostShard, NodeStatus, OrphanedObjects, RebalanceStatus, ReplicaState, ReplicaStatus,
    RetentionStatus, ShardComparison, ShardLayout, ShardStatus, StorageStatus,
};

use crate::time;

const UNKNOWN: &str = "-";

pub(crate) fn cluster(status: &ClusterStatus) -> String {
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
    let _ = writeln!(out, "{members}\n\nNodes: {}\n{}", status.nodes.len(), nodes(&status.nodes));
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

pub(crate) fn nodes(nodes: &[NodeStatus]) -> String {
    let mut rows = table(
        &[
            "NODE",
            "ADDRESS",
            "ROLES",
            "ZONE",
            "STATE",
            "SHARDS",
            "DISK",
            "FREE",
            "FULL IN",
            "ITEMS/S",
            "HEARTBEAT",
        ],
        &[5, 6, 7, 8, 9, 10],
    );
    for node in nodes {
        let roles: Vec<String> = node.roles.iter().map(ToString::to_string).collect();
        rows.add_row([
            node.name.clone(),
            node.address.clone(),
            roles.join(","),
            or_unknown(node.zone.as_ref()),
            node.state.to_string(),
            node.shards.to_string(),
            or_unknown(node.disk_bytes.map(format_bytes)),
            or_unknown(node.disk_free_bytes.map(format_bytes)),
            or_unknown(node.days_until_full.map(|days| format!("{days:.0$} days", usize::from(days < 10.0)))),
            or_unknown(node.ingest_items_per_second.map(|rate| format!("{rate:.0}"))),
            or_unknown(node.last_heartbeat_ms.map(age)),
        ]);
    }
    rows.to_string()
}

/// Formats the number of shards on each storage node, as in `s1 16, s2 15`.
pub(crate) fn shard_counts(nodes: &[NodeStatus]) -> String {
    let storage = nodes.iter().filter(|node| node.replica.is_some());
    storage.map(|node| format!("{} {}", node.name, node.shards)).collect::<Vec<_>>().join(", ")
}

pub(crate) fn shards(shards: &[ShardStatus]) -> String {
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

pub(crate) fn retention(retention: &[RetentionStatus]) -> String {
    let mut rows = table(&["SIGNAL", "TENANT", "RETENTION", "EXPIRED BEFORE"], &[]);
    for one in retention {
        let limit =
            one.bytes_max.map(|bytes_max| format!(", within {} for all signals", format_bytes(bytes_max)));
        let floor = Some(one.floor_unix_nano).filter(|floor| *floor > 0);
        rows.add_row([
            one.signal.clone(),
            one.tenant.clone().unwrap_or_else(|| "everyone".to_owned()),
            format_retention(one.seconds) + &limit.unwrap_or_default(),
            or_unknown(floor.map(time::format)),
        ]);
    }
    rows.to_string()
}

pub(crate) fn layouts(layouts: &[ShardLayout]) -> String {
    let mut rows = table(&["DATA FROM", "SHARDS", "NUMBERS"], &[1]);
    for ShardLayout { from_unix_nano, first_shard, shards } in layouts {
        let from = Some(*from_unix_nano).filter(|from| *from > 0);
        rows.add_row([
            from.map_or_else(|| "the beginning".to_owned(), time::format),
            shards.to_string(),
            format!("{first_shard} to {}", first_shard + shards - 1),
        ]);
    }
    rows.to_string()
}

pub(crate) fn storage(storage: &[StorageStatus]) -> String {
    if storage.is_empty() {
        return "No segments yet. New data stays in memory and in the WAL for up to five minutes.".to_owned();
    }
    let mut rows = table(
        &[
            "SIGNAL",
            "TENANT",
            "ROWS",
            "BYTES",
            "PER ROW",
            "LAST DAY",
            "1-7 DAYS",
            "7-30 DAYS",
            "OLDER",
            "TIERED",
            "OLDEST",
        ],
        &[2, 3, 4, 5, 6, 7, 8, 9],
    );
    for one in storage {
        let all: u64 = one.bytes_by_age.iter().sum();
        let [day, week, month, older] = one.bytes_by_age;
        rows.add_row([
            one.signal.clone(),
            one.tenant.clone().unwrap_or_else(|| "(multiple)".to_owned()),
            one.rows.to_string(),
            format_bytes(all),
            format!("{:.1} B", all as f64 / one.rows.max(1) as f64),
            format_bytes(day),
            format_bytes(week),
            format_bytes(month),
            format_bytes(older),
            format_bytes(one.tiered_bytes),
            time::format(one.oldest_unix_nano),
        ]);
    }
    rows.to_string()
}

pub(crate) fn orphans(orphans: &[OrphanedObjects]) -> String {
    if orphans.is_empty() {
        return "No orphaned objects.".to_owned();
    }
    let mut rows = table(&["REPLICA", "OBJECTS", "BYTES"], &[1, 2]);
    for of in orphans {
        rows.add_row([of.replica.clone(), of.objects.to_string(), format_bytes(of.bytes)]);
    }
    rows.to_string()
}

/// Formats a retention period in the syntax that `retention set` accepts.
pub(crate) fn format_retention(seconds: u64) -> String {
    match seconds / 3600 {
        0 => "forever".to_owned(),
        hours if hours % 24 == 0 => format!("{}d", hours / 24),
        hours => format!("{hours}h"),
    }
}

pub(crate) fn rebalance(status: &RebalanceStatus) -> String {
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

pub(crate) fn losses(losses: &[LostShard]) -> String {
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
pub(crate) fn comparison(compared: &[ShardComparison]) -> String {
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

pub(crate) fn table(header: &[&str], numbers: &[usize]) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(header);
    for (number, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if numbers.contains(&number) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

/// Replaces control characters, so that stored text cannot control the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn or_unknown(value: Option<impl ToString>) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), |value| value.to_string())
}

/// Formats a size with binary units and one decimal.
pub(crate) fn format_bytes(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

fn age(millis: u64) -> String {
    match millis {
        0..1_000 => format!("{millis} ms ago"),
        1_000..120_000 => format!("{} s ago", millis / 1_000),
        120_000..7_200_000 => format!("{} min ago", millis / 60_000),
        _ => format!("{} h ago", millis / 3_600_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_ages_use_readable_units() {
        assert_eq!(format_bytes(512), "512 B");
        assert_eq!(format_bytes(1_536), "1.5 KiB");
        assert_eq!(format_bytes(700 << 20), "700.0 MiB");
        assert_eq!(format_bytes(u64::MAX), "16.0 EiB");
        assert_eq!(age(999), "999 ms ago");
        assert_eq!(age(119_999), "119 s ago");
        assert_eq!(age(7_200_000), "2 h ago");
    }
}
