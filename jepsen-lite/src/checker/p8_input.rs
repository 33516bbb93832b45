//! Checks guarantee P8: invalid input is rejected with the correct status and a reason, and no process
//! crashes.
//!
//! Covers the inputs that probes send. A server error or missing response is a violation only if no fault was
//! active or had just ended. During a fault, replicas that missed the original request may accept a different
//! body under the same idempotency key, and must then store it (PROTOCOL, F); a sole replica knows every key.
//! A crash is a violation unless a fault killed that node or affected its disk.

use super::faults::AFTERMATH_US;
use super::words::{front, seconds};
use super::{CheckContext, Guarantee, Violations};
use crate::history::event::{Died, Probe};
use crate::nemesis::fault::FaultKind;

pub(crate) fn probe(probe: &Probe, scene: &CheckContext, found: &mut Violations) {
    let faulty = || scene.faults.any(probe.invoked_us, probe.completed_us, AFTERMATH_US);
    let wrong = match probe.status {
        Some(status) if probe.expect.contains(&status) => {
            let refused = status >= 400 && !probe.explained;
            refused.then(|| format!("rejected with {status} and no reason"))
        }

        // A replica that missed the first body under an idempotency key may accept a second one
        // (PROTOCOL, F).
        Some(200..300) if probe.stored == Some(true) && scene.has_peers && faulty() => None,
        Some(status @ 200..300) => {
            let lost = if probe.stored == Some(false) { " but not stored" } else { "" };
            Some(format!("accepted with {status}{lost}"))
        }
        // P9 checks overload responses. The request was rejected without being parsed.
        Some(429 | 503) if super::p9_overload::is_overload(probe) => None,
        Some(503) if probe.retry_after && probe.busy => None,
        Some(status) if status < 500 => Some(format!("answered with {status}")),
        Some(status) => (!faulty()).then(|| format!("answered with {status} although no fault was active")),
        None => (!faulty()).then(|| "not answered at all although no fault was active".to_owned()),
    };
    if let Some(wrong) = wrong {
        let what = format!(
            "{}, sent to {} at {}, was {wrong}; expected {}",
            probe.kind,
            front(&scene.start, probe.front),
            seconds(probe.invoked_us),
            probe.expect.iter().map(u16::to_string).collect::<Vec<_>>().join(" or ")
        );
        found.add(Guarantee::P8, probe.completed_us, what, None);
    }
}

pub(crate) fn died(died: &Died, scene: &CheckContext, found: &mut Violations) {
    let explains = |kind: FaultKind| match kind {
        // The driver may observe the exit before it records the fault that caused it.
        FaultKind::Kill | FaultKind::Power | FaultKind::Wipe => Some(0),
        FaultKind::Disk => Some(AFTERMATH_US),
        FaultKind::Pause
        | FaultKind::Slow
        | FaultKind::Partition
        | FaultKind::Link
        | FaultKind::Clock
        | FaultKind::Store
        | FaultKind::Meta
        | FaultKind::Responses
        | FaultKind::Drain => None,
    };
    let explained = scene.faults.touching(died.at_us, died.at_us, AFTERMATH_US).any(|(_, fault)| {
        let aftermath = explains(fault.began.kind);
        let here = fault.began.nodes.contains(&died.node);
        here && aftermath.is_some_and(|aftermath| fault.touches(died.at_us, died.at_us, aftermath))
    });
    if !explained {
        let faults = scene.faults.touching(died.at_us, died.at_us, AFTERMATH_US);
        let faults: Vec<usize> = faults.map(|(place, _)| place).collect();
        let node = &died.node;
        let at = seconds(died.at_us);
        let what =
            format!("{node} exited unexpectedly at {at}, {}: {}", scene.faults.describe(&faults), died.how);
        found.add(Guarantee::P8, died.at_us, what, None);
    }
}
