//! A scan that omits the rows that a filter does not permit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_columnar::model::tombstone::Tombstones;
use oteld_columnar::model::{Metric, Scope, Series, Signal, SpanRow, Stream, StreamId, Tenant};
use oteld_columnar::scan::{
    BatchVisitor, Flow, PointProjection, Projection, Scan, ScanBudget, ScanError, ScanMetadata, ScanRequest,
    ScanScope, SelectSeries, SeriesPredicate, SeriesSamples, SourceVisitor,
};
use oteld_columnar::series::{Dictionary, NameWords, SeriesView};

use super::filter::Filter;

/// The number of streams whose verdicts a scan remembers.
const VERDICTS_MAX: usize = 4096;

/// It keeps the traits' defaults for every shortcut that answers from an index or a dictionary, because those cover all rows.
pub(super) struct RestrictedScan<'a> {
    pub inner: &'a dyn Scan,
    pub filter: &'a Filter,
    pub skipped_traces: &'a BTreeSet<[u8; 16]>,
}

/// Shows a selector only the permitted series. It may collect those that it sees.
struct PermittedSeries<'a> {
    inner: &'a mut dyn SelectSeries,
    filter: &'a Filter,
}

impl SelectSeries for PermittedSeries<'_> {
    fn name_words(&self) -> NameWords {
        self.inner.name_words()
    }

    fn matches_metric(&mut self, metric: &Arc<Metric>) -> bool {
        self.inner.matches_metric(metric)
    }

    fn matches_scope(&mut self, scope: &Scope) -> bool {
        Filter::permits_scope(scope) && self.inner.matches_scope(scope)
    }

    fn each_predicate(&mut self, visit: &mut dyn FnMut(SeriesPredicate<'_>)) {
        self.inner.each_predicate(visit);
    }

    fn matches(&mut self, series: &Series) -> bool {
        self.filter.permits_series(series) && self.inner.matches(series)
    }

    fn start_dictionary(&mut self) {
        self.inner.start_dictionary();
    }

    fn select(&mut self, dictionary: &Dictionary, view: SeriesView<'_>) -> Option<Series> {
        self.filter.permits_series(&dictionary.series(view)).then(|| self.inner.select(dictionary, view))?
    }
}

impl Scan for RestrictedScan<'_> {
    fn series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError> {
        self.inner.series(scope, budget, &mut PermittedSeries { inner: select, filter: self.filter })
    }

    fn samples(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        projection: PointProjection,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let mut select = PermittedSeries { inner: select, filter: self.filter };
        self.inner.samples(scope, budget, projection, &mut select, visit)
    }

    fn streams(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Vec<Arc<Stream>>, ScanError> {
        let mut streams = self.inner.streams(signal, scope, budget)?;
        streams.retain(|stream| self.filter.permits_resource(&stream.resource));
        Ok(streams)
    }

    fn scan(
        &self,
        request: &ScanRequest<'_>,
        budget: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<(), ScanError> {
        let mut verdicts = BTreeMap::<StreamId, bool>::new();
        let mut flow = Flow::Continue;
        self.inner.scan(request, budget, &mut |mut batch| {
            if verdicts.len() > VERDICTS_MAX {
                verdicts.clear();
            }
            let is_permitted = |stream: &&Arc<Stream>| {
                *verdicts.entry(stream.id).or_insert_with(|| self.filter.permits_resource(&stream.resource))
            };
            let mask = Vec::from_iter(batch.streams()?.streams.iter().map(is_permitted));
            batch.retain_streams(&mask)?;
            if request.signal == Signal::Traces && !self.skipped_traces.is_empty() {
                batch.retain_traces(|id| !self.skipped_traces.contains(&id))?;
            }
            if !batch.is_empty() {
                flow = visit(batch)?;
            }
            Ok(flow)
        })
    }

    fn traces_by_id(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
        projection: &Projection<'_>,
        visit: &mut dyn FnMut(Vec<SpanRow>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let trace_ids = trace_ids.difference(self.skipped_traces).copied().collect();
        self.inner.traces_by_id(scope, budget, &trace_ids, projection, &mut |mut spans| {
            spans.retain(|row| self.filter.permits_resource(&row.stream.resource));
            if spans.is_empty() { ControlFlow::Continue(()) } else { visit(spans) }
        })
    }
}

impl ScanMetadata for RestrictedScan<'_> {
    fn each_source(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        visit: SourceVisitor<'_>,
    ) -> Result<(), ScanError> {
        self.inner.each_source(signal, scope, budget, &mut |version, source| {
            visit(version, &RestrictedScan { inner: source, ..*self })
        })
    }

    fn retention_floor(&self, signal: Signal, tenant: &Tenant) -> u64 {
        self.inner.retention_floor(signal, tenant)
    }

    fn tombstones(&self) -> Arc<Tombstones> {
        self.inner.tombstones()
    }

    fn tenants(&self, _: Signal) -> Result<BTreeMap<Tenant, u64>, ScanError> {
        Ok(BTreeMap::new())
    }

    fn segment_counts(&self, signal: Signal, scope: &ScanScope) -> (usize, usize) {
        self.inner.segment_counts(signal, scope)
    }
}
