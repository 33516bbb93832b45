//! Scenarios designed to expose violations of specific oteld protocol rules and guarantees.

use super::Scenario;
use super::shapes::*;
use crate::history::evidence;
use crate::nemesis::fault::{DiskHow, Fault, LinkHow, Shape as Cut};

pub(super) const RULES: &[Scenario] = &[
    Scenario {
        name: "a-member-comes-back-with-another-disk",
        known_from: "PROTOCOL, failure 6",
        what: "a store is wiped, its node comes back at once, and shards move to it while it is cut off now and then",
        shape: three,
        faults: |script| {
            let node = script.node(0);
            script.add(3_000, 300, Fault::Wipe { node: node.clone() });
            for round in 0..4 {
                let cut = script.both_ways(&node);
                script.add(5_000 + 5_000 * round, 2_000, Fault::Partition { shape: Cut::Single, cut });
            }
        },
        proof: &[evidence::WIPED],
    },
    Scenario {
        name: "one-node-alone-merges-and-crashes",
        known_from: "PROTOCOL, failure 9",
        what: "the only replica loses power just before or after compaction commits",
        shape: one_that_flushes_often,
        faults: |script| {
            for round in 0..12_u64 {
                let point = ["compaction.before_commit", "compaction.after_commit"][(round % 4 / 3) as usize];
                script.crash_at(1_500 + 2_300 * round, 1_700, 0, point);
            }
        },
        proof: &[evidence::POINT_HIT, evidence::COMPACTIONS],
    },
    Scenario {
        name: "one-node-alone-crashes-between-flushes",
        known_from: "PROTOCOL, A3",
        what: "the only replica loses power while some rows are in segments, and the newest only in the WAL",
        shape: one_that_flushes_often,
        faults: |script| {
            for round in 0..6 {
                script.add(4_000 + 4_500 * round, 1_000, Fault::Power { nodes: script.storage() });
            }
        },
        proof: &[evidence::KILLED, evidence::REPLAYED_ROWS],
    },
    Scenario {
        name: "segments-move-to-an-object-store-that-fails",
        known_from: "PROTOCOL, failure 9",
        what: "object store calls fail, some after taking effect, a disk is lost, and stores lose power during tiering",
        shape: tiers,
        faults: |script| {
            for round in 0..5_usize {
                let at_ms = 1_500 + 5_700 * round as u64;
                let fails_one_in = if round == 2 { 1 } else { 4 };
                script.add(at_ms, 3_500, Fault::Store { fails_one_in });
                let points = ["tiering.uploaded", "tiering.before_commit", "tiering.uploaded", "shelf.named"];
                script.crash_at(at_ms + 1_000, 1_500, round % 3, points[round % 4]);
            }
            // The replacement store stages segments in the object store, and loses power in the fourth round.
            script.add(18_700, 500, Fault::Wipe { node: script.node(0) });
        },
        proof: &[evidence::STORE_STRUCK, evidence::TIERINGS, evidence::WIPED],
    },
    Scenario {
        name: "the-number-of-shards-changes",
        known_from: "PROTOCOL, LAYOUTS",
        what: "the shard count changes while a front has stale metadata, requests are retried, and stores are killed",
        shape: changes_its_shards,
        faults: |script| {
            // One front is unaware of the change when the first rows for the new shards arrive.
            let front = vec![script.topology.fronts[0].clone()];
            let meta = script.topology.meta.clone();
            let cut = script.between(&front, &meta);
            script.add(0, 20_000, Fault::Partition { shape: Cut::Halves, cut });
            for round in 0..4 {
                let nodes = vec![script.node(round % 3)];
                script.add(2_000 + 6_000 * round as u64, 1_500, Fault::Kill { nodes });
            }
        },
        proof: &[evidence::KILLED],
    },
    Scenario {
        name: "the-only-holder-is-lost",
        known_from: "guarantee P1",
        what: "fronts reach only one replica, which then loses its disk; its writes must not have been acknowledged",
        shape: with_meta,
        faults: |script| {
            let alone = script.node(0);
            let others = [script.node(1), script.node(2)];
            let cut =
                script.between(&others, &[vec![alone.clone()], script.topology.fronts.clone()].concat());
            script.add(4_000, 8_000, Fault::Partition { shape: Cut::Halves, cut });
            script.add(11_500, 1_000, Fault::Wipe { node: alone });
        },
        proof: &[evidence::HELD_BACK, evidence::WIPED],
    },
    Scenario {
        name: "fronts-that-lag-behind-moves",
        known_from: "PROTOCOL, failure 4",
        what: "shards move while fronts and restarted stores are cut off from the meta group and use stale shard maps",
        shape: five_with_meta,
        faults: |script| {
            for round in 0..4_usize {
                let at_ms = 1_500 + 7_000 * round as u64;
                let one = script.node(round % 5);
                let other = script.node((round + 1) % 5);
                let lags = [script.topology.fronts.clone(), vec![one.clone(), other.clone()]].concat();
                let far = [script.node((round + 2) % 5), script.node((round + 3) % 5)];
                let cut = [
                    script.between(&lags, &script.topology.meta),
                    script.between(&script.topology.fronts, &far),
                ];
                script.add(at_ms, 5_500, Fault::Partition { shape: Cut::Halves, cut: cut.concat() });
                script.add(at_ms + 2_500, 400, Fault::Power { nodes: vec![one, other] });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "moves-to-stores-that-fronts-do-not-reach",
        known_from: "PROTOCOL, F1",
        what: "shards move to stores that fronts cannot reach; writes need a quorum of both replica sets",
        shape: five_with_meta,
        faults: |script| {
            for round in 0..7_usize {
                let far = [script.node(round % 5), script.node((round + 1) % 5)];
                let cut = script.between(&script.topology.fronts, &far);
                script.add(1_500 + 4_000 * round as u64, 3_500, Fault::Partition { shape: Cut::Halves, cut });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "crashes-in-the-middle-of-moves",
        known_from: "PROTOCOL, M2 to M6",
        what: "shards move while new replicas, old replicas and the leader lose power in turn",
        shape: five,
        faults: |script| {
            for round in 0..12_usize {
                let at_ms = 1_500 + 2_300 * round as u64;
                script.add(at_ms, 700, Fault::Power { nodes: vec![script.node(round * 2 % 5)] });
            }
        },
        proof: &[evidence::KILLED, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "shards-move-and-nothing-else-happens",
        known_from: "guarantee P7",
        what: "shards move constantly without faults; writes must not stall",
        shape: four,
        faults: |_| {},
        proof: &[evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "newcomers-cannot-reach-what-they-copy",
        known_from: "PROTOCOL, M3",
        what: "shards with one replica move between stores that reach the meta group and the fronts, but not each other",
        shape: single_copies,
        faults: |script| {
            for round in 0..4_usize {
                let [one, second, third] = script.in_turn(round);
                let cut = script.between(&[one], &[second, third]);
                script.add(1_500 + 7_000 * round as u64, 5_000, Fault::Partition { shape: Cut::Single, cut });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "no-meta-majority",
        known_from: "guarantee P10",
        what: "the meta group loses its quorum for a long time; writes and reads must continue",
        shape: with_meta,
        faults: |script| {
            let nodes = vec![script.meta(0), script.meta(1)];
            script.add(2_000, 13_000, Fault::Meta { nodes, pauses: false });
            let nodes = vec![script.meta(1), script.meta(2)];
            script.add(16_500, 13_000, Fault::Meta { nodes, pauses: true });
        },
        proof: &[evidence::LEADERLESS, evidence::WITHOUT_LEADER],
    },
    Scenario {
        name: "retries-reach-stores-that-still-write",
        known_from: "PROTOCOL, A1",
        what: "disks are slow, a front dies with writes in flight, clients retry elsewhere, and all stores lose power",
        shape: three,
        faults: |script| {
            for round in 0..6_usize {
                let at_ms = 1_500 + 4_500 * round as u64;
                for node in script.storage() {
                    script.add(at_ms, 2_500, Fault::Disk { node, how: DiskHow::Slow { ms: 900 } });
                }
                let nodes = vec![script.front(round % 2)];
                script.add(at_ms + 900, 300, Fault::Kill { nodes });
                script.add(at_ms + 1_300, 1_200, Fault::Power { nodes: script.storage() });
            }
        },
        proof: &[evidence::DISK_STRUCK, evidence::KILLED],
    },
    Scenario {
        name: "programs-say-the-same-again",
        known_from: "PROTOCOL, F4",
        what: "identical requests with one timestamp reach both fronts while stores are down, and must all be stored",
        shape: says_again,
        faults: |script| {
            for round in 0..5_usize {
                let at_ms = 1_500 + 5_500 * round as u64;
                let [first, second, _] = script.in_turn(round);
                script.add(at_ms, 2_500, Fault::Kill { nodes: vec![first, second] });
            }
        },
        proof: &[evidence::KILLED],
    },
    Scenario {
        name: "responses-are-lost-and-connections-survive",
        known_from: "PROTOCOL, F4",
        what: "clients miss the responses of a front, time out and retry, also on the same gRPC connection",
        shape: three,
        faults: |script| {
            for round in 0..5_usize {
                let node = script.front(round % 2);
                script.add(1_500 + 5_500 * round as u64, 2_500, Fault::Responses { node });
            }
        },
        proof: &[evidence::RESPONSES_LOST],
    },
    Scenario {
        name: "one-node-is-slow",
        known_from: "docs/design/query-execution.md",
        what: "a storage node communicates for a tenth of each second, so that leaves and read barriers are hedged",
        shape: three_without_moves,
        faults: |script| {
            let node = script.node(0);
            script.add(8_000, 20_000, Fault::Slow { node });
        },
        proof: &[evidence::DELAYED],
    },
    Scenario {
        name: "seen-before-others-hold-it",
        known_from: "PROTOCOL, failure 11",
        what: "clients read rows that only one replica has synced; that replica is killed and the others lose power",
        shape: one_shard,
        faults: |script| {
            // Fronts deprioritize a failed node for a few seconds, so space the rounds further apart.
            for round in 0..3_usize {
                let at_ms = 1_500 + 10_000 * round as u64;
                let [first, second, third] = script.in_turn(round);
                let others = [second, third];
                // Outlast the power loss, which may be up to 375 ms late. Otherwise, queued writes would be
                // synced as soon as the slowdown ends.
                for node in others.clone() {
                    script.add(at_ms, 1_200, Fault::Disk { node, how: DiskHow::Slow { ms: 1_500 } });
                }
                script.add(at_ms + 1_000, 5_500, Fault::Kill { nodes: vec![first] });
                // Stay down until the clients stop retrying.
                script.add(at_ms + 1_000, 1_500, Fault::Power { nodes: others.into() });
                // Failures are detected sooner on new connections than on established ones.
                script.add(at_ms + 1_000, 1_200, Fault::Kill { nodes: script.topology.fronts.clone() });
            }
        },
        proof: &[evidence::DISK_STRUCK, evidence::KILLED],
    },
    Scenario {
        name: "rows-that-came-by-snapshot-go-on",
        known_from: "PROTOCOL, T2",
        what: "a replica receives rows only by snapshot and becomes the only source for the third replica",
        shape: short_logs,
        faults: |script| {
            let first = script.node(0);
            let second = script.node(1);
            let third = script.node(2);
            let fronts = script.topology.fronts.clone();
            let single = |cut| Fault::Partition { shape: Cut::Single, cut };
            let one = std::slice::from_ref(&first);
            script.add(1_500, 8_000, single(script.between(one, &[second.clone(), third.clone()])));
            // The second replica gets the rows only by snapshot, so its WAL stays at the position the third
            // one knows.
            script.add(1_500, 15_500, single(script.between(&fronts, &[second])));
            let away = [vec![first.clone()], fronts].concat();
            script.add(1_500, 15_500, single(script.between(&[third], &away)));
            script.add(16_700, 11_000, Fault::Kill { nodes: vec![first] });
        },
        proof: &[evidence::HELD_BACK, evidence::SEGMENTS_INSTALLED],
    },
    Scenario {
        name: "single-copies-move-on-slow-disks",
        known_from: "PROTOCOL, M2",
        what: "single-replica shards move while their writes still wait for a slow disk",
        shape: single_copies,
        faults: |script| {
            for round in 0..7_usize {
                let at_ms = 1_500 + 4_000 * round as u64;
                let node = script.node(round % 3);
                script.add(at_ms, 3_500, Fault::Disk { node, how: DiskHow::Slow { ms: 600 } });
            }
        },
        proof: &[evidence::DISK_STRUCK, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "fronts-miss-the-end-of-moves",
        known_from: "PROTOCOL, E2 and F1",
        what: "shards move from the one slow store that fronts reach to unreachable stores, unknown to the fronts",
        shape: single_copies,
        faults: |script| {
            for round in 0..5_usize {
                let at_ms = 1_500 + 5_500 * round as u64;
                let [slow, one, other] = script.in_turn(round);
                let fronts = script.topology.fronts.clone();
                let far = [vec![one, other], script.topology.meta.clone()].concat();
                let cut = script.between(&fronts, &far);
                script.add(at_ms, 5_000, Fault::Partition { shape: Cut::Halves, cut });
                script.add(at_ms, 5_000, Fault::Disk { node: slow, how: DiskHow::Slow { ms: 400 } });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::DISK_STRUCK, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "fronts-reach-only-a-store-that-is-left",
        known_from: "PROTOCOL, F1",
        what: "shards are about to leave a store when that store and the fronts are partitioned from all other nodes",
        shape: single_copies_always_moving,
        faults: |script| {
            for round in 0..5_usize {
                let at_ms = 1_500 + 5_500 * round as u64;
                let [left, second, third] = script.in_turn(round);
                let mut far = vec![second, third];
                for node in far.clone() {
                    script.add(at_ms, 2_500, Fault::Disk { node, how: DiskHow::Slow { ms: 300 } });
                }
                far.extend(script.topology.meta.clone());
                let near = [vec![left], script.topology.fronts.clone()].concat();
                let cut = script.between(&near, &far);
                script.add(at_ms + 1_000, 3_500, Fault::Partition { shape: Cut::Halves, cut });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::DISK_STRUCK, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "a-fence-outlives-its-store",
        known_from: "PROTOCOL, E3",
        what: "a fenced store loses power, restarts in isolation, and receives delayed writes from the fronts",
        shape: single_copies,
        faults: |script| {
            for round in 0..4_usize {
                let at_ms = 1_500 + 7_000 * round as u64;
                let fenced = script.node(round % 3);
                let fronts = script.topology.fronts.clone();
                let cut = script.between(&fronts, &script.topology.meta);
                script.add(at_ms, 5_800, Fault::Partition { shape: Cut::Halves, cut });
                let links = script.between(&fronts, std::slice::from_ref(&fenced));
                script.add(at_ms, 3_900, Fault::Link { links, how: LinkHow::Hold });
                let others = script.topology.all().into_iter();
                let others =
                    others.filter(|other| *other != fenced && !fronts.contains(other)).collect::<Vec<_>>();
                let cut = script.between(std::slice::from_ref(&fenced), &others);
                script.add(at_ms + 2_900, 2_900, Fault::Partition { shape: Cut::Single, cut });
                script.add(at_ms + 3_000, 700, Fault::Power { nodes: vec![fenced] });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::KILLED, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "a-store-is-fenced-while-its-disk-is-full",
        known_from: "PROTOCOL, failure 3",
        what: "a store with a full disk is fenced, loses power, and is then reachable only by fronts with stale maps",
        shape: single_copies_in_logs,
        faults: |script| {
            for round in 0..4_usize {
                let at_ms = 1_500 + 7_000 * round as u64;
                let fenced = script.node(round % 3);
                let fronts = script.topology.fronts.clone();
                let cut = script.between(&fronts, &script.topology.meta);
                script.add(at_ms, 5_800, Fault::Partition { shape: Cut::Halves, cut });
                let links = script.between(&fronts, std::slice::from_ref(&fenced));
                script.add(at_ms + 100, 3_800, Fault::Link { links, how: LinkHow::Hold });
                // Keep the disk full until the power loss, so that the node cannot persist its shard map.
                script.add(at_ms + 200, 3_300, Fault::Disk { node: fenced.clone(), how: DiskHow::NoSpace });
                let others = script.topology.all().into_iter();
                let others =
                    others.filter(|other| *other != fenced && !fronts.contains(other)).collect::<Vec<_>>();
                let cut = script.between(std::slice::from_ref(&fenced), &others);
                script.add(at_ms + 3_000, 2_800, Fault::Partition { shape: Cut::Single, cut });
                script.add(at_ms + 3_100, 700, Fault::Power { nodes: vec![fenced] });
            }
        },
        proof: &[evidence::HELD_BACK, evidence::KILLED, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "sets-shrink-to-those-that-missed-something",
        known_from: "PROTOCOL, failure 1",
        what: "shards shrink from three replicas to one while one store misses all acknowledged writes",
        shape: one_copy_or_three,
        faults: |script| {
            // A fault must begin in the moment when a shard has three replicas, so there are many. Holding messages
            // keeps the connections alive, and moves resume at once.
            for round in 0..16_usize {
                let [behind, one, other] = script.in_turn(round);
                let others = [vec![one, other], script.topology.fronts.clone()].concat();
                let links = script.between(&[behind], &others);
                script.add(1_000 + 1_700 * round as u64, 1_000, Fault::Link { links, how: LinkHow::Hold });
            }
        },
        proof: &[evidence::DELAYED, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "a-store-acknowledges-and-comes-back-empty",
        known_from: "PROTOCOL, failure 4",
        what: "one store accepts a write, leaves the replica set and rejoins empty; then a second store accepts it",
        shape: four_with_patient_clients,
        faults: |script| {
            for round in 0..3_usize {
                let at_ms = 1_000 + 9_500 * round as u64;
                let [first, second] = [round, round + 1].map(|number| script.node(number % 4));
                let rest = [round + 2, round + 3].map(|number| script.node(number % 4));
                let fronts = script.topology.fronts.clone();
                let alone = |one: &String| {
                    let others = script.storage().into_iter().filter(|other| other != one);
                    let cut = script.between(std::slice::from_ref(one), &others.collect::<Vec<_>>());
                    Fault::Partition { shape: Cut::Single, cut }
                };
                let unheard = |stores: &[String]| Fault::Partition {
                    shape: Cut::Halves,
                    cut: script.between(&fronts, stores),
                };
                // Buffer messages instead of dropping them, so that the node responds as soon as the link
                // recovers.
                let links = script.between(&fronts, std::slice::from_ref(&second));
                let faults = [
                    (0, 1_600, alone(&first)),
                    (0, 7_500, unheard(&rest)),
                    (0, 5_500, Fault::Link { links, how: LinkHow::Hold }),
                    (200, 1_300, Fault::Drain { node: first.clone() }),
                    // Restart the node to replace its partitioned connections.
                    (1_600, 300, Fault::Kill { nodes: vec![first.clone()] }),
                    (1_600, 5_900, unheard(std::slice::from_ref(&first))),
                    (5_400, 3_000, alone(&second)),
                ];
                for (after_ms, lasts_ms, fault) in faults {
                    script.add(at_ms + after_ms, lasts_ms, fault);
                }
            }
        },
        proof: &[evidence::HELD_BACK, evidence::CAME_BACK],
    },
    Scenario {
        name: "old-sets-are-asked-after-a-move",
        known_from: "PROTOCOL, failure 2",
        what: "a front and a store miss a move and query the old replica set while the new set accepts writes",
        shape: four_with_one_shard,
        faults: |script| {
            for round in 0..3_usize {
                let at_ms = 1_500 + 9_000 * round as u64;
                let lags = script.node(round % 4);
                let other = script.node((round + 1) % 4);
                let front = script.front(0);
                let rest = script.topology.all().into_iter();
                let rest = rest.filter(|node| ![&lags, &other, &front].contains(&node)).collect::<Vec<_>>();
                let alone = [lags, front.clone()];
                let halves = |cut| Fault::Partition { shape: Cut::Halves, cut };
                script.add(at_ms, 8_500, halves(script.between(&alone, &rest)));
                script.add(at_ms, 8_500, halves(script.between(&[front], std::slice::from_ref(&other))));
                script.add(at_ms + 4_000, 4_500, halves(script.between(&[other], &rest)));
            }
        },
        proof: &[evidence::HELD_BACK, evidence::MOVES_FINISHED],
    },
    Scenario {
        name: "one-clock-runs-far-ahead",
        known_from: "PROTOCOL, failure 13",
        what: "retention is one hour, and each storage node's clock in turn jumps hours ahead",
        shape: kept_for_an_hour,
        faults: |script| {
            for round in 0..3_usize {
                let node = script.node(round);
                let clock = Fault::Clock { node, offset_ms: 5 * 3_600_000 + 1_800_000, drift_ppm: 0 };
                script.add(3_000 + 9_000 * round as u64, 8_000, clock);
            }
        },
        proof: &[evidence::CLOCK_WRONG],
    },
    Scenario {
        name: "who-elected-a-leader-restarts-beside-the-old-one",
        known_from: "PROTOCOL, failure 15",
        what: "a leader is partitioned and replaced; a member that voted restarts and can reach only the old leader",
        shape: with_many_sessions,
        faults: |script| {
            for round in 0..3_usize {
                let at_ms = 500 + 9_600 * round as u64;
                let [old, voter, new] = [0, 1, 2].map(|place| script.meta((round + place) % 3));
                let mut cut = |from_ms, to_ms, one: &String, other: &String| {
                    let cut = script.between(std::slice::from_ref(one), std::slice::from_ref(other));
                    script.add(
                        at_ms + from_ms,
                        to_ms - from_ms,
                        Fault::Partition { shape: Cut::Single, cut },
                    );
                };
                cut(3_400, 9_400, &old, &new);
                cut(3_400, 6_400, &old, &voter);
                cut(6_400, 9_400, &voter, &new);
                // The member that stays up starts an election first.
                script.add(at_ms, 1_500, Fault::Power { nodes: vec![voter.clone(), new] });
                script.add(at_ms + 6_500, 100, Fault::Power { nodes: vec![voter] });
            }
        },
        proof: &[evidence::KILLED, evidence::HELD_BACK, evidence::LEADER_HIT],
    },
    Scenario {
        name: "meta-members-restart-in-an-instant",
        known_from: "track record, seed 34",
        what: "each meta member in turn loses power and restarts at once, before the others elect a new leader",
        shape: with_many_sessions,
        faults: |script| {
            for round in 0..13_usize {
                let nodes = vec![script.meta(round % 3)];
                script.add(1_500 + 2_200 * round as u64, 60, Fault::Power { nodes });
            }
        },
        proof: &[evidence::KILLED, evidence::LEADER_HIT],
    },
    Scenario {
        name: "rolling-upgrade-with-a-rollback",
        known_from: "docs/design/foundations.md",
        what: "all nodes restart into the next release; one is rolled back before the feature level rises",
        shape: with_alternating_releases,
        faults: |script| {
            let [first, second, third] = script.in_turn(0);
            let order =
                [first.clone(), script.front(0), second, first.clone(), third, script.front(1), first];
            for (node, step) in order.into_iter().zip(0..) {
                script.add(1_500 + 4_000 * step, 500, Fault::Power { nodes: vec![node] });
            }
        },
        proof: &[evidence::KILLED, evidence::UPGRADED],
    },
];
