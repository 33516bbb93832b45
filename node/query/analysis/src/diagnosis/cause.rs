//! Selects the evidence that explains a symptom of one service.
//!
//! Unrelated faults are common in a large system. Evidence therefore counts only if a chain of calls carries its effect to
//! the service: failures pass to callers that fail with them, and delays to callers that wait.

use std::collections::BTreeSet;

use super::{Evidence, EvidenceKind, Observation, Suspect};
use crate::operations::{ChildStatistics, OperationProfile};
use crate::trace::Operation;

/// Failures pass to a parent if they fail it this often, and nearly as often as those of any other child. A failure that it
/// tolerates coincides with some of its failures too.
const PROPAGATION_MIN: f64 = 0.5;
const RELATIVE_PROPAGATION_MIN: f64 = 0.8;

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
    let failing = Reach::of(window, subject, passes_failures);
    let awaited = Reach::of(window, subject, |calls, _| calls.is_awaited());
    let is_related = |Cause { suspect, evidence }: Cause<'_>| {
        let Some(service) = &subject.service else { return true };
        let is_about_service =
            evidence.operations.is_empty() || (subject.symptom, &subject.operation) == (None, &None);
        let reach = if evidence.kind.is_latency() { &awaited } else { &failing };
        (is_about_service && *service == suspect.service) || reach.includes(suspect, evidence)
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

fn passes_failures(calls: &ChildStatistics, of_parent: &[&ChildStatistics]) -> bool {
    let greatest = of_parent.iter().map(|other| other.failure_propagation()).fold(0.0, f64::max);
    calls.failure_propagation() >= PROPAGATION_MIN.max(RELATIVE_PROPAGATION_MIN * greatest)
}

/// The requests of a subject, and the operations that affect them.
struct Reach<'a>(BTreeSet<&'a Operation>);

impl<'a> Reach<'a> {
    /// `affects_parent` gets the statistics of a child, and those of all children of its parent.
    fn of(
        window: &'a Observation,
        subject: &Subject,
        affects_parent: fn(&ChildStatistics, &[&ChildStatistics]) -> bool,
    ) -> Self {
        let OperationProfile { spans, children, requests, .. } = &window.profile;
        // There are no requests if the spans at which the traces enter their services are missing.
        let is_origin = |operation: &&Operation| {
            subject.includes(operation)
                && (subject.operation.is_some() || requests.is_empty() || requests.contains_key(operation))
        };
        let mut found = BTreeSet::from_iter(spans.keys().map(|(operation, _)| operation).filter(is_origin));
        let mut pending = Vec::from_iter(found.iter().copied());
        while let Some(parent) = pending.pop() {
            let from_parent = children.range((parent.clone(), Operation::default())..);
            let (keys, of_parent): (Vec<_>, Vec<_>) =
                from_parent.take_while(|((other, _), _)| other == parent).unzip();
            for ((_, child), calls) in keys.into_iter().zip(&of_parent) {
                if affects_parent(calls, &of_parent) && found.insert(child) {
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
