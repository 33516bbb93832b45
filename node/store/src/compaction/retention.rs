//! Retention: deletes expired segments, and finds those that must be rewritten without some of their tenants. Rows
//! become invisible as soon as the retention floor passes them; this module removes their bytes.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::{Signal, Tenant};

use crate::engine::{Engine, ExpiredTenants};
use crate::error::StoreError;
use crate::manifest::floors::Floors;
use crate::segment::SegmentError;
use crate::segment::open::OpenSegment;

/// Grace period before an expired shared object is deleted. It protects running queries and replicas that
/// have not yet seen the new retention floor.
pub(crate) const EXPIRY_GRACE_NANOS: u64 = 3_600_000_000_000;

/// Returns the tenants of `segment` whose rows have all expired, and the other tenants. May block on I/O.
pub(crate) fn split_tenants(
    segment: &OpenSegment,
    floors: &Floors,
) -> Result<(Vec<Tenant>, Vec<Tenant>), SegmentError> {
    let (signal, window) = segment.key();
    Ok(segment.tenants()?.into_iter().partition(|tenant| floors.of(signal, tenant) >= window.end_unix_nano()))
}

impl Engine {
    /// Returns the segments that have expired tenants, but must stay.
    pub(crate) async fn partly_expired(self: &Arc<Self>) -> Vec<Arc<OpenSegment>> {
        let (segments, floors) = {
            let state = self.state.lock();
            (state.segments.clone(), state.floors.clone())
        };
        let bounds = Signal::ALL.map(|signal| (signal, floors.lowest(signal)..floors.highest(signal)));
        let is_between_floors = |segment: &&Arc<OpenSegment>| {
            let (signal, window) = segment.key();
            bounds.iter().any(|(of, floors)| *of == signal && floors.contains(&(window.end_unix_nano() - 1)))
        };
        let mut segments: Vec<_> = segments.0.iter().filter(is_between_floors).cloned().collect();
        if segments.is_empty() {
            return segments;
        }
        let engine = self.clone();
        let find = move || {
            let mut cache = engine.expired_tenants.lock();
            if !Arc::ptr_eq(&cache.floors, &floors) {
                *cache = ExpiredTenants { floors: floors.clone(), ..ExpiredTenants::default() };
            }
            segments.retain(|segment| {
                // An unreadable segment is tried again when the floors rise.
                *cache.by_segment.entry(segment.meta.id).or_insert_with(|| {
                    split_tenants(segment, &floors).is_ok_and(|(expired, _)| !expired.is_empty())
                        && floors.have_passed(segment, 0).is_ok_and(|is_expired| !is_expired)
                })
            });
            segments
        };
        self.env.tasks.blocking(find).await
    }

    /// Deletes segments whose time window is below the retention floor of every tenant in the segment.
    pub(crate) async fn delete_expired(self: &Arc<Self>) -> Result<(), StoreError> {
        let (segments, floors) = {
            let state = self.state.lock();
            (state.segments.clone(), state.floors.clone())
        };

        // The highest floor rules out most segments without I/O. Only the others need a check per tenant.
        let may_expire = |segment: &Arc<OpenSegment>| {
            let (signal, window) = segment.key();
            floors.highest(signal) >= window.end_unix_nano()
        };
        let segments: Vec<_> = segments.0.iter().filter(|segment| may_expire(segment)).cloned().collect();
        if segments.is_empty() {
            return Ok(());
        }

        let find = move || {
            let mut expired = BTreeSet::new();
            for segment in segments {
                // Other replicas may still be reading a shared object.
                let grace = if segment.meta.is_shared() { EXPIRY_GRACE_NANOS } else { 0 };
                match floors.have_passed(&segment, grace) {
                    Ok(true) => {
                        segment.expire();
                        expired.insert(segment.meta.id);
                    }
                    Ok(false) => {}
                    // One unreadable segment must not block retention or compaction.
                    Err(error) => tracing::warn!(%error, "cannot determine whether a segment has expired"),
                }
            }
            expired
        };
        let expired = self.env.tasks.blocking(find).await;
        if expired.is_empty() {
            return Ok(());
        }

        tracing::info!(segments = expired.len(), "deleting segments below the retention floor");
        self.commit_segments(expired, Vec::new(), Vec::new(), |_| ()).await
    }
}
