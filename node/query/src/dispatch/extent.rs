//! Tells the front whose rows and which times a leaf request reads, so that it asks only the shards that can have them.

use std::ops::Range;

use oteld_analysis::statistics::overflow::FirstNamesRequest;
use oteld_analysis::trace::with_margin;
use oteld_columnar::model::Signal;
use oteld_traceql::ast::Spanset;
use oteld_traceql::{NamesOf, NamesRequest};

use super::LeafRequest;
use crate::semi_join::{ParsedQuery, TraceIdsRequest};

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

/// The spans that a request must see together with the others of their trace.
#[derive(Clone, Debug)]
pub struct TraceReach {
    /// The request finds its traces through the spans of this query that overlap the time range.
    pub query: Spanset,
    pub time_unix_nano: Range<u64>,
    /// If set, it finds them through all spans of the range, and reads no others.
    pub is_bounded: bool,
}

impl TraceReach {
    /// Returns the reach of a request that reads its traces without time bounds.
    pub fn whole(query: Spanset, time_unix_nano: Range<u64>) -> Self {
        TraceReach { query, time_unix_nano, is_bounded: false }
    }

    fn bounded(time_unix_nano: Range<u64>) -> Self {
        TraceReach { query: Spanset::all(), time_unix_nano, is_bounded: true }
    }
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
            | Self::Candidates(_)
            | Self::Presence(_)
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

    /// Returns `None` if the request evaluates single spans, or reads none.
    pub fn trace_reach(&self) -> Option<TraceReach> {
        let whole = |query: &Spanset, time: &Range<u64>| Some(TraceReach::whole(query.clone(), time.clone()));
        match self {
            Self::Compute(request) | Self::FirstNames(FirstNamesRequest(request)) => {
                request.trace_reach().map(TraceReach::bounded)
            }
            Self::Operations(request) => Some(TraceReach::bounded(with_margin(&request.time_unix_nano))),
            Self::Search(request) if request.needs_whole_traces() => {
                whole(&request.query, &request.time_unix_nano)
            }
            Self::Names(NamesRequest { of: NamesOf::Values { field, query }, time_unix_nano })
                if field.is_trace_level() =>
            {
                whole(query, time_unix_nano)
            }
            _ if !self.evaluates_whole_traces() => None,
            Self::SpanMetrics(request) => whole(&request.query, &request.intervals.time_unix_nano()),
            Self::Compare(request) => whole(&request.comparison.of, &request.intervals.time_unix_nano()),
            Self::TraceIds(TraceIdsRequest { query: ParsedQuery::Spans(query), time_unix_nano })
            | Self::Names(NamesRequest {
                of: NamesOf::Attributes { query: Some(query), .. } | NamesOf::Values { query, .. },
                time_unix_nano,
            }) => whole(query, time_unix_nano),
            Self::Similar(request) => whole(&Spanset::all(), &request.time_unix_nano),
            _ => None,
        }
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
            || matches!(self, TraceIds(_) | Candidates(_) | Presence(_) | Versions(_) | Senders(_))
    }
}
