//! Deletes the local data of shards that this store no longer replicates (PROTOCOL, M5 and M6).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_columnar::model::Shard;
use oteld_store::{Store, StoreError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use crate::storage::fence::Fence;

/// Backoff before retrying a failed deletion.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Debounce interval for shard deletion, and the maximum total delay. Each deletion flushes the store and
/// rewrites its segments, so shards that move away in quick succession are deleted together.
const QUIET: Duration = Duration::from_secs(1);
const QUIET_WAIT_MAX: Duration = Duration::from_secs(10);

/// Watches the shard configurations and deletes shards that moved off this store. Runs until cancelled.
pub(super) async fn run(store: Store, fence: Arc<Fence>) {
    let mut changes = fence.changes();
    loop {
        changes.borrow_and_update();
        if !dropped(&store, &fence).is_empty() {
            until_quiet(&mut changes).await;
        }
        if let Err(error) = drop_shards(&store, &fence).await {
            warn!(%error, "cannot delete the local data of shards that moved away; retrying");
            sleep(RETRY_BACKOFF).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn until_quiet(changes: &mut watch::Receiver<u64>) {
    let longest = Instant::now() + QUIET_WAIT_MAX;
    while let Ok(Ok(Ok(()))) = timeout_at(longest, timeout(QUIET, changes.changed())).await {}
}

async fn drop_shards(store: &Store, fence: &Fence) -> Result<(), StoreError> {
    if dropped(store, fence).is_empty() {
        return Ok(());
    }
    let ready = store.prepare_drop().await?;
    // Lock the epochs, so that this store cannot rejoin a shard and fetch its rows while they are being
    // deleted.
    let _epochs = fence.lock_epochs().await;
    let shards = dropped(store, fence);
    if shards.is_empty() {
        return Ok(());
    }
    info!(?shards, "deleting shards that this store no longer replicates");
    ready.drop_shards(shards).await
}

/// Returns the shards that have local rows but whose durable configuration excludes this store. A joint
/// configuration still lists departing replicas, so exclusion means that the move has finished and the new
/// replicas hold all acknowledged data.
fn dropped(store: &Store, fence: &Fence) -> BTreeSet<Shard> {
    let is_leaving = |entry: &ShardConfig| {
        let stays = |new: &Vec<Member>| new.iter().any(|member| member.replica == fence.me());
        entry.new.as_ref().is_some_and(|new| !stays(new)) && oteld_env::mutant("leaver-deletes-early")
    };
    let without_me = |shard: &Shard| {
        fence.shard_config(*shard).is_some_and(|entry| !entry.has(fence.me()) || is_leaving(&entry))
    };
    store.held_shards().into_iter().filter(without_me).collect()
}
