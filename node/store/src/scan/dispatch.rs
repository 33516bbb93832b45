//! Implements the scan interface for a [`Pin`], by passing its sources to the scans of series and of records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use foldhash::HashMap;
use oteld_columnar::model::{AnyValue, Series, Shard, Signal, SpanRow, Stream, Tenant};
use oteld_columnar::scan::{
    BatchVisitor, Flow, Listing, Order, PointProjection, Predicate, Projection, Scan, ScanBudget,
    ScanCheckpoint, ScanError, ScanMetadata, ScanRequest, ScanScope, SelectSeries, SeriesListing,
    SeriesSamples, SourceVisitor, StorageUsage, Watermark,
};
use oteld_types::tombstone::Tombstones;

use super::records::incremental::scan_since;
use super::records::listing::span_dictionary;
use super::records::split_traces::read_traces;
use super::records::{batches, by_start};
use super::series;
use super::snapshot::{Pin, in_segment};
use super::usage::PinUsage;
use super::versions::each_source;
use crate::segment::trace_id_cache::TraceWindows;

impl Scan for Pin {
    fn series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError> {
        series::listing::all_series(&self.sources(Signal::Metrics, scope, budget), select)
    }

    fn list_series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
        listing: &mut dyn SeriesListing,
    ) -> Result<(), ScanError> {
        series::listing::list(&self.sources(Signal::Metrics, scope, budget), select, listing)
    }

    fn samples(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        projection: PointProjection,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        series::points::scan(&self.sources(Signal::Metrics, scope, budget), projection, select, visit)
    }

    fn streams(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Vec<Arc<Stream>>, ScanError> {
        if signal == Signal::Metrics { Ok(Vec::new()) } else { self.sources(signal, scope, budget).streams() }
    }

    fn scan(
        &self,
        request: &ScanRequest<'_>,
        budget: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<(), ScanError> {
        if request.by_start && request.signal == Signal::Traces && request.order == Order::Any {
            return by_start::scan(self, request, budget, visit);
        }
        let mut sources = self.sources(request.signal, request.scope, budget);
        if let (Signal::Logs, Some(share)) = (request.signal, &self.partition) {
            sources.partition(share.clone());
        }
        batches::scan(&sources, request, visit)
    }

    fn scan_since(
        &self,
        checkpoint: &ScanCheckpoint,
        request: &ScanRequest<'_>,
        budget: &ScanBudget,
        visit: BatchVisitor<'_>,
    ) -> Result<ScanCheckpoint, ScanError> {
        scan_since(self, checkpoint, request, budget, visit)
    }

    fn traces_by_id(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
        projection: &Projection<'_>,
        visit: &mut dyn FnMut(Vec<SpanRow>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let locations = Vec::from_iter(trace_ids.iter().map(|id| (*id, TraceWindows::ALL)));
        let sources = self.sources(Signal::Traces, scope, budget);
        read_traces(&sources, &locations, projection, &mut |traces| {
            Ok(if traces.into_iter().try_for_each(&mut *visit).is_break() {
                Flow::Stop
            } else {
                Flow::Continue
            })
        })
    }
}

impl ScanMetadata for Pin {
    fn each_source(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        visit: SourceVisitor<'_>,
    ) -> Result<(), ScanError> {
        each_source(self, signal, scope, budget, visit)
    }

    fn watermarks(&self, shards: &BTreeSet<Shard>) -> Vec<Watermark> {
        super::watermarks::watermarks(self, shards)
    }

    fn written_since(&self, signal: Signal, scope: &ScanScope, since: &[Watermark]) -> Vec<Range<u64>> {
        super::watermarks::written_since(self, signal, scope, since)
    }

    fn flushed_rows(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Option<u64>, ScanError> {
        let sources = self.sources_without_parts(signal, scope, budget);
        let mut rows = 0;
        if !sources.buckets.is_empty() {
            return Ok(None);
        }
        for segment in &sources.segments {
            if sources.deleted(Some(segment))?.is_some() {
                return Ok(None);
            }
            let directory = segment.directory().map_err(in_segment(segment))?;
            let pages = directory.pages_of(&scope.tenant, sources.shards(segment));
            rows += pages.map(|(_, page)| page.rows).sum::<u64>();
        }
        Ok(Some(rows))
    }

    fn deduplicated_unix_nano(&self, signal: Signal, scope: &ScanScope, budget: &ScanBudget) -> u64 {
        let sources = self.sources_without_parts(signal, scope, budget);
        sources.segments.iter().map(|segment| segment.meta.deduplicated_unix_nano).max().unwrap_or(0)
    }

    fn retention_floor(&self, signal: Signal, tenant: &Tenant) -> u64 {
        self.floor(signal, tenant)
    }

    fn tombstones(&self) -> Arc<Tombstones> {
        self.tombstones.clone()
    }

    fn tenants(&self, signal: Signal) -> Result<BTreeMap<Tenant, u64>, ScanError> {
        let mut tenants = HashMap::<Tenant, u64>::default();
        let mut add = |tenant, time: u64| {
            let last = tenants.entry(tenant).or_default();
            *last = time.max(*last);
        };
        for segment in self.segments.0.iter().filter(|segment| segment.meta.info.signal == signal) {
            for tenant in segment.tenants().map_err(in_segment(segment))? {
                // Both times are upper bounds.
                let time = segment.meta.added_unix_nano.min(self.write_times.of(signal, &tenant));
                add(tenant, time);
            }
        }
        for pinned in self.buckets.iter().filter(|pinned| pinned.signal == signal) {
            pinned.bucket.tenants().into_iter().for_each(|(tenant, time)| add(tenant, time));
        }
        Ok(tenants.into_iter().collect())
    }

    fn storage_usage(&self, replicas: u32) -> Option<Box<dyn StorageUsage + '_>> {
        Some(Box::new(PinUsage { pin: self, replicas }))
    }

    fn segment_counts(&self, signal: Signal, scope: &ScanScope) -> (usize, usize) {
        let budget = ScanBudget::unlimited();
        let segments = self.sources(signal, scope, &budget).segments;
        let tiered = segments.iter().filter(|segment| segment.is_tiered()).count();
        (segments.len() - tiered, tiered)
    }

    fn span_dictionary(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        listing: &Listing,
    ) -> Result<(Vec<AnyValue>, Predicate<'static>), ScanError> {
        span_dictionary(&self.sources(Signal::Traces, scope, budget), listing)
    }
}
