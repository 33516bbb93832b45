//! Cluster and workload configurations for the scenarios.

use std::time::Duration;

use crate::clients::{DerivedData, Plan};
use crate::nemesis::topology::Topology;
use crate::sim::world::Shape;

pub(super) fn three() -> Shape {
    Shape::of(Topology::new(3, 0, 2), 3)
}

/// A cluster that is read constantly, and in which every shard keeps its three replicas. Its WALs are as long as
/// in production, so that no replica needs a snapshot.
pub(super) fn three_without_moves() -> Shape {
    let shape = Shape { wal_keep_bytes: 256 << 20, ..three().impatient() };
    Shape { plan: Plan { move_pause_ms: 90_000..90_001, ..shape.plan }, ..shape }
}

/// A workload that logs the same line several times per millisecond, in identical requests.
pub(super) fn says_again() -> Shape {
    let shape = three();
    Shape { plan: Plan { sends_identical_requests: true, ..shape.plan }, ..shape }
}

/// A cluster of four storage nodes with frequent shard moves, so that shards often return to a node that
/// hosted them before.
pub(super) fn four() -> Shape {
    let shape = Shape { shards: 4, ..Shape::of(Topology::new(4, 0, 2), 3) };
    Shape { plan: Plan { move_pause_ms: 100..800, ..shape.plan }, ..shape }
}

/// A cluster of four storage nodes and a single shard, which moves once or twice during each network
/// partition. With one shard, no other unreachable shard can make a response partial.
pub(super) fn four_with_one_shard() -> Shape {
    let shape = Shape { shards: 1, ..Shape::of(Topology::new(4, 3, 2), 3) }.impatient().with_stale_maps();
    Shape { plan: Plan { move_pause_ms: 2_000..5_000, ..shape.plan }, ..shape }
}

pub(super) fn five() -> Shape {
    Shape::of(Topology::new(5, 0, 2), 3)
}

pub(super) fn five_with_meta() -> Shape {
    Shape::of(Topology::new(5, 3, 2), 3).with_stale_maps()
}

pub(super) fn with_meta() -> Shape {
    Shape::of(Topology::new(3, 3, 2), 3)
}

/// A workload with enough metadata sessions to keep the leader constantly busy.
pub(super) fn with_many_sessions() -> Shape {
    let shape = with_meta();
    Shape { plan: Plan { meta_sessions: 12, ..shape.plan }, ..shape }
}

/// A cluster whose replica sets constantly switch between one and three replicas.
pub(super) fn one_copy_or_three() -> Shape {
    let shape = single_copies();
    // With a long WAL, moves need no snapshots and are frequent.
    let plan = Plan { grow_one_in: 1, move_pause_ms: 50..200, ..shape.plan };
    Shape { plan, wal_keep_bytes: 64 << 20, ..shape }
}

/// A cluster of four storage nodes with no WAL retention, in which shards move only when a node is drained.
/// Each request has one item and a timeout longer than the drain.
pub(super) fn four_with_patient_clients() -> Shape {
    let shape = Shape { shards: 4, ..Shape::of(Topology::new(4, 3, 2), 3) }.with_stale_maps();
    let wait = Duration::from_secs(20);
    let plan = Plan {
        items_per_second: 120,
        items_per_request: 1..2,
        move_pause_ms: 90_000..90_001,
        write_timeout: wait,
        ..shape.plan
    };
    Shape { plan, ingest_timeout_ms: 18_000, wal_keep_bytes: 0, may_shrink_bounds: false, ..shape }
}

pub(super) fn kept_for_an_hour() -> Shape {
    three().kept_for_an_hour()
}

pub(super) fn one() -> Shape {
    Shape::of(Topology::new(1, 0, 2), 1)
}

/// A cluster with replication factor 1, so that a move's old and new replica sets are disjoint.
pub(super) fn single_copies() -> Shape {
    Shape::of(Topology::new(3, 3, 2), 1).with_stale_maps()
}

/// A cluster with replication factor 1 and very frequent shard moves, so that a fault at any moment hits
/// every phase of a move.
pub(super) fn single_copies_always_moving() -> Shape {
    let shape = Shape { shards: 24, ..single_copies() };
    Shape { plan: Plan { move_pause_ms: 50..250, ..shape.plan }, ..shape }
}

/// A cluster with replication factor 1, constant shard moves and no memtable flushes. All data stays in the
/// WAL, from which a new replica can copy it even if the source's disk is full.
pub(super) fn single_copies_in_logs() -> Shape {
    Shape { memtable_bytes_max: 256 << 20, ..single_copies_always_moving() }
}

/// A single storage node that never flushes, so that all its data is in the WAL.
pub(super) fn one_that_never_flushes() -> Shape {
    Shape { memtable_bytes_max: 256 << 20, ..one() }
}

pub(super) fn one_that_flushes_often() -> Shape {
    Shape { topology: one().topology, replication_factor: 1, ..flushes_often() }
}

pub(super) fn flushes_often() -> Shape {
    Shape { memtable_bytes_max: 16 << 10, wal_keep_bytes: 4 << 10, ..three() }
}

/// Frequent flushes and reads, so that segments are read before they are compacted.
pub(super) fn flushes_often_and_is_read_often() -> Shape {
    flushes_often().impatient()
}

/// A cluster with very short WAL retention. A replica that receives writes truncates its WAL within seconds;
/// one that receives none keeps its entries.
pub(super) fn short_logs() -> Shape {
    Shape { memtable_bytes_max: 4 << 10, wal_keep_bytes: 16 << 10, ..three() }.impatient()
}

/// A three-node cluster with a single shard. One replica can then serve a whole query without waiting for
/// another replica's slow disk.
pub(super) fn one_shard() -> Shape {
    Shape { shards: 1, ..three() }.impatient()
}

/// A cluster that tiers segments to the object store immediately and compacts them there.
pub(super) fn tiers() -> Shape {
    Shape { tiers: true, ..flushes_often() }
}

/// A cluster whose shard count changes shortly after the run starts.
pub(super) fn changes_its_shards() -> Shape {
    let shape = with_meta().with_stale_maps();
    Shape { plan: Plan { later_shards: 12, ..shape.plan }, ..shape }
}

pub(super) fn never_flushes() -> Shape {
    Shape { memtable_bytes_max: 256 << 20, ..three() }
}

/// A cluster in which a node's first restart upgrades it, the second rolls it back, and so on.
pub(super) fn with_alternating_releases() -> Shape {
    Shape { alternates_releases: true, ..three() }
}

/// A cluster that builds rollups, stores service statistics, tail samples and evaluates a rule.
pub(super) fn derives() -> Shape {
    let shape = Shape { may_shrink_bounds: false, ..Shape::of(Topology::new(4, 3, 2), 3) };
    Shape {
        plan: Plan {
            derived_data: DerivedData::Simulated,
            writers: 2,
            items_per_second: 120,
            readers: 1,
            probes: false,
            ..shape.plan
        },
        ..shape
    }
}

/// Same as [`derives`], with two clusters to restore into. The first has another shard count, so it rewrites the rows. The
/// second has the same, so it adopts their pages.
pub(super) fn derives_and_restores() -> Shape {
    Shape { restore_shards: &[3, 8], ..derives() }
}

/// Same as [`derives`], with replication factor 1, so that each stopped store makes results partial.
pub(super) fn derives_from_single_copies() -> Shape {
    Shape { replication_factor: 1, ..derives() }
}

/// A cluster whose tenants set retention periods, rules and size limits, and delete rows.
pub(super) fn has_policies() -> Shape {
    Shape::of(Topology::new(4, 3, 2), 3).with_policies()
}

/// A single storage node whose disk holds only 600 KiB beside the reserve.
pub(super) fn has_a_small_disk() -> Shape {
    let shape = Shape::of(Topology::new(1, 1, 1), 1);
    let derived_data = DerivedData::FullDisk;
    let plan = Plan { derived_data, writers: 0, readers: 0, meta_sessions: 0, probes: false, ..shape.plan };
    Shape { plan, disk_bytes: (1024 + 600) << 10, wal_keep_bytes: 0, may_shrink_bounds: false, ..shape }
}

/// Two fronts with rules and destinations, and little else, because some alerts take five minutes.
pub(super) fn has_alerts() -> Shape {
    let shape = one_that_never_flushes();
    let derived_data = DerivedData::Alerts;
    let plan = Plan { derived_data, writers: 0, readers: 0, meta_sessions: 0, probes: false, ..shape.plan };
    let tick = Duration::from_millis(5);
    Shape { plan, tick, shards: 2, work_wait_max: Duration::ZERO, may_shrink_bounds: false, ..shape }
}
