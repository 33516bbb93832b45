//! Fault rules and traffic counters for one directed link between nodes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use tokio::sync::watch;

use super::network::Route;

/// The faults applied to a link's traffic. The default forwards everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// Whether to drop all bytes. A TCP stream cannot resume after losing bytes, so the affected connections
    /// are reset when the fault ends.
    pub cut: bool,
    /// Buffer all bytes and deliver them when the rule is lifted.
    pub hold: bool,
    /// Reset each connection shortly after it opens (`RESET_AFTER`).
    pub reset: bool,
    /// Connections are reset at once.
    pub refuse: bool,
    pub delay_ms: u64,
    pub bytes_per_second: Option<u64>,
}

impl Rule {
    /// Combines two rules, taking the more severe value of each setting.
    fn and(self, other: Rule) -> Rule {
        let slower = [self.bytes_per_second, other.bytes_per_second].into_iter().flatten().min();
        Rule {
            cut: self.cut || other.cut,
            hold: self.hold || other.hold,
            reset: self.reset || other.reset,
            refuse: self.refuse || other.refuse,
            delay_ms: self.delay_ms.max(other.delay_ms),
            bytes_per_second: slower,
        }
    }
}

/// Traffic counters of one or more links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Bytes forwarded.
    pub passed: u64,
    /// Bytes and connection attempts dropped by a partition.
    pub held_back: u64,
    /// Bytes that were delayed, throttled or buffered.
    pub delayed: u64,
    /// Connections that were reset or refused.
    pub reset: u64,
}

impl std::ops::Add for Counts {
    type Output = Counts;

    fn add(self, other: Counts) -> Counts {
        Counts {
            passed: self.passed + other.passed,
            held_back: self.held_back + other.held_back,
            delayed: self.delayed + other.delayed,
            reset: self.reset + other.reset,
        }
    }
}

impl Counts {
    /// Returns how much each counter has increased since the snapshot `earlier`.
    #[must_use]
    pub fn since(self, earlier: Counts) -> Counts {
        Counts {
            passed: self.passed - earlier.passed,
            held_back: self.held_back - earlier.held_back,
            delayed: self.delayed - earlier.delayed,
            reset: self.reset - earlier.reset,
        }
    }
}

/// A link's rules and counters, shared between the nemesis and the proxy thread.
#[derive(Debug, Default)]
pub(super) struct LinkState {
    pub(super) route: Route,
    /// Active rules by fault id. Faults may overlap.
    imposed: Mutex<BTreeMap<u32, Rule>>,
    rule: watch::Sender<Rule>,
    passed: AtomicU64,
    held_back: AtomicU64,
    delayed: AtomicU64,
    reset: AtomicU64,
}

impl LinkState {
    pub(super) fn new(route: Route) -> Self {
        LinkState { route, ..LinkState::default() }
    }

    /// Sets a fault's rule, or removes it if `rule` is `None`.
    pub(super) fn impose(&self, fault: u32, rule: Option<Rule>) {
        let mut imposed = self.imposed.lock().unwrap_or_else(PoisonError::into_inner);
        let changed = match rule {
            Some(rule) => imposed.insert(fault, rule) != Some(rule),
            None => imposed.remove(&fault).is_some(),
        };
        if changed {
            self.rule.send_replace(imposed.values().copied().fold(Rule::default(), Rule::and));
        }
    }

    pub(super) fn rules(&self) -> watch::Receiver<Rule> {
        self.rule.subscribe()
    }

    pub(super) fn counts(&self) -> Counts {
        Counts {
            passed: self.passed.load(Ordering::Relaxed),
            held_back: self.held_back.load(Ordering::Relaxed),
            delayed: self.delayed.load(Ordering::Relaxed),
            reset: self.reset.load(Ordering::Relaxed),
        }
    }

    pub(super) fn count_passed(&self, bytes: usize, late: bool) {
        self.passed.fetch_add(bytes as u64, Ordering::Relaxed);
        if late {
            self.count_delayed(bytes);
        }
    }

    pub(super) fn count_delayed(&self, bytes: usize) {
        self.delayed.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn count_held_back(&self, count: usize) {
        self.held_back.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(super) fn count_reset(&self) {
        self.reset.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_heals_after_its_last_fault() {
        let link = LinkState::default();
        let slow = Rule { delay_ms: 5, bytes_per_second: Some(100), ..Rule::default() };
        link.impose(1, Some(Rule { cut: true, ..Rule::default() }));
        link.impose(2, Some(slow));
        assert_eq!(*link.rules().borrow(), Rule { cut: true, ..slow });
        link.impose(1, None);
        assert_eq!(*link.rules().borrow(), slow);
        link.impose(2, None);
        assert_eq!(*link.rules().borrow(), Rule::default());
    }
}
