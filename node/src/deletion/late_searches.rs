//! The searches for late copies that a front has yet to finish. Until then, their deletions are not settled.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_cluster::state::ClusterState;
use oteld_types::tombstone::Tombstone;
use parking_lot::Mutex;

use super::copy_search::Searched;

/// The search after the commit of one deletion.
pub(super) struct LateSearch {
    /// Identifies the deletion, which has no id before its commit.
    pub created_unix_nano: u64,
    pub earlier: Searched,
}

/// A search belongs to its command while that holds it, and then to the task that completes deletions. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct LateSearches(Arc<Mutex<Vec<Arc<LateSearch>>>>);

impl LateSearches {
    /// Adds a search, and forgets those whose deletions were never committed.
    pub(super) fn add(&self, search: LateSearch, state: &ClusterState) -> Arc<LateSearch> {
        let mut searches = self.0.lock();
        searches.retain(|search| is_held(search) || unsettled(state, search).is_some());
        let search = Arc::new(search);
        searches.push(search.clone());
        search
    }

    pub(super) fn finish(&self, search: &Arc<LateSearch>) {
        self.0.lock().retain(|other| !Arc::ptr_eq(other, search));
    }

    /// Returns the searches that their commands could not finish, each with its deletion.
    pub(super) fn abandoned<'a>(&self, state: &'a ClusterState) -> Vec<(&'a Tombstone, Arc<LateSearch>)> {
        let searches = self.0.lock();
        let abandoned = searches.iter().filter(|search| !is_held(search));
        abandoned.filter_map(|search| Some((unsettled(state, search)?, search.clone()))).collect()
    }

    /// Returns the creation times of the deletions that have a search.
    pub(crate) fn created_unix_nano(&self) -> BTreeSet<u64> {
        self.0.lock().iter().map(|search| search.created_unix_nano).collect()
    }
}

fn is_held(search: &Arc<LateSearch>) -> bool {
    Arc::strong_count(search) > 1
}

/// Returns the deletion of a search, unless it is settled. It precedes its companions, which have the same time.
fn unsettled<'a>(state: &'a ClusterState, search: &LateSearch) -> Option<&'a Tombstone> {
    let tombstone =
        state.tombstones.list.iter().find(|of| of.created_unix_nano == search.created_unix_nano)?;
    state.unsettled.contains_key(&tombstone.id).then_some(tombstone)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_of_a_committed_deletion_outlives_its_command() {
        let mut state = ClusterState::default();
        let committed = Tombstone { id: 1, created_unix_nano: 7, ..Tombstone::default() };
        state.tombstones.list.push(committed);
        state.unsettled.insert(1, Vec::new());
        let searches = LateSearches::default();
        let add = |created_unix_nano| {
            searches.add(LateSearch { created_unix_nano, earlier: Searched::default() }, &state)
        };

        let commands = [add(7), add(8)];
        assert!(searches.abandoned(&state).is_empty());
        drop(commands);
        let _command = add(9);
        assert_eq!(searches.created_unix_nano(), [7, 9].into());
        let (tombstone, search) = searches.abandoned(&state).remove(0);
        assert_eq!(tombstone.id, 1);
        searches.finish(&search);
        assert_eq!(searches.created_unix_nano(), [9].into());
    }
}
