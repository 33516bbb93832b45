//! Retention: deletes expired segments. Rows become invisible as soon as the retention floor passes them;
//! this module only reclaims their space.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::engine::Engine;
use crate::error::StoreError;
use crate::manifest::floors::floor_of;
use crate::segment::open::OpenSegment;

/// Grace period before an expired shared object is deleted. It protects running queries and replicas that
/// have not yet seen the new retention floor.
pub(crate) const EXPIRY_GRACE_NANOS: u64 = 3_600_000_000_000;

impl Engine {
    /// Deletes segments whose time window is below the retention floor of every tenant in the segment.
    pub(crate) async fn delete_expired(self: &Arc<Self>) -> Result<(), StoreError> {
        let (segments, floors) = {
            let state = self.state.lock();
            (state.segments.clone(), state.floors.clone())
        };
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
                let signal = segment.meta.info.signal;
                // Other replicas may still be reading a shared object.
                let grace = if segment.meta.is_shared() { EXPIRY_GRACE_NANOS } else { 0 };
                let is_expired =
                    segment.is_expired(|tenant| floor_of(&floors, signal, tenant).saturating_sub(grace));
                match is_expired {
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
