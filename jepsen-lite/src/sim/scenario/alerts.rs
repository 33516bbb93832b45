//! The scenario that checks the messages about alerts against a model.

use super::shapes::has_alerts;
use super::{Scenario, Script};
use crate::history::evidence;
use crate::nemesis::fault::Fault;

pub(super) const ALERTS: &[Scenario] = &[Scenario {
    name: "alerts-while-fronts-and-receivers-fail",
    known_from: "guarantee P13",
    what: "data is late, rules fail or storm, receivers reject messages, and fronts die alone and together",
    shape: has_alerts,
    faults: fronts_fail,
    proof: &[evidence::KILLED, evidence::MESSAGES_REJECTED, evidence::LATE_ALERTS],
}];

fn fronts_fail(script: &mut Script<'_>) {
    // This lasts long enough for a failover.
    let place = script.random.in_range(0..2) as usize;
    script.add(3_500, 12_000, Fault::Kill { nodes: vec![script.front(place)] });
    script.add(5_000, 1_500, Fault::Power { nodes: vec![script.node(0)] });
    // One front keeps evaluating its groups, and dies before the other has seen their alerts.
    for place in 0..2 {
        let at_ms = 17_500 + 7_500 * place as u64;
        script.add(at_ms, 4_800, Fault::Kill { nodes: vec![script.front(place)] });
        script.add(at_ms + 4_000, 800, Fault::Kill { nodes: vec![script.front(1 - place)] });
    }
}
