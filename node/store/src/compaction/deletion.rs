//! Finds the segments that must be rewritten without their deleted rows (`docs/design/retention.md`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::scan::ScanError;
use oteld_types::tombstone::TombstoneVersion;
use tokio::time::Instant;

use crate::engine::Engine;
use crate::error::StoreError;
use crate::manifest::Manifest;
use crate::segment::deleted::DeletionVector;
use crate::segment::open::OpenSegment;

/// A search yields to other compactions after this time.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(1);

/// The result of a search for deleted rows.
pub(super) enum Search {
    /// The segment has deleted rows or cannot be read, so that a rewrite removes them or reports the error.
    Found(Arc<OpenSegment>),
    /// Segments of this total size have none.
    Clean { bytes: u64 },
}

/// Evaluates the tombstones on some of `candidates`, which are not [purged](OpenSegment::is_purged).
pub(super) async fn find_deleted_rows(
    engine: &Arc<Engine>,
    candidates: Vec<Arc<OpenSegment>>,
) -> Result<Search, StoreError> {
    let searcher = engine.clone();
    let search = move || {
        let started = Instant::now();
        let mut bytes = 0;
        for segment in candidates {
            if !searcher.deleted_rows(&segment).is_ok_and(|rows| rows.is_empty()) {
                return Search::Found(segment);
            }
            bytes += segment.meta.info.bytes;
            if started.elapsed() >= SEARCH_TIME_MAX {
                break;
            }
        }
        Search::Clean { bytes }
    };
    let found = engine.env.tasks.blocking(search).await;
    engine.commit_purged_versions().await.map(|()| found)
}

impl Engine {
    /// Returns the deleted rows of a segment. Blocks while it evaluates new tombstones.
    pub(crate) fn deleted_rows(&self, segment: &Arc<OpenSegment>) -> Result<Arc<DeletionVector>, StoreError> {
        let pin = self.pin_without_rows();
        pin.deleted_rows(segment).map_err(|error| {
            let reason = match error {
                ScanError::Corrupt { what, reason } => format!("{what}: {reason}"),
                error => error.to_string(),
            };
            StoreError::Io { what: format!("find the deleted rows of {}", segment.source_name()), reason }
        })
    }

    /// Records in the manifest which segments were found to have no deleted rows, so that a restart does not repeat that.
    pub(crate) async fn commit_purged_versions(self: &Arc<Self>) -> Result<(), StoreError> {
        let segments = self.state.lock().segments.clone();
        let purged = segments.0.iter().map(|segment| (segment.meta.id, segment.evaluation.lock().purged));
        let purged: BTreeMap<u64, TombstoneVersion> = purged.collect();
        let change = move |manifest: &mut Manifest| {
            let mut is_changed = false;
            for meta in &mut manifest.segments {
                let next = purged.get(&meta.id).map_or(meta.purged, |version| version.join(meta.purged));
                is_changed |= std::mem::replace(&mut meta.purged, next) != next;
            }
            is_changed
        };
        self.commit(change, |_| ()).await.map(drop)
    }
}
