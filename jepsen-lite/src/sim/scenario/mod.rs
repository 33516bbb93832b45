//! Named, scripted failure scenarios.
//!
//! Each fixes the cluster configuration and the faults. The seed determines exact timing, the workload and
//! scheduling. The result is unknown if the scenario's required events did not occur.

mod alerts;
mod derived;
mod known;
mod policies;
mod rules;
mod shapes;

use oteld_env::Random;

use self::alerts::ALERTS;
use self::derived::DERIVED;
use self::known::KNOWN;
use self::policies::POLICIES;
use self::rules::RULES;
use super::world::Shape;
use crate::nemesis::fault::{Fault, Link};
use crate::nemesis::schedule::ScheduledFault;
use crate::nemesis::topology::Topology;

/// A named cluster configuration and fault script.
pub struct Scenario {
    pub name: &'static str,
    /// Origin of the scenario: another system's bug report or an oteld protocol rule.
    pub known_from: &'static str,
    pub what: &'static str,
    pub(super) shape: fn() -> Shape,
    faults: fn(&mut Script<'_>),
    /// Names of the [`crate::history::evidence`] counters that show the scenario had its intended effect. If
    /// any stays zero, the result is inconclusive.
    pub proof: &'static [&'static str],
}

impl Scenario {
    pub fn all() -> impl Iterator<Item = &'static Scenario> {
        KNOWN.iter().chain(RULES).chain(DERIVED).chain(POLICIES).chain(ALERTS)
    }

    pub fn find(name: &str) -> Option<&'static Scenario> {
        Scenario::all().find(|scenario| scenario.name == name)
    }

    /// Builds the scenario's fault schedule, starting at `from_ms`.
    pub(super) fn schedule(&self, topology: &Topology, seed: u64, from_ms: u64) -> Vec<ScheduledFault> {
        let random = Random::from_seed(seed ^ 0x5ce0);
        let mut script = Script { topology, random, from_ms, faults: Vec::new() };
        (self.faults)(&mut script);
        let mut faults = script.faults;
        faults.sort_by_key(|timed| timed.at_ms);
        faults.iter_mut().zip(0..).for_each(|(timed, id)| timed.id = id);
        faults
    }
}

/// Builder for a scenario's fault schedule.
struct Script<'a> {
    topology: &'a Topology,
    random: Random,
    from_ms: u64,
    faults: Vec<ScheduledFault>,
}

impl Script<'_> {
    /// Schedules a fault `at_ms` after the scenario starts, plus random jitter.
    fn add(&mut self, at_ms: u64, lasts_ms: u64, fault: Fault) {
        let at_ms = self.from_ms + at_ms + self.random.in_range(0..90);
        self.faults.push(ScheduledFault { id: 0, at_ms, lasts_ms, fault });
    }

    fn crash_at(&mut self, at_ms: u64, lasts_ms: u64, place: usize, point: &str) {
        let nth = self.random.in_range(1..6);
        let node = self.node(place);
        self.add(at_ms, lasts_ms, Fault::CrashAt { node, point: point.to_owned(), nth });
    }

    fn node(&self, place: usize) -> String {
        self.topology.storage[place].clone()
    }

    /// Returns the first three storage nodes, rotated by `round`.
    fn in_turn(&self, round: usize) -> [String; 3] {
        [0, 1, 2].map(|place| self.node((round + place) % 3))
    }

    fn front(&self, place: usize) -> String {
        self.topology.fronts[place].clone()
    }

    fn meta(&self, place: usize) -> String {
        self.topology.meta[place].clone()
    }

    fn storage(&self) -> Vec<String> {
        self.topology.storage.clone()
    }

    fn links_to_storage(&self, front: &str) -> Vec<Link> {
        self.topology.storage.iter().map(|node| (front.to_owned(), node.clone())).collect()
    }

    /// Returns all links from storage nodes to front nodes.
    fn links_from_storage(&self) -> Vec<Link> {
        let fronts = &self.topology.fronts;
        let links = self.topology.storage.iter();
        links.flat_map(|node| fronts.iter().map(move |front| (node.clone(), front.clone()))).collect()
    }

    /// Returns all links between `some` and `others`, in both directions.
    fn between(&self, some: &[String], others: &[String]) -> Vec<Link> {
        let pairs = some.iter().flat_map(|one| others.iter().map(move |other| (one.clone(), other.clone())));
        pairs.flat_map(|(one, other)| [(one.clone(), other.clone()), (other, one)]).collect()
    }

    /// Returns all links to and from `node`.
    fn both_ways(&self, node: &str) -> Vec<Link> {
        let others = self.topology.all().into_iter().filter(|other| other != node);
        others.flat_map(|other| [(node.to_owned(), other.clone()), (other, node.to_owned())]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::evidence;

    #[test]
    fn scenarios_have_unique_names_and_ordered_faults() {
        let mut names: Vec<&str> = Scenario::all().map(|scenario| scenario.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Scenario::all().count());
        for scenario in Scenario::all() {
            let shape = (scenario.shape)();
            for seed in 0..5 {
                let faults = scenario.schedule(&shape.topology, seed, 1_000);
                assert!(faults.is_sorted_by_key(|timed| timed.at_ms), "{}", scenario.name);
                let needs_none = scenario.proof == [evidence::MOVES_FINISHED];
                assert_eq!(faults.is_empty(), needs_none, "{}", scenario.name);
                assert_eq!(faults, scenario.schedule(&shape.topology, seed, 1_000));
                assert!(faults.iter().all(|timed| timed.end_ms() < 31_000), "{}: {faults:#?}", scenario.name);
            }
        }
    }

    #[test]
    fn scenarios_never_stop_a_stopped_node() {
        for scenario in Scenario::all() {
            let shape = (scenario.shape)();
            let faults = scenario.schedule(&shape.topology, 1, 0);
            for (i, one) in faults.iter().enumerate().filter(|(_, one)| one.fault.stops_nodes()) {
                for other in faults[..i].iter().filter(|other| other.fault.stops_nodes()) {
                    let shared = one.fault.nodes().iter().any(|node| other.fault.nodes().contains(node));
                    let overlap = one.at_ms < other.end_ms() && other.at_ms < one.end_ms();
                    assert!(!(shared && overlap), "{}: {one} and {other}", scenario.name);
                }
            }
        }
    }
}
