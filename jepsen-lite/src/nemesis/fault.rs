//! Driver-independent definitions of fault kinds and individual faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A kind of fault, as `--faults` takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// SIGKILL. Data in the page cache survives.
    Kill,
    /// Power loss. Data that was not fsynced is lost.
    Power,
    /// SIGSTOP for a while.
    Pause,
    /// A network partition between nodes; see [`Shape`] for the patterns.
    Partition,
    /// Links are slow: delayed, throttled, reset, or held and released later.
    Link,
    /// EIO, failed fsync, full disk, slow disk, flipped bits.
    Disk,
    /// A node's wall clock is wrong or jumps.
    Clock,
    /// A storage node permanently loses its disk.
    Wipe,
    /// The object store fails, is slow, or commits and loses the reply.
    Store,
    /// The metadata Raft group loses its majority.
    Meta,
    /// A storage node is drained and later reactivated.
    Drain,
    /// A front's responses to writes do not reach the clients, while the connections stay open.
    Responses,
    /// A storage node runs for only a tenth of each second, which is too short a pause for any timeout.
    Slow,
}

impl FaultKind {
    pub const ALL: [FaultKind; 13] = [
        FaultKind::Kill,
        FaultKind::Power,
        FaultKind::Pause,
        FaultKind::Partition,
        FaultKind::Link,
        FaultKind::Disk,
        FaultKind::Clock,
        FaultKind::Wipe,
        FaultKind::Store,
        FaultKind::Meta,
        FaultKind::Drain,
        FaultKind::Responses,
        FaultKind::Slow,
    ];

    pub fn name(self) -> &'static str {
        match self {
            FaultKind::Kill => "kill",
            FaultKind::Power => "power",
            FaultKind::Pause => "pause",
            FaultKind::Partition => "partition",
            FaultKind::Link => "link",
            FaultKind::Disk => "disk",
            FaultKind::Clock => "clock",
            FaultKind::Wipe => "wipe",
            FaultKind::Store => "store",
            FaultKind::Meta => "meta",
            FaultKind::Drain => "drain",
            FaultKind::Responses => "responses",
            FaultKind::Slow => "slow",
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// A name that is not that of a [`FaultKind`].
#[derive(Debug, thiserror::Error)]
#[error("unknown fault kind `{name}`; expected one of {}", FaultKind::ALL.map(|kind| kind.name()).join(", "))]
pub struct UnknownFaultKind {
    name: String,
}

impl FromStr for FaultKind {
    type Err = UnknownFaultKind;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let kind = FaultKind::ALL.into_iter().find(|kind| kind.name() == text);
        kind.ok_or_else(|| UnknownFaultKind { name: text.to_owned() })
    }
}

pub(crate) const SLOW_STOPPED_MS: u64 = 900;
pub(crate) const SLOW_RUNNING_MS: u64 = 100;

/// A directed network link, as `(source, destination)` node names.
pub type Link = (String, String);

/// A fault and the nodes or links it affects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case")]
pub enum Fault {
    /// Kills the processes with SIGKILL and restarts them when the fault ends.
    Kill {
        nodes: Vec<String>,
    },
    /// Kills the nodes simultaneously, discards unsynced data, and restarts them when the fault ends.
    Power {
        nodes: Vec<String>,
    },
    /// Cuts power the `nth` time a crash point is reached. The node restarts when the fault ends.
    CrashAt {
        node: String,
        point: String,
        nth: u64,
    },
    Pause {
        node: String,
    },
    Partition {
        shape: Shape,
        cut: Vec<Link>,
    },
    Link {
        links: Vec<Link>,
        how: LinkHow,
    },
    Disk {
        node: String,
        how: DiskHow,
    },
    /// Skews a clock by `offset_ms`, plus `drift_ppm` microseconds per second, until the fault ends.
    Clock {
        node: String,
        offset_ms: i64,
        drift_ppm: i64,
    },
    /// Kills the process, deletes its store, and restarts it when the fault ends.
    Wipe {
        node: String,
    },
    /// Kills or pauses a majority of the metadata Raft group, without affecting storage nodes or front nodes.
    Meta {
        nodes: Vec<String>,
        pauses: bool,
    },
    /// Drains a node's shards and reactivates the node when the fault ends.
    Drain {
        node: String,
    },
    /// Fails one in `fails_one_in` object store calls, half of them after taking effect. With 1, all calls
    /// fail without effect.
    Store {
        fails_one_in: u64,
    },
    /// Discards the responses of the front `node` to writes; see [`crate::clients::LostResponses`].
    Responses {
        node: String,
    },
    /// Alternately stops a node for `SLOW_STOPPED_MS` and runs it for `SLOW_RUNNING_MS`.
    Slow {
        node: String,
    },
}

/// The shape of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shape {
    /// One node is isolated from the rest.
    Single,
    /// Two halves that do not see each other.
    Halves,
    /// Nodes form a ring and reach only their nearest neighbors, so that each reaches a different majority.
    MajorityRing,
    /// Two halves with one node that sees both.
    Bridge,
    /// An asymmetric partition: traffic is dropped in one direction only.
    OneWay,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "how", rename_all = "snake_case")]
pub enum LinkHow {
    /// Delays all traffic by `ms` milliseconds.
    Delay {
        ms: u64,
    },
    Throttle {
        bytes_per_second: u64,
    },
    /// Resets existing connections, and new ones shortly after they open.
    Reset,
    /// Resets existing connections and refuses new ones.
    Refuse,
    /// Buffers all traffic and delivers it when the fault ends.
    Hold,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "how", rename_all = "snake_case")]
pub enum DiskHow {
    /// Fails every disk operation of kind `on` with EIO.
    Eio {
        on: DiskOp,
    },
    /// Fails a single fsync call.
    FailedSync,
    NoSpace,
    /// Delays every fsync by `ms` milliseconds.
    Slow {
        ms: u64,
    },
    /// Kills the process, flips bits in its data files, and restarts it when the fault ends.
    FlipBits {
        bits: u32,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskOp {
    Read,
    Write,
    Sync,
}

impl DiskHow {
    /// Whether this disk fault makes a storage node reject writes until it restarts, even after the disk
    /// recovers (PROTOCOL, A3).
    pub fn needs_restart(self) -> bool {
        matches!(self, DiskHow::FailedSync | DiskHow::Eio { on: DiskOp::Write | DiskOp::Sync })
    }
}

impl Fault {
    pub fn kind(&self) -> FaultKind {
        match self {
            Fault::Kill { .. } => FaultKind::Kill,
            Fault::Power { .. } | Fault::CrashAt { .. } => FaultKind::Power,
            Fault::Pause { .. } => FaultKind::Pause,
            Fault::Partition { .. } => FaultKind::Partition,
            Fault::Link { .. } => FaultKind::Link,
            Fault::Disk { .. } => FaultKind::Disk,
            Fault::Clock { .. } => FaultKind::Clock,
            Fault::Wipe { .. } => FaultKind::Wipe,
            Fault::Meta { .. } => FaultKind::Meta,
            Fault::Drain { .. } => FaultKind::Drain,
            Fault::Store { .. } => FaultKind::Store,
            Fault::Responses { .. } => FaultKind::Responses,
            Fault::Slow { .. } => FaultKind::Slow,
        }
    }

    /// Returns the distinct nodes that the fault affects.
    pub fn nodes(&self) -> Vec<String> {
        match self {
            Fault::Kill { nodes } | Fault::Power { nodes } | Fault::Meta { nodes, .. } => nodes.clone(),
            Fault::CrashAt { node, .. }
            | Fault::Pause { node }
            | Fault::Slow { node }
            | Fault::Disk { node, .. }
            | Fault::Clock { node, .. }
            | Fault::Wipe { node }
            | Fault::Responses { node }
            | Fault::Drain { node } => vec![node.clone()],
            Fault::Store { .. } => Vec::new(),
            Fault::Partition { cut: links, .. } | Fault::Link { links, .. } => {
                let ends: BTreeSet<&String> = links.iter().flat_map(|(from, to)| [from, to]).collect();
                ends.into_iter().cloned().collect()
            }
        }
    }

    /// Whether the fault kills or pauses its nodes. Two such faults must not overlap on a node.
    pub fn stops_nodes(&self) -> bool {
        match self {
            Fault::Kill { .. }
            | Fault::Power { .. }
            | Fault::CrashAt { .. }
            | Fault::Pause { .. }
            | Fault::Slow { .. }
            | Fault::Wipe { .. }
            | Fault::Meta { .. } => true,
            Fault::Disk { how, .. } => matches!(how, DiskHow::FlipBits { .. }),
            Fault::Partition { .. }
            | Fault::Link { .. }
            | Fault::Clock { .. }
            | Fault::Drain { .. }
            | Fault::Responses { .. }
            | Fault::Store { .. } => false,
        }
    }

    /// Whether the fault permanently destroys data that a replica had synced.
    pub fn destroys(&self) -> bool {
        matches!(self, Fault::Wipe { .. } | Fault::Disk { how: DiskHow::FlipBits { .. }, .. })
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Kill { nodes } => write!(f, "kill {}", nodes.join(" ")),
            Fault::Power { nodes } => write!(f, "power loss of {}", nodes.join(" ")),
            Fault::CrashAt { node, point, nth } => write!(f, "power loss of {node} at {point}, hit {nth}"),
            Fault::Pause { node } => write!(f, "pause {node}"),
            Fault::Slow { node } => write!(f, "slow down {node}"),
            Fault::Partition { shape, cut } => write!(f, "partition, {shape}: {}", describe_links(cut)),
            Fault::Link { links, how } => write!(f, "{how}: {}", describe_links(links)),
            Fault::Disk { node, how } => write!(f, "disk of {node}: {how}"),
            Fault::Clock { node, offset_ms, drift_ppm: 0 } => write!(f, "clock of {node}: {offset_ms:+} ms"),
            Fault::Clock { node, offset_ms, drift_ppm } => {
                write!(f, "clock of {node}: {offset_ms:+} ms, drifting by {drift_ppm:+} ppm")
            }
            Fault::Wipe { node } => write!(f, "wipe the store of {node}"),
            Fault::Drain { node } => write!(f, "drain {node}"),
            Fault::Responses { node } => write!(f, "responses of {node} are lost"),
            Fault::Store { fails_one_in: 1 } => f.write_str("the object store is unavailable"),
            Fault::Store { fails_one_in } => {
                write!(f, "one call of the object store in {fails_one_in} fails")
            }
            Fault::Meta { nodes, pauses: false } => write!(f, "no meta majority: kill {}", nodes.join(" ")),
            Fault::Meta { nodes, pauses: true } => write!(f, "no meta majority: pause {}", nodes.join(" ")),
        }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Shape::Single => "single node",
            Shape::Halves => "halves",
            Shape::MajorityRing => "majority ring",
            Shape::Bridge => "bridge",
            Shape::OneWay => "one way",
        })
    }
}

impl fmt::Display for LinkHow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LinkHow::Delay { ms } => write!(f, "links delayed by {ms} ms"),
            LinkHow::Throttle { bytes_per_second } => write!(f, "links throttled to {bytes_per_second} B/s"),
            LinkHow::Reset => f.write_str("connections reset repeatedly"),
            LinkHow::Refuse => f.write_str("connections refused"),
            LinkHow::Hold => f.write_str("links held, released at the end"),
        }
    }
}

impl fmt::Display for DiskHow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskHow::Eio { on: DiskOp::Read } => f.write_str("reads fail"),
            DiskHow::Eio { on: DiskOp::Write } => f.write_str("writes fail"),
            DiskHow::Eio { on: DiskOp::Sync } => f.write_str("syncs fail"),
            DiskHow::FailedSync => f.write_str("one sync fails"),
            DiskHow::NoSpace => f.write_str("no space"),
            DiskHow::Slow { ms } => write!(f, "every sync takes {ms} ms more"),
            DiskHow::FlipBits { bits } => write!(f, "{bits} bits flipped while the node is down"),
        }
    }
}

/// Formats links as `a b | c d` if bidirectional and `a > b c` if one-way.
fn describe_links(links: &[Link]) -> String {
    let all: BTreeSet<(&str, &str)> = links.iter().map(|(from, to)| (from.as_str(), to.as_str())).collect();
    let ends: BTreeSet<&str> = all.iter().map(|(from, _)| *from).collect();
    if ends.len() > 2
        && all.len() == ends.len() * (ends.len() - 1)
        && all.iter().all(|(_, to)| ends.contains(to))
    {
        return format!("all links of {} nodes", ends.len());
    }
    let mut both = BTreeMap::new();
    let mut one_way = BTreeMap::new();
    for &(from, to) in &all {
        let peers = if all.contains(&(to, from)) { &mut both } else { &mut one_way };
        peers.entry(from).or_insert_with(BTreeSet::new).insert(to);
    }
    let mut parts = Vec::new();
    for (peers, sign, mutual) in [(both, "|", true), (one_way, ">", false)] {
        // Group nodes that have the same peers.
        let mut sides: BTreeMap<BTreeSet<&str>, BTreeSet<&str>> = BTreeMap::new();
        for (node, of) in peers {
            sides.entry(of).or_default().insert(node);
        }
        for (right, left) in &sides {
            let said_already = mutual && sides.get(left) == Some(right) && right < left;
            if !said_already {
                let side = |side: &BTreeSet<&str>| side.iter().copied().collect::<Vec<_>>().join(" ");
                parts.push(format!("{} {sign} {}", side(left), side(right)));
            }
        }
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links(pairs: &[(&str, &str)]) -> Vec<Link> {
        pairs.iter().map(|(from, to)| (from.to_string(), to.to_string())).collect()
    }

    #[test]
    fn links_are_described_as_partition_sides() {
        let table: [(&[(&str, &str)], &str); 5] = [
            (
                &[("a", "b"), ("b", "a"), ("a", "c"), ("c", "a"), ("b", "c"), ("c", "b")],
                "all links of 3 nodes",
            ),
            (&[("a", "b"), ("b", "a")], "a | b"),
            (&[("a", "c"), ("c", "a"), ("b", "c"), ("c", "b")], "a b | c"),
            (&[("a", "b"), ("a", "c")], "a > b c"),
            (&[], ""),
        ];
        for (pairs, words) in table {
            assert_eq!(describe_links(&links(pairs)), words);
        }
    }

    #[test]
    fn fault_round_trips_through_json() {
        let fault = Fault::Link { links: links(&[("a", "b")]), how: LinkHow::Delay { ms: 7 } };
        let json = serde_json::to_string(&fault).unwrap();
        assert_eq!(serde_json::from_str::<Fault>(&json).unwrap(), fault);
        assert_eq!(fault.to_string(), "links delayed by 7 ms: a > b");
        assert_eq!(fault.nodes(), ["a", "b"]);
    }
}
