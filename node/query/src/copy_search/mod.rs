//! Finds the text that only deleted rows and oteld's own copies of them have (`docs/design/derived-data.md`).
//!
//! Before a deletion is committed, a front asks for the times of its rows ([`DeletedRowsRequest`]), for the texts in the series
//! of a [`Holder`] at these times ([`CopiesRequest`]), and which of them the deleted and the remaining rows have
//! ([`SightingsRequest`]).

mod row_text;
mod sightings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use oteld_analysis::admission::OVERFLOW;
use oteld_analysis::statistics::EXTERNAL_CLIENT;
use oteld_columnar::model::tombstone::{DAY_NANOS, Deletion, intersection};
use oteld_columnar::model::{Metric, Resolution, Series, Signal, Window, service_name};
use oteld_columnar::scan::{
    ColumnBatch, MatchSink, PointProjection, Projection, ScanError, ScanScope, SelectSeries, SeriesSamples,
};
use oteld_promql::copies::Holder;
use oteld_promql::rollup::rollup_tenant;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::{LeafContext, QueryError};
use serde::{Deserialize, Serialize};

pub(crate) use self::sightings::sightings;
pub use self::sightings::{Among, Sightings, SightingsRequest};
use crate::deletion::match_rows;

/// A storage node reads the names of this many deleted rows.
const NAMED_ROWS_MAX: usize = 1000;
/// Memory per text in a map, without its bytes.
const TEXT_BYTES: usize = 128;

/// Returns the least range that includes two others.
pub fn hull(a: Range<u64>, b: Range<u64>) -> Range<u64> {
    a.start.min(b.start)..a.end.max(b.end)
}

/// Widens a time range to whole days, in which rollups are deleted.
pub fn surrounding_days(time_unix_nano: Range<u64>) -> Range<u64> {
    let Range { start, end } = time_unix_nano;
    start - start % DAY_NANOS..end.div_ceil(DAY_NANOS).saturating_mul(DAY_NANOS)
}

/// Texts, each with the range of its event times in Unix nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Copies(pub BTreeMap<String, Range<u64>>);

impl Copies {
    /// Adds a text unless oteld invents it. Returns the added memory in bytes.
    pub fn add(&mut self, text: &str, time_unix_nano: Range<u64>) -> usize {
        if text.is_empty() || text == OVERFLOW || text == EXTERNAL_CLIENT {
            return 0;
        }
        if let Some(known) = self.0.get_mut(text) {
            *known = hull(known.clone(), time_unix_nano);
            return 0;
        }
        self.0.insert(text.to_owned(), time_unix_nano);
        TEXT_BYTES + text.len()
    }

    /// Returns the times of all texts; `None` if there is none.
    pub fn time_unix_nano(&self) -> Option<Range<u64>> {
        self.0.values().cloned().reduce(hull)
    }
}

impl Merge for Copies {
    fn merge(&mut self, other: Self) {
        for (text, time_unix_nano) in other.0 {
            self.add(&text, time_unix_nano);
        }
    }
}

/// A request for the [`Copies`] in the series of a holder that have a point in a time range.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CopiesRequest {
    pub holder: Holder,
    pub time_unix_nano: Range<u64>,
    /// If set, only the results of the rules with these names count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rules: Option<BTreeSet<String>>,
}

struct SeriesOf(Holder);

impl SelectSeries for SeriesOf {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        Holder::of_metric(metric) == Some(self.0)
    }

    fn matches(&mut self, series: &Series) -> bool {
        Holder::of(series) == Some(self.0)
    }
}

pub(crate) fn copies(context: &LeafContext<'_>, request: &CopiesRequest) -> Result<Copies, QueryError> {
    let mut copies = Copies::default();
    let mut add = |series: &Series, time_unix_nano: Range<u64>| {
        let rule = match &*series.metric.name {
            "ALERTS" | "ALERTS_FOR_STATE" => series.attributes.get_str("alertname").unwrap_or_default(),
            name => name,
        };
        if request.rules.as_ref().is_some_and(|rules| !rules.contains(rule)) {
            return Ok(());
        }
        let texts = request.holder.texts(series);
        context.budget.reserve(texts.iter().map(|text| copies.add(text, time_unix_nano.clone())).sum())
    };
    let select = &mut SeriesOf(request.holder);
    let raw = context.scope(&request.time_unix_nano);
    each_series(context, &raw, select, |found| add(found.series, times_of(found)))?;

    // Rollups outlive the raw points. A block has a time at the end of its day.
    let floor = context.scan.retention_floor(Signal::Metrics, &context.tenant);
    let expired = intersection(&request.time_unix_nano, &surrounding_days(0..floor));
    for resolution in Resolution::ALL.into_iter().filter(|_| !expired.is_empty()) {
        let scope =
            ScanScope { tenant: rollup_tenant(&context.tenant, resolution), ..context.scope(&expired) };
        each_series(context, &scope, select, |found| add(found.series, surrounding_days(times_of(found))))?;
    }
    Ok(copies)
}

fn each_series(
    context: &LeafContext<'_>,
    scope: &ScanScope,
    select: &mut dyn SelectSeries,
    mut visit: impl FnMut(&SeriesSamples<'_>) -> Result<(), ScanError>,
) -> Result<(), ScanError> {
    let mut result = Ok(());
    context.scan.samples(scope, context.budget, PointProjection::Count, select, &mut |found| {
        result = visit(&found);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}

fn times_of(found: &SeriesSamples<'_>) -> Range<u64> {
    let times = found.times_unix_nano;
    times[0]..times[times.len() - 1].saturating_add(1)
}

/// Receives the rows that a deletion selects.
trait DeletedRowVisitor {
    fn visit_records(&mut self, batch: &ColumnBatch<'_>) -> Result<(), ScanError>;

    fn visit_series(&mut self, found: &SeriesSamples<'_>);
}

struct DeletedRowSink<'a> {
    context: &'a LeafContext<'a>,
    scope: &'a ScanScope,
    visitor: &'a mut dyn DeletedRowVisitor,
}

impl MatchSink for DeletedRowSink<'_> {
    fn add_records(&mut self, batch: &ColumnBatch<'_>) -> Result<(), ScanError> {
        let is_in_scope =
            Vec::from_iter(batch.times()?.iter().map(|time| self.scope.time_unix_nano.contains(time)));
        self.visitor.visit_records(&batch.subset(&is_in_scope))
    }

    fn add_series(&mut self, select: &mut dyn SelectSeries) -> Result<(), ScanError> {
        each_series(self.context, self.scope, select, |found| {
            // A deletion of copies says nothing about the others.
            if Holder::of(found.series).is_none() {
                self.visitor.visit_series(found);
            }
            Ok(())
        })
    }
}

fn visit_deleted_rows(
    context: &LeafContext<'_>,
    deletion: &Deletion,
    visitor: &mut dyn DeletedRowVisitor,
) -> Result<(), ScanError> {
    let scope = &context.scope(&deletion.extent());
    let sink = &mut DeletedRowSink { context, scope, visitor };
    match_rows(&[deletion], context.scan, scope, context.budget, sink)
}

/// A request for a summary of the rows that a deletion would remove.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeletedRowsRequest(pub Deletion);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeletedRows {
    /// Their event times; `None` if there is no such row.
    pub time_unix_nano: Option<Range<u64>>,
    /// The windows that have such log records or spans.
    #[serde(default)]
    pub windows: BTreeSet<Window>,
    /// The services and span names of some of them. A front may be about to store the statistics of these.
    pub names: Copies,
    #[serde(skip)]
    named_rows: usize,
}

impl DeletedRows {
    fn add_times(&mut self, time_unix_nano: Option<Range<u64>>) {
        self.time_unix_nano = self.time_unix_nano.take().into_iter().chain(time_unix_nano).reduce(hull);
    }
}

impl Merge for DeletedRows {
    fn merge(&mut self, other: Self) {
        self.add_times(other.time_unix_nano);
        self.windows.extend(other.windows);
        self.names.merge(other.names);
    }
}

impl DeletedRowVisitor for DeletedRows {
    fn visit_records(&mut self, batch: &ColumnBatch<'_>) -> Result<(), ScanError> {
        let times = batch.times()?;
        self.add_times(times.iter().map(|time| *time..time.saturating_add(1)).reduce(hull));
        self.windows.extend(times.iter().map(|time| Window::of(*time)));
        if self.named_rows >= NAMED_ROWS_MAX {
            return Ok(());
        }
        let is_named = Vec::from_iter((0..batch.len()).map(|row| self.named_rows + row < NAMED_ROWS_MAX));
        self.named_rows += batch.len();
        let projection = &Projection { attributes: Some(&|_| false), events: false, ..Projection::ALL };
        for row in batch.subset(&is_named).spans(projection)? {
            let start = row.span.start_time_unix_nano;
            for name in [service_name(&row.stream.resource), &*row.span.name] {
                self.names.add(name, start..start.saturating_add(1));
            }
        }
        Ok(())
    }

    fn visit_series(&mut self, found: &SeriesSamples<'_>) {
        self.add_times(Some(times_of(found)));
    }
}

pub(crate) fn deleted_rows(
    context: &LeafContext<'_>,
    DeletedRowsRequest(deletion): &DeletedRowsRequest,
) -> Result<DeletedRows, QueryError> {
    let mut rows = DeletedRows::default();
    visit_deleted_rows(context, deletion, &mut rows)?;
    Ok(rows)
}
