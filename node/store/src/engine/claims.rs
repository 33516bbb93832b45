//! Claims on segments. A job can remove only the segments that it has claimed, so jobs with different inputs run
//! concurrently, and share only the manifest lock while they commit.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::engine::Engine;
use crate::engine::directory::DirectoryGuard;
use crate::engine::state::State;
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::segment::SegmentMeta;
use crate::segment::open::OpenSegment;

/// More claims than ever exist at once.
const CLAIMS_MAX: u32 = 1 << 16;

/// The claims of all running jobs.
#[derive(Debug)]
pub(crate) struct Claims {
    /// A claim holds one permit, and an exclusive claim all. The semaphore is fair, so an exclusive claim waits only for
    /// the jobs that have already started.
    permits: Arc<Semaphore>,
    ids: Mutex<BTreeSet<u64>>,
}

impl Default for Claims {
    fn default() -> Self {
        Claims { permits: Arc::new(Semaphore::new(CLAIMS_MAX as usize)), ids: Mutex::default() }
    }
}

impl Claims {
    /// Returns the ids of the claimed segments.
    pub(crate) fn ids(&self) -> BTreeSet<u64> {
        self.ids.lock().clone()
    }
}

/// The input segments of one job. While the claim exists, they stay live, no other claim is exclusive, so no shard is
/// dropped, and the directory stays locked. Never wait for a claim while holding one.
#[derive(Debug)]
pub(crate) struct Claim {
    engine: Arc<Engine>,
    ids: BTreeSet<u64>,
    _permits: OwnedSemaphorePermit,
    _directory: DirectoryGuard,
}

impl Claim {
    /// Returns an empty claim. Waits only for exclusive claims. Fails if the store is closed.
    pub(crate) async fn new(engine: &Arc<Engine>) -> Result<Claim, StoreError> {
        Claim::with_permits(engine, 1).await
    }

    /// Same as [`Claim::new`], but waits for all other claims, and keeps new ones waiting.
    pub(crate) async fn exclusive(engine: &Arc<Engine>) -> Result<Claim, StoreError> {
        Claim::with_permits(engine, CLAIMS_MAX).await
    }

    async fn with_permits(engine: &Arc<Engine>, count: u32) -> Result<Claim, StoreError> {
        let permits = engine.claims.permits.clone().acquire_many_owned(count).await;
        Ok(Claim {
            engine: engine.clone(),
            ids: BTreeSet::new(),
            _permits: permits.expect("the semaphore is never closed"),
            _directory: engine.use_directory()?,
        })
    }

    /// Claims all of `segments` or none. Returns false if one of them is claimed already, or is no longer live.
    #[must_use]
    pub(crate) fn add(&mut self, segments: &[Arc<OpenSegment>]) -> bool {
        // A commit removes its inputs and releases them under the state lock, so no segment is seen in between.
        let state = self.engine.state.lock();
        let mut claimed = self.engine.claims.ids.lock();
        let is_available = |segment: &Arc<OpenSegment>| {
            let (signal, window) = segment.key();
            !claimed.contains(&segment.meta.id)
                && state.segments.of(signal, window).iter().any(|live| Arc::ptr_eq(live, segment))
        };
        if !segments.iter().all(is_available) {
            return false;
        }
        for segment in segments {
            claimed.insert(segment.meta.id);
            self.ids.insert(segment.meta.id);
        }
        true
    }

    /// Gives up `segments`, so that the commit keeps them.
    pub(crate) fn release(&mut self, segments: &[Arc<OpenSegment>]) {
        let mut claimed = self.engine.claims.ids.lock();
        for segment in segments {
            if self.ids.remove(&segment.meta.id) {
                claimed.remove(&segment.meta.id);
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Replaces the claimed segments with `outputs` in one manifest commit, then makes the change visible to readers. The
    /// claim lasts until then, even if the caller is cancelled.
    pub(crate) async fn commit(
        self,
        outputs: Vec<Arc<OpenSegment>>,
        on_publish: impl FnOnce(&mut State) + Send + 'static,
    ) -> Result<(), StoreError> {
        let engine = self.engine.clone();
        let erased_max = self.erased_max();
        let removed = self.ids.clone();
        let added: Vec<SegmentMeta> = outputs.iter().map(|segment| segment.meta.clone()).collect();
        let change = move |manifest: &mut Manifest| {
            manifest.erased = manifest.erased.min(erased_max);
            manifest.segments.retain(|meta| !removed.contains(&meta.id));
            for meta in added {
                manifest.next_segment = manifest.next_segment.max(meta.id + 1);
                manifest.segments.push(meta);
            }
            true
        };
        let opened = outputs.clone();
        let publish = move |state: &mut State| {
            state.segments = Arc::new(state.segments.replace(&self.ids, opened));
            state.erased = state.erased.min(erased_max);
            if let Some(checkpoint) = &mut state.erasure_checkpoint {
                checkpoint.through = checkpoint.through.min(erased_max);
            }
            on_publish(state);
            drop(self);
        };
        let committed = engine.commit(change, publish).await;

        // If the disk was full, the manifest is unchanged: delete the outputs to free space. After any other failure the
        // manifest may reference them, so leave them to recovery.
        if committed.is_err() && engine.check_writable().is_ok() {
            outputs.iter().for_each(|segment| segment.retire());
        }
        committed.map(drop)
    }

    /// Returns the greatest deletion request that still counts as erased once the claimed segments are obsolete. Rows that
    /// arrived after their erasure have left copies again, and an unchecked segment may have had such rows.
    fn erased_max(&self) -> u64 {
        let state = self.engine.state.lock();
        let segments = state.segments.0.iter().filter(|segment| self.ids.contains(&segment.meta.id));
        let first = segments.filter_map(|segment| segment.first_request(&state.tombstones)).min();
        first.map_or(u64::MAX, |id| id - 1)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.engine.claims.ids.lock().retain(|id| !self.ids.contains(id));
    }
}
