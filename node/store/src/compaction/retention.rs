//! Retention: deletes expired segments, and finds those that must be rewritten without some of their tenants. Rows
//! become invisible as soon as the retention floor passes them; this module removes their bytes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use oteld_columnar::model::{Signal, Tenant};

use crate::engine::Engine;
use crate::engine::claims::Claim;
use crate::error::StoreError;
use crate::manifest::floors::Floors;
use crate::segment::open::OpenSegment;
use crate::segment::{SegmentError, SegmentMeta};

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

/// Caches whether each segment must be rewritten without expired tenants, which may take I/O to determine.
#[derive(Debug, Default)]
pub(crate) struct ExpiredTenants {
    /// The retention floors for which the results hold.
    floors: Arc<Floors>,
    by_segment: BTreeMap<u64, bool>,
}

impl ExpiredTenants {
    /// Returns the segments that `include` accepts, and that have expired tenants but must stay. Cancel safe.
    pub(crate) async fn partly_expired(
        &mut self,
        engine: &Engine,
        include: fn(&SegmentMeta) -> bool,
    ) -> Vec<Arc<OpenSegment>> {
        let (floors, mut segments) =
            segments_within(engine, |floors, signal| floors.lowest(signal)..floors.highest(signal));
        segments.retain(|segment| include(&segment.meta));
        if segments.is_empty() {
            return segments;
        }
        if !Arc::ptr_eq(&self.floors, &floors) {
            *self = ExpiredTenants { floors: floors.clone(), by_segment: BTreeMap::new() };
        }
        let mut by_segment = std::mem::take(&mut self.by_segment);
        let find = move || {
            segments.retain(|segment| {
                // An unreadable segment is tried again when the floors rise.
                *by_segment.entry(segment.meta.id).or_insert_with(|| {
                    split_tenants(segment, &floors).is_ok_and(|(expired, _)| !expired.is_empty())
                        && floors.have_passed(segment, 0).is_ok_and(|is_expired| !is_expired)
                })
            });
            (segments, by_segment)
        };
        let (segments, by_segment) = engine.env.tasks.blocking(find).await;
        self.by_segment = by_segment;
        segments
    }
}

/// Returns the segments whose time window is below the retention floor of every tenant in the segment.
pub(super) async fn find_expired(engine: &Engine) -> Vec<Arc<OpenSegment>> {
    // The highest floor rules out most segments without I/O. Only the others need a check per tenant.
    let (floors, mut segments) = segments_within(engine, |floors, signal| 0..floors.highest(signal));
    if segments.is_empty() {
        return segments;
    }
    let find = move || {
        segments.retain(|segment| {
            // Other replicas may still be reading a shared object.
            let grace = if segment.meta.is_shared() { EXPIRY_GRACE_NANOS } else { 0 };
            floors.have_passed(segment, grace).unwrap_or_else(|error| {
                // One unreadable segment must not block retention or compaction.
                tracing::warn!(%error, "cannot determine whether a segment has expired");
                false
            })
        });
        segments
    };
    engine.env.tasks.blocking(find).await
}

/// Deletes the result of [`find_expired`], except for the segments that another job is replacing.
pub(super) async fn delete_expired(
    engine: &Arc<Engine>,
    mut expired: Vec<Arc<OpenSegment>>,
) -> Result<(), StoreError> {
    if expired.is_empty() {
        return Ok(());
    }
    let mut claim = Claim::new(engine).await?;
    expired.retain(|segment| claim.add(std::slice::from_ref(segment)));
    if claim.is_empty() {
        return Ok(());
    }
    tracing::info!(segments = expired.len(), "deleting segments below the retention floor");
    for segment in expired {
        segment.expire();
    }
    claim.commit(Vec::new(), |_| ()).await
}

/// Returns the current floors, and the segments whose window ends within the event times that `times` derives from them.
fn segments_within(
    engine: &Engine,
    times: fn(&Floors, Signal) -> Range<u64>,
) -> (Arc<Floors>, Vec<Arc<OpenSegment>>) {
    let (segments, floors) = {
        let state = engine.state.lock();
        (state.segments.clone(), state.floors.clone())
    };
    let bounds = Signal::ALL.map(|signal| (signal, times(&floors, signal)));
    let is_within = |segment: &&Arc<OpenSegment>| {
        let (signal, window) = segment.key();
        bounds.iter().any(|(of, times)| *of == signal && times.contains(&(window.end_unix_nano() - 1)))
    };
    let within = segments.0.iter().filter(is_within).cloned().collect();
    (floors, within)
}
