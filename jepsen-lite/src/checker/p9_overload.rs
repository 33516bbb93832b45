//! Checks guarantee P9: overload responses include a retry delay, and memory stays within budget.
//!
//! Checks the overload probes, and samples of resident memory and of memory held by in-flight requests. Peaks
//! between samples are not observed.

use std::collections::BTreeMap;

use super::words::{front, seconds};
use super::{CheckContext, Guarantee, Violations};
use crate::history::event::{Probe, Sample};

/// Whether the probe tests overload handling rather than invalid input.
pub(crate) fn is_overload(probe: &Probe) -> bool {
    probe.kind.contains("overload") || probe.expect.iter().any(|status| [429, 503].contains(status))
}

#[derive(Default)]
pub(crate) struct Overload {
    /// Peak usage that exceeded its budget, by memory kind and node.
    over: BTreeMap<(Memory, String), Peak>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Memory {
    Requests,
    Resident,
}

/// Peak observed memory usage and its time.
#[derive(Clone, Copy)]
struct Peak {
    at_us: u64,
    bytes: u64,
    budget: u64,
}

impl Overload {
    pub(crate) fn probe(&mut self, probe: &Probe, scene: &CheckContext, found: &mut Violations) {
        let Some(status @ (429 | 503)) = probe.status else { return };
        if is_overload(probe) && !probe.retry_after {
            let what = format!(
                "{}, sent to {} at {}, was answered with {status} but no retry delay",
                probe.kind,
                front(&scene.start, probe.front),
                seconds(probe.invoked_us)
            );
            found.add(Guarantee::P9, probe.completed_us, what, None);
        }
    }

    pub(crate) fn sample(&mut self, sample: &Sample, scene: &CheckContext) {
        for (memory, bytes, budget) in [
            (Memory::Requests, sample.request_bytes, sample.request_bytes_max),
            (Memory::Resident, sample.resident_bytes, scene.start.resident_bytes_max),
        ] {
            // A budget of 0 means unlimited or unknown.
            if budget == 0 || bytes <= budget {
                continue;
            }
            let now = Peak { at_us: sample.at_us, bytes, budget };
            let most = self.over.entry((memory, sample.node.clone()));
            let most = most.or_insert(now);
            if bytes > most.bytes {
                *most = now;
            }
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.over.len()
    }

    pub(crate) fn finish(self, found: &mut Violations) {
        let mib = |bytes: u64| bytes / (1 << 20);
        for ((memory, node), Peak { at_us, bytes, budget }) in self.over {
            let at = seconds(at_us);
            let what = match memory {
                Memory::Requests => {
                    format!("requests in flight hold {bytes} bytes of {node} at {at}; its budget is {budget}")
                }
                Memory::Resident => {
                    let bytes = mib(bytes);
                    let budget = mib(budget);
                    format!("{node} has {bytes} MiB resident at {at}; the limit is {budget} MiB")
                }
            };
            found.add(Guarantee::P9, at_us, what, None);
        }
    }
}
