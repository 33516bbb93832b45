//! Scenarios that check retention periods, rules, size limits and deletions against a model.

use super::shapes::{has_a_small_disk, has_policies};
use super::{Scenario, Script};
use crate::history::evidence;
use crate::nemesis::fault::{Fault, Shape as Cut};

pub(super) const POLICIES: &[Scenario] = &[
    Scenario {
        name: "policies-while-nodes-fail",
        known_from: "guarantee P12",
        what: "shards move, fronts die, stores lose power or miss the metadata, and single clocks are days wrong",
        shape: has_policies,
        faults: nodes_fail,
        proof: &[
            evidence::KILLED,
            evidence::CLOCK_WRONG,
            evidence::POLICY_READS,
            evidence::LIFTS,
            evidence::RESTORES_CHECKED,
        ],
    },
    Scenario {
        name: "policies-while-uploads-fail",
        known_from: "PROTOCOL, S7",
        what: "stores lose power after uploads, and the object store loses responses, which leaves unreferenced objects",
        shape: has_policies,
        faults: |script| {
            for round in 0..8_usize {
                let at_ms = 1_000 + 3_400 * round as u64;
                script.crash_at(at_ms, 2_000, round % 4, "tiering.uploaded");
                script.add(at_ms + 2_200, 1_000, Fault::Store { fails_one_in: 3 });
            }
        },
        proof: &[
            evidence::POINT_HIT,
            evidence::STORE_STRUCK,
            evidence::POLICY_READS,
            evidence::OBJECTS_SEARCHED,
        ],
    },
    Scenario {
        name: "retention-frees-a-full-disk",
        known_from: "guarantee P12",
        what: "two tenants fill the disk of a single node, and one of them shortens its period",
        shape: has_a_small_disk,
        faults: |script| script.add(4_000, 300, Fault::Power { nodes: vec![script.node(0)] }),
        proof: &[evidence::DISKS_FILLED, evidence::POLICY_READS],
    },
];

fn nodes_fail(script: &mut Script<'_>) {
    const DAY_MS: i64 = 86_400_000;
    for round in 0..3_usize {
        let at_ms = 3_000 + 9_000 * round as u64;
        script.add(at_ms, 1_000, Fault::Kill { nodes: vec![script.front(round % 2)] });
        script.add(at_ms + 1_500, 1_000, Fault::Power { nodes: vec![script.node(round)] });
        let cut = script.between(&[script.node(round + 1)], &script.topology.meta);
        script.add(at_ms + 500, 2_500, Fault::Partition { shape: Cut::Halves, cut });
        let offset_ms = if round == 1 { -5 * DAY_MS } else { 5 * DAY_MS };
        script.add(at_ms + 3_000, 5_000, Fault::Clock { node: script.node(round), offset_ms, drift_ppm: 0 });
    }
}
