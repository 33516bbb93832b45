//! Scenarios based on known failures of other storage systems, and on random seeds that have failed.

use super::Scenario;
use super::shapes::*;
use crate::history::evidence;
use crate::nemesis::fault::{DiskHow, DiskOp, Fault, LinkHow, Shape as Cut};

pub(super) const KNOWN: &[Scenario] = &[
    Scenario {
        name: "power-loss-after-acknowledgement",
        known_from: "NATS 2.12.1, Jepsen analysis",
        what: "all nodes, or most, lose power right after they acknowledged",
        shape: three,
        faults: |script| {
            for round in 0..5 {
                let at_ms = 2_000 + 5_000 * round;
                let nodes = script.storage();
                let some = if round % 2 == 0 { nodes.len() } else { nodes.len() - 1 };
                script.crash_at(at_ms, 1_500, 0, "wal.group_synced");
                script.crash_at(at_ms, 1_500, 1, "wal.group_written");
                script.add(at_ms + 1_600, 1_500, Fault::Power { nodes: nodes[..some].to_vec() });
            }
        },
        proof: &[evidence::KILLED, evidence::POINT_HIT, evidence::REPLAYED_ROWS],
    },
    Scenario {
        name: "bit-flip-on-a-minority-that-later-serves",
        known_from: "NATS 2.12.1, Jepsen analysis",
        what: "bits flip on one replica, then it is the only one that answers",
        shape: flushes_often_and_is_read_often,
        faults: |script| {
            // First flip few bits, so that the data still decodes and the store is not quarantined at once;
            // then many.
            for (round, bits) in [3, 3, 3_000].into_iter().enumerate() {
                let at_ms = 5_000 + 8_000 * round as u64;
                let node = script.node(0);
                script.add(at_ms, 500, Fault::Disk { node, how: DiskHow::FlipBits { bits } });
                let others = vec![script.node(1), script.node(2)];
                script.add(at_ms + 300, 5_700, Fault::Kill { nodes: others });
            }
        },
        proof: &[evidence::BITS_FLIPPED],
    },
    Scenario {
        name: "two-crashes-before-the-first-flush",
        known_from: "Loki 14848",
        what: "a node crashes, replays its WAL, accepts new rows, and crashes again before its first flush",
        shape: never_flushes,
        faults: |script| {
            for place in 0..3 {
                for round in 0..3 {
                    let nodes = vec![script.node(place)];
                    script.add(2_000 + 9_000 * place as u64 + 2_500 * round, 600, Fault::Power { nodes });
                }
            }
        },
        proof: &[evidence::REPLAYED_ROWS],
    },
    Scenario {
        name: "replay-after-a-flush-that-was-cut-off",
        known_from: "Loki 3378",
        what: "power is lost between a flush commit and WAL truncation, so already flushed rows are replayed",
        shape: flushes_often,
        faults: |script| {
            let points = ["flush.after_commit", "flush.segment_written", "flush.before_commit"];
            for (round, point) in points.into_iter().cycle().take(9).enumerate() {
                script.crash_at(2_000 + 3_000 * round as u64, 2_000, round % 3, point);
            }
        },
        proof: &[evidence::POINT_HIT, evidence::FLUSHES],
    },
    Scenario {
        name: "a-retry-overtakes-its-original",
        known_from: "Elasticsearch 8788",
        what: "a front's writes are delayed, the client retries through another front, then the original arrives",
        shape: three,
        faults: |script| {
            for round in 0..6 {
                let front = script.front(round % 2);
                let links = script.links_to_storage(&front);
                script.add(1_500 + 4_500 * round as u64, 4_000, Fault::Link { links, how: LinkHow::Hold });
            }
        },
        proof: &[evidence::DELAYED, evidence::AMBIGUOUS],
    },
    Scenario {
        name: "reply-lost-then-power-lost",
        known_from: "ClickHouse 111196",
        what: "replicas append, lose their responses and crash; the retry must not be treated as already applied",
        shape: three,
        faults: |script| {
            for round in 0..5 {
                let at_ms = 1_500 + 5_500 * round;
                let cut = script.links_from_storage();
                script.add(at_ms, 3_000, Fault::Partition { shape: Cut::OneWay, cut });
                script.crash_at(at_ms + 500, 2_500, (round % 3) as usize, "wal.group_written");
                let nodes = vec![script.node((round as usize + 1) % 3)];
                script.add(at_ms + 2_000, 1_500, Fault::Power { nodes });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::KILLED, evidence::AMBIGUOUS],
    },
    Scenario {
        name: "retries-outlive-restarts",
        known_from: "ClickHouse 121174",
        what: "clients retry across flushes, compactions and restarts; deduplication must still work",
        shape: flushes_often,
        faults: |script| {
            for round in 0..4 {
                let cut = script.links_from_storage();
                let at_ms = 1_500 + 7_000 * round;
                script.add(at_ms, 3_500, Fault::Partition { shape: Cut::OneWay, cut });
                script.add(at_ms + 3_600, 800, Fault::Kill { nodes: script.storage() });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::FLUSHES, evidence::AMBIGUOUS],
    },
    Scenario {
        name: "a-replica-fails-while-another-is-waited-for",
        known_from: "ClickHouse 54543",
        what: "one replica is unreachable and a second fails its append while the front waits for a quorum",
        shape: three,
        faults: |script| {
            for round in 0..5_usize {
                let at_ms = 1_500 + 5_500 * round as u64;
                let away = script.node(round % 3);
                let fails = script.node((round + 1) % 3);
                let cut = script.both_ways(&away);
                script.add(at_ms, 3_500, Fault::Partition { shape: Cut::Single, cut });
                script.add(at_ms + 500, 2_500, Fault::Disk { node: fails, how: DiskHow::FailedSync });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::DISK_STRUCK],
    },
    Scenario {
        name: "a-member-is-removed-and-added-again",
        known_from: "ClickHouse 118740",
        what: "shards leave stores and return without a restart, while the stores are intermittently partitioned",
        shape: four,
        faults: |script| {
            for round in 0..6_usize {
                let cut = script.both_ways(&script.node(round % 4));
                let shape = Cut::Single;
                script.add(2_000 + 4_500 * round as u64, 1_500, Fault::Partition { shape, cut });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::MOVES_FINISHED, evidence::CAME_BACK],
    },
    Scenario {
        name: "a-node-returns-after-its-peers-forgot",
        known_from: "InfluxDB 4205",
        what: "a node is down until its peers truncate their WALs, and must catch up from a snapshot",
        shape: flushes_often,
        faults: |script| {
            script.add(2_000, 20_000, Fault::Kill { nodes: vec![script.node(0)] });
            script.add(24_000, 4_000, Fault::Kill { nodes: vec![script.node(1)] });
        },
        proof: &[evidence::SEGMENTS_INSTALLED],
    },
    Scenario {
        name: "restart-under-back-pressure",
        known_from: "VictoriaMetrics 6905",
        what: "disks are full, requests pile up at the fronts, and nodes are killed",
        shape: three,
        faults: |script| {
            for round in 0..3 {
                let at_ms = 2_000 + 9_000 * round;
                for place in 0..2 {
                    script.add(at_ms, 5_000, Fault::Disk { node: script.node(place), how: DiskHow::NoSpace });
                }
                script.add(at_ms + 5_100, 1_200, Fault::Power { nodes: script.storage() });
            }
        },
        proof: &[evidence::KILLED, evidence::REPLAYED_ROWS, evidence::AMBIGUOUS],
    },
    Scenario {
        name: "partial-answers-end-with-the-fault",
        known_from: "VictoriaMetrics 7332",
        what: "fronts reach only one stale replica and return partial responses, which must stop after healing",
        shape: three,
        faults: |script| {
            for round in 0..2 {
                let at_ms = 1_500 + 14_500 * round;
                let single = |cut| Fault::Partition { shape: Cut::Single, cut };
                // The only replica that fronts can reach next misses the writes acknowledged here.
                script.add(at_ms, 3_000, single(script.both_ways(&script.node(2))));
                let one = script.node(0);
                let other = script.node(1);
                let cut = [script.both_ways(&one), script.both_ways(&other)].concat();
                script.add(at_ms + 2_800, 10_200, single(cut));
            }
        },
        proof: &[evidence::HELD_BACK, evidence::PARTIAL_READS],
    },
    Scenario {
        name: "fronts-that-know-nodes-in-another-order",
        known_from: "VictoriaMetrics 7898",
        what: "fronts restart with different copies of the metadata and must route data identically",
        shape: five,
        faults: |script| {
            for round in 0..6_usize {
                let at_ms = 1_500 + 4_500 * round as u64;
                let front = script.front(round % 2);
                // The front has requests in flight when it is killed.
                let cut = script.both_ways(&front);
                script.add(at_ms - 500, 500, Fault::Partition { shape: Cut::Single, cut });
                script.add(at_ms, 800, Fault::Kill { nodes: vec![front] });
                script.add(at_ms + 1_000, 2_500, Fault::Kill { nodes: vec![script.node(round % 5)] });
            }
        },
        proof: &[evidence::KILLED, evidence::MOVES_FINISHED, evidence::AMBIGUOUS],
    },
    Scenario {
        name: "queries-while-members-change",
        known_from: "Mimir 13667",
        what: "the same queries, while a store is replaced and its shards move",
        shape: five,
        faults: |script| {
            script.add(2_000, 500, Fault::Wipe { node: script.node(0) });
            for round in 1..5_usize {
                let at_ms = 5_000 + 5_000 * round as u64;
                script.add(at_ms, 2_000, Fault::Kill { nodes: vec![script.node(round)] });
            }
        },
        proof: &[evidence::WIPED, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "late-answers-of-a-node-that-was-frozen",
        known_from: "etcd 20418",
        what: "all traffic of one node is buffered while the cluster continues, then delivered at once",
        shape: three,
        faults: |script| {
            for round in 0..6_usize {
                let links = script.both_ways(&script.node(round % 3));
                script.add(1_500 + 4_500 * round as u64, 3_500, Fault::Link { links, how: LinkHow::Hold });
            }
        },
        proof: &[evidence::DELAYED],
    },
    Scenario {
        name: "one-node-alone-crashes",
        known_from: "etcd 14370",
        what: "the only replica acknowledges writes and loses power at various crash points",
        shape: one,
        faults: |script| {
            let points = [
                "wal.group_written",
                "compaction.before_commit",
                "wal.group_synced",
                "flush.after_commit",
                "compaction.after_commit",
                "wal.file_created",
            ];
            for (round, point) in points.into_iter().cycle().take(9).enumerate() {
                script.crash_at(1_500 + 3_000 * round as u64, 2_000, 0, point);
            }
        },
        proof: &[evidence::POINT_HIT, evidence::REPLAYED_ROWS],
    },
    Scenario {
        name: "one-node-alone-writes-and-crashes",
        known_from: "etcd 14370",
        what: "the only replica loses power mid-write, leaving torn WAL records",
        shape: one_that_never_flushes,
        faults: |script| {
            for round in 0..12 {
                script.crash_at(1_500 + 2_300 * round, 1_500, 0, "wal.group_written");
            }
        },
        proof: &[evidence::POINT_HIT, evidence::REPLAYED_ROWS],
    },
    Scenario {
        name: "a-failed-fsync-is-not-done-again",
        known_from: "PostgreSQL, the fsync errors of 2018",
        what: "an fsync fails on all nodes and the pages are gone; then power is lost",
        shape: never_flushes,
        faults: |script| {
            for round in 0..6 {
                let at_ms = 2_000 + 4_500 * round;
                for node in script.storage() {
                    script.add(at_ms, 1_700, Fault::Disk { node, how: DiskHow::FailedSync });
                }
                // Lose power before the disk fault ends, since that restarts the node.
                script.add(at_ms + 700, 600, Fault::Power { nodes: script.storage() });
            }
        },
        proof: &[evidence::DISK_STRUCK, evidence::KILLED],
    },
    Scenario {
        name: "reads-fail-while-a-replica-is-cut-off",
        known_from: "a burst of random faults, in which the inspection of the stores took an error for a missing row",
        what: "one replica is partitioned, and another one acknowledges writes but cannot read its disk",
        shape: three,
        faults: |script| {
            for round in 0..3_usize {
                let at_ms = 4_000 + 8_000 * round as u64;
                let cut = script.both_ways(&script.node(round));
                script.add(at_ms, 3_000, Fault::Partition { shape: Cut::Single, cut });
                let how = DiskHow::Eio { on: DiskOp::Read };
                script.add(at_ms + 500, 2_000, Fault::Disk { node: script.node((round + 1) % 3), how });
            }
        },
        proof: &[evidence::DISK_STRUCK, evidence::HELD_BACK],
    },
    Scenario {
        name: "a-leader-that-was-deposed-answers",
        known_from: "etcd and Consul, Jepsen analysis of 2014",
        what: "each meta member in turn is partitioned from its peers, which elect a new leader, but not from clients",
        shape: with_meta,
        faults: |script| {
            for round in 0..3_usize {
                let alone = script.meta(round);
                let others = script.topology.meta.iter().filter(|other| **other != alone).cloned();
                let cut = script.between(std::slice::from_ref(&alone), &others.collect::<Vec<_>>());
                script.add(1_500 + 9_500 * round as u64, 8_000, Fault::Partition { shape: Cut::Single, cut });
            }
        },
        proof: &[evidence::HELD_BACK],
    },
    Scenario {
        name: "elections-under-power-loss",
        known_from: "openraft 1802",
        what: "meta members lose power and links in turn, so that leaders change while settings are changed",
        shape: with_meta,
        faults: |script| {
            for round in 0..7_usize {
                let at_ms = 1_500 + 4_000 * round as u64;
                let first = script.meta(round % 3);
                let second = script.meta((round + 1) % 3);
                script.add(at_ms, 1_200, Fault::Power { nodes: vec![first] });
                let cut = script.both_ways(&second);
                script.add(at_ms + 1_300, 1_800, Fault::Partition { shape: Cut::Single, cut });
            }
        },
        proof: &[evidence::LEADER_HIT, evidence::HELD_BACK],
    },
];
