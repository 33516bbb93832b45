//! Finds which of some texts occur in the rows that a deletion removes, or in those that it leaves.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::tombstone::Deletion;
use oteld_columnar::model::{Metric, MetricRow, Rows, Series, Signal};
use oteld_columnar::scan::{
    ColumnBatch, Deduplication, Flow, Predicate, Projection, ScanError, ScanRequest, ScanScope, SelectSeries,
    SeriesSamples,
};
use oteld_promql::copies::Holder;
use oteld_query_foundation::leaf::Merge;
use oteld_query_foundation::text_search::{TextSearch, pattern};
use oteld_query_foundation::{LeafContext, QueryError, regexp};
use serde::{Deserialize, Serialize};

use super::row_text::{Hits, TextFinder, verbatim_part};
use super::{DeletedRowVisitor, each_series, visit_deleted_rows};
use crate::deletion::select_rows;

/// Once so few texts are left to find, a scan uses the text indexes.
const INDEXED_TEXTS_MAX: usize = 16;
/// Memory of a [`TextFinder`] per byte of its texts, while it is built.
const FINDER_BYTES: usize = 64;

/// A request for the [`Sightings`] of some texts of a holder.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SightingsRequest {
    /// [`Among::Deleted`] finds its rows only before it is committed.
    pub deletion: Deletion,
    pub holder: Holder,
    /// None is empty.
    pub texts: Vec<String>,
    pub among: Among,
}

/// The rows to search.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Among {
    Deleted,
    /// The rows that the deletion does not select, except for those of any [`Holder`].
    Remaining {
        signal: Signal,
        time_unix_nano: Range<u64>,
    },
}

/// The indices of the texts that some row has.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sightings(pub BTreeSet<usize>);

impl Merge for Sightings {
    fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

pub(crate) fn sightings(
    context: &LeafContext<'_>,
    request: &SightingsRequest,
) -> Result<Sightings, QueryError> {
    if request.texts.iter().any(String::is_empty) {
        return Err(QueryError::bad("cannot search for an empty text"));
    }
    let mut memory = context.budget.reservation();
    memory.add(FINDER_BYTES * request.texts.iter().map(String::len).sum::<usize>())?;
    let finder = &TextFinder::new(&request.texts)?;
    let is_own_tenant = *request.deletion.tenant == *context.tenant.0;
    let mut search = Search { request, is_own_tenant, finder, seen: Hits::new() };
    match &request.among {
        Among::Deleted => visit_deleted_rows(context, &request.deletion, &mut search)?,
        Among::Remaining { signal: Signal::Metrics, time_unix_nano } => {
            search.scan_series(context, &context.scope(time_unix_nano))?;
        }
        Among::Remaining { signal, time_unix_nano } => {
            while search.scan_records(context, *signal, &context.scope(time_unix_nano))? {}
        }
    }
    Ok(Sightings(search.seen))
}

struct Search<'a> {
    request: &'a SightingsRequest,
    /// Whether the scanned tenant is that of the deletion, which leaves all rows of the others.
    is_own_tenant: bool,
    finder: &'a TextFinder,
    seen: Hits,
}

impl DeletedRowVisitor for Search<'_> {
    fn visit_records(&mut self, batch: &ColumnBatch<'_>) -> Result<(), ScanError> {
        if self.unseen_count() > 0 {
            let (_, hits) = self.rows_with_unseen_texts(batch, self.request.deletion.signal)?;
            self.seen.extend(hits.into_iter().flatten());
        }
        Ok(())
    }

    fn visit_series(&mut self, found: &SeriesSamples<'_>) {
        self.seen.extend(self.selector().hits(found.series));
    }
}

impl<'a> Search<'a> {
    fn unseen_count(&self) -> usize {
        self.request.texts.len() - self.seen.len()
    }

    fn selector(&self) -> SeriesWithText<'a> {
        SeriesWithText { holder: self.request.holder, finder: self.finder }
    }

    /// Returns the rows of a batch that have a text which was not seen yet, and the texts of each.
    fn rows_with_unseen_texts(
        &self,
        batch: &ColumnBatch<'_>,
        signal: Signal,
    ) -> Result<(Rows, Vec<Hits>), ScanError> {
        Ok(if signal == Signal::Logs {
            let (rows, hits) = self.with_unseen_texts(batch.logs(&Projection::ALL)?, TextFinder::in_log);
            (Rows::Logs(rows), hits)
        } else {
            let (rows, hits) = self.with_unseen_texts(batch.spans(&Projection::ALL)?, TextFinder::in_span);
            (Rows::Traces(rows), hits)
        })
    }

    fn with_unseen_texts<R>(&self, rows: Vec<R>, find: fn(&TextFinder, &R) -> Hits) -> (Vec<R>, Vec<Hits>) {
        let searched = rows.into_iter().map(|row| {
            let hits = find(self.finder, &row);
            (row, hits)
        });
        searched.filter(|(_, hits)| !hits.is_subset(&self.seen)).unzip()
    }

    /// Adds the texts of those `rows` that the deletion leaves.
    fn add_remaining(&mut self, rows: &Rows, hits: Vec<Hits>) -> Result<(), ScanError> {
        let deletion = &self.request.deletion;
        let applies = self.is_own_tenant && deletion.signal == rows.signal();
        let ranges = Vec::from_iter(applies.then(|| (deletion, deletion.extent())));
        let is_deleted = select_rows(&ranges, rows).map_err(|error| ScanError::Corrupt {
            what: "the rows to delete".to_owned(),
            reason: error.message,
        })?;
        for (hits, is_deleted) in hits.into_iter().zip(is_deleted) {
            if !is_deleted {
                self.seen.extend(hits);
            }
        }
        Ok(())
    }

    /// Searches the remaining log records or spans. Returns true if it has stopped because the indexes can prune more now.
    fn scan_records(
        &mut self,
        context: &LeafContext<'_>,
        signal: Signal,
        scope: &ScanScope,
    ) -> Result<bool, QueryError> {
        let unseen = self.unseen_count();
        if unseen == 0 {
            return Ok(false);
        }
        let mut searches = Vec::new();
        let mut bodies = Vec::new();
        let texts = self.request.texts.iter().enumerate().filter(|(index, _)| !self.seen.contains(index));
        let texts = texts.map(|(_, text)| text.as_str());
        if unseen <= INDEXED_TEXTS_MAX && texts.clone().all(|text| !verbatim_part(text).is_empty()) {
            for text in texts {
                let part = verbatim_part(text);
                searches.push(TextSearch::new(text)?);
                if part != text {
                    searches.push(TextSearch::new(part)?);
                }
                if signal == Signal::Logs {
                    bodies.push(Predicate::Body(regexp::anywhere(&pattern(part))?.substring_filter()));
                }
            }
        }
        let predicate = if searches.is_empty() {
            Predicate::True
        } else {
            Predicate::any(bodies.into_iter().chain(searches.iter().map(TextSearch::predicate)))
        };
        let request =
            ScanRequest { deduplication: Deduplication::Off, ..ScanRequest::new(signal, scope, &predicate) };
        let restart_below = unseen.min(INDEXED_TEXTS_MAX + 1);
        context.scan.scan(&request, context.budget, &mut |batch| {
            let (rows, hits) = self.rows_with_unseen_texts(&batch, signal)?;
            self.add_remaining(&rows, hits)?;
            Ok(if self.unseen_count() < restart_below { Flow::Stop } else { Flow::Continue })
        })?;
        Ok(self.unseen_count() < restart_below)
    }

    fn scan_series(&mut self, context: &LeafContext<'_>, scope: &ScanScope) -> Result<(), ScanError> {
        each_series(context, scope, &mut self.selector(), |found| {
            let hits = self.selector().hits(found.series);
            if hits.is_subset(&self.seen) {
                return Ok(());
            }
            // A deletion covers all points of a series if it covers the first and the last.
            let step = found.rows().len().saturating_sub(1).max(1);
            let ends =
                found.points().step_by(step).map(|point| MetricRow { series: found.series.clone(), point });
            self.add_remaining(&Rows::Metrics(ends.collect()), vec![hits; 2])
        })
    }
}

/// Selects the series of clients that have any of the texts.
struct SeriesWithText<'a> {
    holder: Holder,
    finder: &'a TextFinder,
}

impl SeriesWithText<'_> {
    fn hits(&self, series: &Series) -> Hits {
        if self.holder == Holder::Metadata {
            self.finder.in_metric_name(&series.metric.name)
        } else {
            self.finder.in_labels(series)
        }
    }
}

impl SelectSeries for SeriesWithText<'_> {
    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.holder != Holder::Metadata || !self.finder.in_metric_name(&metric.name).is_empty()
    }

    fn matches(&mut self, series: &Series) -> bool {
        Holder::of(series).is_none() && !self.hits(series).is_empty()
    }
}
