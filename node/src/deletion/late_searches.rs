//! The searches for late copies that a front has yet to finish. Until then, their deletions are not settled.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use oteld_cluster::checked_file;
use oteld_cluster::state::ClusterState;
use oteld_env::Env;
use oteld_types::tombstone::Tombstone;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::copy_search::Searched;

/// The search after the commit of one deletion.
#[derive(Serialize, Deserialize)]
pub(super) struct LateSearch {
    /// Identifies the deletion, which has no id before its commit.
    pub created_unix_nano: u64,
    pub earlier: Searched,
}

/// A search belongs to its command while that holds it, and then to the task that completes deletions. The searches are
/// saved in a file, because what they have read before the commit cannot be read again. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LateSearches {
    env: Env,
    searches: Arc<Mutex<Vec<Arc<LateSearch>>>>,
    /// Locked during a write, so that an older list cannot replace a newer one.
    path: Arc<Mutex<PathBuf>>,
}

impl LateSearches {
    pub(crate) fn new(env: &Env, data_dir: &Path) -> Self {
        let path = Arc::new(Mutex::new(data_dir.join("deletion-searches")));
        LateSearches { env: env.clone(), searches: Arc::default(), path }
    }

    /// Reads the searches of the previous run. It must precede the front's first status, or their deletions are settled.
    pub(crate) async fn load(&self) {
        let LateSearches { env, searches, path } = self.clone();
        let load = move || {
            if let Some(bytes) = checked_file::read(&*env.disk, &path.lock())? {
                let saved: Vec<LateSearch> = rmp_serde::from_slice(&bytes).map_err(io::Error::other)?;
                searches.lock().extend(saved.into_iter().map(Arc::new));
            }
            Ok::<_, io::Error>(())
        };
        if let Err(error) = self.env.tasks.blocking(load).await {
            warn!(%error, "cannot read the unfinished searches of deletions; text that was first copied during one may remain");
        }
    }

    async fn save(&self) -> io::Result<()> {
        let LateSearches { env, searches, path } = self.clone();
        let save = move || {
            let path = path.lock();
            let bytes = rmp_serde::to_vec_named(&*searches.lock()).expect("a search is plain data");
            checked_file::write(&*env.disk, &path, &bytes)
        };
        self.env.tasks.blocking(save).await
    }

    /// Adds and saves a search, and forgets those whose deletions were never committed. `state` must be the latest.
    pub(super) async fn add(&self, search: LateSearch, state: &ClusterState) -> io::Result<Arc<LateSearch>> {
        let search = Arc::new(search);
        {
            let mut searches = self.searches.lock();
            searches.retain(|other| is_held(other) || unsettled(state, other).is_some());
            searches.push(search.clone());
        }
        self.save().await?;
        Ok(search)
    }

    pub(super) async fn finish(&self, search: &Arc<LateSearch>) {
        self.searches.lock().retain(|other| !Arc::ptr_eq(other, search));
        if let Err(error) = self.save().await {
            warn!(%error, "cannot record that the search of a deletion has finished; a restart may repeat it");
        }
    }

    /// Returns the searches that their commands could not finish, each with its deletion.
    pub(super) fn abandoned<'a>(&self, state: &'a ClusterState) -> Vec<(&'a Tombstone, Arc<LateSearch>)> {
        let searches = self.searches.lock();
        let abandoned = searches.iter().filter(|search| !is_held(search));
        abandoned.filter_map(|search| Some((unsettled(state, search)?, search.clone()))).collect()
    }

    /// Returns the creation times of the deletions that have a search.
    pub(crate) fn created_unix_nano(&self) -> BTreeSet<u64> {
        self.searches.lock().iter().map(|search| search.created_unix_nano).collect()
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

    /// Returns a state with an unsettled deletion that was created at time 7.
    fn committed() -> ClusterState {
        let mut state = ClusterState::default();
        state.tombstones.list.push(Tombstone { id: 1, created_unix_nano: 7, ..Tombstone::default() });
        state.unsettled.insert(1, Vec::new());
        state
    }

    async fn start(data_dir: &Path) -> LateSearches {
        let searches = LateSearches::new(&Env::real(), data_dir);
        searches.load().await;
        searches
    }

    async fn add(searches: &LateSearches, created_unix_nano: u64) -> Arc<LateSearch> {
        let search = LateSearch { created_unix_nano, earlier: Searched::example() };
        searches.add(search, &committed()).await.unwrap()
    }

    #[tokio::test]
    async fn search_of_a_committed_deletion_outlives_its_command() {
        let dir = tempfile::tempdir().unwrap();
        let state = committed();
        let searches = start(dir.path()).await;

        let commands = [add(&searches, 7).await, add(&searches, 8).await];
        assert!(searches.abandoned(&state).is_empty());
        drop(commands);
        let _command = add(&searches, 9).await;
        assert_eq!(searches.created_unix_nano(), [7, 9].into());
        let (tombstone, search) = searches.abandoned(&state).remove(0);
        assert_eq!(tombstone.id, 1);
        searches.finish(&search).await;
        assert_eq!(searches.created_unix_nano(), [9].into());
    }

    #[tokio::test]
    async fn restarted_front_resumes_a_search_until_it_is_finished() {
        let dir = tempfile::tempdir().unwrap();
        let state = committed();
        let _command = add(&start(dir.path()).await, 7).await;

        let restarted = start(dir.path()).await;
        assert_eq!(restarted.created_unix_nano(), [7].into());
        let (_, search) = restarted.abandoned(&state).remove(0);
        assert_eq!(search.earlier, Searched::example());
        restarted.finish(&search).await;
        assert!(start(dir.path()).await.created_unix_nano().is_empty());
    }
}
