//! The storage side of adaptive and tail sampling (`docs/design/retention.md`).

mod scan;
mod tail;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oteld_analysis::admission::{AdmittedNames, OVERFLOW};
use oteld_analysis::trace::{Operations, TraceSelection, scan_traces};
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use oteld_types::sampling::AdaptiveStage;
use serde::{Deserialize, Serialize};

pub(crate) use scan::SampledScan;
pub(crate) use tail::select;
pub use tail::{RetainedTraces, SelectRequest, retained_among};

/// Memory per service in a count, without its name, in bytes.
const SERVICE_BYTES: usize = 96;

/// A request for the number of traces that begin in a time range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CountRequest {
    pub time_unix_nano: Range<u64>,
    /// If set, a trace also counts for each service whose probabilities affect it in this stage: the service of its root for
    /// remote sampling, and all of its services for head sampling.
    pub by_service: Option<AdaptiveStage>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TraceCount {
    pub traces: u64,
    /// Omits the services beyond the limit of the service statistics.
    pub services: BTreeMap<String, u64>,
}

impl Merge for TraceCount {
    fn merge(&mut self, other: Self) {
        self.traces += other.traces;
        other.services.into_iter().for_each(|(name, count)| *self.services.entry(name).or_default() += count);
    }
}

pub(crate) fn count(context: &LeafContext<'_>, request: &CountRequest) -> Result<TraceCount, QueryError> {
    let CountRequest { time_unix_nano: time, by_service } = request;
    let mut operations = match by_service {
        Some(_) => Operations::limited(context.budget, AdmittedNames::default()),
        None => Operations::anonymous(context.budget),
    };
    let mut reply = TraceCount::default();
    let mut counts = BTreeMap::<u32, u64>::new();
    scan_traces(context, time.clone(), TraceSelection::All, &mut operations, &mut |trace| {
        if time.contains(&trace.start()) {
            reply.traces += 1;
            let spans = match by_service {
                Some(AdaptiveStage::Head) => &trace.spans[..],
                Some(AdaptiveStage::Remote) => &trace.spans[trace.main_root()..][..1],
                None => &[],
            };
            for service in BTreeSet::from_iter(spans.iter().map(|span| span.operation.service_number)) {
                *counts.entry(service).or_default() += 1;
            }
        }
        Ok(())
    })?;
    for (number, count) in counts {
        let (service, _) = operations.names(number);
        context.budget.reserve(service.len() + SERVICE_BYTES)?;
        reply.services.insert(service.to_owned(), count);
    }
    reply.services.remove(OVERFLOW);
    Ok(reply)
}
