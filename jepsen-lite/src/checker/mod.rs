//! Checkers, one per guarantee in `docs/fault-injection.md`. They process a history in a single pass, live or
//! offline, and store ranges instead of individual items.

pub(crate) mod words;
mod faults;
pub(crate) mod due;
mod p1_durable;
mod p2_phantoms;
mod p3_exact;
mod echoes;
mod gap;
mod gaps;
mod p4_visible;
mod p5_complete;
mod epochs;
pub mod linearizable;
pub mod log_order;
pub mod log_values;
pub mod p6_history;
mod p7_moves;
mod p8_input;
mod p9_overload;
mod growth;
mod p10_leaderless;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use self::due::{Ledger, Visibility};
use self::echoes::Echoes;
use self::epochs::Epochs;
use self::faults::Faults;
use self::gaps::Gaps;
use self::growth::{Growth, Trend};
use self::p1_durable::DurabilityChecker;
use self::p2_phantoms::Phantoms;
use self::p3_exact::CountChecker;
use self::p5_complete::RecoveryChecker;
use self::p6_history::{Finding, P6};
use self::p7_moves::Moves;
use self::p9_overload::Overload;
use self::p10_leaderless::{Leaderless, WithoutLeader};
use crate::history::event::{Breach, Event, Read, Start, Write};
use crate::workload::item::Signal;

/// The guarantees listed in `docs/fault-injection.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Guarantee {
    P1,
    P2,
    P3,
    P4,
    P5,
    P6,
    P7,
    P8,
    P9,
    P10,
    P11,
    P12,
    P13,
}

impl Guarantee {
    pub const ALL: [Guarantee; 13] = [
        Guarantee::P1,
        Guarantee::P2,
        Guarantee::P3,
        Guarantee::P4,
        Guarantee::P5,
        Guarantee::P6,
        Guarantee::P7,
        Guarantee::P8,
        Guarantee::P9,
        Guarantee::P10,
        Guarantee::P11,
        Guarantee::P12,
        Guarantee::P13,
    ];

    /// Returns the guarantee's identifier, `P1` to `P13`.
    pub fn number(self) -> &'static str {
        let name = self.name();
        name.split_once(' ').map_or(name, |(number, _)| number)
    }

    pub fn name(self) -> &'static str {
        match self {
            Guarantee::P1 => "P1 durability",
            Guarantee::P2 => "P2 no phantoms",
            Guarantee::P3 => "P3 exact counts",
            Guarantee::P4 => "P4 visibility",
            Guarantee::P5 => "P5 partial results are flagged",
            Guarantee::P6 => "P6 linearizable metadata",
            Guarantee::P7 => "P7 transparent moves",
            Guarantee::P8 => "P8 safe input handling",
            Guarantee::P9 => "P9 backpressure",
            Guarantee::P10 => "P10 leaderless data path",
            Guarantee::P11 => "P11 deletions are final",
            Guarantee::P12 => "P12 only policies remove rows",
            Guarantee::P13 => "P13 alerts are delivered",
        }
    }
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// Identifies the first item affected by a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ItemRef {
    pub signal: Signal,
    pub writer: u32,
    pub sequence: u64,
}

/// A violation of a guarantee, proven by the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    pub promise: Guarantee,
    /// When the violation was observed, in microseconds since the start of the run.
    pub at_us: u64,
    pub what: String,
    pub item: Option<ItemRef>,
}

/// Maximum number of violations stored per guarantee. Further violations are only counted.
const KEPT_MAX: u64 = 200;

/// Collects violations.
#[derive(Default)]
pub(crate) struct Violations {
    kept: Vec<Violation>,
    counts: BTreeMap<Guarantee, u64>,
}

impl Violations {
    pub(crate) fn add(&mut self, promise: Guarantee, at_us: u64, what: String, item: Option<ItemRef>) {
        let count = self.counts.entry(promise).or_default();
        *count += 1;
        if *count <= KEPT_MAX {
            self.kept.push(Violation { promise, at_us, what, item });
        }
    }

    /// Returns the violations sorted by guarantee and time, with a summary entry for any that were not
    /// stored.
    fn finish(mut self) -> Vec<Violation> {
        for (promise, count) in self.counts.into_iter().filter(|(_, count)| *count > KEPT_MAX) {
            let what = format!("{} more", count - KEPT_MAX);
            self.kept.push(Violation { promise, at_us: u64::MAX, what, item: None });
        }
        self.kept.sort_by_key(|violation| (violation.promise, violation.at_us));
        self.kept
    }
}

/// State of the run so far, shared by all checkers.
pub(crate) struct CheckContext {
    pub(crate) start: Start,
    pub(crate) ledger: Ledger,
    pub(crate) faults: Faults,
    /// Whether any shard has had more than one replica during the run. If so, a single replica may
    /// legitimately lack an acknowledged write.
    pub(crate) has_peers: bool,
}

/// All checkers of a run.
pub struct Checkers {
    scene: CheckContext,
    found: Violations,
    durable: DurabilityChecker,
    phantoms: Phantoms,
    exact: CountChecker,
    echoes: Echoes,
    gaps: Gaps,
    healed: RecoveryChecker,
    epochs: Epochs,
    registers: P6,
    moves: Moves,
    overload: Overload,
    growth: Growth,
    leaderless: Leaderless,
    now_us: u64,
    whole: bool,
}

/// Statistics that the checkers collect in addition to violations.
#[derive(Clone, Debug, Default)]
pub(crate) struct CheckStats {
    pub(crate) lost: u64,
    /// Number of acknowledged items that no end-of-run read covers.
    pub(crate) uncovered: u64,
    pub(crate) visibility: Visibility,
    /// Number of reads whose content hash was compared with that of an earlier read of the same items.
    pub(crate) compared: u64,
    pub(crate) without_leader: WithoutLeader,
    pub(crate) long_reads: u64,
    pub(crate) trends: Vec<Trend>,
    /// One message for each inconclusive check, such as a metadata register on which the linearizability search gave up.
    pub(crate) undecided: Vec<String>,
}

impl Checkers {
    pub fn new(start: &Start) -> Self {
        let scene = CheckContext {
            start: start.clone(),
            ledger: Ledger::default(),
            faults: Faults::default(),
            has_peers: start.replication_factor > 1,
        };
        Checkers {
            scene,
            found: Violations::default(),
            durable: DurabilityChecker::default(),
            phantoms: Phantoms::default(),
            exact: CountChecker::default(),
            echoes: Echoes::default(),
            gaps: Gaps::default(),
            healed: RecoveryChecker::default(),
            epochs: Epochs::default(),
            registers: P6::default(),
            moves: Moves::default(),
            overload: Overload::default(),
            growth: Growth::default(),
            leaderless: Leaderless::default(),
            now_us: 0,
            whole: false,
        }
    }

    pub fn event(&mut self, event: &Event) {
        self.now_us = self.now_us.max(event.at_us().unwrap_or(0));
        self.scene.faults.event(event);
        self.leaderless.event(event);
        self.healed.event(event, &self.scene);
        self.growth.event(event, &self.scene);
        if let Event::Sample(sample) = event {
            let mut sets = sample.shards.values().flat_map(|shard| shard.new.iter().chain([&shard.set]));
            self.scene.has_peers |= sets.any(|set| set.len() > 1);
        }
        let scene = &self.scene;
        let found = &mut self.found;
        match event {
            Event::Write(write) => self.write(write),
            Event::Read(read) => self.read(read),
            Event::Count(count) => self.exact.count(count, scene, found),
            Event::Probe(probe) => {
                p8_input::probe(probe, scene, found);
                self.overload.probe(probe, scene, found);
            }
            Event::Sample(sample) => {
                self.epochs.sample(sample, found);
                self.moves.sample(sample);
                self.overload.sample(sample, scene);
            }
            Event::Died(died) => p8_input::died(died, scene, found),
            Event::Breach(Breach { at_us, rule, what }) => {
                let promise = match rule.as_str() {
                    // Data skipped by a cursor still exists on other replicas, but reads miss it.
                    "T1" => Guarantee::P4,
                    // Reads return rows that do not exist.
                    "A1" => Guarantee::P2,
                    // Derived data differs from the rows.
                    "P3" => Guarantee::P3,
                    "D1" | "D2" | "S7" => Guarantee::P11,
                    "D3" | "P12" => Guarantee::P12,
                    "P13" => Guarantee::P13,
                    _ => Guarantee::P1,
                };
                found.add(promise, *at_us, format!("{what}, violating protocol rule {rule}"), None);
            }
            Event::End(_) => self.whole = true,
            Event::Meta(_) => self.registers.event(event),
            Event::Healing(moment) => self.durable.healing(moment.at_us, scene),
            Event::Start(_) => {}
            Event::FaultBegan(_) | Event::FaultEnded(_) => {}
        }
    }

    fn write(&mut self, write: &Write) {
        let scene = &self.scene;
        let found = &mut self.found;
        self.durable.write(write, scene, found);
        self.exact.write(write, scene, found);
        self.echoes.write(write);
        self.moves.write(write, scene, found);
        self.phantoms.write(write, scene, found);
        self.scene.ledger.write(write);
    }

    fn read(&mut self, read: &Read) {
        let scene = &self.scene;
        let found = &mut self.found;
        self.phantoms.read(read, scene, found);
        self.exact.read(read, scene, found);
        self.echoes.read(read, scene, found);
        self.gaps.read(read, scene);
        self.durable.read(read, &scene.ledger);
        self.moves.read(read, scene, found);
        if !read.partial {
            self.scene.ledger.shown(read);
        }
    }

    /// Returns the number of violations so far. Includes reads that missed items, even though the guarantee
    /// they violate is determined only at the end of the run.
    pub fn violations(&self) -> usize {
        let found = self.found.counts.values().sum::<u64>() as usize;
        found
            + self.registers.findings().len()
            + self.gaps.count()
            + self.echoes.suspects()
            + self.overload.count()
    }

    /// Describes a recent violation, if there is one.
    pub fn newest(&self) -> Option<String> {
        let found = self.found.kept.last();
        let found = found.map(|violation| format!("{}: {}", violation.promise, violation.what));
        found.or_else(|| self.gaps.newest(&self.scene))
    }

    pub fn finish(self) -> Vec<Violation> {
        self.conclude().0
    }

    pub(crate) fn conclude(self) -> (Vec<Violation>, CheckStats) {
        let Checkers { mut scene, mut found, .. } = self;
        let lost = self.durable.finish(&scene, self.now_us, &mut found);
        self.phantoms.finish(self.whole, &scene, &mut found);
        self.exact.finish(self.whole, &scene, &mut found);
        self.echoes.finish(self.whole, &scene, &mut found);
        self.gaps.finish(&lost, &scene, &mut found);
        self.healed.finish(&scene, &mut found);
        let registers = self.registers.finish();
        for Finding { at_us, what } in registers.findings {
            found.add(Guarantee::P6, at_us, what, None);
        }
        let compared = self.moves.compared;
        self.moves.finish(&scene, &mut found);
        self.overload.finish(&mut found);
        let without_leader = self.leaderless.finish(&scene, &mut found);
        let mut undecided = registers.undecided;
        let proof = CheckStats {
            trends: self.growth.finish(&scene, &mut found, &mut undecided),
            lost: lost.items,
            uncovered: lost.uncovered,
            visibility: std::mem::take(&mut scene.ledger.visibility),
            compared,
            without_leader,
            long_reads: scene.ledger.long_reads,
            undecided,
        };
        (found.finish(), proof)
    }
}
