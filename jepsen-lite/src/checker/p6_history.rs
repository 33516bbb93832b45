//! Checks guarantee P6: metadata is linearizable. Sessions read and update registers through the metadata
//! Raft group. Each register's history must be linearizable, and the returned log indexes must agree with
//! real time and with the observed values. Modeled on Knossos; see [`linearizable`] for the search.

use std::collections::BTreeMap;

use super::linearizable::{self, Linearizability};
use super::log_order::LogOrder;
use super::log_values;
use crate::history::event::{Event, MetaOp};

/// Maximum number of states the linearizability search visits per register. Amounts to a few seconds of CPU
/// time.
const STATES_MAX: u64 = 20_000_000;
/// Maximum number of log index violations reported individually. The rest are counted.
const REPORTED_MAX: usize = 10;

/// A violation of metadata linearizability (P6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub at_us: u64,
    pub what: String,
}

/// The result of checking all metadata operations of a run for linearizability.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct P6Result {
    pub findings: Vec<Finding>,
    /// One message for each register on which the linearizability search gave up. If there is any, the run
    /// cannot be judged valid.
    pub undecided: Vec<String>,
    /// Number of operations with a known outcome.
    pub operations: u64,
}

/// The metadata linearizability checker. Events must be passed in history order.
#[derive(Default)]
pub struct P6 {
    registers: BTreeMap<u32, Vec<MetaOp>>,
    order: LogOrder,
    findings: Vec<Finding>,
    untold: u64,
}

impl P6 {
    pub fn event(&mut self, event: &Event) {
        let Event::Meta(operation) = event else { return };
        if let Some(what) = self.order.operation(operation) {
            if self.findings.len() < REPORTED_MAX {
                self.findings.push(Finding { at_us: operation.completed_us, what });
            } else {
                self.untold += 1;
            }
        }
        self.registers.entry(operation.key).or_default().push(operation.clone());
    }

    /// Returns the log index violations found so far. Linearizability is checked only by `finish`.
    pub fn findings(&self) -> &[Finding] {
        &self.findings
    }

    pub fn finish(self) -> P6Result {
        let mut result =
            P6Result { findings: self.findings, operations: self.order.checked, ..Default::default() };
        if self.untold > 0 {
            let at_us = result.findings.last().map_or(0, |finding| finding.at_us);
            let what = format!("{} more operations have wrong log indexes", self.untold);
            result.findings.push(Finding { at_us, what });
        }
        for (key, operations) in self.registers {
            if let Some((at_us, what)) = log_values::check(&operations) {
                result.findings.push(Finding { at_us, what: format!("register {key}: {what}") });
            }
            match linearizable::check(&operations, STATES_MAX) {
                Linearizability::Linearizable => {}
                Linearizability::Not(found) => {
                    let at_us = found.last.completed_us;
                    result.findings.push(Finding { at_us, what: found.to_string() });
                }
                Linearizability::Undecided(why) => result.undecided.push(format!("register {key}: {why}")),
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::event::{MetaCall, MetaOutcome};

    /// Builds a linearizable history of two registers, each set once and read twice.
    fn clean() -> Vec<MetaOp> {
        let mut history = Vec::new();
        for key in 0..2u32 {
            let from = 100 * u64::from(key);
            let index = from + 1;
            let mut add = |call, outcome, time: u64| {
                let invoked_us = from + time;
                let completed_us = from + time + 5;
                history.push(MetaOp { session: key, key, call, outcome, invoked_us, completed_us });
            };
            let to = Some(7 + u64::from(key));
            add(MetaCall::Get, MetaOutcome::Value { value: None, index: from }, 0);
            add(MetaCall::CompareAndSet { expect: None, to }, MetaOutcome::Applied { index }, 10);
            add(MetaCall::Get, MetaOutcome::Value { value: to, index }, 20);
        }
        history
    }

    fn check(history: &[MetaOp]) -> P6Result {
        let mut p6 = P6::default();
        history.iter().for_each(|operation| p6.event(&Event::Meta(operation.clone())));
        p6.finish()
    }

    #[test]
    fn a_clean_history_has_no_violations() {
        let result = check(&clean());
        assert_eq!(result, P6Result { operations: 6, ..P6Result::default() });
    }

    #[test]
    fn lost_update_is_attributed_to_its_register() {
        let mut history = clean();
        let MetaOutcome::Value { value, .. } = &mut history[5].outcome else { panic!("a get") };
        *value = None;
        let findings = check(&history).findings;
        assert_eq!((findings.len(), findings[0].at_us), (1, 125));
        assert!(findings[0].what.starts_with("register 1: the first 3 operations"), "{findings:?}");
    }

    #[test]
    fn index_regression_is_detected_despite_consistent_values() {
        let mut history = clean();
        let MetaOutcome::Value { index, .. } = &mut history[5].outcome else { panic!("a get") };
        *index = 1;
        let findings = check(&history).findings;
        assert_eq!(findings.iter().map(|finding| finding.at_us).collect::<Vec<_>>(), [125, 125]);
        assert!(findings[0].what.contains("is behind that of"), "{findings:?}");
        assert!(findings[1].what.contains("which was set later"), "{findings:?}");
    }
}
