//! The scan interface, through which queries read rows regardless of where they are stored.
//!
//! Scans deduplicate: a row that is in several memtables or segments is returned once. Among rows with the
//! same key, the greatest canonical encoding wins (PROTOCOL, failure 14), so results do not depend on arrival
//! order.

mod budget;
mod profile;
mod predicate;
mod times;
mod series;
mod samples;
mod samples_copy;
mod ha_selection;
mod top_logs;
mod versions;
mod watermarks;
mod deletion;
mod usage;
mod reference;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use foldhash::HashSet;
use oteld_types::tombstone::Tombstones;
use thiserror::Error;

pub use crate::attributes::AttributeColumn;
pub use crate::column::search::TextFilter;
pub use crate::column::{FormatError, Scalar, TextVectorBuilder, Vector, retain_by_mask};
pub use crate::index::dictionaries::Listing;
pub use crate::index::text::SubstringFilter;
use crate::model::{AnyValue, Series, Shard, Signal, SpanRow, Stream, Tenant};
pub use crate::page::{
    BodyFields, BodyFormat, ColumnBatch, Field, HistogramRef, HistogramRun, PointProjection, Projection,
    StreamColumn, StreamField, StreamList, ValueRef,
};
pub use crate::series::{LabelSource, SeriesLabel};
pub use budget::{MemoryPool, MemoryReservation, QueryMemory, ScanBudget};
pub use deletion::{DeletionMatcher, MatchSink};
pub use ha_selection::{HA_REACH_NANOS_MAX, select_ha_replicas};
pub use predicate::{KeyPattern, ListedSegments, Predicate, ValueTest};
pub use profile::{Counter, Phase, PhaseTimer, Profile};
pub use reference::RowSet;
pub use samples::SeriesSamples;
pub use samples_copy::SamplesCopy;
pub use series::{SelectSeries, SeriesListing, SeriesPredicate};
pub use times::Times;
pub use top_logs::{TopLogs, read_logs};
pub use usage::{GroupSize, StorageUsage, UnflushedSize, UsageClassifier, UsageItem, UsageVisitor};
pub use versions::{ScanCheckpoint, SourceVersion, SourceVisitor};
pub use watermarks::Watermark;

/// The tenant, shards and time range that a scan covers.
#[derive(Clone, Debug)]
pub struct ScanScope {
    pub tenant: Tenant,
    /// The shards to scan. Rows of other shards are ignored even if the node stores them.
    pub shards: Arc<BTreeSet<Shard>>,
    /// Half-open event time range in nanoseconds since the Unix epoch. A span is in scope if it overlaps the
    /// range, however early it started.
    pub time_unix_nano: Range<u64>,
}

/// The time order in which a scan delivers batches, by their oldest or newest row. Batches can overlap in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    OldestFirst,
    NewestFirst,
    /// Unspecified order, which is the cheapest. Suitable for aggregations.
    Any,
}

impl Order {
    /// Maps a timestamp to a sort key. Smaller keys come first.
    pub fn rank(self, time_unix_nano: u64) -> u64 {
        if self == Order::NewestFirst { !time_unix_nano } else { time_unix_nano }
    }
}

/// How a scan treats rows that are stored more than once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deduplication {
    /// Delivers every stored copy and version. This is the cheapest, and suits callers that build a set.
    Off,
    /// Delivers each log record or span of a shard once. Reassembled traces come last, regardless of order.
    Rows,
    /// Same as `Rows`, and the spans of a trace in one shard are adjacent in one batch, sorted by (start, span id, kind).
    WholeTraces,
}

/// A scan of log records or spans.
#[derive(Clone, Copy)]
pub struct ScanRequest<'a> {
    pub signal: Signal,
    pub scope: &'a ScanScope,
    pub predicate: &'a Predicate<'a>,
    /// The visitor reads at most these fields. Batches of reassembled traces may lack the others.
    pub projection: Projection<'a>,
    pub order: Order,
    pub deduplication: Deduplication,
    /// If set, the scan need not reassemble a trace unless one of its spans passes this test and precedes the cutoff.
    pub candidates: Option<RowTest<'a>>,
    /// If set, the scan may omit the spans of all other traces.
    pub traces: Option<&'a HashSet<[u8; 16]>>,
    /// If set, the visitor needs only the spans that start in the range, and the scan may omit the others. Its cost for each
    /// [`Window`](crate::model::Window) then does not depend on the other windows.
    pub by_start: bool,
}

impl<'a> ScanRequest<'a> {
    /// Creates a request for all fields of deduplicated rows, in any order.
    pub fn new(signal: Signal, scope: &'a ScanScope, predicate: &'a Predicate<'a>) -> Self {
        let order = Order::Any;
        let deduplication = Deduplication::Rows;
        ScanRequest {
            signal,
            scope,
            predicate,
            projection: Projection::ALL,
            order,
            deduplication,
            candidates: None,
            traces: None,
            by_start: false,
        }
    }
}

impl fmt::Display for ScanRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let order = match self.order {
            Order::OldestFirst => ", oldest first",
            Order::NewestFirst => ", newest first",
            Order::Any => "",
        };
        let deduplication = match self.deduplication {
            Deduplication::Off => "",
            Deduplication::Rows => ", deduplicated",
            Deduplication::WholeTraces => ", grouped by trace",
        };
        write!(f, "scan {}{order}{deduplication}", self.signal.name())?;
        if matches!(self.predicate, Predicate::True) {
            Ok(())
        } else {
            write!(f, "; prune by {}", self.predicate)
        }
    }
}

/// Tells a scan how to proceed after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    Continue,
    /// Rows that come after this event time (Unix nanoseconds) in the scan's order may be omitted from now on.
    Cutoff(u64),
    Stop,
}

impl Flow {
    /// Returns the greatest [`Order::rank`] that the visitor still needs.
    pub fn rank_max(self, order: Order) -> u64 {
        match self {
            Flow::Cutoff(time) if order != Order::Any => order.rank(time),
            _ => u64::MAX,
        }
    }
}

/// Returns one boolean per selected row of a batch.
pub type RowTest<'a> = &'a dyn Fn(&ColumnBatch<'_>) -> Result<Vec<bool>, FormatError>;

/// Receives the non-empty batches of a scan.
pub type BatchVisitor<'a> = &'a mut dyn FnMut(ColumnBatch<'_>) -> Result<Flow, ScanError>;

/// An error that aborts a scan.
#[derive(Debug, Error)]
pub enum ScanError {
    #[error("the query reached its limit of {limit} {what}")]
    Limit { what: &'static str, limit: u64 },
    #[error(
        "the query needs too much of the {limit} bytes of memory shared by all queries: narrow the query, or raise \
         `{setting}` and `node.memory_bytes_max`, which caps it"
    )]
    TooLarge { limit: u64, setting: &'static str },
    #[error(
        "concurrent queries reached their shared limit of {limit} bytes of memory: retry later, or raise \
         `{setting}` and `node.memory_bytes_max`, which caps it"
    )]
    Busy { limit: u64, setting: &'static str },
    #[error("cannot read {what}: {reason}")]
    Corrupt { what: String, reason: String },
    /// A column of a batch cannot be read. The scan turns this into `Corrupt` to name the file.
    #[error(transparent)]
    Column(#[from] FormatError),
}

/// Read access to an immutable snapshot of a node's metrics, logs and traces.
pub trait Scan: ScanMetadata {
    /// Returns the series that match `select` and have a point in scope, sorted by id. `select` is called
    /// once per series, in unspecified order. A series with points in several shards may be passed once per shard.
    fn series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError>;

    /// Passes series that match `select` and have a point in scope to `listing`, until none of the others has a part
    /// that it needs.
    fn list_series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
        listing: &mut dyn SeriesListing,
    ) -> Result<(), ScanError> {
        let _ = self.series(scope, budget, select)?.iter().try_for_each(|series| listing.add(series));
        Ok(())
    }

    /// Visits the points of each series that matches `select`, in unspecified order. A series with points in several
    /// shards may be visited once per shard. `select` may be called more than once per series, and for series with no
    /// point in scope. Memory use does not grow with the number of series.
    fn samples(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        projection: PointProjection,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError>;

    /// Returns the log or span streams that have a row in scope, sorted by id.
    fn streams(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Vec<Arc<Stream>>, ScanError>;

    /// Visits the log records or spans in scope as column batches. Includes every row that satisfies the
    /// request's predicate, and possibly others.
    fn scan(
        &self,
        request: &ScanRequest<'_>,
        budget: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<(), ScanError>;

    /// Same as [`Scan::scan`], but may omit the rows that the scans up to `checkpoint` have delivered, and may deliver rows
    /// outside the time range. Flushes and compactions cause rows to be delivered again. The returned checkpoint is valid
    /// only if the request had no predicate and the visitor did not end the scan early.
    fn scan_since(
        &self,
        _checkpoint: &ScanCheckpoint,
        request: &ScanRequest<'_>,
        budget: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<ScanCheckpoint, ScanError> {
        self.scan(request, budget, visit).map(|()| ScanCheckpoint::default())
    }

    /// Visits the in-scope spans of each requested trace, sorted by (start, span id, kind). Traces are visited in
    /// id order, and omitted if they have no such span. Memory use does not grow with the number of traces.
    fn traces_by_id(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
        projection: &Projection<'_>,
        visit: &mut dyn FnMut(Vec<SpanRow>) -> ControlFlow<()>,
    ) -> Result<(), ScanError>;
}

/// The metadata of a snapshot, which is available without reading rows.
pub trait ScanMetadata: Send + Sync {
    /// Visits the segments and memtable buckets that may have rows in scope. A row can be in several sources.
    fn each_source(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        visit: SourceVisitor<'_>,
    ) -> Result<(), ScanError>;

    /// Returns the positions of this replica and of its peers up to which the snapshot has all rows of `shards`.
    fn watermarks(&self, _shards: &BTreeSet<Shard>) -> Vec<Watermark> {
        Vec::new()
    }

    /// Returns event times, in Unix nanoseconds, that include those of all rows in scope that a snapshot with the watermarks
    /// `since` may have lacked. That snapshot can be of another replica. The ranges may overlap and exceed the scope.
    fn written_since(&self, _signal: Signal, scope: &ScanScope, _since: &[Watermark]) -> Vec<Range<u64>> {
        vec![scope.time_unix_nano.clone()]
    }

    /// Returns the number of rows that the segments in scope hold for its tenant and shards, counting every stored copy.
    /// Returns `None` if a memtable may have rows in scope, or if a segment still has deleted rows.
    fn flushed_rows(&self, _: Signal, _: &ScanScope, _: &ScanBudget) -> Result<Option<u64>, ScanError> {
        Ok(None)
    }

    /// Returns the latest time at which the segments in scope got rows that a merge has then deduplicated, in Unix nanoseconds
    /// of this node's clock; 0 if there are none. Such a row may have replaced a value, which [`Self::flushed_rows`] does not show.
    fn deduplicated_unix_nano(&self, _: Signal, _: &ScanScope, _: &ScanBudget) -> u64 {
        0
    }

    /// Returns the event time, in Unix nanoseconds, before which the rows of `tenant` have expired.
    fn retention_floor(&self, _signal: Signal, _tenant: &Tenant) -> u64 {
        0
    }

    /// Returns the tombstones whose rows this snapshot omits.
    fn tombstones(&self) -> Arc<Tombstones> {
        Arc::default()
    }

    /// Returns the tenants that have rows of `signal` in any shard, and possibly some whose rows were deleted. Each has a
    /// time of this node's clock after which none of these rows was added, in Unix nanoseconds. Flushes, compactions and
    /// the writes of other tenants do not change it.
    fn tenants(&self, signal: Signal) -> Result<BTreeMap<Tenant, u64>, ScanError>;

    /// Returns the sizes of the snapshot's segments in a cluster with so many `replicas`; `None` if it has no files.
    fn storage_usage(&self, _replicas: u32) -> Option<Box<dyn StorageUsage + '_>> {
        None
    }

    /// Returns the numbers of local and of tiered segments that a scan of `scope` would consider.
    fn segment_counts(&self, _signal: Signal, _scope: &ScanScope) -> (usize, usize) {
        (0, 0)
    }

    /// Returns the entries of `listing` that are known without reading spans, and the predicate with which a scan
    /// finds the rest. Entries can stem from superseded versions of a span, or from a repeated attribute key.
    fn span_dictionary(
        &self,
        _scope: &ScanScope,
        _budget: &ScanBudget,
        _listing: &Listing,
    ) -> Result<(Vec<AnyValue>, Predicate<'static>), ScanError> {
        Ok((Vec::new(), Predicate::True))
    }
}
