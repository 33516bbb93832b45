//! Trace queries for the Jaeger and Tempo APIs: TraceQL, lookup by id, tag names and values, and service
//! dependencies.
//!
//! All spans of a trace are in one shard, so filters over a whole trace run on one storage node. The
//! exception is a trace that was in progress when the shard count changed: it is split over two shards, and
//! a query may evaluate each shard's spans separately.

pub mod ast;
mod lexer;
pub mod parser;

mod batch_filter;
mod candidates;
mod columns;
mod display;
mod fields;
mod filter;
mod item;
mod pipeline;
mod predicate;
mod projection;
pub(crate) mod stream_fields;
mod series_operators;
mod span_scan;
mod summary;
pub mod trace;
pub(crate) mod tree;
mod whole_traces;

pub mod by_id;
mod compare;
pub mod dependencies;
mod execution;
pub mod metrics;
pub mod names;
pub mod search;
pub mod series;

#[cfg(test)]
mod tests;

use std::ops::Range;

use oteld_store::scan::ScanScope;
use serde::{Deserialize, Serialize};

use crate::{LeafContext, QueryError, QueryErrorKind};

pub use by_id::{TracesReply, TracesRequest};
pub use compare::{CompareReply, CompareRequest};
pub use dependencies::{DependenciesReply, DependenciesRequest};
pub use display::duration_text;
pub use execution::{MetricsExecution, MetricsResult};
pub use metrics::{MetricsReply, MetricsRequest};
pub use names::{Name, NamesOf, NamesReply, NamesRequest, ValueKind};
pub use parser::{parse, parse_metrics, parse_unfinished};
pub use search::{SearchReply, SearchRequest, SpanSummary, TraceSummary};

/// A trace query request to a storage node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeafRequest {
    Search(SearchRequest),
    Traces(TracesRequest),
    Names(NamesRequest),
    Dependencies(DependenciesRequest),
    Metrics(MetricsRequest),
    /// Storage nodes below feature level 17 reject this request.
    Compare(Box<CompareRequest>),
}

/// A storage node's reply to a trace query. The variant matches the request's variant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeafReply {
    Search(SearchReply),
    Traces(TracesReply),
    Names(NamesReply),
    Dependencies(DependenciesReply),
    Metrics(MetricsReply),
    Compare(CompareReply),
}

impl LeafReply {
    /// Unwraps a search reply. Fails for any other variant.
    pub fn into_search(self) -> Result<SearchReply, QueryError> {
        match self {
            LeafReply::Search(reply) => Ok(reply),
            _ => Err(wrong_variant("a search")),
        }
    }

    /// Unwraps a trace-by-id reply. Fails for any other variant.
    pub fn into_traces(self) -> Result<TracesReply, QueryError> {
        match self {
            LeafReply::Traces(reply) => Ok(reply),
            _ => Err(wrong_variant("traces")),
        }
    }

    /// Unwraps a name listing reply. Fails for any other variant.
    pub fn into_names(self) -> Result<NamesReply, QueryError> {
        match self {
            LeafReply::Names(reply) => Ok(reply),
            _ => Err(wrong_variant("names")),
        }
    }

    /// Unwraps a service dependencies reply. Fails for any other variant.
    pub fn into_dependencies(self) -> Result<DependenciesReply, QueryError> {
        match self {
            LeafReply::Dependencies(reply) => Ok(reply),
            _ => Err(wrong_variant("dependencies")),
        }
    }

    /// Unwraps a TraceQL metrics reply. Fails for any other variant.
    pub fn into_metrics(self) -> Result<MetricsReply, QueryError> {
        match self {
            LeafReply::Metrics(reply) => Ok(reply),
            _ => Err(wrong_variant("metrics")),
        }
    }
}

fn wrong_variant(wanted: &str) -> QueryError {
    QueryError::new(
        QueryErrorKind::Internal,
        format!("a storage node sent the wrong reply type to a request for {wanted}"),
    )
}

/// Executes a trace request on this node's rows. Blocking: do not call it on an async runtime thread.
pub fn leaf(context: &LeafContext<'_>, request: &LeafRequest) -> Result<LeafReply, QueryError> {
    Ok(match request {
        LeafRequest::Search(request) => LeafReply::Search(search::leaf(context, request)?),
        LeafRequest::Traces(request) => LeafReply::Traces(by_id::leaf(context, request)?),
        LeafRequest::Names(request) => LeafReply::Names(names::leaf(context, request)?),
        LeafRequest::Dependencies(request) => LeafReply::Dependencies(dependencies::leaf(context, request)?),
        LeafRequest::Metrics(request) => LeafReply::Metrics(metrics::leaf(context, request)?),
        LeafRequest::Compare(request) => LeafReply::Compare(compare::leaf(context, request)?),
    })
}

pub(crate) fn scope_of(context: &LeafContext<'_>, time_unix_nano: &Range<u64>) -> ScanScope {
    ScanScope {
        tenant: context.tenant.clone(),
        shards: context.shards.clone(),
        time_unix_nano: time_unix_nano.clone(),
    }
}
