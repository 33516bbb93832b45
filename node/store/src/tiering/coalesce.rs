//! Combines manifest entries that point to the same object in the object store, each for different shards.
//! Such entries arise when a replica receives its shards in several moves.

use std::collections::BTreeMap;
use std::sync::Arc;

use oteld_env::bound;

use super::{Tierer, shards_of};
use crate::engine::claims::Claim;
use crate::engine::segments_dir;
use crate::error::StoreError;
use crate::manifest::dropped_shards::DroppedShards;
use crate::segment::SegmentMeta;
use crate::segment::open::OpenSegment;
use crate::segment::paths::index_path;
use crate::segment::trash::{PartialFileGuard, PendingSegments};
use crate::tiering::objects::failed;

/// Maximum number of coalesced segments per manifest commit.
const COMMIT_SEGMENTS_MAX: usize = 1000;

impl Tierer {
    /// Coalesces segments that reference the same shared object into one segment each.
    pub(super) async fn coalesce_shared(self: &Arc<Self>) -> Result<(), StoreError> {
        let mut several = self.coalesce_candidates();
        if several.is_empty() {
            return Ok(());
        }
        let mut claim = Claim::new(&self.engine).await?;
        several.retain(|segments| claim.add(segments));
        if claim.is_empty() {
            return Ok(());
        }
        let dropped = self.engine.state.lock().dropped.clone();
        let tierer = self.clone();
        let unite = move || {
            let engine = &tierer.engine;
            let bytes = several.iter().map(|segments| segments[0].meta.local_bytes()).sum();
            let _space = engine.reserve_space("coalesce segments", bytes, engine.options.min_free_bytes)?;
            let mut united = PendingSegments::default();
            for segments in several {
                engine.check_open()?;
                united.push(tierer.coalesce(&segments, &dropped)?);
            }
            engine.sync_segments_dir()?;
            Ok::<_, StoreError>((claim, united))
        };
        let (claim, united) = self.engine.env.tasks.blocking(unite).await?;
        claim.commit(united.into_segments(), |_| ()).await
    }

    fn coalesce_candidates(&self) -> Vec<Vec<Arc<OpenSegment>>> {
        let segments = self.engine.state.lock().segments.clone();
        segments
            .windows()
            .flat_map(group_by_object)
            .take(bound("united segments", COMMIT_SEGMENTS_MAX))
            .collect()
    }

    fn coalesce(
        &self,
        segments: &[Arc<OpenSegment>],
        dropped: &DroppedShards,
    ) -> Result<Arc<OpenSegment>, StoreError> {
        let id = self.engine.new_segment_id();
        let path = index_path(&segments_dir(&self.engine.options), id);
        let unfinished = PartialFileGuard::new(&self.engine.home.trash, &path);
        segments[0].write_index(&path).map_err(|error| failed("write a segment index", &error))?;
        unfinished.finish();
        let added_unix_nano = segments.iter().map(|segment| segment.meta.added_unix_nano).max();
        let added_unix_nano = added_unix_nano.unwrap_or_default();
        let deduplicated = segments.iter().map(|segment| segment.meta.deduplicated_unix_nano).max();
        let deduplicated_unix_nano = deduplicated.unwrap_or_default();
        let mut meta =
            SegmentMeta { id, added_unix_nano, deduplicated_unix_nano, ..segments[0].meta.clone() };
        if let Some(tiered) = &mut meta.tiered {
            (tiered.file, tiered.shared_for) = (id, Some(shards_of(segments, dropped)));
        }
        Ok(Arc::new(OpenSegment::new(meta, path, self.engine.home.clone())))
    }
}

/// Returns the groups of two or more segments in `window` that reference the same shared object.
fn group_by_object(window: &[Arc<OpenSegment>]) -> Vec<Vec<Arc<OpenSegment>>> {
    let mut objects: BTreeMap<&str, Vec<Arc<OpenSegment>>> = BTreeMap::new();
    for segment in window.iter().filter(|segment| segment.meta.is_shared()) {
        let name = segment.meta.tiered.as_ref().map_or("", |tiered| &tiered.object.name);
        objects.entry(name).or_default().push(segment.clone());
    }
    objects.into_values().filter(|segments| segments.len() > 1).collect()
}
