//! Evaluates the queries of deletions (`docs/design/retention.md`): for the store, for arriving rows, and as a preview.
//!
//! Whether a query selects a row depends only on that row, so all replicas delete the same rows in any order.

mod arriving;
mod series;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use oteld_columnar::model::tombstone::Deletion;
use oteld_columnar::model::{Series, Signal, service_name};
use oteld_columnar::scan::{
    BatchVisitor, ColumnBatch, Deduplication, Flow, MatchSink, PointProjection, Predicate, Projection, Scan,
    ScanBudget, ScanError, ScanRequest, ScanScope, SelectSeries,
};
use oteld_logql::selection::RecordSelection;
use oteld_promql::copies::{CopySelection, Holder};
use oteld_promql::promotion::Promotion;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::text::value_text;
use oteld_query_foundation::{LeafContext, Limits, QueryError};
use serde::{Deserialize, Serialize};

use crate::selection::Selection;
pub use arriving::select_rows;
pub use series::{RollupDays, RollupDaysRequest, UnmatchedNames, UnmatchedNamesRequest};
pub(crate) use series::{rollup_days, unmatched_names};

/// A preview has the newest so many rows, each cut to this many characters.
const EXAMPLES_MAX: usize = 5;
const EXAMPLE_CHARS_MAX: usize = 200;

/// The most [future times](Deletion::future_unix_nano) of one deletion. A store searches each of them separately.
pub const FUTURE_TIMES_MAX: usize = 1000;

/// A value that no real data has. A query that selects it restricts nothing.
const PROBE: &str = "probe-5d1c0e7a";

fn selection(deletion: &Deletion, limits: &Limits) -> Result<Selection, QueryError> {
    if deletion.signal == Signal::Logs {
        return RecordSelection::parse_deletion(&deletion.query, limits).map(Selection::Records);
    }
    Ok(match Selection::parse(deletion.signal, &deletion.query, &deletion.promoted_attributes, limits)? {
        Selection::Series(series) if deletion.needs_all_names => {
            Selection::Series(series.needing_all_names())
        }
        selection => selection,
    })
}

/// Visits the selected log records or spans in `scope`.
fn scan_records(
    context: &LeafContext<'_>,
    selection: &Selection,
    scope: &ScanScope,
    deduplication: Deduplication,
    visit: &mut dyn FnMut(&ColumnBatch<'_>) -> Result<(), ScanError>,
) -> Result<(), QueryError> {
    let visit: BatchVisitor<'_> = &mut |batch| visit(&batch).map(|()| Flow::Continue);
    let request = ScanRequest { deduplication, ..ScanRequest::new(Signal::Logs, scope, &Predicate::True) };
    match selection {
        Selection::Records(records) => records.scan(context, request, visit),
        Selection::Spans(spans) => spans.scan(context, scope, deduplication, Predicate::True, visit),
        Selection::Series(_) => Ok(()),
    }
}

/// The limits for a query that was accepted, possibly by a node with other limits.
fn accepted_limits() -> Limits {
    Limits { query_length_max: usize::MAX, ..Limits::default() }
}

/// Returns selections that together select what the accepted deletions of operators do, regardless of their times.
fn union(deletions: &[&Deletion]) -> Result<Vec<Selection>, QueryError> {
    let limits = &accepted_limits();
    let deletions = deletions.iter().filter(|deletion| Holder::of_deletion(deletion).is_none());
    Selection::union(deletions.map(|deletion| selection(deletion, limits)).collect::<Result<_, _>>()?)
}

/// A sign that a query selects more than its author meant, as it does if a shell variable in it was not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BroadSelection {
    /// The query selects everything, or everything but some values.
    Everything,
    /// The matcher of this label accepts the rows that lack the label.
    OptionalLabel(String),
    /// A line filter accepts every line.
    IneffectiveLineFilter,
}

/// Validates the query of a deletion, and returns the reason why it needs a confirmation, if there is one.
///
/// # Errors
/// If the query does not parse, or is not a condition on single rows.
pub fn check_query(deletion: &Deletion, limits: &Limits) -> Result<Option<BroadSelection>, QueryError> {
    let optional = |label: &str| BroadSelection::OptionalLabel(label.to_owned());
    Ok(match selection(deletion, limits)?.checked()? {
        Selection::Series(series) if series.selects_any(PROBE) => Some(BroadSelection::Everything),
        Selection::Series(series) => series.optional_label().map(optional),
        Selection::Records(records) if records.selects_any(PROBE)? => Some(BroadSelection::Everything),
        Selection::Records(records) if records.has_ineffective_line_filter(PROBE)? => {
            Some(BroadSelection::IneffectiveLineFilter)
        }
        Selection::Records(records) => records.optional_label()?.map(optional),
        Selection::Spans(spans) => spans.selects_any(PROBE).then_some(BroadSelection::Everything),
    })
}

/// Returns the deletion of the lines that `deletion` leaves although its query returns them, because they have an error;
/// `None` if there can be none.
///
/// # Errors
/// If the query does not parse.
pub fn of_lines_with_errors(deletion: &Deletion) -> Result<Option<Deletion>, QueryError> {
    if deletion.signal != Signal::Logs {
        return Ok(None);
    }
    let query = RecordSelection::query_of_omitted_lines(&deletion.query, &accepted_limits())?;
    Ok(query.map(|query| Deletion { query, ..deletion.clone() }))
}

/// The store's [`DeletionMatcher`](oteld_columnar::scan::DeletionMatcher).
///
/// # Errors
/// If rows cannot be read, or the query is invalid.
pub fn match_rows(
    deletions: &[&Deletion],
    scan: &dyn Scan,
    scope: &ScanScope,
    budget: &ScanBudget,
    sink: &mut dyn MatchSink,
) -> Result<(), ScanError> {
    let limits = &accepted_limits();
    let context =
        &LeafContext { scan, tenant: scope.tenant.clone(), shards: scope.shards.clone(), budget, limits };
    for copies in deletions.iter().filter_map(|deletion| CopySelection::of_deletion(deletion)) {
        sink.add_series(&mut &copies)?;
    }
    let run = |selection: Selection| match selection {
        Selection::Series(series) => Ok(series.each_selector(&mut |select| sink.add_series(select))?),
        other => {
            scan_records(context, &other, scope, Deduplication::Off, &mut |batch| sink.add_records(batch))
        }
    };
    let matched = union(deletions).and_then(|selections| selections.into_iter().try_for_each(run));
    matched
        .map_err(|error| ScanError::Corrupt { what: "the rows to delete".to_owned(), reason: error.message })
}

/// A request for the rows that a deletion would remove within its `time_unix_nano`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PreviewRequest(pub Deletion);

/// The rows that a deletion would remove. [`RollupDaysRequest`] counts the rollups.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Preview {
    /// The number of points, log records or spans.
    pub rows: u64,
    /// The newest rows or series, each with its event time in Unix nanoseconds.
    pub examples: BTreeSet<(u64, String)>,
}

impl Preview {
    fn add_example(&mut self, time_unix_nano: u64, text: &str) {
        let mut text: String = text.chars().take(EXAMPLE_CHARS_MAX + 1).collect();
        if text.chars().count() > EXAMPLE_CHARS_MAX {
            text.pop();
            text.push('…');
        }
        self.examples.insert((time_unix_nano, text));
        self.truncate();
    }

    fn truncate(&mut self) {
        while self.examples.len() > EXAMPLES_MAX {
            self.examples.pop_first();
        }
    }

    /// Returns the time before which a row cannot become an example.
    fn examples_start(&self) -> u64 {
        self.examples.first().filter(|_| self.examples.len() == EXAMPLES_MAX).map_or(0, |(time, _)| *time)
    }

    fn add_series(
        &mut self,
        context: &LeafContext<'_>,
        scope: &ScanScope,
        select: &mut dyn SelectSeries,
        describe: impl Fn(&Series) -> String,
    ) -> Result<(), ScanError> {
        context.scan.samples(scope, context.budget, PointProjection::Count, select, &mut |found| {
            self.rows += found.rows().len() as u64;
            let last = found.times_unix_nano[found.rows().end - 1];
            if last >= self.examples_start() {
                self.add_example(last, &describe(found.series));
            }
            ControlFlow::Continue(())
        })
    }

    fn add_records(&mut self, batch: &ColumnBatch<'_>, scope: &ScanScope) -> Result<(), ScanError> {
        let times = batch.times()?;
        let mut rows =
            Vec::from_iter((0..times.len()).filter(|row| scope.time_unix_nano.contains(&times[*row])));
        self.rows += rows.len() as u64;
        rows.retain(|row| times[*row] >= self.examples_start());
        rows.sort_by_key(|row| times[*row]);
        let mut mask = vec![false; times.len()];
        rows.iter().rev().take(EXAMPLES_MAX).for_each(|row| mask[*row] = true);
        let newest = batch.subset(&mask);
        let projection = &Projection { attributes: Some(&|_| false), events: false, ..Projection::ALL };
        for row in newest.logs(projection)? {
            let text = format!("{} {}", service_name(&row.stream.resource), value_text(&row.record.body));
            self.add_example(row.record.effective_time_unix_nano(), &text);
        }
        for row in newest.spans(projection)? {
            let trace_id = u128::from_be_bytes(row.span.trace_id);
            let text = format!("{trace_id:032x} {} {}", service_name(&row.stream.resource), row.span.name);
            self.add_example(row.span.start_time_unix_nano, &text);
        }
        Ok(())
    }
}

impl Merge for Preview {
    fn merge(&mut self, other: Self) {
        self.rows += other.rows;
        self.examples.extend(other.examples);
        self.truncate();
    }
}

pub(crate) fn preview(
    context: &LeafContext<'_>,
    PreviewRequest(deletion): &PreviewRequest,
) -> Result<Preview, QueryError> {
    let scope = &context.scope(&deletion.time_unix_nano);
    let mut preview = Preview::default();
    if let Some(copies) = CopySelection::of_deletion(deletion) {
        let describe =
            |series: &Series| format!("{}{}", series.metric.name, Promotion::new(&[]).series_labels(series));
        preview.add_series(context, scope, &mut &copies, describe)?;
        return Ok(preview);
    }
    match selection(deletion, &accepted_limits())? {
        Selection::Series(series) => series.each_selector(&mut |select| {
            preview.add_series(context, scope, select, |found| series.describe(found))
        })?,
        other => scan_records(context, &other, scope, Deduplication::Rows, &mut |batch| {
            preview.add_records(batch, scope)
        })?,
    }
    Ok(preview)
}

/// A request for the [`NewestTimes`] of the rows that a deletion would remove within its `time_unix_nano`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewestTimesRequest(pub Deletion);

/// The newest distinct event times of some rows, in Unix nanoseconds: at most one more than [`FUTURE_TIMES_MAX`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NewestTimes(pub BTreeSet<u64>);

impl NewestTimes {
    fn add(&mut self, times: impl IntoIterator<Item = u64>) {
        for time in times {
            if self.0.insert(time) && self.0.len() > FUTURE_TIMES_MAX + 1 {
                self.0.pop_first();
            }
        }
    }
}

impl Merge for NewestTimes {
    fn merge(&mut self, other: Self) {
        self.add(other.0);
    }
}

pub(crate) fn newest_times(
    context: &LeafContext<'_>,
    NewestTimesRequest(deletion): &NewestTimesRequest,
) -> Result<NewestTimes, QueryError> {
    let scope = &context.scope(&deletion.time_unix_nano);
    let mut times = NewestTimes::default();
    match selection(deletion, context.limits)? {
        Selection::Series(series) => series.each_selector(&mut |select| {
            context.scan.samples(scope, context.budget, PointProjection::Count, select, &mut |found| {
                times.add(found.times_unix_nano[found.rows()].iter().copied());
                ControlFlow::Continue(())
            })
        })?,
        other => scan_records(context, &other, scope, Deduplication::Off, &mut |batch| {
            times.add(batch.times()?.iter().copied().filter(|time| scope.time_unix_nano.contains(time)));
            Ok(())
        })?,
    }
    Ok(times)
}

#[cfg(test)]
mod exactness;
#[cfg(test)]
mod tests;
