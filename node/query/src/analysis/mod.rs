//! Analyses that no query language expresses: log patterns, error groups, similar traces, incident diagnosis and service
//! statistics.
//!
//! Each analysis is a [`Request`]. Storage nodes reduce their rows to a reply whose size does not depend on the row count,
//! and merging replies gives the same result in any order. `docs/analysis.md` describes the methods.

mod mask;
mod drain;
pub mod patterns;
pub mod errors;
pub(crate) mod trace;
pub mod breakdown;
mod vector;
mod vector_index;
pub mod similar;
pub mod operations;
pub mod diagnosis;
pub mod versions;
pub(crate) mod own_series;
pub mod statistics;

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::promql::rollup;
use crate::{LeafCaches, LeafContext, Partitioning, QueryError, QueryErrorKind, sampling};
use statistics::{checkpoints, compute, fingerprints, series};
pub use trace::{Operation, TraceOverview};
pub use vector::TraceVector;
pub(crate) use vector_index::VectorCache;

/// An analysis that runs on every storage node.
pub trait Request: Into<LeafRequest> {
    type Reply: Merge + TryFrom<LeafReply, Error = QueryError>;
}

/// A reply that combines with the replies of other shards.
pub trait Merge: Default {
    fn merge(&mut self, other: Self);
}

/// Defines the enums that transport requests and replies, and their conversions.
macro_rules! analyses {
    ($($variant:ident: $request:ty => $reply:ty,)*) => {
        /// An analysis request to a storage node.
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub enum LeafRequest {
            $($variant($request),)*
        }

        /// A storage node's reply. The variant matches that of the request.
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub enum LeafReply {
            $($variant($reply),)*
        }

        $(impl Request for $request {
            type Reply = $reply;
        }

        impl From<$request> for LeafRequest {
            fn from(request: $request) -> Self {
                LeafRequest::$variant(request)
            }
        }

        impl TryFrom<LeafReply> for $reply {
            type Error = QueryError;

            fn try_from(reply: LeafReply) -> Result<Self, QueryError> {
                if let LeafReply::$variant(reply) = reply { Ok(reply) } else { Err(wrong_reply()) }
            }
        })*
    };
}

analyses! {
    Patterns: patterns::PatternsRequest => patterns::LineCounts,
    Errors: errors::ErrorsRequest => errors::ErrorGroups,
    Similar: similar::SimilarRequest => similar::SimilarTraces,
    Operations: operations::OperationsRequest => operations::OperationProfile,
    Versions: versions::VersionsRequest => versions::SourceVersions,
    Tenants: versions::TenantsRequest => versions::TenantNames,
    Fingerprints: fingerprints::FingerprintsRequest => fingerprints::Fingerprints,
    Checkpoints: checkpoints::CheckpointsRequest => checkpoints::Checkpoints,
    Compute: compute::ComputeRequest => statistics::Aggregates,
    Stored: series::StoredRequest => series::StoredTotals,
    Coverage: rollup::CoverageRequest => rollup::Coverage,
    Rollups: rollup::BuildRequest => rollup::NewBlocks,
    TraceCount: sampling::CountRequest => sampling::TraceCount,
    Retained: sampling::SelectRequest => sampling::RetainedTraces,
}

impl LeafRequest {
    pub(crate) fn partitioning(&self) -> Partitioning {
        match self {
            LeafRequest::Patterns(_) => Partitioning::ByLogPage,
            LeafRequest::Errors(_)
            | LeafRequest::Operations(_)
            | LeafRequest::Compute(_)
            | LeafRequest::TraceCount(_)
            | LeafRequest::Stored(_) => Partitioning::ByShard,
            // Each set of shards would have its own vector index.
            LeafRequest::Similar(_) => Partitioning::None,
            // Versions depend on the set of shards, which must not vary with the number of idle cores.
            LeafRequest::Versions(_) | LeafRequest::Fingerprints(_) | LeafRequest::Coverage(_) => {
                Partitioning::None
            }
            LeafRequest::Tenants(_)
            | LeafRequest::Checkpoints(_)
            | LeafRequest::Rollups(_)
            | LeafRequest::Retained(_) => Partitioning::None,
        }
    }
}

impl LeafReply {
    /// Estimates the size of a reply that was deserialized from `wire_bytes` bytes, including that of merging it.
    pub(crate) fn decoded_bytes(&self, wire_bytes: usize) -> usize {
        match self {
            LeafReply::Patterns(counts) => counts.memory_bytes(),
            LeafReply::Compute(aggregates) | LeafReply::Stored(series::StoredTotals(aggregates)) => {
                2 * aggregates.memory_bytes()
            }
            LeafReply::Rollups(_) | LeafReply::Retained(_) => 3 * wire_bytes,
            _ => 6 * wire_bytes,
        }
    }
}

pub(crate) fn leaf(
    context: &LeafContext<'_>,
    request: &LeafRequest,
    caches: &LeafCaches,
) -> Result<LeafReply, QueryError> {
    Ok(match request {
        LeafRequest::Patterns(request) => LeafReply::Patterns(patterns::leaf(context, request)?),
        LeafRequest::Errors(request) => LeafReply::Errors(errors::leaf(context, request)?),
        LeafRequest::Similar(request) => {
            LeafReply::Similar(similar::leaf(context, request, &caches.trace_vectors)?)
        }
        LeafRequest::Operations(request) => LeafReply::Operations(operations::leaf(context, request)?),
        LeafRequest::Versions(request) => LeafReply::Versions(versions::leaf(context, request)?),
        LeafRequest::Tenants(request) => LeafReply::Tenants(versions::tenants(context, request)?),
        LeafRequest::Fingerprints(request) => {
            LeafReply::Fingerprints(fingerprints::leaf(context, request, &caches.fingerprints)?)
        }
        LeafRequest::Checkpoints(request) => LeafReply::Checkpoints(checkpoints::leaf(context, request)?),
        LeafRequest::Compute(request) => LeafReply::Compute(compute::leaf(context, request)?),
        LeafRequest::Stored(request) => LeafReply::Stored(series::leaf(context, request)?),
        LeafRequest::Coverage(request) => {
            LeafReply::Coverage(rollup::coverage(context, request, &caches.row_counts)?)
        }
        LeafRequest::Rollups(request) => LeafReply::Rollups(rollup::build(context, request)?),
        LeafRequest::TraceCount(request) => LeafReply::TraceCount(sampling::count(context, request)?),
        LeafRequest::Retained(request) => LeafReply::Retained(sampling::select(context, request)?),
    })
}

/// Merges the replies of all storage nodes.
///
/// # Errors
/// [`QueryErrorKind::Internal`] if a reply is of another request.
pub fn merge<R: Request>(replies: Vec<crate::LeafReply>) -> Result<R::Reply, QueryError> {
    let mut merged = R::Reply::default();
    for reply in replies {
        let crate::LeafReply::Analysis(reply) = reply else { return Err(wrong_reply()) };
        merged.merge(reply.try_into()?);
    }
    Ok(merged)
}

fn wrong_reply() -> QueryError {
    QueryError::new(
        QueryErrorKind::Internal,
        "a storage node sent the wrong reply type to an analysis request",
    )
}
