//! Generates deterministic fault schedules from a seed.
//!
//! Each kind occurs once in shuffled order, followed by random overlapping faults and quiet periods.
//! Schedules stay within the failure model of the guarantees: at most one replica permanently loses synced
//! data until the cluster has had time to heal.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use oteld_env::Random;
use serde::{Deserialize, Serialize};

use super::fault::{Fault, FaultKind};
use super::partition::Cuts;
use super::pick::Chooser;
use super::topology::Topology;

/// Minimum time between faults that destroy data. Far longer than re-replicating a test's data takes.
pub const HEAL_MS: u64 = 180_000;

/// Duration of the first fault that takes down the metadata Raft quorum, if the run is long enough. Leaves
/// time to verify that reads and writes work without a metadata leader (P10).
const FIRST_LEADERLESS_MS: u64 = 9_000;

/// The duration of a [`burst_schedule`].
pub const BURST_MS: u64 = 6_000;

const SPARSE_INTERVAL_MS: u64 = 180_000;

/// A scheduled fault with its start time and duration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledFault {
    /// Zero-based fault id, which stays the same when the schedule is filtered.
    pub id: u32,
    /// Start time in milliseconds since the run began.
    pub at_ms: u64,
    pub lasts_ms: u64,
    pub fault: Fault,
}

impl ScheduledFault {
    pub fn end_ms(&self) -> u64 {
        self.at_ms + self.lasts_ms
    }

    fn overlaps(&self, from_ms: u64, to_ms: u64) -> bool {
        self.at_ms < to_ms && from_ms < self.end_ms()
    }
}

impl fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at_ms as f64 / 1e3;
        let lasts = self.lasts_ms as f64 / 1e3;
        write!(f, "#{:<3} {at:>8.3} s for {lasts:>6.3} s  {:<9} {}", self.id, self.fault.kind(), self.fault)
    }
}

/// The start or end of a scheduled fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    Begin(&'a ScheduledFault),
    End(&'a ScheduledFault),
}

/// Returns all fault starts and ends sorted by time. Ties put ends first, then sort by id.
pub fn steps(schedule: &[ScheduledFault]) -> Vec<(u64, Step<'_>)> {
    let begins = schedule.iter().map(|timed| (timed.at_ms, Step::Begin(timed)));
    let ends = schedule.iter().map(|timed| (timed.end_ms(), Step::End(timed)));
    let mut steps: Vec<_> = begins.chain(ends).collect();
    steps.sort_by_key(|&(at_ms, step)| match step {
        Step::End(timed) => (at_ms, 0, timed.id),
        Step::Begin(timed) => (at_ms, 1, timed.id),
    });
    steps
}

/// Selects faults from a schedule by id, written as `3,7` or `none`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Only(pub Vec<u32>);

impl Only {
    /// Returns the selected faults of `schedule`.
    pub fn of(&self, schedule: &[ScheduledFault]) -> Vec<ScheduledFault> {
        schedule.iter().filter(|timed| self.0.contains(&timed.id)).cloned().collect()
    }
}

impl fmt::Display for Only {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.0.iter().map(u32::to_string).collect();
        f.write_str(if ids.is_empty() { "none".to_owned() } else { ids.join(",") }.as_str())
    }
}

/// An element of `--only` that is not a number.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("invalid fault id `{id}`: expected a number")]
pub struct InvalidFaultId {
    id: String,
}

impl FromStr for Only {
    type Err = InvalidFaultId;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "none" {
            return Ok(Only(Vec::new()));
        }
        let id = |id: &str| id.parse().map_err(|_| InvalidFaultId { id: id.to_owned() });
        text.split(',').map(id).collect::<Result<_, _>>().map(Only)
    }
}

/// The reason a kind of fault cannot be injected into a cluster.
#[derive(Debug, thiserror::Error)]
pub enum UnsupportedFault {
    #[error("object store faults exist only in simulated scenarios; see `jepsen-lite scenarios --list`")]
    ObjectStore,
    #[error(
        "wiping a store needs at least 3 replicas; with {replication_factor}, data could be lost permanently"
    )]
    TooFewReplicas { replication_factor: u32 },
    #[error(
        "the meta members are storage nodes or fronts, \
         so the group cannot lose its quorum without affecting the data path"
    )]
    NoDedicatedMeta,
    #[error("draining needs more storage nodes than the replication factor")]
    NoSpareNode,
    #[error("network faults need at least two nodes")]
    SingleNode,
    #[error("the compose driver cannot {action}, use --driver local")]
    Compose { action: &'static str },
}

/// Checks that a fault kind is applicable to the given cluster.
///
/// # Errors
/// Explains why the fault kind is not applicable.
pub fn possible(
    kind: FaultKind,
    topology: &Topology,
    replication_factor: u32,
) -> Result<(), UnsupportedFault> {
    match kind {
        FaultKind::Store => Err(UnsupportedFault::ObjectStore),
        FaultKind::Wipe if replication_factor < 3 => {
            Err(UnsupportedFault::TooFewReplicas { replication_factor })
        }
        FaultKind::Meta if !topology.has_dedicated_meta() => Err(UnsupportedFault::NoDedicatedMeta),
        FaultKind::Drain if topology.storage.len() <= replication_factor as usize => {
            Err(UnsupportedFault::NoSpareNode)
        }
        FaultKind::Partition | FaultKind::Link if topology.all().len() < 2 => {
            Err(UnsupportedFault::SingleNode)
        }
        _ => Ok(()),
    }
}

/// Generates faults of `kinds` between `from_ms` and `to_ms`, sorted by start time. Kinds that are not
/// [`possible`] are skipped.
pub fn schedule(
    seed: u64,
    topology: &Topology,
    cuts: Cuts,
    kinds: &[FaultKind],
    from_ms: u64,
    to_ms: u64,
    replication_factor: u32,
) -> Vec<ScheduledFault> {
    let kinds = possible_kinds(kinds, topology, replication_factor);
    let span_ms = to_ms.saturating_sub(from_ms);
    let mut plan = Plan {
        random: Random::from_seed(seed),
        topology,
        cuts,
        may_lose_one: replication_factor >= 3,
        wipe_is_due: kinds.contains(&FaultKind::Wipe),
        to_ms,
        pace_ms: (span_ms / 20).clamp(500, 4_000),
        faults: Vec::new(),
    };
    if !kinds.is_empty() {
        let now_ms = plan.each_once(&kinds, from_ms);
        plan.at_random(&kinds, now_ms);
    }
    plan.faults
}

/// Generates overlapping faults of `kinds` for a simulation, within [`BURST_MS`] from `from_ms`. Unlike in a [`schedule`], a
/// kind may occur in any combination, or not at all.
pub fn burst_schedule(
    seed: u64,
    topology: &Topology,
    kinds: &[FaultKind],
    from_ms: u64,
    replication_factor: u32,
) -> Vec<ScheduledFault> {
    let kinds = possible_kinds(kinds, topology, replication_factor);
    let mut plan = Plan {
        random: Random::from_seed(seed),
        topology,
        cuts: Cuts::Links,
        may_lose_one: replication_factor >= 3,
        wipe_is_due: false,
        to_ms: from_ms + BURST_MS,
        pace_ms: BURST_MS / 6,
        faults: Vec::new(),
    };
    if !kinds.is_empty() {
        plan.at_random(&kinds, from_ms);
    }
    plan.faults
}

/// Returns those of `kinds` that are [`possible`], sorted and without duplicates.
fn possible_kinds(kinds: &[FaultKind], topology: &Topology, replication_factor: u32) -> Vec<FaultKind> {
    let kinds = BTreeSet::from_iter(kinds.iter().copied());
    kinds.into_iter().filter(|kind| possible(*kind, topology, replication_factor).is_ok()).collect()
}

/// Generates one fault every three minutes until `to_ms`, or more often if that is needed to use each of `kinds`. They
/// take turns. `steady_nodes` are affected only by network faults. The cluster must have three replicas.
pub fn sparse_schedule(
    seed: u64,
    topology: &Topology,
    kinds: &[FaultKind],
    steady_nodes: &[String],
    to_ms: u64,
) -> Vec<ScheduledFault> {
    let random = &Random::from_seed(seed);
    let busy = &steady_nodes.iter().cloned().collect();
    let chooser = Chooser {
        random,
        topology,
        cuts: Cuts::Links,
        busy,
        may_wipe: true,
        may_flip: false,
        may_miss: false,
    };
    let interval_ms = SPARSE_INTERVAL_MS.min(to_ms / (kinds.len() as u64 + 1));
    let faults = kinds.iter().cycle().zip(1..to_ms / interval_ms).filter_map(|(kind, turn)| {
        let lasts_ms = random.in_range(interval_ms / 18..interval_ms / 4);
        Some(ScheduledFault {
            id: turn as u32 - 1,
            at_ms: turn * interval_ms,
            lasts_ms,
            fault: chooser.fault(*kind)?,
        })
    });
    faults.collect()
}

struct Plan<'a> {
    random: Random,
    topology: &'a Topology,
    cuts: Cuts,
    /// Whether the replication factor tolerates losing one replica.
    may_lose_one: bool,
    /// Whether a requested disk wipe has yet to be scheduled. No bit flips are scheduled until then:
    /// data-destroying faults must be far apart, so a bit flip could leave no room for the wipe.
    wipe_is_due: bool,
    to_ms: u64,
    /// Typical duration of a fault, in milliseconds.
    pace_ms: u64,
    faults: Vec<ScheduledFault>,
}

impl Plan<'_> {
    /// Schedules each kind once in its own time slot, starting with the metadata Raft quorum loss. Returns
    /// the end time of the last slot.
    fn each_once(&mut self, kinds: &[FaultKind], from_ms: u64) -> u64 {
        let mut kinds = kinds.to_vec();
        for i in (1..kinds.len()).rev() {
            kinds.swap(i, self.random.in_range(0..i as u64 + 1) as usize);
        }
        let mut at_ms = from_ms;
        if let Some(place) = kinds.iter().position(|kind| *kind == FaultKind::Meta) {
            let lasts_ms = FIRST_LEADERLESS_MS.min(self.to_ms.saturating_sub(from_ms) / 3);
            if self.add(FaultKind::Meta, at_ms, lasts_ms, false) {
                kinds.remove(place);
                at_ms += lasts_ms;
            }
        }
        let span_ms = self.to_ms.saturating_sub(at_ms) * 19 / 20;
        let slot_ms = (span_ms / kinds.len().max(1) as u64).min(2 * self.pace_ms);
        for kind in kinds {
            let end_ms = at_ms + slot_ms;
            // Nodes stopped by the previous fault are often available slightly later.
            while at_ms < end_ms {
                let left_ms = end_ms - at_ms;
                let lasts_ms = self.random.in_range(left_ms / 2..left_ms.max(1) + 1).max(1);
                if self.add(kind, at_ms, lasts_ms, false) {
                    break;
                }
                at_ms += slot_ms.div_ceil(16).max(1);
            }
            at_ms = end_ms;
        }
        at_ms
    }

    /// Fills the remaining time with bursts of overlapping faults separated by quiet periods.
    fn at_random(&mut self, kinds: &[FaultKind], from_ms: u64) {
        let pace_ms = self.pace_ms;
        let mut at_ms = from_ms;
        while at_ms < self.to_ms {
            for _ in 0..self.random.in_range(4..12) {
                at_ms += self.random.in_range(pace_ms / 10..pace_ms * 3 / 2);
                let lasts_ms = self.random.in_range(pace_ms / 4..pace_ms * 5 / 2);
                let kind = kinds[self.random.in_range(0..kinds.len() as u64) as usize];
                self.add(kind, at_ms, lasts_ms, true);
            }
            let all_over_ms = self.faults.iter().map(ScheduledFault::end_ms).max().unwrap_or(at_ms);
            at_ms = at_ms.max(all_over_ms) + self.random.in_range(pace_ms..pace_ms * 4);
        }
    }

    /// Tries to schedule a fault of `kind` and returns whether it did. `may_miss` allows faults that may
    /// never trigger.
    fn add(&mut self, kind: FaultKind, at_ms: u64, lasts_ms: u64, may_miss: bool) -> bool {
        let end_ms = at_ms + lasts_ms;
        if end_ms >= self.to_ms {
            return false;
        }
        let busy: BTreeSet<String> = (self.faults.iter())
            .filter(|timed| timed.fault.stops_nodes() && timed.overlaps(at_ms, end_ms))
            .flat_map(|timed| timed.fault.nodes())
            .collect();
        // Faults are added in start order, so only earlier ones need checking.
        let heals = |timed: &ScheduledFault| timed.fault.destroys() && at_ms < timed.end_ms() + HEAL_MS;
        let may_destroy = self.may_lose_one && !self.faults.iter().any(heals);
        let chooser = Chooser {
            random: &self.random,
            topology: self.topology,
            cuts: self.cuts,
            busy: &busy,
            may_wipe: may_destroy,
            may_flip: may_destroy && !self.wipe_is_due,
            may_miss,
        };
        let Some(fault) = chooser.fault(kind) else { return false };
        self.wipe_is_due &= kind != FaultKind::Wipe;
        self.faults.push(ScheduledFault { id: self.faults.len() as u32, at_ms, lasts_ms, fault });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::fault::Shape;

    const POSSIBLE: [FaultKind; 12] = [
        FaultKind::Kill,
        FaultKind::Power,
        FaultKind::Pause,
        FaultKind::Partition,
        FaultKind::Link,
        FaultKind::Disk,
        FaultKind::Clock,
        FaultKind::Wipe,
        FaultKind::Meta,
        FaultKind::Drain,
        FaultKind::Responses,
        FaultKind::Slow,
    ];

    fn of(seed: u64, to_ms: u64) -> Vec<ScheduledFault> {
        schedule(seed, &Topology::new(5, 3, 2), Cuts::Links, &FaultKind::ALL, 5_000, to_ms, 3)
    }

    #[test]
    fn a_sparse_schedule_has_every_kind_and_stops_no_steady_node() {
        let steady = ["storage-1".to_owned()];
        for (seed, to_ms) in (0..50).zip([60_000, 7_200_000].into_iter().cycle()) {
            let faults = sparse_schedule(seed, &Topology::new(5, 3, 2), &POSSIBLE, &steady, to_ms);
            assert_eq!(BTreeSet::from_iter(faults.iter().map(|timed| timed.fault.kind())), POSSIBLE.into());
            assert!(faults.is_sorted_by(|a, b| a.end_ms() < b.at_ms && b.end_ms() < to_ms));
            for ScheduledFault { fault, .. } in faults {
                let is_network = matches!(fault.kind(), FaultKind::Partition | FaultKind::Link);
                assert!(is_network || !fault.nodes().contains(&steady[0]), "{fault}");
            }
        }
    }

    #[test]
    fn seed_determines_the_schedule() {
        for seed in 0..20 {
            assert_eq!(of(seed, 60_000), of(seed, 60_000));
            assert_ne!(of(seed, 60_000), of(seed + 1, 60_000));
        }
    }

    #[test]
    fn every_fault_kind_starts_promptly_and_ends() {
        for seed in 0..300 {
            let faults = of(seed, 50_000);
            let kinds: BTreeSet<FaultKind> = faults.iter().map(|timed| timed.fault.kind()).collect();
            assert_eq!(kinds.into_iter().collect::<Vec<_>>(), POSSIBLE, "seed {seed}: {faults:#?}");
            assert!(
                faults
                    .iter()
                    .all(|timed| timed.at_ms >= 5_000 && timed.end_ms() < 50_000 && timed.lasts_ms > 0)
            );
            assert!(faults.is_sorted_by_key(|timed| timed.at_ms));
        }
    }

    #[test]
    fn stopping_faults_never_overlap_on_one_node() {
        for seed in 0..50 {
            let faults = of(seed, 300_000);
            for (i, one) in faults.iter().enumerate().filter(|(_, one)| one.fault.stops_nodes()) {
                for other in faults[..i].iter().filter(|other| other.fault.stops_nodes()) {
                    let shared = one.fault.nodes().iter().any(|node| other.fault.nodes().contains(node));
                    assert!(!(shared && one.overlaps(other.at_ms, other.end_ms())), "{one}\n{other}");
                }
            }
        }
    }

    #[test]
    fn destructive_faults_leave_time_to_heal() {
        let mut losses = 0;
        for seed in 0..100 {
            let faults = of(seed, 1_000_000);
            let destroyed: Vec<&ScheduledFault> =
                faults.iter().filter(|timed| timed.fault.destroys()).collect();
            assert!(destroyed.windows(2).all(|pair| pair[1].at_ms >= pair[0].end_ms() + HEAL_MS));
            assert!(destroyed.iter().all(|timed| timed.fault.nodes().len() == 1));
            losses += destroyed.len();
            let short = of(seed, 60_000);
            assert!(short.iter().filter(|timed| timed.fault.destroys()).count() <= 1);
        }
        assert!(losses > 200, "only {losses} losses in 100 long runs");
    }

    #[test]
    fn two_replicas_get_no_destructive_faults() {
        let faults = schedule(1, &Topology::new(3, 0, 1), Cuts::Links, &FaultKind::ALL, 0, 600_000, 2);
        assert!(!faults.is_empty() && faults.iter().all(|timed| !timed.fault.destroys()));
        assert!(faults.iter().all(|timed| timed.fault.kind() != FaultKind::Meta));
    }

    #[test]
    fn node_level_partitions_isolate_one_node() {
        let topology = Topology::new(3, 0, 2);
        let mut alone = BTreeSet::new();
        for seed in 0..50 {
            for timed in schedule(seed, &topology, Cuts::Nodes, &[FaultKind::Partition], 0, 100_000, 3) {
                let Fault::Partition { shape: Shape::Single, cut } = &timed.fault else { panic!("{timed}") };
                // Both ways to each of four others.
                assert_eq!(cut.len(), 8, "{timed}");
                assert!(cut.iter().all(|(from, to)| *from == cut[0].0 || *to == cut[0].0), "{timed}");
                alone.insert(cut[0].0.clone());
            }
        }
        assert_eq!(
            alone.into_iter().collect::<Vec<_>>(),
            ["front-1", "front-2", "storage-1", "storage-2", "storage-3"]
        );
    }

    #[test]
    fn long_runs_overlap_faults_and_have_quiet_windows() {
        let faults = of(3, 600_000);
        let in_force = |at_ms: u64| faults.iter().filter(|timed| timed.overlaps(at_ms, at_ms + 1)).count();
        let counts: Vec<usize> = (5_000..595_000).step_by(250).map(in_force).collect();
        assert!(counts.iter().any(|&count| count >= 3));
        let quiet = counts.split(|&count| count > 0).filter(|window| window.len() >= 16).count();
        assert!(quiet >= 5, "{quiet} quiet windows of 4 s");
    }

    #[test]
    fn steps_are_in_order_and_a_subset_keeps_its_times() {
        let faults = of(9, 60_000);
        let kept = "1,3".parse::<Only>().unwrap().of(&faults);
        assert_eq!(kept.iter().map(|timed| timed.id).collect::<Vec<_>>(), [1, 3]);
        assert_eq!(kept[1], faults[3]);
        for only in [Only(vec![]), Only(vec![4]), Only(vec![4, 7])] {
            assert_eq!(only.to_string().parse(), Ok(only));
        }
        assert!("".parse::<Only>().is_err() && "3,x".parse::<Only>().is_err());
        let steps = steps(&faults);
        assert_eq!(steps.len(), 2 * faults.len());
        assert!(steps.is_sorted_by_key(|(at_ms, _)| *at_ms));
    }

    #[test]
    fn a_timed_fault_is_one_readable_line() {
        let fault = Fault::Pause { node: "meta-1".into() };
        let timed = ScheduledFault { id: 4, at_ms: 12_345, lasts_ms: 2_000, fault };
        assert_eq!(timed.to_string(), "#4     12.345 s for  2.000 s  pause     pause meta-1");
    }
}
