//! White-box checks of the simulated stores. They catch violated invariants even if no fault turns the
//! violation into data loss.
//!
//! - An acknowledged request is durable on a majority of its shard's replicas (PROTOCOL, F1).
//! - A store has all data that its cursors into its peers' WALs cover (PROTOCOL, T1).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use oteld::write::receive::CONTENT_VARIANT;
use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_columnar::batch::PartHeader;
use oteld_columnar::model::identity::{request_id_of, request_id_of_key};
use oteld_columnar::model::{RequestId, Signal, Tenant, Window};
use oteld_columnar::scan::{RowSet, ScanBudget, ScanMetadata};
use oteld_query::deletion::PreviewRequest;
use oteld_query::{LeafContext, Limits, Request};
use oteld_store::{DroppedBefore, Store, TailEntry, TailError};
use oteld_types::tombstone::{Deletion, Tombstone};
use oteld_types::{LogPosition, LogPrefix, ReplicaId, Shard};
use xxhash_rust::xxh3::xxh3_64;

use super::START_UNIX_NANO;
use super::world::Machine;
use crate::clients::AcknowledgedRequest;
use crate::history::event::{Breach, Event};
use crate::history::recorder::Recorder;
use crate::timeline::Timeline;

/// Interval between checks that each replica has all the data it claims to have copied from its peers' WALs.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of WAL entries fetched at a time.
const ENTRIES_MAX: usize = 4096;

/// Checks invariants directly on a simulation's stores. Cheap to clone.
#[derive(Clone)]
pub(super) struct StoreInspector(Rc<Parts>);

struct Parts {
    machines: BTreeMap<String, Rc<Machine>>,
    recorder: Recorder,
    /// For each `(replica, peer, shard)`, the prefix of the peer's WAL that the replica has been verified to
    /// hold.
    checked: RefCell<BTreeMap<(ReplicaId, ReplicaId, Shard), LogPrefix>>,
    /// For each `(replica, shard)`, the marker of the replica's latest deletion of the shard, and its WAL
    /// position when that marker was first seen.
    dropped: RefCell<BTreeMap<(ReplicaId, Shard), (DroppedBefore, LogPrefix)>>,
}

impl StoreInspector {
    pub(super) fn new(machines: BTreeMap<String, Rc<Machine>>, recorder: Recorder) -> Self {
        StoreInspector(Rc::new(Parts {
            machines,
            recorder,
            checked: RefCell::default(),
            dropped: RefCell::default(),
        }))
    }

    /// Checks in the background that an acknowledged request is on a quorum. Must run on a `LocalSet`.
    pub(super) fn acknowledged(&self, acknowledged: AcknowledgedRequest) {
        let this = self.clone();
        tokio::task::spawn_local(async move { this.is_on_majorities(acknowledged).await });
    }

    /// Periodically verifies the replication cursors of all stores, until canceled.
    pub(super) async fn follow_cursors(self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let stores = self.stores();
            for (store, peer) in
                stores.values().flat_map(|one| stores.values().map(move |other| (one, other)))
            {
                if store.replica() != peer.replica() {
                    self.check_cursors(store, peer).await;
                }
            }
        }
    }

    /// Returns the healthy stores of all running storage nodes, by replica id.
    fn stores(&self) -> BTreeMap<ReplicaId, Store> {
        let nodes = self.0.machines.values().filter_map(|machine| machine.node.borrow().clone());
        let stores = nodes.filter_map(|node| node.store().cloned()).filter(|store| store.lost().is_none());
        stores.map(|store| (store.replica(), store)).collect()
    }

    /// Returns the newest configuration of each shard known to any node.
    fn entries(&self) -> BTreeMap<Shard, ShardConfig> {
        let mut newest: BTreeMap<Shard, ShardConfig> = BTreeMap::new();
        for node in self.0.machines.values().filter_map(|machine| machine.node.borrow().clone()) {
            for shard in &node.cluster().shards {
                let known = newest.get(&shard.shard).map(|entry| entry.epoch);
                if known.is_none_or(|known| known < shard.entry.epoch) {
                    newest.insert(shard.shard, shard.entry.clone());
                }
            }
        }
        newest
    }

    fn record_violation(&self, rule: &str, what: String) {
        let at_us = Timeline::simulated().now_us();
        self.0.recorder.record(Event::Breach(Breach { at_us, rule: rule.to_owned(), what }));
    }

    async fn is_on_majorities(&self, acknowledged: AcknowledgedRequest) {
        let AcknowledgedRequest { signal, tenant, idempotency_key, body } = acknowledged;
        let tenant = if tenant.is_empty() { Tenant::default() } else { Tenant::new(&tenant) };
        let request = match idempotency_key {
            Some(key) => request_id_of_key(&tenant, signal, &key),
            None => request_id_of(&tenant, signal, &body),
        };
        let digest = xxh3_64(&body);
        // The second id is that of a request whose rows are identified by their content.
        for request in [request, RequestId(request.0 ^ u128::from(CONTENT_VARIANT) << 64)] {
            self.check_majorities(signal, &tenant, request, digest).await;
        }
    }

    async fn check_majorities(&self, signal: Signal, tenant: &Tenant, request: RequestId, digest: u64) {
        let stores = self.stores();
        let entries = self.entries();
        // Rows below the retention floor are acknowledged but not stored.
        if stores.values().any(|store| store.floor(tenant, signal) > START_UNIX_NANO) {
            return;
        }
        let first = Window::of(START_UNIX_NANO);
        let windows = [first, Window(first.0 + 1)];
        let mut holders: BTreeMap<Shard, BTreeSet<ReplicaId>> = BTreeMap::new();
        let mut unreadable = BTreeSet::new();
        for (shard, window) in entries.keys().flat_map(|shard| windows.map(|window| (*shard, window))) {
            for (replica, store) in &stores {
                match store.has_part(signal, window, request, digest, shard).await {
                    Ok(true) => _ = holders.entry(shard).or_default().insert(*replica),
                    Ok(false) => {}
                    Err(_) => _ = unreadable.insert(*replica),
                }
            }
        }
        let now = self.entries();
        // The lookups take time, and fail on a store that is wiped meanwhile or cannot read its disk.
        let mut running = self.stores();
        running.retain(|replica, _| stores.contains_key(replica) && !unreadable.contains(replica));
        for (shard, held) in holders {
            let entry = &entries[&shard];
            // Different quorum rules apply if the shard is moving or moved during the check.
            if entry.is_joint() || now.get(&shard) != Some(entry) {
                continue;
            }
            // A store that is down may still have the request.
            let lacks =
                |member: &&Member| running.contains_key(&member.replica) && !held.contains(&member.replica);
            let lacking = entry.old.iter().filter(lacks).count();
            if (entry.old.len() - lacking) * 2 <= entry.old.len() {
                self.record_violation("F1", format!(
                    "a {} request was acknowledged, but {lacking} of the {} replicas of shard {shard} lack it",
                    signal.name(),
                    entry.old.len()
                ));
            }
        }
    }

    /// Returns the marker of the last time `store` deleted its copy of `shard`, and a WAL position after that
    /// deletion.
    ///
    /// Replication checks must skip WAL entries before that position. The store still lists them but no
    /// longer serves them. Its peers need not have them, because the replica set of that time made them
    /// durable (PROTOCOL, M3 and M5).
    fn last_drop(&self, store: &Store, shard: Shard) -> (DroppedBefore, LogPrefix) {
        let now = store.dropped_before(&[shard].into());
        let mut dropped = self.0.dropped.borrow_mut();
        let never = || (store.dropped_before(&BTreeSet::new()), LogPrefix::default());
        let known = dropped.entry((store.replica(), shard)).or_insert_with(never);
        if known.0 != now {
            *known = (now, store.published());
        }
        known.clone()
    }

    /// Checks that `store` really holds every entry of `peer`'s WAL up to the positions it has recorded as
    /// replicated.
    async fn check_cursors(&self, store: &Store, peer: &Store) {
        let entries = self.entries();
        let all = Vec::from_iter(self.stores().into_values());
        let member_since = |entry: &ShardConfig| {
            let members = entry.members();
            let own = members.iter().find(|member| member.replica == store.replica())?;
            entry.has(peer.replica()).then_some(own.since_epoch.0)
        };
        for (shard, since) in entries.iter().filter_map(|(shard, entry)| Some((*shard, member_since(entry)?)))
        {
            let held = store.cursor(peer.replica(), shard, since);
            let key = (store.replica(), peer.replica(), shard);
            // Skip the prefix that was already verified, and entries from before the peer dropped the shard.
            let checked = self.0.checked.borrow().get(&key).copied().unwrap_or_default();
            let (dropped, since_drop) = self.last_drop(peer, shard);
            let from = if since_drop.covers(&checked) { since_drop } else { checked };
            if held.boot == 0 || !peer.has_published(&held) || from.covers(&held) {
                continue;
            }

            let Some(lacking) = lacking(store, peer, &all, shard, from, &held).await else { continue };
            // A store may have left and rejoined the shard since the cursor was read.
            if peer.dropped_before(&[shard].into()) != dropped
                || !store.cursor(peer.replica(), shard, since).covers(&held)
                || self.entries().get(&shard) != entries.get(&shard)
            {
                continue;
            }

            // Once retention has advanced, missing writes may simply have expired.
            if lacking > 0 && store.floor(&Tenant::default(), Signal::Logs) == 0 {
                self.record_violation("T1", format!(
                    "a store's cursor for shard {shard} covers a peer's WAL up to {held}, but {lacking} writes are missing"
                ));
            }
            self.0.checked.borrow_mut().insert(key, held);
        }
    }
}

/// Returns whether every row of a part in the WAL of `peer` has expired in one of `all` stores, or is selected by a tombstone
/// of `store`; `None` if that cannot be read. A segment without rows is removed together with its request ids (PROTOCOL, D2).
async fn is_deleted(store: &Store, peer: &Store, all: &[Store], entry: &TailEntry) -> Option<bool> {
    let tombstones = store.pin().tombstones();
    let batch = peer.read_parts(&[entry.position]).await.ok()?.pop()?;
    let is_part = |part: &PartHeader| (part.request, part.shard) == (entry.request, entry.shard);
    let index = batch.parts().iter().position(is_part).expect("the batch has the requested part");
    let tenant = batch.parts()[index].tenant.clone();
    let rows = batch.decode(index).expect("the batch has its definitions");
    // A store can adopt the cursors of one that has applied a floor, before it learns of that floor.
    let floor = all.iter().map(|any| any.floor(&tenant, entry.signal)).max().unwrap_or(0);
    if (0..rows.len()).all(|row| rows.event_time_unix_nano(row) < floor) {
        return Some(true);
    }
    let count = rows.len() as u64;
    let mut scan = RowSet::default();
    scan.add(&tenant, entry.shard, rows);
    let context = LeafContext {
        scan: &scan,
        tenant: tenant.clone(),
        shards: Arc::new([entry.shard].into()),
        budget: &ScanBudget::unlimited(),
        limits: &Limits::default(),
    };
    let selects_all = |(Tombstone { deletion, .. }, time_unix_nano): (&Tombstone, _)| {
        let request = PreviewRequest(Deletion { time_unix_nano, ..deletion.clone() });
        *deletion.tenant == *tenant.0
            && request.execute(&context).is_ok_and(|selected| selected.rows == count)
    };
    Some(tombstones.within(entry.signal, 0..u64::MAX).any(selects_all))
}

/// Counts the writes to `shard` that are in the peer's WAL between `from` and `to` but missing from `store`, and not deleted.
/// Returns `None` if either store cannot be read.
async fn lacking(
    store: &Store,
    peer: &Store,
    all: &[Store],
    shard: Shard,
    from: LogPrefix,
    to: &LogPrefix,
) -> Option<usize> {
    let shards = BTreeSet::from([shard]);
    let end = to.position();
    let mut from = from;
    let mut lacking = 0;
    loop {
        let page = match peer.tail(from, &shards, ENTRIES_MAX).await {
            Ok(page) => page,
            Err(TailError::BelowStart { start }) if start > from.position() => {
                from = peer.published_up_to(start);
                continue;
            }
            Err(_) => return None,
        };
        let is_before = |position: LogPosition| position <= end;
        let entries: Vec<_> =
            page.entries.iter().filter(|entry| is_before(entry.position)).copied().collect();
        for entry in store.missing_parts(&entries).await.ok()? {
            lacking += usize::from(!is_deleted(store, peer, all, &entry).await?);
        }
        if page.covered.position() >= end || !page.has_more {
            return Some(lacking);
        }
        from = page.covered;
    }
}
