//! The scan interface, through which queries read rows regardless of where they are stored.
//!
//! Scans deduplicate: a row that is in several memtables or segments is returned once. Among rows with the
//! same key, the greatest canonical encoding wins (PROTOCOL, failure 14), so results do not depend on arrival
//! order.

pub mod budget;
pub mod log_runs;
mod scalar_samples;
mod overlaps;
pub mod pin;
mod pin_rows;
mod pin_source;
pub mod reference;
mod dedup;
mod trace_order;
mod series_filter;
mod times;

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use thiserror::Error;

pub use crate::column::values::{Scalar, TextFilter};
use crate::model::{LogRow, Metric, Point, Series, Shard, Signal, SpanRow, Stream, Tenant};
pub use crate::page::{IdTest, Number, Predicate, Projection, SpanColumns, ValueTest};
pub use budget::{MemoryReservation, QueryMemory, ScanBudget};
pub use log_runs::{LogRun, RunsBy};
pub use pin::Pin;
pub use reference::RowSet;
pub use scalar_samples::ScalarSeries;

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

/// The time order in which a scan returns rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    OldestFirst,
    NewestFirst,
    /// Unspecified order, which is the cheapest. Suitable for aggregations.
    Any,
}

/// Filters, projection and limit of a log scan.
pub struct LogFilter<'a> {
    /// Selects the streams to scan. Called once per stream.
    pub streams: &'a mut dyn FnMut(&Stream) -> bool,
    /// Best-effort filter on log lines. It is not applied to non-string bodies or to pages in the legacy
    /// format, so the caller must check those records.
    pub line: Option<TextFilter<'a>>,
    /// Best-effort pushdown predicate: the scan may still return records that do not match.
    pub predicate: &'a Predicate<'a>,
    pub projection: Projection<'a>,
    /// Limit pushdown: the maximum number of records that the caller will consume from a time-ordered scan.
    pub first: Option<usize>,
}

impl<'a> LogFilter<'a> {
    /// Creates a filter that selects all records of the streams for which `take` returns true.
    pub fn streams(take: &'a mut dyn FnMut(&Stream) -> bool) -> Self {
        LogFilter {
            streams: take,
            line: None,
            predicate: &Predicate::True,
            projection: Projection::ALL,
            first: None,
        }
    }
}

/// An error that aborts a scan.
#[derive(Debug, Error)]
pub enum ScanError {
    #[error("the query was cancelled")]
    Cancelled,
    #[error("the query reached its limit of {limit} {what}")]
    Limit { what: &'static str, limit: u64 },
    #[error(
        "the query needs too much of the {limit} bytes of memory shared by all queries: narrow the query, or raise \
         `{setting}`"
    )]
    TooLarge { limit: u64, setting: &'static str },
    #[error(
        "concurrent queries reached their shared limit of {limit} bytes of memory: retry later, or raise `{setting}`"
    )]
    Busy { limit: u64, setting: &'static str },
    #[error("cannot read {what}: {reason}")]
    Corrupt { what: String, reason: String },
}

/// Whether a scan decodes exemplars. Most queries do not need them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exemplars {
    Read,
    Skip,
}

/// The points of one series, sorted by time and deduplicated by timestamp.
#[derive(Clone, Debug, PartialEq)]
pub struct SeriesPoints {
    pub series: Arc<Series>,
    pub points: Vec<Point>,
}

/// Selects the series to scan. Implemented for any `FnMut(&Series) -> bool`.
pub trait SelectSeries {
    /// Returns false if no series of the metric can match, which lets the scan skip all of them.
    fn matches_metric(&mut self, _: &Arc<Metric>) -> bool {
        true
    }

    fn matches(&mut self, series: &Series) -> bool;
}

impl<F: FnMut(&Series) -> bool> SelectSeries for F {
    fn matches(&mut self, series: &Series) -> bool {
        self(series)
    }
}

/// Selects all series of the metrics that match a predicate.
pub struct MetricSelector<F>(pub F);

impl<F: FnMut(&Metric) -> bool> SelectSeries for MetricSelector<F> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.0(metric)
    }

    fn matches(&mut self, _: &Series) -> bool {
        true
    }
}

/// Restricts a series selector to gauges and sums.
struct OnlyScalars<'a>(&'a mut dyn SelectSeries);

impl SelectSeries for OnlyScalars<'_> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.0.matches_metric(metric) && metric.kind.is_scalar()
    }

    fn matches(&mut self, series: &Series) -> bool {
        self.0.matches(series)
    }
}

/// Read access to an immutable snapshot of a node's metrics, logs and traces.
pub trait Scan: Send + Sync {
    /// Returns the series that match `select` and have a point in scope, sorted by id. `select` is called
    /// once per series, in unspecified order.
    fn series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError>;

    /// Visits the points of each series that matches `select`, in series id order. `select` is called once
    /// per series, possibly also for series with no point in scope.
    fn metrics(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        exemplars: Exemplars,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesPoints) -> ControlFlow<()>,
    ) -> Result<(), ScanError>;

    /// Visits the samples of each gauge or sum series that matches `select`, in unspecified order. `select`
    /// is called as in [`Scan::metrics`]; other metric kinds are skipped even if they match.
    fn scalar_samples(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(ScalarSeries<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let mut select = OnlyScalars(select);
        self.metrics(scope, budget, Exemplars::Skip, &mut select, &mut |points| {
            ScalarSeries::visit_points(&points, &mut *visit)
        })
    }

    /// Returns the log or span streams that have a row in scope, sorted by id.
    fn streams(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Vec<Arc<Stream>>, ScanError>;

    /// Visits the matching log records in timestamp order. Ties are broken by observed time, request id and
    /// position in the request, which approximates the send order. `NewestFirst` is the exact reverse of
    /// `OldestFirst`.
    fn logs(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        order: Order,
        filter: &mut LogFilter<'_>,
        visit: &mut dyn FnMut(LogRow) -> ControlFlow<()>,
    ) -> Result<(), ScanError>;

    /// Visits the matching log records as [`LogRun`]s for count queries, in unspecified order.
    fn log_runs(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        _by: RunsBy<'_>,
        filter: &mut LogFilter<'_>,
        visit: &mut dyn FnMut(LogRun<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        self.logs(scope, budget, Order::Any, filter, &mut |row| visit(LogRun::Row(row)))
    }

    /// Returns the in-scope spans of each requested trace, sorted by (start, span id, kind). Traces are
    /// sorted by id and omitted if they have no such span. Each page is read at most once.
    fn traces_by_id(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
    ) -> Result<Vec<Vec<SpanRow>>, ScanError>;

    /// Returns the ids of the traces with an in-scope span that matches the predicate, possibly with false
    /// positives. Sorted by latest in-scope span start, newest first, as in [`Scan::traces`].
    fn trace_ids(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        condition: &Predicate<'_>,
    ) -> Result<Vec<[u8; 16]>, ScanError>;

    /// Visits the matching spans within `scope` in columnar form, deduplicated and in unspecified order.
    ///
    /// Returns false on reaching a legacy-format page or conflicting versions of a span. The caller must then
    /// discard what it received and scan full rows instead.
    fn span_columns(
        &self,
        _scope: &ScanScope,
        _budget: &ScanBudget,
        _condition: &Predicate<'_>,
        _visit: &mut dyn FnMut(&SpanColumns<'_>) -> ControlFlow<()>,
    ) -> Result<bool, ScanError> {
        Ok(false)
    }

    /// Visits each trace once with all its in-scope spans, sorted by (start, span id, kind). Traces are
    /// ordered by their latest span start, according to `order`. `only` restricts the trace ids, and `parts`
    /// is the projection.
    fn traces(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        order: Order,
        only: Option<&BTreeSet<[u8; 16]>>,
        parts: &Projection<'_>,
        visit: &mut dyn FnMut(&[SpanRow]) -> ControlFlow<()>,
    ) -> Result<(), ScanError>;
}
