//! Tests of snapshot transfer between stores: installed data, effects on the log, and crash safety.

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_columnar::model::{RequestId, Shard, Signal, Window};
use oteld_env::disk::{Fault, On};
use oteld_store::{
    InstallOrigin, OpenError, SegmentOffer, Snapshot, Source, Store, StoreError, TailError, TailInstall,
    TailPage,
};
use oteld_types::{LogPosition, LogPrefix};

use crate::world::{Request, SHARDS, START, World, members, raise_floor};

pub(crate) fn all() -> BTreeSet<Shard> {
    (0..SHARDS).map(Shard).collect()
}

/// The result of one snapshot catch-up.
#[derive(Debug, PartialEq)]
pub(crate) struct CaughtUp {
    /// Number of segments transferred.
    copied: usize,
    installed: Option<LogPosition>,
    covered: LogPrefix,
}

impl CaughtUp {
    pub(crate) fn copied(&self) -> usize {
        self.copied
    }

    pub(crate) fn installed(&self) -> Option<LogPosition> {
        self.installed
    }
}

/// Catches `to` up from a new snapshot of `from`, as a node does over the network.
pub(crate) async fn catch_up(
    from: &Store,
    to: &Store,
    shards: &BTreeSet<Shard>,
) -> Result<CaughtUp, StoreError> {
    catch_up_by(&from.snapshot().await?.into(), from, to, shards).await
}

/// Catches `to` up from an existing snapshot of `from`.
pub(crate) async fn catch_up_by(
    snapshot: &Arc<Snapshot>,
    from: &Store,
    to: &Store,
    shards: &BTreeSet<Shard>,
) -> Result<CaughtUp, StoreError> {
    let compared = to.dropped_before(shards);
    let (lacking, incomplete) = compare(snapshot, to, shards).await?;
    let (found, wanted) = to.split_adoptable(lacking, from.object_store_url()).await?;
    let wanted = wanted.iter().map(|offer| offer.id).collect();
    for offer in &found {
        to.receive_shared(offer, snapshot.read_index(offer.id, 0, u64::MAX)?).await?;
    }
    let mut wanted = from.export_shards(snapshot.clone(), wanted, incomplete).await?;
    wanted.extend(found.iter().cloned());
    let copied = copy(snapshot, &wanted, to).await?;
    let source = snapshot.source(members(shards));
    let installed = to.install_received(wanted, shards, &compared, source).await?;
    to.advance_cursor(from.replica(), &members(shards), snapshot.covered()).await?;
    Ok(CaughtUp { copied, installed, covered: snapshot.covered() })
}

/// Returns the segments with request ids of `shards` that store `to` lacks, and the shards in which it lacks any.
pub(crate) async fn compare(
    snapshot: &Snapshot,
    to: &Store,
    shards: &BTreeSet<Shard>,
) -> Result<(Vec<SegmentOffer>, BTreeSet<Shard>), StoreError> {
    let mut lacking = Vec::new();
    let mut incomplete = BTreeSet::new();
    for offer in snapshot.offers().unwrap().into_iter().filter(|offer| to.may_want(offer, shards)) {
        let held = to.held_ids(offer.info.signal, offer.info.window, shards).await?;
        let ids = snapshot.ids(offer.id, shards)?;
        let missing = Vec::from_iter(ids.iter().flat_map(|id| held.missing_shards(id)));
        if !missing.is_empty() {
            lacking.push(offer);
            incomplete.extend(missing);
        }
    }
    Ok((lacking, incomplete))
}

/// Transfers the `wanted` segments to store `to`. Returns how many had to be copied.
pub(crate) async fn copy(
    snapshot: &Snapshot,
    wanted: &[SegmentOffer],
    to: &Store,
) -> Result<usize, StoreError> {
    to.retain_received(&wanted.iter().map(|offer| offer.info.clone()).collect::<Vec<_>>(), &BTreeSet::new())
        .await?;
    let mut copied = 0;
    for offer in wanted {
        let Some(mut incoming) = to.receive(offer.info.clone()).await? else { continue };
        let mut at = 0;
        while at < offer.info.bytes {
            let chunk = snapshot.read(offer.id, at, 1000)?;
            incoming.write(&chunk)?;
            at += chunk.len() as u64;
        }
        incoming.finish()?;
        copied += 1;
        // If staging fails, the segment stays on disk.
        let _ = to.stage_received(&offer.info).await;
    }
    Ok(copied)
}

/// Tails `from`'s log to its end. Returns false if a snapshot is needed.
pub(crate) async fn pull(from: &Store, to: &Store, shards: &BTreeSet<Shard>) -> bool {
    loop {
        let cursors = shards.iter().map(|shard| to.cursor(from.replica(), *shard, 1));
        let after = cursors.min_by_key(LogPrefix::position).unwrap();
        match from.tail(after, shards, 100_000).await {
            Ok(page) => {
                let has_more = page.has_more;
                if !pull_page(from, to, shards, page).await {
                    return false;
                }
                if !has_more {
                    return true;
                }
            }
            Err(TailError::BelowStart { .. }) => return false,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Replicates one log page. Returns true if the cursor reached the end of the page.
async fn pull_page(from: &Store, to: &Store, shards: &BTreeSet<Shard>, page: TailPage) -> bool {
    let lacking = to.missing_parts(&page.entries).await.unwrap();
    let positions: Vec<_> = lacking.iter().map(|entry| entry.position).collect();
    for batch in from.read_parts(&positions).await.unwrap() {
        let wanted: Vec<_> =
            (0..batch.parts().len()).filter(|part| shards.contains(&batch.parts()[*part].shard)).collect();
        to.append(&batch, &wanted).await.unwrap();
    }
    let is_held = |install: &TailInstall| {
        let InstallOrigin::Snapshot(Source { replica, held, shards }) = &install.origin else { return false };
        to.holds_log(*replica, held, shards)
    };
    let unheld = page.installs.iter().find(|install| !is_held(install));
    let covered = unheld.map_or(page.covered, |install| install.before);
    to.advance_cursor(from.replica(), &members(shards), covered).await.unwrap();
    unheld.is_none()
}

pub(crate) fn world(seed: u64) -> World {
    let mut world = World::new(seed);
    world.options.wal_retention_bytes = 0;
    world
}

/// Creates a store with `requests` flushed requests across several time windows and levels, plus `logged`
/// unflushed requests.
pub(crate) async fn filled(world: &mut World, requests: usize, logged: usize) -> Store {
    let store = world.open().await;
    for index in 0..requests {
        let request = match index % 5 {
            // A part with rows in several windows.
            0 => Request::sample(&world.random, Signal::Logs, 12, START..START + 3 * Window::NANOS),
            _ => world.request(),
        };
        world.append(&store, &request).await;
        if index % 4 == 3 {
            store.flush().await.unwrap();
            store.compact().await.unwrap();
        }
    }
    store.flush().await.unwrap();
    for _ in 0..logged {
        let request = world.request();
        world.append(&store, &request).await;
    }
    store
}

#[tokio::test]
async fn empty_store_catches_up_with_its_peer() {
    let mut peer_world = world(1);
    let peer = filled(&mut peer_world, 30, 0).await;
    let store_world = world(2);
    let store = store_world.open().await;
    assert!(!pull(&peer, &store, &all()).await, "the log does not reach back");
    let done = catch_up(&peer, &store, &all()).await.unwrap();
    assert!(done.copied > 3 && done.installed.is_some(), "{done:?}");
    peer_world.check(&store.pin());
    assert!(pull(&peer, &store, &all()).await);
    assert_eq!(store.position(), done.installed.unwrap(), "nothing was left to pull");
    // Drop the store first: a crashed process does no further work.
    drop(store);
    store_world.disk.crash();
    let again = store_world.open().await;
    peer_world.check(&again.pin());
    again.compact().await.unwrap();
    peer_world.check(&again.pin());
}

#[tokio::test]
async fn installed_parts_are_duplicates_before_and_after_a_restart() {
    let mut peer_world = world(3);
    let peer = peer_world.open().await;
    let request = Request::sample(&peer_world.random, Signal::Logs, 30, START..START + 3 * Window::NANOS);
    peer_world.append(&peer, &request).await;
    peer.flush().await.unwrap();
    let store_world = world(4);
    let store = store_world.open().await;
    // The windows' ids are in memory before the install.
    let window = Window::of(START);
    assert!(!store.has_part(Signal::Logs, window, request.id, request.digest(), Shard(0)).await.unwrap());
    catch_up(&peer, &store, &all()).await.unwrap();
    let parts: Vec<usize> = (0..request.parts.len()).collect();
    let duplicates = vec![oteld_store::AppendOutcome::Duplicate; parts.len()];
    assert_eq!(store.append(&request.batch(), &parts).await.unwrap(), duplicates);
    store_world.disk.crash();
    let store = store_world.open().await;
    assert_eq!(store.append(&request.batch(), &parts).await.unwrap(), duplicates);
    peer_world.check(&store.pin());
}

#[tokio::test]
async fn only_segments_with_missing_ids_are_copied() {
    let mut peer_world = world(5);
    let peer = filled(&mut peer_world, 12, 0).await;
    let store_world = world(6);
    let store = store_world.open().await;
    catch_up(&peer, &store, &all()).await.unwrap();
    let position = store.position();
    let again = catch_up(&peer, &store, &all()).await.unwrap();
    assert_eq!((again.copied, again.installed), (0, None));
    // After compaction the files differ, but the request ids still match.
    store.compact().await.unwrap();
    peer.compact().await.unwrap();
    let again = catch_up(&peer, &store, &all()).await.unwrap();
    assert_eq!((again.copied, again.installed), (0, None));
    assert_eq!(store.position(), position, "nothing installed, no position taken");
    let late = Request::sample(&peer_world.random, Signal::Traces, 3, START..START + 1000);
    peer_world.append(&peer, &late).await;
    peer.flush().await.unwrap();
    let again = catch_up(&peer, &store, &all()).await.unwrap();
    assert_eq!(again.copied, 1);
    peer_world.check(&store.pin());
}

#[tokio::test]
async fn parts_in_wal_are_pulled_not_installed() {
    let mut peer_world = world(7);
    let peer = filled(&mut peer_world, 8, 0).await;
    let store_world = world(8);
    let store = store_world.open().await;
    catch_up(&peer, &store, &all()).await.unwrap();
    // The next request stays in the log, even if the snapshot flushes it.
    peer_world.options.wal_retention_bytes = 1 << 20;
    peer_world.disk.crash();
    let peer = peer_world.open().await;
    let request = peer_world.request();
    peer_world.append(&peer, &request).await;
    let done = catch_up(&peer, &store, &all()).await.unwrap();
    assert_eq!((done.copied, done.installed), (0, None));
    assert!(pull(&peer, &store, &all()).await);
    peer_world.check(&store.pin());
}

#[tokio::test]
async fn multi_window_part_stays_complete_after_partial_copy() {
    let mut peer_world = world(21);
    let peer = peer_world.open().await;
    for _ in 0..12 {
        let below_log = Request::sample(&peer_world.random, Signal::Logs, 5, START..START + 1000);
        peer_world.append(&peer, &below_log).await;
        peer.flush().await.unwrap();
    }
    peer_world.options.wal_retention_bytes = 1 << 20;
    peer_world.disk.crash();
    let peer = peer_world.open().await;
    let both = Request::sample(&peer_world.random, Signal::Logs, 40, START..START + 2 * Window::NANOS);
    peer_world.append(&peer, &both).await;
    peer.flush().await.unwrap();
    // Compaction leaves one segment in the first window, which must be copied for its truncated parts.
    peer.compact().await.unwrap();
    let windows: Vec<Window> =
        peer.snapshot().await.unwrap().offers().unwrap().iter().map(|o| o.info.window).collect();
    assert_eq!(windows.len(), 2, "{windows:?}");
    let store_world = world(22);
    let store = store_world.open().await;
    let done = catch_up(&peer, &store, &all()).await.unwrap();
    assert!(done.copied > 0, "{done:?}");
    assert!(pull(&peer, &store, &all()).await);
    peer_world.check(&store.pin());
}

#[tokio::test]
async fn snapshot_with_duplicate_files_may_have_duplicates() {
    let mut peer_world = world(23);
    let mut other_world = world(24);
    let peer = peer_world.open().await;
    let other = other_world.open().await;
    let request = Request::sample(&peer_world.random, Signal::Traces, 3, START..START + 1000);
    for (store, world) in [(&peer, &mut peer_world), (&other, &mut other_world)] {
        world.append(store, &request).await;
        store.flush().await.unwrap();
    }
    // Simulate a part that arrives by append while its segment is being copied.
    let snapshot = other.snapshot().await.unwrap();
    copy(&snapshot, &snapshot.offers().unwrap(), &peer).await.unwrap();
    peer.install_received(
        snapshot.offers().unwrap(),
        &all(),
        &peer.dropped_before(&all()),
        snapshot.source(members(&all())),
    )
    .await
    .unwrap();
    let offers = peer.snapshot().await.unwrap().offers().unwrap();
    assert!(offers.len() == 2 && offers[0].info == offers[1].info, "{offers:?}");
    let store_world = world(25);
    let store = store_world.open().await;
    assert_eq!(catch_up(&peer, &store, &all()).await.unwrap().copied, 1);
    peer_world.check(&store.pin());
}

#[tokio::test]
async fn rows_and_ids_of_other_shards_stay_out() {
    let mut peer_world = world(14);
    let peer = filled(&mut peer_world, 20, 0).await;
    let store_world = world(15);
    let store = store_world.open().await;
    let shared = BTreeSet::from([Shard(1)]);
    catch_up(&peer, &store, &shared).await.unwrap();
    let mut expected = World::new(0);
    expected.held = peer_world.held.iter().filter(|(_, _, shard, _)| *shard == Shard(1)).cloned().collect();
    expected.check(&store.pin());
    // The rest comes with the other shards, parts in several windows included.
    catch_up(&peer, &store, &all()).await.unwrap();
    peer_world.check(&store.pin());
}

#[tokio::test]
async fn rows_below_receiver_floor_are_not_copied() {
    let mut peer_world = world(16);
    let peer = filled(&mut peer_world, 20, 0).await;
    let store_world = world(17);
    let store = store_world.open().await;
    let floor = START + Window::NANOS / 2;
    for tenant in ["default", "other"] {
        for signal in Signal::ALL {
            raise_floor(&store, &oteld_columnar::model::Tenant::new(tenant), signal, floor).await;
        }
    }
    catch_up(&peer, &store, &all()).await.unwrap();
    let above = |rows: &oteld_columnar::model::Rows| {
        let mut kept = oteld_columnar::model::Rows::new(rows.signal());
        use oteld_columnar::model::Rows;
        match (rows, &mut kept) {
            (Rows::Metrics(rows), Rows::Metrics(kept)) => {
                kept.extend(rows.iter().filter(|row| row.point.time_unix_nano >= floor).cloned());
            }
            (Rows::Logs(rows), Rows::Logs(kept)) => {
                kept.extend(
                    rows.iter().filter(|row| row.record.effective_time_unix_nano() >= floor).cloned(),
                );
            }
            (Rows::Traces(all), Rows::Traces(kept)) => kept.extend(
                all.iter()
                    .enumerate()
                    .filter(|(index, _)| rows.event_time_unix_nano(*index) >= floor)
                    .map(|(_, row)| row.clone()),
            ),
            _ => unreachable!(),
        }
        kept
    };
    let mut expected = World::new(0);
    expected.held = peer_world
        .held
        .iter()
        .map(|(signal, tenant, shard, rows)| (*signal, tenant.clone(), *shard, above(rows)))
        .collect();
    expected.check(&store.pin());
    for tenant in ["default", "other"] {
        for signal in Signal::ALL {
            let end = START + 100 * Window::NANOS;
            raise_floor(&store, &oteld_columnar::model::Tenant::new(tenant), signal, end).await;
        }
    }
    store.compact().await.unwrap();
    assert_eq!(catch_up(&peer, &store, &all()).await.unwrap().copied, 0);
}

#[tokio::test]
async fn mismatched_segment_copy_is_rejected() {
    let mut peer_world = world(18);
    let peer = filled(&mut peer_world, 4, 0).await;
    let store_world = world(19);
    let store = store_world.open().await;
    let snapshot = peer.snapshot().await.unwrap();
    let offer = snapshot.offers().unwrap().remove(0);
    let bytes = snapshot.read(offer.id, 0, u64::MAX).unwrap();
    for damage in [bytes.len() / 2, 20, bytes.len() - 3] {
        let mut incoming = store.receive(offer.info.clone()).await.unwrap().unwrap();
        let mut corrupt = bytes.clone();
        corrupt[damage] ^= 1;
        incoming.write(&corrupt).unwrap();
        assert!(matches!(incoming.finish(), Err(StoreError::Corrupt { .. })));
    }
    let mut incoming = store.receive(offer.info.clone()).await.unwrap().unwrap();
    assert!(incoming.write(&[&bytes[..], b"more"].concat()).is_err());
    let compared = store.dropped_before(&all());
    let source = snapshot.source(members(&all()));
    assert!(
        store.install_received(vec![offer], &all(), &compared, source).await.is_err(),
        "the segment was never fully received"
    );
    World::new(0).check(&store.pin());
}

/// Fails a catch-up at its `at`-th disk operation, then restarts and catches up again. Returns true if the
/// fault triggered.
async fn fails_at(at: u64, fault: Fault) -> bool {
    let mut peer_world = world(30);
    let peer = filled(&mut peer_world, 4, 0).await;
    let mut store_world = world(31);
    let store = store_world.open().await;
    let request = store_world.request();
    store_world.append(&store, &request).await;
    let before = store.position();
    let changes = store_world.disk.changes();
    store_world.disk.inject(On::AnyChange, at, fault);
    // Request only some shards, so that some files are rewritten and others installed unchanged.
    let first = BTreeSet::from([Shard(0), Shard(1)]);
    let outcome = catch_up(&peer, &store, &first).await;
    let struck = store_world.disk.changes() > changes + at;
    store_world.disk.crash();
    let store = store_world.try_open().await.unwrap_or_else(|error| panic!("{fault:?} at {at}: {error}"));
    let mut expected = World::new(0);
    expected.held = store_world.held.clone();
    if !store.tail(store.published_up_to(before), &first, 9).await.unwrap().installs.is_empty() {
        let installed = peer_world.held.iter().filter(|(_, _, shard, _)| first.contains(shard));
        expected.held.extend(installed.cloned());
    } else {
        assert!(outcome.is_err(), "{fault:?} at {at}: an install was forgotten");
    }
    expected.check(&store.pin());
    let done = catch_up(&peer, &store, &all()).await.unwrap();
    let mut expected = World::new(0);
    expected.held = store_world.held.iter().chain(&peer_world.held).cloned().collect();
    expected.check(&store.pin());
    assert!(done.installed.is_some(), "shard 2 was not there");
    let request = store_world.request();
    store_world.append(&store, &request).await;
    store.flush().await.unwrap();
    struck
}

#[tokio::test]
async fn install_is_atomic_under_any_failure() {
    for fault in [Fault::PowerLoss, Fault::Io, Fault::NoSpace] {
        let mut at = 0;
        while fails_at(at, fault).await {
            at += 1;
        }
        assert!(at > 20, "{fault:?}: {at}");
    }
}

#[tokio::test]
async fn received_segments_are_reused_after_crash() {
    let mut peer_world = world(40);
    let peer = filled(&mut peer_world, 9, 0).await;
    let store_world = world(41);
    let store = store_world.open().await;
    let snapshot = peer.snapshot().await.unwrap();
    let offers = snapshot.offers().unwrap();
    let mut incoming = store.receive(offers[0].info.clone()).await.unwrap().unwrap();
    incoming.write(&snapshot.read(offers[0].id, 0, u64::MAX).unwrap()).unwrap();
    incoming.finish().unwrap();
    let mut half = store.receive(offers[1].info.clone()).await.unwrap().unwrap();
    half.write(&snapshot.read(offers[1].id, 0, 100).unwrap()).unwrap();
    store_world.disk.crash();
    let store = store_world.open().await;
    World::new(0).check(&store.pin());
    let done = catch_up(&peer, &store, &all()).await.unwrap();
    assert_eq!(done.copied, offers.len() - 1);
    peer_world.check(&store.pin());
}

#[tokio::test]
async fn an_install_without_space_keeps_its_copies_for_the_next() {
    let mut peer_world = world(42);
    let peer = filled(&mut peer_world, 9, 0).await;
    let store_world = world(43);
    let store = store_world.open().await;
    let snapshot = peer.snapshot().await.unwrap();
    // Some files must be rewritten, since they contain other shards.
    let first = BTreeSet::from([Shard(0), Shard(1)]);
    let offers = snapshot.offers().unwrap();
    let compared = store.dropped_before(&first);
    let source = snapshot.source(members(&first));
    assert!(copy(&snapshot, &offers, &store).await.unwrap() > 1);
    let used = (1 << 30) - store_world.env().disk.free_bytes(&store_world.options.dir).unwrap();
    store_world.disk.set_capacity_bytes(used + 10);
    let refused =
        store.install_received(offers.clone(), &first, &compared, source.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("are free"), "{refused}");
    store_world.disk.set_capacity_bytes(1 << 30);
    assert_eq!(copy(&snapshot, &offers, &store).await.unwrap(), 0, "all are here");
    assert!(store.install_received(offers, &first, &compared, source).await.unwrap().is_some());
    let mut expected = World::new(0);
    let held = peer_world.held.iter().filter(|(_, _, shard, _)| first.contains(shard));
    expected.held = held.cloned().collect();
    expected.check(&store.pin());
}

#[tokio::test]
async fn lost_replica_persistently_rejects_requests_with_remedy() {
    let mut world = world(50);
    let store = world.open().await;
    let request = world.request();
    world.append(&store, &request).await;
    assert_eq!(store.lost(), None);
    store.lose("a peer saw position 1:9, and the log ends at 1:3").await.unwrap();
    store.lose("something later").await.unwrap();
    let says = store.until_lost().await;
    assert!(says.contains("1:9") && says.contains("quarantines its data directory"), "{says}");
    assert!(store.append(&request.batch(), &[0]).await.is_err());
    assert!(matches!(store.tail(LogPrefix::default(), &all(), 9).await, Err(TailError::Lost { .. })));
    assert_eq!(store.status().read_only, Some(says.clone()));
    let replica = store.replica();
    store.close().await;
    let refused = world.try_open().await.unwrap_err();
    let OpenError::Loss { what } = &refused else { panic!("{refused}") };
    assert_eq!(refused.to_string(), says);
    let store = Store::open_lost(world.env(), world.options.clone(), what).await.unwrap();
    assert_eq!((store.replica(), store.lost()), (replica, Some(says)));
    assert!(store.append(&request.batch(), &[0]).await.is_err());
    assert!(store.flush().await.is_ok(), "nothing to flush");
    store.close().await;
}

#[tokio::test]
async fn installed_segments_keep_the_time_of_resent_points() {
    let mut source = world(9100);
    let from = source.open().await;
    let request = Request::sample(&source.random, Signal::Metrics, 20, START..START + Window::NANOS);
    source.append(&from, &request).await;
    source.append(&from, &Request { id: RequestId(1), ..request }).await;
    let snapshot = from.snapshot().await.unwrap();
    let offers = snapshot.offers().unwrap();
    assert!(offers.len() == 1 && offers[0].deduplicated_unix_nano > 0);

    let target = world(9101);
    let to = target.open().await;
    catch_up(&from, &to, &all()).await.unwrap();
    let installed = to.snapshot().await.unwrap().offers().unwrap();
    assert_eq!(installed[0].deduplicated_unix_nano, offers[0].deduplicated_unix_nano);
}
