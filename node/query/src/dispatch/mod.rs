//! The table of all leaf requests. It pairs each request with its reply type and the function that executes it.
//!
//! Callers use the typed [`Request`]. Only the transport sees the enums [`LeafRequest`] and [`LeafReply`].

mod extent;
mod subqueries;

use oteld_analysis::errors::join;
use oteld_analysis::statistics::{
    self, checkpoints, compute, counts, fingerprints, links, overflow, revisions, series, zeros,
};
use oteld_analysis::{self as analysis, admission, doctor, errors, operations, patterns, similar};
use oteld_logql as logql;
use oteld_logql::view::log_labels_bytes;
use oteld_promql::{self as promql, rollup};
use oteld_query_foundation::{LeafContext, QueryError, changes, versions};
use oteld_traceql::{self as traceql, crossing};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

pub use self::extent::{Extent, TraceReach};
use crate::sampling::{self, SampledScan};
use crate::{copy_search, deletion, export};
use crate::{semi_join, senders, usage};

/// The part of a query that runs on every storage node (a leaf).
pub trait Request: Clone + Into<LeafRequest> + Send + 'static {
    /// The result for one set of shards.
    type Reply: Send + 'static;

    /// Unwraps transported replies. Fails if any of them belongs to another type of request.
    fn replies(replies: Vec<LeafReply>) -> Result<Vec<Self::Reply>, QueryError>;

    /// Same as [`leaf()`], with a typed reply.
    fn execute(&self, context: &LeafContext<'_>) -> Result<Self::Reply, QueryError> {
        let reply = leaf(context, &self.clone().into())?;
        Ok(Self::replies(vec![reply])?.remove(0))
    }
}

/// Expands rows of the form `Variant(Request) -> Reply = function;`. The function takes the context and the request.
/// If the row ends with `, field`, it also takes that field of [`LeafCaches`].
macro_rules! requests {
    ($($variant:ident($request:ty) -> $reply:ty = $execute:path $(, $cache:ident)?;)*) => {
        /// Any [`Request`], as it is sent to a storage node.
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub enum LeafRequest {
            $($variant($request),)*
        }

        /// A storage node's reply. The variant matches that of the [`LeafRequest`].
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub enum LeafReply {
            $($variant($reply),)*
        }

        fn dispatch(
            context: &LeafContext<'_>,
            request: &LeafRequest,
            caches: &LeafCaches,
        ) -> Result<LeafReply, QueryError> {
            match request {
                $(LeafRequest::$variant(request) => {
                    $execute(context, request $(, &caches.$cache)?).map(LeafReply::$variant)
                })*
            }
        }

        $(impl From<$request> for LeafRequest {
            fn from(request: $request) -> Self {
                LeafRequest::$variant(request)
            }
        }

        impl Request for $request {
            type Reply = $reply;

            fn replies(replies: Vec<LeafReply>) -> Result<Vec<$reply>, QueryError> {
                let mut typed = Vec::with_capacity(replies.len());
                for reply in replies {
                    let LeafReply::$variant(reply) = reply else { return Err(QueryError::wrong_reply()) };
                    typed.push(reply);
                }
                Ok(typed)
            }
        })*
    };
}

requests! {
    // PromQL and rollups.
    Samples(promql::SamplesRequest) -> promql::SamplesReply = promql::leaf::leaf;
    SamplesBatch(promql::SamplesBatch) -> Vec<promql::SamplesReply> = promql::leaf::batch;
    Catalog(promql::CatalogRequest) -> promql::Catalog = promql::listing::leaf;
    Exemplars(promql::ExemplarsRequest) -> Vec<promql::ExemplarSeries> = promql::exemplars::leaf;
    Cardinality(promql::CardinalityRequest) -> promql::Cardinality = promql::cardinality::leaf;
    Coverage(rollup::CoverageRequest) -> rollup::Coverage = rollup::coverage, row_counts;
    Rollups(rollup::BuildRequest) -> rollup::NewBlocks = rollup::build;

    // LogQL.
    LogEntries(logql::EntriesRequest) -> logql::EntriesReply = logql::leaf::entries;
    LogSamples(logql::SamplesRequest) -> logql::SamplesReply = logql::leaf::samples;
    LogStreams(logql::StreamsRequest) -> Vec<logql::Labels> = logql::leaf::streams;
    LogVolumes(logql::VolumesRequest) -> Vec<logql::StreamVolume> = logql::leaf::volumes;

    // TraceQL.
    Search(traceql::SearchRequest) -> traceql::SearchReply = traceql::search::leaf;
    Traces(traceql::TracesRequest) -> traceql::TracesReply = traceql::by_id::leaf;
    Names(traceql::NamesRequest) -> traceql::NamesReply = traceql::names::leaf;
    SpanMetrics(traceql::MetricsRequest) -> traceql::MetricsReply = traceql::metrics::leaf;
    Compare(Box<traceql::CompareRequest>) -> traceql::CompareReply = traceql::compare::leaf;
    Candidates(crossing::CandidatesRequest) -> Vec<[u8; 16]> = crossing::candidates;
    Presence(crossing::PresenceRequest) -> Vec<[u8; 16]> = crossing::presence;

    // Semi-joins.
    TraceIds(semi_join::TraceIdsRequest) -> semi_join::TraceIdsReply = semi_join::leaf;

    // Analyses.
    Patterns(patterns::PatternsRequest) -> patterns::LineCounts = patterns::leaf;
    Errors(errors::ErrorsRequest) -> errors::ErrorGroups = errors::leaf;
    Exceptions(join::ExceptionsRequest) -> join::Exceptions = join::exceptions;
    SpanErrors(join::SpanErrorsRequest) -> join::SpanErrors = join::span_errors;
    LogErrors(join::LogErrorsRequest) -> errors::ErrorGroups = join::log_errors;
    Similar(similar::SimilarRequest) -> similar::SimilarTraces = similar::leaf, trace_vectors;
    Operations(operations::OperationsRequest) -> operations::OperationProfile = operations::leaf;
    Doctor(doctor::DoctorRequest) -> doctor::Examination = doctor::leaf;

    // Service statistics.
    Fingerprints(fingerprints::FingerprintsRequest) -> fingerprints::Fingerprints = fingerprints::leaf, fingerprints;
    Checkpoints(checkpoints::CheckpointsRequest) -> checkpoints::Checkpoints = checkpoints::leaf;
    Counts(counts::CountsRequest) -> counts::Counts = counts::leaf, stored_counts;
    Compute(compute::ComputeRequest) -> statistics::Aggregates = compute::leaf;
    Links(links::LinksRequest) -> links::Links = links::links;
    LinkedCalls(links::LinkedCallsRequest) -> statistics::Aggregates = links::linked_calls;
    StoredNames(overflow::StoredNamesRequest) -> admission::AdmittedNames = overflow::stored_names;
    FirstNames(overflow::FirstNamesRequest) -> overflow::FirstNames = overflow::first_names;
    Stored(series::StoredRequest) -> series::StoredTotals = series::leaf;
    StoredPoints(revisions::StoredPointsRequest) -> revisions::StoredPoints = revisions::stored_points;
    Activity(zeros::ActivityRequest) -> zeros::Activity = zeros::activity;

    // Sampling.
    TraceCount(sampling::CountRequest) -> sampling::TraceCount = sampling::count;
    Retained(sampling::SelectRequest) -> sampling::RetainedTraces = sampling::select;

    // Deletion and export.
    DeletionPreview(deletion::PreviewRequest) -> deletion::Preview = deletion::preview;
    NewestTimes(deletion::NewestTimesRequest) -> deletion::NewestTimes = deletion::newest_times;
    UnmatchedNames(deletion::UnmatchedNamesRequest) -> deletion::UnmatchedNames = deletion::unmatched_names;
    RollupDays(deletion::RollupDaysRequest) -> deletion::RollupDays = deletion::rollup_days;
    DeletedRows(copy_search::DeletedRowsRequest) -> copy_search::DeletedRows = copy_search::deleted_rows;
    Copies(copy_search::CopiesRequest) -> copy_search::Copies = copy_search::copies;
    Sightings(copy_search::SightingsRequest) -> copy_search::Sightings = copy_search::sightings;
    Export(export::ExportRequest) -> export::Page = export::leaf;

    // Storage usage.
    Breakdown(usage::BreakdownRequest) -> usage::Breakdown = usage::breakdown;
    TenantSizes(usage::TenantSizesRequest) -> usage::TenantSizes = usage::tenant_sizes;
    WindowSizes(usage::WindowSizesRequest) -> usage::WindowSizes = usage::window_sizes;

    // Store metadata.
    Senders(senders::SendersRequest) -> senders::Senders = senders::leaf;
    Versions(versions::VersionsRequest) -> versions::SourceVersions = versions::leaf;
    Changes(changes::ChangesRequest) -> changes::Changes = changes::leaf;
    Tenants(versions::TenantsRequest) -> versions::TenantNames = versions::tenants;
}

/// How a storage node runs a request in parallel. The front merges the partitions' replies like those of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partitioning {
    /// Each partition would repeat most of the work, as in a lookup or an unfiltered search.
    None,
    ByShard,
    /// The store divides each scan; see its `Pin::partition`.
    ByStore,
}

impl LeafRequest {
    /// Serializes to MessagePack with named fields. The codecs are not generic, so only this crate compiles them.
    pub fn encode(&self) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        rmp_serde::to_vec_named(self)
    }

    /// Deserializes the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        // A first pass without a type applies the decoder's nesting limit to the whole message, which protects the stack.
        rmp_serde::from_slice::<IgnoredAny>(bytes)?;
        rmp_serde::from_slice(bytes)
    }

    /// Returns how to divide the request among the cores of a storage node.
    pub fn partitioning(&self) -> Partitioning {
        match self {
            Self::LogEntries(request) if request.query.stages.is_empty() => Partitioning::None,
            Self::Names(request) if !request.of.has_filter() => Partitioning::None,
            Self::Traces(request) if request.trace_ids.len() == 1 => Partitioning::None,
            Self::LogEntries(_) | Self::LogSamples(_) | Self::LogVolumes(_) | Self::Patterns(_) => {
                Partitioning::ByStore
            }
            Self::SpanMetrics(request) if !request.needs_whole_traces() => Partitioning::ByStore,
            Self::Compare(request) if !request.needs_whole_traces() => Partitioning::ByStore,
            Self::Samples(_)
            | Self::Search(_)
            | Self::Traces(_)
            | Self::Names(_)
            | Self::SpanMetrics(_)
            | Self::Compare(_)
            | Self::TraceIds(_)
            | Self::Errors(_)
            | Self::Exceptions(_)
            | Self::SpanErrors(_)
            | Self::LogErrors(_)
            | Self::Operations(_)
            | Self::Compute(_)
            | Self::Links(_)
            | Self::FirstNames(_)
            | Self::Stored(_)
            | Self::DeletedRows(_)
            | Self::DeletionPreview(_)
            | Self::Candidates(_)
            | Self::TraceCount(_) => Partitioning::ByShard,
            // Each partition would test the same trace filters.
            Self::Presence(_) => Partitioning::None,
            // Each partition would look up every selector, which is most of the work of small queries.
            Self::SamplesBatch(_) => Partitioning::None,
            // Each set of shards would have its own vector index.
            Self::Similar(_) => Partitioning::None,
            // Each partition would index all links, or examine as many rows as the whole.
            Self::LinkedCalls(_) | Self::Doctor(_) => Partitioning::None,
            // Versions depend on the set of shards, which must not vary with the number of idle cores.
            Self::Versions(_) | Self::Fingerprints(_) | Self::Counts(_) | Self::Coverage(_) => {
                Partitioning::None
            }
            Self::Catalog(_)
            | Self::Exemplars(_)
            | Self::Cardinality(_)
            | Self::Rollups(_)
            | Self::LogStreams(_)
            | Self::Checkpoints(_)
            | Self::StoredNames(_)
            | Self::StoredPoints(_)
            | Self::Activity(_)
            | Self::Retained(_)
            | Self::NewestTimes(_)
            | Self::UnmatchedNames(_)
            | Self::RollupDays(_)
            | Self::Export(_)
            | Self::Copies(_)
            | Self::Sightings(_)
            | Self::Breakdown(_)
            | Self::TenantSizes(_)
            | Self::WindowSizes(_)
            | Self::Senders(_)
            | Self::Changes(_)
            | Self::Tenants(_) => Partitioning::None,
        }
    }

    /// Returns whether the request includes the spans that tail sampling retained. Service statistics must not: they were
    /// stored before the other spans were dropped.
    fn reads_sampled_spans(&self) -> bool {
        matches!(
            self,
            Self::Search(_)
                | Self::Traces(_)
                | Self::Names(_)
                | Self::SpanMetrics(_)
                | Self::Compare(_)
                | Self::Candidates(_)
                | Self::Presence(_)
                | Self::TraceIds(_)
                | Self::Errors(_)
                | Self::SpanErrors(_)
                | Self::Similar(_)
                | Self::Operations(_)
                | Self::Doctor(_)
                | Self::DeletedRows(_)
                | Self::Sightings(_)
                | Self::DeletionPreview(_)
                | Self::Export(_)
        )
    }
}

impl LeafReply {
    /// Serializes to MessagePack with named fields.
    pub fn encode(&self) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        rmp_serde::to_vec_named(self)
    }

    /// Deserializes the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, rmp_serde::decode::Error> {
        rmp_serde::from_slice(bytes)
    }

    /// Estimates the size of a reply that was deserialized from `wire_bytes` bytes. Packed samples keep their
    /// size, whereas short labels grow more than tenfold.
    pub fn decoded_bytes(&self, wire_bytes: usize) -> usize {
        match self {
            Self::Samples(reply) => reply.bytes(),
            Self::SamplesBatch(replies) => replies.iter().map(promql::SamplesReply::bytes).sum(),
            Self::Catalog(catalog) => catalog.bytes(),
            Self::Exemplars(series) => series.iter().map(promql::ExemplarSeries::bytes).sum(),
            Self::Cardinality(counts) => counts.bytes(),
            Self::LogEntries(reply) => reply.bytes(),
            Self::LogSamples(ranges) => ranges.iter().map(logql::leaf::RangePartials::bytes).sum(),
            Self::LogStreams(streams) => streams.iter().map(log_labels_bytes).sum(),
            Self::LogVolumes(volumes) => volumes.iter().map(|volume| log_labels_bytes(&volume.labels)).sum(),
            Self::SpanMetrics(reply) => reply.bytes(),
            Self::Compare(reply) => reply.bytes(),
            Self::Export(_) => wire_bytes,
            // These replies consist of structs with named fields, and their item counts are limited.
            Self::Search(_) | Self::Traces(_) | Self::Names(_) => 2 * wire_bytes,
            // The remaining estimates include the memory for merging, which `Merge` does not charge.
            Self::Patterns(counts) => counts.memory_bytes(),
            Self::Exceptions(exceptions) => exceptions.memory_bytes(),
            Self::Links(links) => 2 * links.memory_bytes(),
            Self::Compute(aggregates)
            | Self::LinkedCalls(aggregates)
            | Self::Stored(series::StoredTotals(aggregates)) => 2 * aggregates.memory_bytes(),
            Self::StoredNames(names) => 2 * names.memory_bytes(),
            Self::Doctor(examination) => 6 * wire_bytes + examination.overhead_bytes(),
            Self::StoredPoints(points) => 2 * points.memory_bytes(),
            Self::Senders(senders) => 2 * senders.bytes(),
            Self::Activity(activity) => activity.memory_bytes(),
            Self::Rollups(_)
            | Self::Retained(_)
            | Self::TraceIds(_)
            | Self::Candidates(_)
            | Self::Presence(_) => 3 * wire_bytes,
            Self::Coverage(_)
            | Self::Errors(_)
            | Self::SpanErrors(_)
            | Self::LogErrors(_)
            | Self::Similar(_)
            | Self::Operations(_)
            | Self::Fingerprints(_)
            | Self::Checkpoints(_)
            | Self::Counts(_)
            | Self::FirstNames(_)
            | Self::DeletedRows(_)
            | Self::Copies(_)
            | Self::Sightings(_)
            | Self::TraceCount(_)
            | Self::DeletionPreview(_)
            | Self::NewestTimes(_)
            | Self::UnmatchedNames(_)
            | Self::RollupDays(_)
            | Self::Breakdown(_)
            | Self::TenantSizes(_)
            | Self::WindowSizes(_)
            | Self::Versions(_)
            | Self::Changes(_)
            | Self::Tenants(_) => 6 * wire_bytes,
        }
    }
}

/// Holds the fingerprints of about a month of one tenant's segments, the counts of 4,000 windows, and the row counts of
/// several years. More would only keep the entries of replaced segments for longer.
const SUMMARY_BYTES_MAX: u64 = 20 << 20;

/// Data that the queries of one store derive from its rows and keep for later queries.
#[derive(Debug)]
pub struct LeafCaches {
    trace_vectors: analysis::VectorCache,
    fingerprints: fingerprints::FingerprintCache,
    stored_counts: counts::CountCache,
    row_counts: rollup::RowCountCache,
}

impl Default for LeafCaches {
    fn default() -> Self {
        LeafCaches::new(SUMMARY_BYTES_MAX)
    }
}

impl LeafCaches {
    /// Creates empty caches. The summaries of segments that background jobs read take at most `bytes_max` bytes, and
    /// never more than 20 MiB. The query memory limit bounds the trace vectors.
    pub fn new(bytes_max: u64) -> Self {
        let fifth = bytes_max.min(SUMMARY_BYTES_MAX) / 5;
        LeafCaches {
            trace_vectors: analysis::VectorCache::default(),
            fingerprints: fingerprints::FingerprintCache::new(2 * fifth),
            stored_counts: counts::CountCache::new(2 * fifth),
            row_counts: rollup::RowCountCache::new(fifth),
        }
    }

    /// Executes a request on this node's rows. Blocking and CPU-heavy: do not call it on an async runtime thread.
    pub fn execute(&self, context: &LeafContext<'_>, request: &LeafRequest) -> Result<LeafReply, QueryError> {
        if request.reads_sampled_spans()
            && let Some(scan) = SampledScan::new(context.scan, &context.tenant)
        {
            return dispatch(&LeafContext { scan: &scan, ..context.clone() }, request, self);
        }
        dispatch(context, request, self)
    }
}

/// Same as [`LeafCaches::execute`], without keeping anything.
pub fn leaf(context: &LeafContext<'_>, request: &LeafRequest) -> Result<LeafReply, QueryError> {
    LeafCaches::default().execute(context, request)
}
