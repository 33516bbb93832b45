//! Coalesces segments that reference different shards of the same shared object. They arise when a replica
//! receives its shards in several moves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oteld_env::bound;

use super::shards_of;
use crate::engine::{Engine, segments_dir};
use crate::error::StoreError;
use crate::manifest::dropped_shards::DroppedShards;
use crate::segment::SegmentMeta;
use crate::segment::open::{OpenSegment, Uncommitted, Unfinished, end_path};
use crate::tiering::objects::failed;

/// Maximum number of coalesced segments per manifest commit.
const AT_A_TIME: usize = 1000;

impl Engine {
    /// Coalesces segments that reference the same shared object into one segment each.
    pub(super) async fn unite_shared(self: &Arc<Self>) -> Result<(), StoreError> {
        // Usually there is nothing to do, so check before waiting for the compaction lock.
        if self.several_of_one_object().is_empty() {
            return Ok(());
        }
        let _compacting = self.compacting.lock().await;
        self.is_not_closed()?;
        let (several, dropped) = (self.several_of_one_object(), self.state.lock().dropped.clone());
        let removed: BTreeSet<u64> = several.iter().flatten().map(|segment| segment.meta.id).collect();
        let engine = self.clone();
        let unite = move || {
            let ends: u64 = several.iter().map(|segments| segments[0].meta.local_bytes()).sum();
            engine.check_space("coalesce segments", engine.options.min_free_bytes.saturating_add(ends))?;
            let mut united = Uncommitted::default();
            for segments in several {
                let _files = engine.files_of_sharing()?;
                united.push(engine.unite(&segments, &dropped)?);
            }
            engine.sync_segments_dir()?;
            Ok::<_, StoreError>(united.into_kept())
        };
        let united = self.env.tasks.blocking(unite).await?;
        self.replace_by_shared(removed, united, 0).await
    }

    fn several_of_one_object(&self) -> Vec<Vec<Arc<OpenSegment>>> {
        let segments = self.state.lock().segments.clone();
        segments.windows().flat_map(of_one_object).take(bound("united segments", AT_A_TIME)).collect()
    }

    fn unite(
        &self,
        segments: &[Arc<OpenSegment>],
        dropped: &DroppedShards,
    ) -> Result<Arc<OpenSegment>, StoreError> {
        let id = self.new_segment_id();
        let path = end_path(&segments_dir(&self.options), id);
        let unfinished = Unfinished::new(&self.home.trash, &path);
        segments[0].write_end(&path).map_err(|error| failed("write a segment index", &error))?;
        unfinished.finish();
        let added_unix_nano = segments.iter().map(|segment| segment.meta.added_unix_nano).max();
        let added_unix_nano = added_unix_nano.unwrap_or_default();
        let mut meta = SegmentMeta { id, added_unix_nano, ..segments[0].meta.clone() };
        if let Some(tiered) = &mut meta.tiered {
            (tiered.file, tiered.shared_for) = (id, Some(shards_of(segments, dropped)));
        }
        Ok(Arc::new(OpenSegment::new(meta, path, self.home.clone())))
    }
}

/// Returns the groups of two or more segments in `window` that reference the same shared object.
fn of_one_object(window: &[Arc<OpenSegment>]) -> Vec<Vec<Arc<OpenSegment>>> {
    let mut objects: BTreeMap<&str, Vec<Arc<OpenSegment>>> = BTreeMap::new();
    for segment in window.iter().filter(|segment| segment.meta.is_shared()) {
        let name = segment.meta.tiered.as_ref().map_or("", |tiered| &tiered.object.name);
        objects.entry(name).or_default().push(segment.clone());
    }
    objects.into_values().filter(|segments| segments.len() > 1).collect()
}
