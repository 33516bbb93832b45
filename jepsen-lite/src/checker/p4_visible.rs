//! Checks guarantee P4: a non-partial read returns every item that was acknowledged, or returned by a
//! non-partial read, before its invocation. Reads within a session are monotonic.
//!
//! Only observed violations are found, so the reported visibility latency is an upper bound. Partial
//! responses are left to P5 and permanent loss to P1. Modeled on the stale and lost elements of Jepsen's
//! `set-full` checker and on Elle's monotonic reads.

use super::gap::Gap;
use super::{CheckContext, Guarantee, Violations};

pub(crate) fn judge(gap: &Gap, scene: &CheckContext, found: &mut Violations) {
    if !gap.again.is_empty() {
        let again = gap.again_by.as_ref().map(|read| read.describe(&scene.start)).unwrap_or_default();
        let what = format!("{}; {again} shows them", gap.describe(&gap.again, scene));
        found.add(Guarantee::P4, gap.read.completed_us, what, gap.first(&gap.again));
    }
    if !gap.missing.is_empty() {
        let what = format!("{}; no later read shows them", gap.describe(&gap.missing, scene));
        found.add(Guarantee::P4, gap.read.completed_us, what, gap.first(&gap.missing));
    }
}

pub(crate) fn more(count: u64, found: &mut Violations) {
    let what = format!("{count} more reads claim to be complete but are missing items");
    found.add(Guarantee::P4, 0, what, None);
}
