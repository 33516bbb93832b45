//! Applies the cluster's retention floors (the event times before which rows are expired) and its tombstones to
//! this node's store.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use oteld_cluster::state::ClusterState;
use oteld_columnar::model::{Signal, Tenant};
use oteld_columnar::scan::ScanMetadata;
use oteld_store::{Floors, Store, StoreError};
use tokio::sync::watch;
use tracing::warn;

/// Backoff after a failure to persist the retention floors.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Extracts the default and per-tenant retention floors from the cluster state.
fn floors_of(state: &ClusterState) -> Floors {
    let mut floors = Floors { version: state.changed_at, ..Floors::default() };
    for signal in Signal::ALL {
        if let Some(floor) = state.floors.get(&signal) {
            floors.everyone.insert(signal, *floor);
        }
        let own =
            state.storage_floors(signal).into_iter().map(|(tenant, floor)| (Tenant::new(&tenant), floor));
        floors.own.insert(signal, own.collect());
    }
    floors.own.retain(|_, tenants| !tenants.is_empty());
    floors
}

/// Applies the retention floors and tombstones in `state` to the store. Must be called before serving requests.
///
/// # Errors
/// Disk I/O errors.
pub(super) async fn raise(store: &Store, state: &ClusterState) -> Result<(), StoreError> {
    if store.lost().is_some() {
        // A store that lost data serves neither reads nor writes.
        return Ok(());
    }
    store.set_unsettled(state.unsettled.keys().copied().collect()).await;
    // A tombstone is forgotten once the floors have passed it, so they come first.
    let raised = store.raise_floors(floors_of(state)).await;
    let mut tombstones = Cow::Borrowed(&state.tombstones);
    if raised.is_err() {
        // A full disk must not delay new deletions.
        let known = store.pin().tombstones();
        let forgotten =
            known.list.iter().filter(|of| state.tombstones.list.iter().all(|other| other.id != of.id));
        let list = &mut tombstones.to_mut().list;
        list.extend(forgotten.cloned());
        list.sort_by_key(|tombstone| tombstone.id);
    }
    raised.and(store.apply_tombstones(&tombstones).await)
}

/// Applies the retention floors and tombstones on every metadata change, until the channel closes.
pub(super) async fn follow(store: Store, mut states: watch::Receiver<Arc<ClusterState>>) {
    loop {
        let state = states.borrow_and_update().clone();
        if let Err(error) = raise(&store, &state).await {
            warn!(%error, "cannot apply retention and deletions; expired data is still visible on this node");
            tokio::time::sleep(RETRY_BACKOFF).await;
            states.mark_changed();
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}
