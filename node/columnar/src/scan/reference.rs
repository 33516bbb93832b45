//! Reference implementation of [`Scan`] over a plain list of rows. It is the oracle for store tests and the
//! data source for query engine tests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_env::cancellation_point;
use xxhash_rust::xxh3::xxh3_64;

use super::times::Times;
use super::{
    BatchVisitor, ColumnBatch, PointProjection, Projection, Scan, ScanBudget, ScanError, ScanMetadata,
    ScanRequest, ScanScope, SelectSeries, SeriesSamples, SourceVersion, SourceVisitor,
};
use crate::column::canonical::delta_amount;
use crate::model::{
    LogRow, MetricRow, Point, Rows, Series, SeriesId, Shard, Signal, SpanRow, Stream, Tenant,
};
use crate::page::Samples;

/// Unsorted in-memory rows, possibly with duplicates. Rows with equal keys must have equal values, because
/// the store's conflict resolution is not implemented here.
#[derive(Clone, Debug, Default)]
pub struct RowSet {
    metrics: Vec<(Tenant, Shard, MetricRow)>,
    logs: Vec<(Tenant, Shard, LogRow)>,
    spans: Vec<(Tenant, Shard, SpanRow)>,
}

impl RowSet {
    /// Adds rows of one tenant and shard.
    pub fn add(&mut self, tenant: &Tenant, shard: Shard, rows: Rows) {
        match rows {
            Rows::Metrics(rows) => {
                self.metrics.extend(rows.into_iter().map(|row| (tenant.clone(), shard, row)));
            }
            Rows::Logs(rows) => self.logs.extend(rows.into_iter().map(|row| (tenant.clone(), shard, row))),
            Rows::Traces(rows) => self.spans.extend(rows.into_iter().map(|row| (tenant.clone(), shard, row))),
        }
    }

    fn in_scope<'a, R>(
        rows: &'a [(Tenant, Shard, R)],
        scope: &'a ScanScope,
        signal: Signal,
        is_in_time: impl Fn(&Times, &R) -> bool + 'a,
    ) -> impl Iterator<Item = &'a R> {
        let times = Times::new(signal, &scope.time_unix_nano, 0);
        rows.iter()
            .filter(move |(tenant, shard, row)| {
                *tenant == scope.tenant && scope.shards.contains(shard) && is_in_time(&times, row)
            })
            .map(|(_, _, row)| row)
    }

    fn points<'a>(&'a self, scope: &'a ScanScope) -> impl Iterator<Item = &'a MetricRow> {
        let is_in_time = |times: &Times, row: &MetricRow| times.has(row.point.time_unix_nano);
        RowSet::in_scope(&self.metrics, scope, Signal::Metrics, is_in_time)
    }

    fn records<'a>(&'a self, scope: &'a ScanScope) -> impl Iterator<Item = &'a LogRow> {
        let is_in_time = |times: &Times, row: &LogRow| times.has(row.record.effective_time_unix_nano());
        RowSet::in_scope(&self.logs, scope, Signal::Logs, is_in_time)
    }

    /// Returns the spans of each trace whose id satisfies `matches`, in id order.
    fn traces(
        &self,
        scope: &ScanScope,
        matches: impl Fn(&[u8; 16]) -> bool,
    ) -> impl Iterator<Item = Vec<SpanRow>> {
        let mut traces: BTreeMap<[u8; 16], Vec<SpanRow>> = BTreeMap::new();
        for row in self.spans(scope).filter(|row| matches(&row.span.trace_id)) {
            traces.entry(row.span.trace_id).or_default().push(row.clone());
        }
        traces.into_values().map(dedup_and_sort)
    }

    fn spans<'a>(&'a self, scope: &'a ScanScope) -> impl Iterator<Item = &'a SpanRow> {
        let is_in_time = |times: &Times, row: &SpanRow| times.has_span(&row.span);
        RowSet::in_scope(&self.spans, scope, Signal::Traces, is_in_time)
    }
}

impl Scan for RowSet {
    fn series(
        &self,
        scope: &ScanScope,
        _: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError> {
        let all: BTreeMap<SeriesId, &Arc<Series>> =
            self.points(scope).map(|row| (row.series.id, &row.series)).collect();
        Ok(all
            .into_values()
            .filter(|series| select.matches_metric(&series.metric) && select.matches(series))
            .cloned()
            .collect())
    }

    fn samples(
        &self,
        scope: &ScanScope,
        _: &ScanBudget,
        projection: PointProjection,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        type PointsByKey = BTreeMap<(u64, u64), Point>;
        let mut all: BTreeMap<SeriesId, (Arc<Series>, PointsByKey)> = BTreeMap::new();
        for row in self.points(scope) {
            let entry = all.entry(row.series.id).or_insert_with(|| (row.series.clone(), BTreeMap::new()));
            let key = (row.point.time_unix_nano, delta_amount(row.series.metric.kind, &row.point));
            entry.1.insert(key, projection.apply(row.point.clone()));
        }
        for (series, points) in all.into_values() {
            if select.matches_metric(&series.metric) && select.matches(&series) {
                let samples = Samples::of_points(points.into_values());
                if visit(SeriesSamples::new(&series, &samples, 0..samples.len())).is_break() {
                    break;
                }
            }
        }
        Ok(())
    }

    fn streams(
        &self,
        signal: Signal,
        scope: &ScanScope,
        _: &ScanBudget,
    ) -> Result<Vec<Arc<Stream>>, ScanError> {
        let all: BTreeMap<_, _> = match signal {
            Signal::Metrics => BTreeMap::new(),
            Signal::Logs => self.records(scope).map(|row| (row.stream.id, row.stream.clone())).collect(),
            Signal::Traces => self.spans(scope).map(|row| (row.stream.id, row.stream.clone())).collect(),
        };
        Ok(all.into_values().collect())
    }

    /// Delivers all rows in scope, deduplicated and in one batch. Nothing is pruned.
    fn scan(
        &self,
        request: &ScanRequest<'_>,
        _: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<(), ScanError> {
        cancellation_point();
        let rows = match request.signal {
            Signal::Metrics => return Ok(()),
            Signal::Logs => {
                let key = |row: &LogRow| (row.record.effective_time_unix_nano(), row.id(), row.ordinal);
                let rows: BTreeMap<_, _> =
                    self.records(request.scope).map(|row| (key(row), row.clone())).collect();
                Rows::Logs(rows.into_values().collect())
            }
            Signal::Traces => Rows::Traces(self.traces(request.scope, |_| true).flatten().collect()),
        };
        if rows.is_empty() { Ok(()) } else { ColumnBatch::of_rows(rows, visit).map(drop) }
    }

    fn traces_by_id(
        &self,
        scope: &ScanScope,
        _: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
        _: &Projection<'_>,
        visit: &mut dyn FnMut(Vec<SpanRow>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let _ = self.traces(scope, |id| trace_ids.contains(id)).try_for_each(visit);
        Ok(())
    }
}

impl ScanMetadata for RowSet {
    /// All rows form one source. Rows are only added, so their number identifies its version.
    fn each_source(
        &self,
        signal: Signal,
        scope: &ScanScope,
        _: &ScanBudget,
        visit: SourceVisitor<'_>,
    ) -> Result<(), ScanError> {
        let all = &ScanScope { time_unix_nano: 0..u64::MAX, ..scope.clone() };
        let times: Vec<u64> = match signal {
            Signal::Metrics => self.points(all).map(|row| row.point.time_unix_nano).collect(),
            Signal::Logs => self.records(all).map(|row| row.record.effective_time_unix_nano()).collect(),
            Signal::Traces => self.spans(all).map(|row| row.span.start_time_unix_nano).collect(),
        };
        let Some((&first_unix_nano, &last_unix_nano)) = times.iter().min().zip(times.iter().max()) else {
            return Ok(());
        };
        let hash = xxh3_64(format!("{signal:?} {all:?} {}", times.len()).as_bytes());
        visit(SourceVersion { first_unix_nano, last_unix_nano, hash, modified_unix_nano: u64::MAX }, self)
    }

    fn tenants(&self, signal: Signal) -> Result<BTreeMap<Tenant, u64>, ScanError> {
        Ok(match signal {
            Signal::Metrics => self.metrics.iter().map(|(tenant, ..)| (tenant.clone(), u64::MAX)).collect(),
            Signal::Logs => self.logs.iter().map(|(tenant, ..)| (tenant.clone(), u64::MAX)).collect(),
            Signal::Traces => self.spans.iter().map(|(tenant, ..)| (tenant.clone(), u64::MAX)).collect(),
        })
    }
}

/// Deduplicates spans and sorts them by (start, span id, kind).
fn dedup_and_sort(mut spans: Vec<SpanRow>) -> Vec<SpanRow> {
    let mut seen = BTreeSet::new();
    spans.retain(|row| seen.insert(row.span.identity()));
    spans.sort_by_key(|row| (row.span.start_time_unix_nano, row.span.span_id, row.span.kind));
    spans
}
