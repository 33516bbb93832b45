//! Selects the evidence that explains a symptom of one service.
//!
//! Unrelated faults are common in a large system. Evidence therefore counts only if a chain of calls carries its effect to
//! the service: failures pass to callers that fail with them, and delays to callers that wait.

use std::collections::BTreeSet;

use super::{Evidence, EvidenceKind, Observation, Suspect};
use crate::operations::ChildStatistics;
use crate::trace::Operation;

/// What is known to be wrong, as when an alert fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Symptom {
    Errors,
    Latency,
}

/// What a cause must explain. The default is any anomaly of any service.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    pub service: Option<String>,
    /// The span name of one operation of the service.
    pub operation: Option<String>,
    pub symptom: Option<Symptom>,
}

impl Subject {
    fn includes(&self, Operation { service, name }: &Operation) -> bool {
        self.service.as_ref().is_none_or(|own| own == service)
            && self.operation.as_ref().is_none_or(|own| own == name)
    }
}

/// Evidence and the service or peer against which it counts.
#[derive(Clone, Copy, Debug)]
pub struct Cause<'a> {
    pub suspect: &'a Suspect,
    pub evidence: &'a Evidence,
}

/// Returns the likely cause among the `suspects` of [`rank_services`](super::rank_services) for `window`.
///
/// Without a symptom, the cause is an anomaly. A symptom already proves a fault, so a lesser change can explain it too.
pub fn likely_cause<'a>(
    suspects: &'a [Suspect],
    window: &Observation,
    subject: &Subject,
) -> Option<Cause<'a>> {
    let failing = Reach::of(window, subject, |calls| calls.failed_parents > 0);
    let awaited = Reach::of(window, subject, ChildStatistics::is_awaited);
    let is_related = |Cause { suspect, evidence }: Cause<'_>| {
        let reach = if evidence.kind.is_latency() { &awaited } else { &failing };
        subject.service.as_ref().is_none_or(|own| evidence.operations.is_empty() && *own == suspect.service)
            || reach.includes(suspect, evidence)
    };

    // Failed spans are better evidence of errors than logs, and their trace usually shows any slowness too.
    let mut candidates = Vec::new();
    for (rank, suspect) in suspects.iter().enumerate() {
        for evidence in &suspect.evidence {
            let is_indirect = evidence.kind != EvidenceKind::Failures;
            let tier = match subject.symptom {
                None if evidence.is_anomaly => 0,
                Some(Symptom::Latency) if evidence.kind.is_latency() => u8::from(!evidence.is_anomaly),
                Some(Symptom::Errors) if !is_indirect => u8::from(!evidence.is_anomaly),
                Some(Symptom::Errors) if evidence.kind == EvidenceKind::ErrorLogs && evidence.is_anomaly => 2,
                _ => continue,
            };
            let cause = Cause { suspect, evidence };
            candidates.extend(is_related(cause).then_some(((tier, rank, is_indirect), cause)));
        }
    }
    candidates.into_iter().min_by_key(|(order, _)| *order).map(|(_, cause)| cause)
}

/// Returns the slowest request to a subject, which is the best clue if it has always been slow.
pub fn slowest_request<'a>(window: &'a Observation, subject: &Subject) -> Option<SlowestRequest<'a>> {
    let requests = window.profile.requests.iter().filter(|(operation, _)| subject.includes(operation));
    let (operation, requests) = requests.max_by_key(|(_, requests)| requests.slowest)?;
    let (nanos, trace_id) = requests.slowest;
    Some(SlowestRequest { operation, duration_ms: nanos as f64 / 1e6, trace_id })
}

#[derive(Clone, Copy, Debug)]
pub struct SlowestRequest<'a> {
    pub operation: &'a Operation,
    pub duration_ms: f64,
    pub trace_id: [u8; 16],
}

/// The operations of a subject, and those that affect them.
struct Reach<'a>(BTreeSet<&'a Operation>);

impl<'a> Reach<'a> {
    fn of(window: &'a Observation, subject: &Subject, affects_parent: fn(&ChildStatistics) -> bool) -> Self {
        let operations = window.profile.spans.keys().map(|(operation, _)| operation);
        let mut found = BTreeSet::from_iter(operations.filter(|operation| subject.includes(operation)));
        let mut pending = Vec::from_iter(found.iter().copied());
        while let Some(parent) = pending.pop() {
            let from_parent = window.profile.children.range((parent.clone(), Operation::default())..);
            for ((_, child), calls) in from_parent.take_while(|((other, _), _)| other == parent) {
                if affects_parent(calls) && found.insert(child) {
                    pending.push(child);
                }
            }
        }
        Reach(found)
    }

    /// Evidence that has no operations, such as a log, stands for its whole service.
    fn includes(&self, suspect: &Suspect, evidence: &Evidence) -> bool {
        if evidence.operations.is_empty() {
            self.0.iter().any(|operation| operation.service == suspect.service)
        } else {
            evidence.operations.iter().any(|operation| self.0.contains(operation))
        }
    }
}
