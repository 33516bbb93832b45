//! Coverage: the events that must occur for a run to be meaningful. If its faults had no effect, a run is
//! *unknown*, never valid.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::checker::CheckStats;
use crate::history::event::{End, Event, FaultEnded, Outcome, Sample, Start};
use crate::history::evidence::{
    LEADER_HIT, REPLAYED_ROWS, ROWS_RESTORED, SHARDS_COMPARED, SHARDS_NOT_COMPARED, TIERINGS, evidence_of,
};
use crate::nemesis::fault::FaultKind;
use crate::workload::item::Signal;

/// One line of the coverage report: how often an event occurred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoverageLine {
    pub name: String,
    /// Whether this event must occur at least once for the run to be judged valid.
    pub asked: bool,
    pub count: u64,
    /// Description of what was counted.
    pub how: String,
}

/// How many faults of one kind were injected, how many demonstrably took effect, and the counters that show
/// it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultTally {
    pub(crate) began: u64,
    pub(crate) proven: u64,
    pub(crate) evidence: BTreeMap<String, u64>,
}

/// Counts of one signal's writes and reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct SignalTally {
    pub(crate) items: u64,
    pub(crate) acknowledged: u64,
    pub(crate) unknown: u64,
    pub(crate) complete_reads: u64,
    pub(crate) last_reads: u64,
}

/// Accumulates coverage counts from the events of a history.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) signals: BTreeMap<Signal, SignalTally>,
    pub(crate) rejected: u64,
    pub(crate) retried: u64,
    /// Number of write attempts with an unknown outcome, in requests that were eventually acknowledged.
    pub(crate) ambiguous: u64,
    pub(crate) reads: u64,
    pub(crate) partial: u64,
    pub(crate) counts: u64,
    pub(crate) reads_under_faults: u64,
    pub(crate) probes: u64,
    /// Number of invalid or overload test requests that were answered with a `Retry-After` header.
    slowed: u64,
    pub(crate) meta_operations: u64,
    pub(crate) died: u64,
    pub(crate) faults: BTreeMap<FaultKind, FaultTally>,
    open: BTreeMap<u32, FaultKind>,
    /// Highest observed value of each counter, by node name and process start count.
    counters: BTreeMap<(String, u32), BTreeMap<String, u64>>,
    /// Observed `(shard, epoch)` pairs.
    pub(crate) epochs: BTreeSet<(u32, u64)>,
    pub(crate) came_back: u64,
    /// For each node process (name and start count), the shards it has ever hosted, mapped to whether it
    /// still hosts them.
    stays: BTreeMap<(String, u32), BTreeMap<u32, bool>>,
    pub(crate) end: Option<End>,
    pub(crate) at_us: u64,
}

impl Tally {
    pub(crate) fn event(&mut self, event: &Event) {
        self.at_us = self.at_us.max(event.at_us().unwrap_or(0));
        match event {
            Event::Write(write) => {
                self.retried += u64::from(write.attempts > 1);
                let signal = self.signals.entry(write.signal).or_default();
                match write.outcome {
                    Outcome::Acknowledged => {
                        signal.acknowledged += 1;
                        signal.items += write.to - write.from;
                        self.ambiguous += u64::from(write.ambiguous);
                    }
                    Outcome::Unknown => signal.unknown += 1,
                    Outcome::Rejected => self.rejected += 1,
                }
            }
            Event::Read(read) => {
                if !read.failed {
                    self.read(read.partial);
                }
                let signal = self.signals.entry(read.signal).or_default();
                signal.complete_reads += u64::from(!read.partial);
                signal.last_reads += u64::from(read.last && !read.partial);
            }
            Event::Count(count) => {
                self.counts += 1;
                self.read(count.partial);
            }
            Event::Meta(_) => self.meta_operations += 1,
            Event::Probe(probe) => {
                self.probes += 1;
                self.slowed += u64::from(probe.retry_after);
            }
            Event::FaultBegan(fault) => {
                self.open.insert(fault.id, fault.kind);
                self.faults.entry(fault.kind).or_default().began += 1;
            }
            Event::FaultEnded(ended) => self.ended(ended),
            Event::Sample(sample) => {
                self.epochs.extend(sample.shards.iter().map(|(shard, at)| (*shard, at.epoch)));
                self.came_back += self.returns(sample);
                let counters = self.counters.entry((sample.node.clone(), sample.boot)).or_default();
                for (name, value) in &sample.counters {
                    let most = counters.entry(name.clone()).or_default();
                    *most = (*most).max(*value);
                }
            }
            Event::Died(_) => self.died += 1,
            Event::End(end) => self.end = Some(end.clone()),
            Event::Start(_) | Event::Healing(_) | Event::Breach(_) => {}
        }
    }

    /// Returns the number of shards whose replica set the node has rejoined since its previous sample.
    fn returns(&mut self, sample: &Sample) -> u64 {
        let stays = self.stays.entry((sample.node.clone(), sample.boot)).or_default();
        let mut returns = 0;
        for (shard, at) in &sample.shards {
            let is_in = at.set.contains(&sample.node);
            match stays.get_mut(shard) {
                Some(was_in) => {
                    let had_left = !std::mem::replace(was_in, is_in);
                    returns += u64::from(is_in && had_left);
                }
                None if is_in => drop(stays.insert(*shard, true)),
                None => {}
            }
        }
        returns
    }

    fn read(&mut self, partial: bool) {
        self.reads += 1;
        self.partial += u64::from(partial);
        self.reads_under_faults += u64::from(!partial && !self.open.is_empty());
    }

    fn ended(&mut self, ended: &FaultEnded) {
        let Some(kind) = self.open.remove(&ended.id) else { return };
        let struck = self.faults.entry(kind).or_default();
        let proof = |name: &&str| ended.evidence.get(*name).is_some_and(|count| *count > 0);
        struck.proven += u64::from(evidence_of(kind).iter().any(proof));
        for (name, count) in &ended.evidence {
            *struck.evidence.entry(name.clone()).or_default() += count;
        }
    }

    /// Returns how often the event `name` occurred. Fault records, the test driver and node metrics may each
    /// count the same event, so the largest of the three totals is used.
    pub(crate) fn happened(&self, name: &str) -> u64 {
        let evidence = self.faults.values().filter_map(|struck| struck.evidence.get(name)).sum();
        let driver = self.end.as_ref().and_then(|end| end.coverage.get(name)).copied().unwrap_or(0);
        let nodes = self.counters.values().filter_map(|counters| counters.get(name)).sum();
        u64::max(evidence, driver).max(nodes)
    }

    pub(crate) fn items(&self) -> u64 {
        self.signals.values().map(|signal| signal.items).sum()
    }

    /// Builds the coverage report, starting with the requested fault kinds.
    pub(crate) fn lines(&self, start: &Start, proof: &CheckStats) -> Vec<CoverageLine> {
        let mut lines: Vec<CoverageLine> =
            start.faults.iter().map(|kind| self.fault_line(*kind, true)).collect();
        let others = self.faults.keys().filter(|kind| !start.faults.contains(kind));
        lines.extend(others.map(|kind| self.fault_line(*kind, false)));
        for signal in Signal::ALL {
            let tally = self.signals.get(&signal).cloned().unwrap_or_default();
            let name = signal.name();
            lines.push(line(
                &format!("{name} acknowledged"),
                true,
                tally.items,
                "items in acknowledged writes",
            ));
            lines.push(line(&format!("{name} read"), true, tally.complete_reads, "complete responses"));
        }
        let covered = self.items().saturating_sub(proof.uncovered);
        let how = match proof.uncovered {
            0 => "acknowledged items, all covered by a complete final read".to_owned(),
            left => {
                format!("acknowledged items covered by a complete final read; {} not covered", grouped(left))
            }
        };
        lines.push(line("last reads", true, if proof.uncovered == 0 { covered } else { 0 }, &how));
        let how = match self.happened(SHARDS_NOT_COMPARED) {
            0 => "shards whose replicas hold the same rows at the end".to_owned(),
            left => format!(
                "shards whose replicas hold the same rows at the end; {} not compared before the deadline",
                grouped(left)
            ),
        };
        lines.push(line("replicas compared", true, self.happened(SHARDS_COMPARED), &how));
        let how = "rows that a restore of the final backup reproduced under another shard count";
        let restored = self.happened(ROWS_RESTORED);
        lines.extend((restored > 0).then(|| line("backup restored", false, restored, how)));
        let how = "operations on the metadata";
        lines.push(line("metadata", true, self.meta_operations, how));
        let shards = self.epochs.iter().map(|(shard, _)| shard).collect::<BTreeSet<_>>().len();
        let storage = start.nodes.get("storage").map_or(0, Vec::len);
        let how = "replica set changes";
        let changes = (self.epochs.len() - shards) as u64;
        lines.push(line("moves", storage > start.replication_factor as usize, changes, how));
        lines.push(line("bad input", true, self.probes, "invalid or overload requests"));
        lines.push(line("overload", false, self.slowed, "requests rejected with a retry delay"));
        lines.push(line("clean end", true, u64::from(self.end.is_some()), "the history has its last line"));
        self.struck_lines(start, proof, &mut lines);
        for trend in &proof.trends {
            let how = format!(
                "{} in the last quarter, and {} in the one before",
                trend.resource,
                grouped(trend.before)
            );
            lines.push(line(&trend.node, false, trend.after, &how));
        }
        let how = "segments that were moved to the object store";
        lines.extend(
            (!start.steady_nodes.is_empty()).then(|| line("tiering", true, self.happened(TIERINGS), how)),
        );
        lines
    }

    fn fault_line(&self, kind: FaultKind, asked: bool) -> CoverageLine {
        let struck = self.faults.get(&kind).cloned().unwrap_or_default();
        let evidence: Vec<String> = (evidence_of(kind).iter())
            .map(|name| {
                let count = struck.evidence.get(*name).copied().unwrap_or(0);
                format!("{} {}", grouped(count), name.replace('_', " "))
            })
            .collect();
        let evidence = evidence.join(", ");
        let began = grouped(struck.began);
        let how = match (struck.began, struck.proven) {
            (0, _) => "no such fault began".to_owned(),
            (all, proven) if all == proven => format!("{began} faults, each confirmed: {evidence}"),
            (_, proven) => format!("{began} faults, {} of them confirmed: {evidence}", grouped(proven)),
        };
        line(kind.name(), asked, struck.proven, &how)
    }

    /// Adds the coverage report entries for effects of faults, such as WAL replays and retries after a lost
    /// response.
    fn struck_lines(&self, start: &Start, proof: &CheckStats, lines: &mut Vec<CoverageLine>) {
        use FaultKind::{Kill, Link, Meta, Partition, Pause, Power, Wipe};
        let asked = |kinds: &[FaultKind]| start.faults.iter().any(|kind| kinds.contains(kind));
        let ambiguous = asked(&[Kill, Power, Pause, Partition, Link, Wipe]);
        let how = "attempts with an unknown outcome in eventually acknowledged requests";
        lines.push(line("ambiguous retries", ambiguous, self.ambiguous, how));
        let how = "rows replayed from the WAL on restart";
        lines.push(line("replay", asked(&[Kill, Power]), self.happened(REPLAYED_ROWS), how));
        let hits = self.happened(LEADER_HIT);
        let how = "faults that hit the leader of the meta group";
        lines.push(line("leader hit", asked(&[Kill, Power, Pause, Partition]), hits, how));
        let how = "complete responses during a fault";
        lines.push(line("reads under faults", !start.faults.is_empty(), self.reads_under_faults, how));
        let without = proof.without_leader;
        let how = format!(
            "writes and reads in {} intervals with no meta quorum and no other fault",
            without.stretches
        );
        let both = if without.acknowledged == 0 || without.complete == 0 {
            0
        } else {
            without.acknowledged + without.complete
        };
        lines.push(line("data path without leader", asked(&[Meta]), both, &how));
    }
}

/// Formats a number with thousands separators.
pub(crate) fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn line(name: &str, asked: bool, count: u64, how: &str) -> CoverageLine {
    CoverageLine { name: name.to_owned(), asked, count, how: how.to_owned() }
}

/// Builds the message for a required event that never occurred during the run.
pub(crate) fn why_missing(line: &CoverageLine) -> String {
    let CoverageLine { name, how, .. } = line;
    match (name.parse::<FaultKind>(), name.as_str()) {
        (Ok(kind), _) => format!("{kind} faults: {how}; no evidence that any took effect"),
        (Err(_), "last reads") => format!("final reads do not cover everything: {how}"),
        (Err(_), "clean end") => "the history ends without its last line".to_owned(),
        (Err(_), _) => format!("{name}: no {how}"),
    }
}
