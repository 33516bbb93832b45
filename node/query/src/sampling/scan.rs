//! A scan that presents a tenant's recent spans and the older ones that tail sampling retained as one set.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use oteld_columnar::model::tombstone::Tombstones;
use oteld_columnar::model::{AnyValue, Series, Signal, SpanRow, Stream, Tenant};
use oteld_columnar::scan::{
    BatchVisitor, Flow, Listing, Order, PointProjection, Predicate, Projection, Scan, ScanBudget,
    ScanCheckpoint, ScanError, ScanMetadata, ScanRequest, ScanScope, SelectSeries, SeriesSamples,
    SourceVisitor,
};

/// Reads the spans before the tenant's floor from its [`Tenant::sampled`]. Copies at or after the floor are ignored, so a
/// span is read once while its window is being sampled.
///
/// A scan delivers a trace that crosses the floor in two parts, like one that crosses a change of the shard count.
pub(crate) struct SampledScan<'a> {
    inner: &'a dyn Scan,
    sampled: Tenant,
    floor_unix_nano: u64,
}

impl<'a> SampledScan<'a> {
    /// Returns `None` if the tenant has no sampled windows.
    pub(crate) fn new(inner: &'a dyn Scan, tenant: &Tenant) -> Option<Self> {
        let sampled = tenant.sampled();
        let [floor_unix_nano, expired] =
            [tenant, &sampled].map(|tenant| inner.retention_floor(Signal::Traces, tenant));
        (expired < floor_unix_nano).then_some(SampledScan { inner, sampled, floor_unix_nano })
    }

    /// Returns the scope of the sampled spans. Its range is inverted if `scope` starts after the floor: it then selects the
    /// spans that start before the floor and last into `scope`.
    fn sampled(&self, signal: Signal, scope: &ScanScope) -> Option<ScanScope> {
        let time_unix_nano = scope.time_unix_nano.start..scope.time_unix_nano.end.min(self.floor_unix_nano);
        (signal == Signal::Traces).then(|| ScanScope {
            tenant: self.sampled.clone(),
            shards: scope.shards.clone(),
            time_unix_nano,
        })
    }
}

impl Scan for SampledScan<'_> {
    fn series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError> {
        self.inner.series(scope, budget, select)
    }

    fn samples(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        projection: PointProjection,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        self.inner.samples(scope, budget, projection, select, visit)
    }

    fn streams(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Vec<Arc<Stream>>, ScanError> {
        let mut streams = self.inner.streams(signal, scope, budget)?;
        if let Some(sampled) = self.sampled(signal, scope) {
            streams.extend(self.inner.streams(signal, &sampled, budget)?);
            streams.sort_by_key(|stream| stream.id);
            streams.dedup_by_key(|stream| stream.id);
        }
        Ok(streams)
    }

    fn scan(
        &self,
        request: &ScanRequest<'_>,
        budget: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<(), ScanError> {
        let Some(sampled) = &self.sampled(request.signal, request.scope) else {
            return self.inner.scan(request, budget, visit);
        };
        let scopes = if request.order == Order::OldestFirst {
            [sampled, request.scope]
        } else {
            [request.scope, sampled]
        };
        let mut flow = Flow::Continue;
        for scope in scopes {
            match flow {
                Flow::Stop => break,
                Flow::Cutoff(time) if request.order == Order::NewestFirst && time >= self.floor_unix_nano => {
                    break;
                }
                _ => {}
            }
            self.inner.scan(&ScanRequest { scope, ..*request }, budget, &mut |batch| {
                visit(batch).inspect(|next| flow = *next)
            })?;
        }
        Ok(())
    }

    /// A checkpoint is for one tenant, so the sampled spans in scope are delivered every time.
    fn scan_since(
        &self,
        checkpoint: &ScanCheckpoint,
        request: &ScanRequest<'_>,
        budget: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<ScanCheckpoint, ScanError> {
        if let Some(scope) = &self.sampled(request.signal, request.scope) {
            self.inner.scan(&ScanRequest { scope, ..*request }, budget, visit)?;
        }
        self.inner.scan_since(checkpoint, request, budget, visit)
    }

    /// Holds the sampled spans of all requested traces in memory, charged to the budget.
    fn traces_by_id(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
        projection: &Projection<'_>,
        visit: &mut dyn FnMut(Vec<SpanRow>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let mut older = BTreeMap::new();
        let mut memory = budget.reservation();
        let mut charged = Ok(());
        if let Some(sampled) = self.sampled(Signal::Traces, scope) {
            self.inner.traces_by_id(&sampled, budget, trace_ids, projection, &mut |spans| {
                charged = memory.add(spans.iter().map(SpanRow::memory_bytes).sum());
                older.insert(spans[0].span.trace_id, spans);
                if charged.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        charged?;
        let mut visit_in_order = |recent: Vec<SpanRow>| {
            let id = recent[0].span.trace_id;
            while let Some(earlier) = older.first_entry().filter(|entry| *entry.key() < id) {
                visit(earlier.remove())?;
            }
            let mut spans = older.remove(&id).unwrap_or_default();
            spans.extend(recent);
            visit(spans)
        };
        let mut flow = ControlFlow::Continue(());
        self.inner.traces_by_id(scope, budget, trace_ids, projection, &mut |recent| {
            flow = visit_in_order(recent);
            flow
        })?;
        if flow.is_continue() {
            let _ = older.into_values().try_for_each(visit);
        }
        Ok(())
    }
}

impl ScanMetadata for SampledScan<'_> {
    fn each_source(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        visit: SourceVisitor<'_>,
    ) -> Result<(), ScanError> {
        self.inner.each_source(signal, scope, budget, visit)?;
        self.sampled(signal, scope)
            .map_or(Ok(()), |sampled| self.inner.each_source(signal, &sampled, budget, visit))
    }

    fn retention_floor(&self, signal: Signal, tenant: &Tenant) -> u64 {
        self.inner.retention_floor(signal, tenant)
    }

    fn tombstones(&self) -> Arc<Tombstones> {
        self.inner.tombstones()
    }

    fn tenants(&self, signal: Signal) -> Result<BTreeMap<Tenant, u64>, ScanError> {
        self.inner.tenants(signal)
    }

    fn segment_counts(&self, signal: Signal, scope: &ScanScope) -> (usize, usize) {
        let (local, tiered) = self.inner.segment_counts(signal, scope);
        let older =
            self.sampled(signal, scope).map_or((0, 0), |sampled| self.inner.segment_counts(signal, &sampled));
        (local + older.0, tiered + older.1)
    }

    fn span_dictionary(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        listing: &Listing,
    ) -> Result<(Vec<AnyValue>, Predicate<'static>), ScanError> {
        let (mut entries, unlisted) = self.inner.span_dictionary(scope, budget, listing)?;
        let Some(sampled) = self.sampled(Signal::Traces, scope) else { return Ok((entries, unlisted)) };
        // Each segment is on one side of the floor, so neither predicate excludes a segment of the other side.
        let (older, older_unlisted) = self.inner.span_dictionary(&sampled, budget, listing)?;
        entries.extend(older);
        Ok((entries, Predicate::And(vec![unlisted, older_unlisted])))
    }
}
