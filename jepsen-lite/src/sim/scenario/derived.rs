//! Scenarios that check rollups, service statistics, tail sampling and rules against the rows that they derive from.

use super::shapes::{derives, derives_and_restores, derives_from_single_copies};
use super::{Scenario, Script};
use crate::history::evidence;
use crate::nemesis::fault::{Fault, Shape as Cut};

pub(super) const DERIVED: &[Scenario] = &[
    Scenario {
        name: "derived-data-while-nodes-fail",
        known_from: "guarantee P3",
        what: "shards move, fronts die during their jobs, and stores lose power or miss the metadata",
        shape: derives,
        faults: nodes_fail,
        proof: &[evidence::KILLED, evidence::HELD_BACK, evidence::DERIVED_READS],
    },
    Scenario {
        name: "derived-data-while-shards-are-down",
        known_from: "guarantee P3",
        what: "the only replicas of some shards lose power in turn, so jobs and rules get partial results",
        shape: derives_from_single_copies,
        faults: |script| {
            for round in 0..3_usize {
                script.add(
                    6_000 + 8_000 * round as u64,
                    6_000,
                    Fault::Power { nodes: vec![script.node(round)] },
                );
            }
        },
        proof: &[evidence::KILLED, evidence::PARTIAL_READS, evidence::DERIVED_READS, evidence::ALERTS_HELD],
    },
    Scenario {
        name: "derived-data-through-backup-and-restore",
        known_from: "guarantee P3",
        what: "backups run during the jobs while nodes fail, and one of their restores omits derived data",
        shape: derives_and_restores,
        faults: nodes_fail,
        proof: &[
            evidence::KILLED,
            evidence::BACKUPS_DURING_FAULTS,
            evidence::RESTORES_CHECKED,
            evidence::DERIVED_DATA_OMITTED,
        ],
    },
];

fn nodes_fail(script: &mut Script<'_>) {
    for round in 0..5_usize {
        let at_ms = 1_500 + 5_500 * round as u64;
        script.add(at_ms, 1_000, Fault::Kill { nodes: vec![script.front(round % 2)] });
        script.add(at_ms + 2_000, 1_500, Fault::Power { nodes: vec![script.node(round % 4)] });
        let cut = script.between(&[script.node((round + 2) % 4)], &script.topology.meta);
        script.add(at_ms + 1_000, 4_000, Fault::Partition { shape: Cut::Halves, cut });
    }
}
