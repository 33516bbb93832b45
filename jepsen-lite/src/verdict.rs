//! The verdict on a history (valid, invalid or unknown) and its human-readable summary.

use std::fmt;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use crate::checker::{Checkers, Violation};
use crate::coverage::{CoverageLine, Tally, grouped, why_missing};
use crate::history::event::{Event, Start};
use crate::history::{evidence, file};
use crate::workload::item::Signal;

/// Maximum number of violations listed in the summary. The rest are counted.
const SHOWN_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Judgement {
    /// All guarantees held and all required coverage was reached.
    Valid,
    /// A guarantee was violated.
    Invalid,
    /// No violation was found, but coverage was insufficient or a check was inconclusive.
    Unknown,
}

impl Judgement {
    /// Exit status of the command.
    pub fn status(self) -> u8 {
        match self {
            Judgement::Valid => 0,
            Judgement::Invalid => 1,
            Judgement::Unknown => 2,
        }
    }
}

impl fmt::Display for Judgement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Judgement::Valid => "valid",
            Judgement::Invalid => "invalid",
            Judgement::Unknown => "unknown",
        })
    }
}

/// Counts of one signal's writes and reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignalSummary {
    pub signal: Signal,
    pub items: u64,
    pub acknowledged: u64,
    pub unknown: u64,
    pub complete_reads: u64,
    pub last_reads: u64,
}

/// Summary statistics of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub seed: u64,
    pub driver: String,
    pub tested: String,
    pub command: String,
    pub mutant: Option<String>,
    /// Duration of the run in microseconds.
    pub run_us: u64,
    pub signals: Vec<SignalSummary>,
    pub items: u64,
    pub lost: u64,
    /// Number of acknowledged items that no end-of-run read covers.
    pub uncovered: u64,
    pub rejected: u64,
    pub retried: u64,
    pub ambiguous: u64,
    pub resent: u64,
    pub lesser_sent: u64,
    /// Number of reads, including count queries.
    pub reads: u64,
    pub partial: u64,
    pub counts: u64,
    /// Number of reads whose content hash was compared with that of an earlier read of the same items.
    pub compared: u64,
    /// Number of items for which the time from acknowledgement to first read was measured.
    pub visible_items: u64,
    pub visible_us: [u64; 3],
    /// Number of reads that were checked less strictly because they ran longer than the checkers keep exact
    /// timestamps.
    pub long_reads: u64,
    pub probes: u64,
    pub meta_operations: u64,
    /// Number of distinct `(shard, epoch)` pairs observed.
    pub epochs: u64,
    /// Number of times a storage node rejoined a shard's replica set.
    #[serde(default)]
    pub came_back: u64,
    pub died: u64,
    /// Liveness failures reported by the clients.
    pub failures: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    pub result: Judgement,
    pub violations: Vec<Violation>,
    pub coverage: Vec<CoverageLine>,
    /// One message for each reason the run is inconclusive, such as a requested fault that never took effect.
    pub missing: Vec<String>,
    /// Descriptions of inconclusive checks. Also included in `missing`.
    pub undecided: Vec<String>,
    pub summary: Summary,
}

/// Runs the checkers and coverage counters over a stream of events.
pub struct Judge {
    start: Start,
    checkers: Checkers,
    tally: Tally,
}

impl Judge {
    pub fn new(start: &Start) -> Self {
        Judge { start: start.clone(), checkers: Checkers::new(start), tally: Tally::default() }
    }

    pub fn event(&mut self, event: &Event) {
        self.checkers.event(event);
        self.tally.event(event);
    }

    /// Returns the number of violations so far and a description of a recent one.
    pub fn so_far(&self) -> (usize, Option<String>) {
        (self.checkers.violations(), self.checkers.newest())
    }

    pub fn finish(self) -> Verdict {
        let Judge { start, checkers, tally } = self;
        let (violations, proof) = checkers.conclude();
        let coverage = tally.lines(&start, &proof);
        let missing = coverage.iter().filter(|line| line.asked && line.count == 0).map(why_missing);
        let missing: Vec<String> = missing.chain(proof.undecided.iter().cloned()).collect();
        let failures = tally.end.as_ref().map(|end| end.failures.clone()).unwrap_or_default();
        let result = match (violations.is_empty() && failures.is_empty(), missing.is_empty()) {
            (false, _) => Judgement::Invalid,
            (true, false) => Judgement::Unknown,
            (true, true) => Judgement::Valid,
        };
        let signals = tally.signals.iter().map(|(signal, one)| SignalSummary {
            signal: *signal,
            items: one.items,
            acknowledged: one.acknowledged,
            unknown: one.unknown,
            complete_reads: one.complete_reads,
            last_reads: one.last_reads,
        });
        let visible = |hundredths| proof.visibility.quantile(hundredths);
        let summary = Summary {
            seed: start.seed,
            driver: start.driver,
            tested: start.tested,
            command: start.command,
            mutant: start.mutant,
            run_us: tally.at_us,
            signals: signals.collect(),
            items: tally.items(),
            lost: proof.lost,
            uncovered: proof.uncovered,
            rejected: tally.rejected,
            retried: tally.retried,
            ambiguous: tally.ambiguous,
            resent: tally.happened(evidence::RESENT),
            lesser_sent: tally.happened(evidence::LESSER_SENT),
            reads: tally.reads,
            partial: tally.partial,
            counts: tally.counts,
            compared: proof.compared,
            visible_items: proof.visibility.count(),
            visible_us: [visible(50), visible(99), visible(100)],
            long_reads: proof.long_reads,
            probes: tally.probes,
            meta_operations: tally.meta_operations,
            epochs: tally.epochs.len() as u64,
            came_back: tally.came_back,
            died: tally.died,
            failures,
        };
        Verdict { result, violations, coverage, missing, undecided: proof.undecided, summary }
    }
}

/// Checks the history in `dir`. A truncated history is checked up to its end but is never valid.
///
/// # Errors
/// Fails if the history is missing or malformed.
pub fn judge(dir: &Path) -> Result<Verdict> {
    let events = file::read(dir)?;
    let mut judge: Option<Judge> = None;
    for event in events {
        match (event, judge.as_mut()) {
            (Ok(Event::Start(start)), None) => judge = Some(Judge::new(&start)),
            (Ok(event), Some(judge)) => judge.event(&event),
            (Err(error), Some(_)) if error.kind() == ErrorKind::UnexpectedEof => {
                let mut verdict = judge.expect("matched as Some above").finish();
                verdict.missing.insert(0, error.to_string());
                return Ok(verdict);
            }
            (Err(error), _) => return Err(error.into()),
            (Ok(_), None) => {
                bail!("{}: a history must begin with a `start` event", dir.display());
            }
        }
    }
    judge.map(Judge::finish).with_context(|| format!("{}: the history is empty", dir.display()))
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let summary = &self.summary;
        let seconds = summary.run_us as f64 / 1e6;
        writeln!(f, "{}: seed {}, {seconds:.1} s, {}", self.result, summary.seed, summary.driver)?;
        if let Some(mutant) = &summary.mutant {
            writeln!(f, "planted bug: {mutant}")?;
        }
        self.broken(f)?;
        for missing in &self.missing {
            writeln!(f, "unproven  {missing}")?;
        }
        write!(f, "{summary}")?;
        for line in self.coverage.iter().filter(|line| line.asked || line.count > 0) {
            if line.name.ends_with(" acknowledged") || line.name.ends_with(" read") {
                continue;
            }
            writeln!(f, "{:<26}{:>14}  {}", line.name, grouped(line.count), line.how)?;
        }
        Ok(())
    }
}

impl Verdict {
    fn broken(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for violation in self.violations.iter().take(SHOWN_MAX) {
            writeln!(f, "BROKEN    {}: {}", violation.promise, violation.what)?;
        }
        let more = self.violations.len().saturating_sub(SHOWN_MAX);
        if more > 0 {
            writeln!(f, "BROKEN    and {more} more")?;
        }
        for failure in &self.summary.failures {
            writeln!(f, "BROKEN    liveness: {failure}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line =
            |name: &str, count: u64, how: String| writeln!(f, "{name:<26}{:>14}  {how}", grouped(count));
        let found = match (self.lost, self.uncovered) {
            (0, 0) => "all present in the final reads".to_owned(),
            (lost, 0) => format!("{} lost: missing from the final reads", grouped(lost)),
            (lost, open) => {
                format!("{} not covered by any final read, {} lost", grouped(open), grouped(lost))
            }
        };
        line("items acknowledged", self.items, found)?;
        for signal in &self.signals {
            let how = format!(
                "in {} writes, {} more of unknown outcome; {} complete reads, {} final",
                grouped(signal.acknowledged),
                grouped(signal.unknown),
                grouped(signal.complete_reads),
                grouped(signal.last_reads)
            );
            line(&format!("  {}", signal.signal.name()), signal.items, how)?;
        }
        let how = format!(
            "plus {} resent after acknowledgement, {} followed by smaller values for the same keys",
            grouped(self.resent),
            grouped(self.lesser_sent)
        );
        line("writes retried", self.retried, how)?;
        let how = format!(
            "{} partial, {} count queries, {} compared with an earlier read",
            grouped(self.partial),
            grouped(self.counts),
            grouped(self.compared)
        );
        line("reads", self.reads, how)?;
        let [half, most, all] = self.visible_us.map(|us| us as f64 / 1e6);
        let how = format!(
            "items; p50 {half:.3} s, p99 {most:.3} s, max {all:.3} s from acknowledgement to first read"
        );
        line("visibility latency", self.visible_items, how)?;
        if self.long_reads > 0 {
            line("slow reads", self.long_reads, "too slow to be fully checked".to_owned())?;
        }
        if self.meta_operations > 0 {
            line("metadata operations", self.meta_operations, "checked for linearizability".to_owned())?;
        }
        let how = format!(
            "shard epochs observed; a store rejoined a replica set {} times",
            grouped(self.came_back)
        );
        line("epochs", self.epochs, how)?;
        line("probes", self.probes, "invalid or overload requests".to_owned())?;
        line("crashes", self.died, "process exits not caused by a fault".to_owned())
    }
}
