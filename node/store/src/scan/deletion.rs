//! Evaluates tombstones into deletion vectors, which scans and merges then apply (`docs/design/retention.md`).
//!
//! A tombstone is evaluated once per segment, by whichever query or compaction needs it first. Memtables change, so each
//! scan evaluates the tombstones that overlap them. Tombstones that cover the same rows are evaluated together.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::model::{Shard, Signal, Tenant};
use oteld_columnar::scan::{ColumnBatch, MatchSink, ScanBudget, ScanError, ScanScope, SelectSeries};
use oteld_env::cancellation_point;
use oteld_types::tombstone::{Tombstone, intersection};

use super::series::listing::matching_entries;
use super::snapshot::Pin;
use crate::memtable::PinnedBucket;
use crate::segment::deleted::DeletionVector;
use crate::segment::open::OpenSegment;
use crate::segment::set::SegmentSet;

/// A query that waits for another one's evaluation can be cancelled at this interval.
const LOCK_POLL: Duration = Duration::from_millis(10);

/// The rows in which several tombstones are searched at once.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Search {
    tenant: Tenant,
    start_unix_nano: u64,
    end_unix_nano: u64,
    /// A match of a retention rule must not make a request pending.
    is_of_requests: bool,
}

/// Adds the matches of one search to a vector.
struct VectorSink<'a> {
    source: &'a Pin,
    scope: &'a ScanScope,
    budget: &'a ScanBudget,
    vector: &'a mut DeletionVector,
    has_match: bool,
}

impl MatchSink for VectorSink<'_> {
    fn add_records(&mut self, batch: &ColumnBatch<'_>) -> Result<(), ScanError> {
        let (chunk, rows) = batch.origin().expect("a scan without deduplication delivers stored rows");
        for (row, time) in rows.iter().zip(batch.times()?) {
            if self.scope.time_unix_nano.contains(time) {
                self.vector.add_record(chunk, *row);
                self.has_match = true;
            }
        }
        Ok(())
    }

    fn add_series(&mut self, select: &mut dyn SelectSeries) -> Result<(), ScanError> {
        let entries =
            matching_entries(&self.source.sources(Signal::Metrics, self.scope, self.budget), select)?;
        self.has_match |= !entries.is_empty();
        self.vector.add_points(self.scope.time_unix_nano.clone(), entries);
        Ok(())
    }
}

impl Pin {
    /// Returns the rows of `segment` that this snapshot's tombstones delete, and possibly those of later ones. It covers all
    /// shards, because the replicas that share an object must agree on whether it needs a rewrite. Blocking.
    pub(crate) fn deleted_rows(&self, segment: &Arc<OpenSegment>) -> Result<Arc<DeletionVector>, ScanError> {
        let version = self.tombstones.version;
        let known = segment.evaluation.lock().clone();
        if known.evaluated.covers(version) {
            return Ok(known.rows);
        }
        let _evaluating = loop {
            match segment.evaluating.try_lock_for(LOCK_POLL) {
                Some(guard) => break guard,
                None => cancellation_point(),
            }
        };
        let mut known = segment.evaluation.lock().clone();
        let source = self.unfiltered(Vec::new(), SegmentSet(vec![segment.clone()]));
        let shards = Arc::new(BTreeSet::from_iter(segment.meta.info.shards.iter().copied()));
        let added = segment.tombstones_since(&self.tombstones, known.evaluated);
        source.evaluate(added, &shards, Arc::make_mut(&mut known.rows))?;
        known.evaluated = known.evaluated.join(version);
        if known.rows.is_empty() {
            known.purged = known.evaluated;
        }
        *segment.evaluation.lock() = known.clone();
        Ok(known.rows)
    }

    /// Same as [`Pin::deleted_rows`] for a segment of this snapshot, but does not wait for the tombstones of other tenants.
    pub(super) fn deleted_rows_of(
        &self,
        segment: &OpenSegment,
        tenant: &Tenant,
    ) -> Result<Arc<DeletionVector>, ScanError> {
        let known = segment.evaluation.lock().clone();
        if segment.tombstones_since(&self.tombstones, known.evaluated).all(|(_, of, _)| of != *tenant) {
            return Ok(known.rows);
        }
        let (signal, window) = segment.key();
        let shared = self.segments.of(signal, window).iter().find(|other| std::ptr::eq(&***other, segment));
        self.deleted_rows(shared.expect("the segment is in the snapshot"))
    }

    /// Returns the deleted rows of a tenant and some shards in memtable `buckets` of one signal, at least within `times`.
    pub(super) fn deleted_in_memory(
        &self,
        buckets: &[PinnedBucket],
        tenant: &Tenant,
        shards: &Arc<BTreeSet<Shard>>,
        times: &Range<u64>,
    ) -> Result<DeletionVector, ScanError> {
        let mut vector = DeletionVector::default();
        if self.tombstones.list.is_empty() {
            return Ok(vector);
        }
        let bounds = buckets.iter().filter_map(|pinned| pinned.bucket.times(tenant));
        let bounds = bounds.map(|times| *times.start()..times.end().saturating_add(1));
        let Some(bounds) = bounds.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)) else {
            return Ok(vector);
        };
        let source = self.unfiltered(buckets.to_vec(), SegmentSet::default());
        let covering = self.tombstones.covering(&tenant.0, buckets[0].signal, intersection(&bounds, times));
        let in_force = covering.filter(|(tombstone, _)| tombstone.lift.is_none());
        source.evaluate(in_force.map(|(of, range)| (of, tenant.clone(), range)), shards, &mut vector)?;
        Ok(vector)
    }

    /// Adds the rows to `vector` that each tombstone selects within its tenant and event times. Their ids must ascend.
    fn evaluate<'a>(
        &self,
        tombstones: impl Iterator<Item = (&'a Tombstone, Tenant, Range<u64>)>,
        shards: &Arc<BTreeSet<Shard>>,
        vector: &mut DeletionVector,
    ) -> Result<(), ScanError> {
        let mut searches = BTreeMap::<Search, Vec<&Tombstone>>::new();
        for (tombstone, tenant, Range { start, end }) in tombstones {
            let is_of_requests = tombstone.deletion.is_request();
            let search = Search { tenant, start_unix_nano: start, end_unix_nano: end, is_of_requests };
            searches.entry(search).or_default().push(tombstone);
        }
        for (Search { tenant, start_unix_nano, end_unix_nano, is_of_requests }, tombstones) in searches {
            let first_id = tombstones[0].id;
            let matcher = self.deletion_matcher.ok_or_else(|| ScanError::Corrupt {
                what: format!("deletion {first_id}"),
                reason: "the store was opened without a matcher".to_owned(),
            })?;
            let time_unix_nano = start_unix_nano..end_unix_nano;
            let scope = &ScanScope { tenant, shards: shards.clone(), time_unix_nano };
            // The result serves all queries, so the limits of one must not fail it.
            let budget = &ScanBudget::unlimited();
            let mut sink = VectorSink { source: self, scope, budget, vector, has_match: false };
            let deletions = Vec::from_iter(tombstones.iter().map(|tombstone| &tombstone.deletion));
            matcher(&deletions, self, scope, budget, &mut sink)?;
            if sink.has_match && is_of_requests {
                vector.first_request = Some(vector.first_request.map_or(first_id, |id| id.min(first_id)));
            }
        }
        Ok(())
    }
}
