//! Tells the front whose rows and which times a leaf request reads, so that it asks only the shards that can have them.

use std::ops::Range;

use oteld_analysis::statistics::overflow::FirstNamesRequest;
use oteld_analysis::trace::with_margin;
use oteld_columnar::model::Signal;
use oteld_traceql::{NamesOf, NamesRequest};

use super::LeafRequest;
use crate::crossing::with_whole_traces;
use crate::semi_join::ParsedQuery;

/// The rows that a request may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Rows of any tenant, whichever one the request names.
    AllTenants,
    /// Rows of the tenant, or of its internal tenants, from this event time on, in Unix nanoseconds.
    From(u64),
    /// The tenant's spans that have not expired. A span is in a query's range however early it started.
    Spans,
}

impl LeafRequest {
    pub fn extent(&self) -> Extent {
        match self {
            Self::Tenants(_) | Self::TenantSizes(_) | Self::WindowSizes(_) => Extent::AllTenants,
            Self::Samples(request) => Extent::From(request.earliest_unix_nano()),
            Self::SamplesBatch(batch) => {
                Extent::From(batch.0.iter().map(|request| request.earliest_unix_nano()).min().unwrap_or(0))
            }
            Self::LogEntries(request) => Extent::From(request.time_unix_nano.start),
            Self::LogStreams(request) => Extent::From(request.time_unix_nano.start),
            Self::LogVolumes(request) => Extent::From(request.time_unix_nano.start),
            Self::LogSamples(request) => {
                let covered =
                    request.ranges.iter().map(|of| request.steps.covered(of.range_nanos, of.offset_nanos));
                Extent::From(covered.map(|time| time.start).min().unwrap_or(0))
            }
            Self::Changes(request) if request.signal != Signal::Traces => {
                Extent::From(request.time_unix_nano.start)
            }
            Self::Senders(request) if request.signal != Signal::Traces => {
                Extent::From(request.time_unix_nano.start)
            }
            Self::Search(_)
            | Self::Traces(_)
            | Self::Names(_)
            | Self::SpanMetrics(_)
            | Self::Compare(_)
            | Self::Orphans(_)
            | Self::Operations(_)
            | Self::Senders(_) => Extent::Spans,
            _ => Extent::From(0),
        }
    }

    /// Returns whether the reply can change if the spans of a trace are in the shards of several tenants. The front repairs
    /// that only for searches.
    pub fn evaluates_whole_traces(&self) -> bool {
        match self {
            Self::SpanMetrics(request) => request.needs_whole_traces(),
            Self::Compare(request) => request.needs_whole_traces(),
            Self::TraceIds(request) => {
                matches!(&request.query, ParsedQuery::Spans(query) if query.needs_whole_traces())
            }
            Self::Names(NamesRequest {
                of: NamesOf::Attributes { query: Some(query), .. } | NamesOf::Values { query, .. },
                ..
            }) => query.needs_whole_traces(),
            Self::Similar(_) => true,
            _ => false,
        }
    }

    /// Returns the times of the spans that the request must see together with the others of their trace; `None` if it
    /// evaluates single spans, or ranks similar traces from its cache.
    pub fn trace_reach(&self) -> Option<Range<u64>> {
        let queried = match self {
            Self::Compute(request) | Self::FirstNames(FirstNamesRequest(request)) => {
                return request.trace_reach();
            }
            Self::Operations(request) => return Some(with_margin(&request.time_unix_nano)),
            Self::Search(request) if request.needs_whole_traces() => request.time_unix_nano.clone(),
            _ if !self.evaluates_whole_traces() => return None,
            Self::SpanMetrics(request) => request.intervals.time_unix_nano(),
            Self::Compare(request) => request.intervals.time_unix_nano(),
            Self::TraceIds(request) => request.time_unix_nano.clone(),
            Self::Names(request) => request.time_unix_nano.clone(),
            _ => return None,
        };
        Some(with_whole_traces(&queried))
    }

    /// Returns whether the replies of several tenants merge like those of several shards. A new request is refused for several
    /// tenants until it is listed here. It must reveal nothing but rows, because selectors permit these requests too.
    pub fn merges_across_tenants(&self) -> bool {
        use LeafRequest::*;
        let is_metrics = matches!(self, Samples(_) | Catalog(_) | Exemplars(_) | Cardinality(_));
        let is_logs =
            matches!(self, LogEntries(_) | LogSamples(_) | LogStreams(_) | LogVolumes(_) | Patterns(_));
        let is_traces = matches!(
            self,
            Search(_) | Traces(_) | Names(_) | SpanMetrics(_) | Compare(_) | Similar(_) | Operations(_)
        );
        let is_errors = matches!(self, Errors(_) | Exceptions(_) | SpanErrors(_) | LogErrors(_));
        is_metrics
            || is_logs
            || is_traces
            || is_errors
            || matches!(self, TraceIds(_) | Versions(_) | Senders(_))
    }
}
