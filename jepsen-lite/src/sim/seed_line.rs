//! The result of one simulation, which the `jepsen-sim` child process prints as a line of JSON for
//! `jepsen-lite` to parse.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::SeedReport;
use crate::checker::Violation;
use crate::history::evidence::CAME_BACK;
use crate::verdict::Judgement;

/// The result of one simulation seed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SeedLine {
    pub seed: u64,
    pub result: Judgement,
    pub violations: Vec<Violation>,
    /// Liveness failures and errors of the simulation itself.
    pub failures: Vec<String>,
    /// Descriptions of the checks that were inconclusive.
    #[serde(default)]
    pub undecided: Vec<String>,
    /// Coverage counters, keyed by the names in [`crate::history::evidence`].
    pub coverage: BTreeMap<String, u64>,
    /// Id and description of each scheduled fault.
    pub faults: Vec<(u32, String)>,
    /// Line count and hash of the simulation's event log, used to check determinism.
    pub trace: (u64, String),
    /// Number of times the planted bug was triggered.
    #[serde(default)]
    pub mutant_struck: u64,
}

impl SeedLine {
    pub fn of(report: &SeedReport) -> Self {
        let verdict = &report.outcome.verdict;
        let has_failed = !verdict.violations.is_empty() || !verdict.summary.failures.is_empty();
        let mut coverage = report.coverage.clone();
        coverage.insert(CAME_BACK.to_owned(), verdict.summary.came_back);
        // Add the confirmed faults per kind and the other coverage lines.
        let lines = verdict.coverage.iter();
        coverage.extend(lines.map(|line| (line.name.replace(' ', "_"), line.count)));
        SeedLine {
            seed: report.seed,
            // Coverage is checked across all seeds, so a single seed is never unknown.
            result: if has_failed { Judgement::Invalid } else { Judgement::Valid },
            violations: verdict.violations.clone(),
            failures: verdict.summary.failures.clone(),
            undecided: verdict.undecided.clone(),
            coverage,
            faults: report.schedule.iter().map(|timed| (timed.id, timed.to_string())).collect(),
            trace: (report.trace.0, format!("{:016x}", report.trace.1)),
            mutant_struck: 0,
        }
    }

    pub fn failed(seed: u64, error: String) -> Self {
        SeedLine {
            seed,
            result: Judgement::Invalid,
            violations: Vec::new(),
            failures: vec![error],
            undecided: Vec::new(),
            coverage: BTreeMap::new(),
            faults: Vec::new(),
            trace: (0, String::new()),
            mutant_struck: 0,
        }
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data has a JSON form")
    }

    /// Whether the seed had no violations or failures.
    pub fn holds(&self) -> bool {
        self.result == Judgement::Valid
    }

    /// Describes the liveness failures and violations, one per line.
    pub fn describe_violations(&self) -> Vec<String> {
        let violations = self.violations.iter().map(|one| format!("{}: {}", one.promise, one.what));
        self.failures.iter().map(|failure| format!("liveness: {failure}")).chain(violations).collect()
    }
}
