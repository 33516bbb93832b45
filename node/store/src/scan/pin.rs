//! A pin: a point-in-time snapshot of a store's memtables and segments, scanned as one set of rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use oteld_types::LogPosition;

use super::incremental::{ScanCheckpoint, scan_since};
use super::listing::span_dictionary;
use super::pin_source::{Sources, in_segment};
use super::split_traces::read_traces;
use super::times::Times;
use super::versions::{SourceVisitor, each_source};
use super::{
    BatchVisitor, Flow, Listing, PointProjection, Predicate, Projection, Scan, ScanBudget, ScanError,
    ScanRequest, ScanScope, SelectSeries, SeriesListing, SeriesSamples, batches, series_listing,
    series_points,
};
use crate::engine::state::State;
use crate::manifest::dropped_shards::DroppedShards;
use crate::manifest::floors::{Floors, floor_of};
use crate::memtable::PinnedBucket;
use crate::model::{AnyValue, Series, Shard, Signal, SpanRow, Stream, Tenant};
use crate::segment::open::OpenSegment;
use crate::segment::set::SegmentSet;
use crate::segment::trace_id_cache::TraceIdCache;

/// A read snapshot of a store. Cheap to create; prevents the deletion of its files until dropped.
#[derive(Clone, Debug)]
pub struct Pin {
    pub(crate) buckets: Vec<PinnedBucket>,
    pub(crate) segments: Arc<SegmentSet>,
    pub(crate) dropped: Arc<DroppedShards>,
    pub(super) trace_id_cache: Arc<TraceIdCache>,
    floors: Arc<Floors>,
    position: LogPosition,
    /// The index of this partition of a log scan, and the number of partitions.
    log_partition: (usize, usize),
    /// Counts the rows read from memtables.
    pub(super) rows_read: Arc<AtomicU64>,
}

impl Pin {
    pub(crate) fn new(state: &State) -> Self {
        let frozen = state.frozen.iter().filter(|_| !oteld_env::mutant("frozen-memtable-not-scanned"));
        let frozen = frozen.flat_map(|frozen| frozen.memtable.pin());
        Pin {
            buckets: frozen.chain(state.memtable.pin()).collect(),
            segments: state.segments.clone(),
            dropped: state.dropped.clone(),
            trace_id_cache: state.trace_id_cache.clone(),
            floors: state.floors.clone(),
            position: state.position,
            log_partition: (0, 1),
            rows_read: state.memtable.rows_read().clone(),
        }
    }

    /// Returns the WAL position of the snapshot, which contains exactly the writes up to that position.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns a copy of the snapshot that excludes segments tiered to the object store.
    pub fn without_objects(&self) -> Pin {
        self.with_segments(|segment| !segment.is_tiered())
    }

    /// Returns a copy of the snapshot without the segments that are missing or corrupt in the object store;
    /// `None` if no segment is affected.
    pub fn without_lost_objects(&self) -> Option<Pin> {
        let left = self.with_segments(|segment| segment.fault().is_none());
        (left.segments.0.len() < self.segments.0.len()).then_some(left)
    }

    /// Returns a copy of the snapshot whose log scans cover partition `index` of `count`. For the same request, the
    /// partitions together deliver every record, and all copies of a record are in one partition. Unlike
    /// partitions by shard, they are balanced even if a query reads a single stream.
    pub fn log_partition(&self, index: usize, count: usize) -> Pin {
        Pin { log_partition: (index, count), ..self.clone() }
    }

    fn with_segments(&self, keep: impl Fn(&OpenSegment) -> bool) -> Pin {
        let segments = self.segments.0.iter().filter(|segment| keep(segment)).cloned().collect();
        Pin { segments: Arc::new(SegmentSet(segments)), ..self.clone() }
    }

    /// Returns the approximate data size of each shard in bytes, excluding dropped shards.
    pub fn shard_bytes(&self) -> BTreeMap<Shard, u64> {
        let mut bytes: BTreeMap<Shard, u64> = BTreeMap::new();
        for pinned in &self.buckets {
            pinned.bucket.each(pinned.len, |part| {
                *bytes.entry(part.header().shard).or_default() += part.byte_count();
            });
        }
        self.add_shard_bytes(&mut bytes, |_| true);
        bytes
    }

    /// Returns, for each shard, the size in bytes of its data in object store segments shared between
    /// replicas.
    pub fn shared_bytes(&self) -> BTreeMap<Shard, u64> {
        let mut bytes = BTreeMap::new();
        self.add_shard_bytes(&mut bytes, |segment| segment.meta.is_shared());
        bytes
    }

    fn add_shard_bytes(&self, bytes: &mut BTreeMap<Shard, u64>, take: impl Fn(&OpenSegment) -> bool) {
        for segment in self.segments.0.iter().filter(|segment| take(segment)) {
            for (shard, of_shard) in segment.shard_bytes() {
                if !self.dropped.has(&segment.meta, shard) {
                    *bytes.entry(shard).or_default() += of_shard;
                }
            }
        }
    }

    /// Returns the memtable batches and segments to scan for `signal` and `scope`, excluding expired rows.
    pub(super) fn sources<'a>(
        &'a self,
        signal: Signal,
        scope: &'a ScanScope,
        budget: &'a ScanBudget,
    ) -> Sources<'a> {
        let mut sources = self.sources_without_parts(signal, scope, budget);
        if signal != Signal::Metrics {
            sources.select_parts();
        }
        sources
    }

    /// Same as [`Pin::sources`], but with whole memtable buckets for every signal.
    pub(super) fn sources_without_parts<'a>(
        &'a self,
        signal: Signal,
        scope: &'a ScanScope,
        budget: &'a ScanBudget,
    ) -> Sources<'a> {
        let times = Times::new(signal, &scope.time_unix_nano, self.floor(signal, &scope.tenant));
        Sources::new(self, signal, scope, times, budget)
    }

    pub(super) fn floor(&self, signal: Signal, tenant: &Tenant) -> u64 {
        floor_of(&self.floors, signal, tenant)
    }
}

impl Scan for Pin {
    fn series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
    ) -> Result<Vec<Arc<Series>>, ScanError> {
        series_listing::all_series(&self.sources(Signal::Metrics, scope, budget), select)
    }

    fn list_series(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        select: &mut dyn SelectSeries,
        listing: &mut dyn SeriesListing,
    ) -> Result<(), ScanError> {
        series_listing::list(&self.sources(Signal::Metrics, scope, budget), select, listing)
    }

    fn samples(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        projection: PointProjection,
        select: &mut dyn SelectSeries,
        visit: &mut dyn FnMut(SeriesSamples<'_>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        series_points::scan(&self.sources(Signal::Metrics, scope, budget), projection, select, visit)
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
        let mut sources = self.sources(request.signal, request.scope, budget);
        if let (Signal::Logs, (index, count @ 2..)) = (request.signal, self.log_partition) {
            sources.partition(index, count);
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

    fn each_source(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
        visit: SourceVisitor<'_>,
    ) -> Result<(), ScanError> {
        each_source(self, signal, scope, budget, visit)
    }

    fn flushed_rows(
        &self,
        signal: Signal,
        scope: &ScanScope,
        budget: &ScanBudget,
    ) -> Result<Option<u64>, ScanError> {
        let (sources, mut rows) = (self.sources_without_parts(signal, scope, budget), 0);
        if !sources.buckets.is_empty() {
            return Ok(None);
        }
        for segment in &sources.segments {
            let loaded = segment.read().map_err(in_segment(segment))?;
            let pages = loaded.pages_of(&scope.tenant, sources.shards(segment));
            rows += pages.map(|(_, page)| page.rows).sum::<u64>();
        }
        Ok(Some(rows))
    }

    fn retention_floor(&self, signal: Signal, tenant: &Tenant) -> u64 {
        self.floor(signal, tenant)
    }

    fn tenants(&self, signal: Signal) -> Result<BTreeSet<Tenant>, ScanError> {
        let buckets = self.buckets.iter().filter(|pinned| pinned.signal == signal);
        let mut tenants: BTreeSet<Tenant> = buckets.flat_map(|pinned| pinned.bucket.tenants()).collect();
        for segment in self.segments.0.iter().filter(|segment| segment.meta.info.signal == signal) {
            tenants.extend(segment.tenants().map_err(in_segment(segment))?);
        }
        Ok(tenants)
    }

    fn traces_by_id(
        &self,
        scope: &ScanScope,
        budget: &ScanBudget,
        trace_ids: &BTreeSet<[u8; 16]>,
        projection: &Projection<'_>,
        visit: &mut dyn FnMut(Vec<SpanRow>) -> ControlFlow<()>,
    ) -> Result<(), ScanError> {
        let ids: Vec<[u8; 16]> = trace_ids.iter().copied().collect();
        read_traces(&self.sources(Signal::Traces, scope, budget), &ids, projection, &mut |traces| {
            Ok(if traces.into_iter().try_for_each(&mut *visit).is_break() {
                Flow::Stop
            } else {
                Flow::Continue
            })
        })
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
