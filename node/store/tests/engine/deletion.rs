//! Tests that tombstones hide exactly their rows at once, and that erasure leaves no copy of them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use oteld_columnar::batch::Batch;
use oteld_columnar::model::tombstone::{Deletion, Lift, Tombstone, Tombstones};
use oteld_columnar::model::{RequestId, Rows, Series, Shard, Signal, Span, SpanRow, Tenant, Window};
use oteld_columnar::scan::{
    Deduplication, Flow, MatchSink, Predicate, Scan, ScanBudget, ScanError, ScanRequest, ScanScope,
};
use oteld_env::{Clock, Disk, Objects};
use oteld_store::{AppendError, Floors, Store};

use crate::purging::{bucket_has, expire_tenant};
use crate::shared_objects::Replicas;
use crate::snapshots::copy;
use crate::tiering::{expire, tier};
use crate::world::{Request, SHARDS, START, World};
use crate::{deduplication, reads};

const ALL_TIME: Range<u64> = 0..START + 9 * Window::NANOS;

/// The query is a number, and selects the rows whose series, stream or trace id it divides.
fn selects(deletion: &Deletion, id: u128) -> bool {
    id.is_multiple_of(deletion.query.parse().unwrap())
}

pub(crate) fn match_rows(
    deletions: &[&Deletion],
    scan: &dyn Scan,
    scope: &ScanScope,
    budget: &ScanBudget,
    sink: &mut dyn MatchSink,
) -> Result<(), ScanError> {
    let signal = deletions[0].signal;
    let is_selected = |id| deletions.iter().any(|deletion| selects(deletion, id));
    if signal == Signal::Metrics {
        return sink.add_series(&mut |series: &Series| is_selected(series.id.0));
    }
    let request = ScanRequest::new(signal, scope, &Predicate::True);
    scan.scan(&ScanRequest { deduplication: Deduplication::Off, ..request }, budget, &mut |mut batch| {
        let column = batch.streams()?;
        let mut ids = Vec::from_iter(column.indices.iter().map(|index| column.streams[*index as usize].id.0));
        if signal == Signal::Traces {
            ids = batch.trace_ids()?.into_iter().map(u128::from_be_bytes).collect();
        }
        batch.retain(&Vec::from_iter(ids.into_iter().map(is_selected)));
        sink.add_records(&batch).map(|()| Flow::Continue)
    })
}

pub(crate) fn add(
    tombstones: &mut Tombstones,
    tenant: &str,
    signal: Signal,
    divisor: u64,
    time_unix_nano: Range<u64>,
) {
    let tenant = tenant.to_owned();
    let query = divisor.to_string();
    let deletion = Deletion { tenant, signal, query, time_unix_nano, ..Deletion::default() };
    tombstones.version.revision += 1;
    tombstones.list.push(Tombstone { id: tombstones.version.revision, deletion, ..Tombstone::default() });
}

/// Removes the deleted rows from the reference model.
pub(crate) fn forget(world: &mut World, tombstones: &Tombstones) {
    for (signal, tenant, _, rows) in &mut world.held {
        let is_live = |id: u128, time: u64| {
            let mut of_row =
                tombstones.within(*signal, time..time + 1).map(|(tombstone, _)| &tombstone.deletion);
            !of_row.any(|deletion| *deletion.tenant == *tenant.0 && selects(deletion, id))
        };
        match rows {
            Rows::Metrics(rows) => rows.retain(|row| is_live(row.series.id.0, row.point.time_unix_nano)),
            Rows::Logs(rows) => {
                rows.retain(|row| is_live(row.stream.id.0, row.record.effective_time_unix_nano()))
            }
            Rows::Traces(rows) => {
                rows.retain(|row| {
                    is_live(u128::from_be_bytes(row.span.trace_id), row.span.start_time_unix_nano)
                });
            }
        }
    }
}

async fn delete(world: &mut World, store: &Store, tombstones: &Tombstones) {
    store.apply_tombstones(tombstones).await.unwrap();
    forget(world, tombstones);
}

pub(crate) async fn erase(store: &Store) {
    for _ in 0..8 {
        store.erase().await.unwrap();
        tier(store).await;
    }
    assert_eq!(store.erasure_status().remnants, [].into());
}

#[tokio::test]
async fn scans_match_the_model_under_writes_deletions_lifts_and_maintenance() {
    for seed in 0..12 {
        let mut world = World::new(7000 + seed);
        let mut store = world.open().await;
        let mut tombstones = Tombstones::default();
        for _ in 0..70 {
            let random = world.random.clone();
            match random.in_range(0..15) {
                0 | 1 => {
                    let start = START + random.in_range(0..Window::NANOS);
                    let times = start..start + random.in_range(1..Window::NANOS);
                    let times = if random.in_range(0..4) == 0 { ALL_TIME } else { times };
                    let signal = Signal::ALL[random.in_range(0..3) as usize];
                    add(&mut tombstones, "default", signal, random.in_range(1..5), times);
                    store.apply_tombstones(&tombstones).await.unwrap();
                }
                2 | 3 => store.flush().await.unwrap(),
                4 => store.compact().await.unwrap(),
                5 => store.erase().await.unwrap(),
                6 => {
                    drop(store);
                    world.disk.crash();
                    store = world.open().await;
                }
                7 => {
                    erase(&store).await;
                    let lift = Some(Lift { unix_nano: 1, is_complete: true });
                    let lifted = tombstones.list.iter_mut().filter(|_| random.in_range(0..2) == 0);
                    lifted.for_each(|tombstone| tombstone.lift = lift);
                    tombstones.version.revision += 1;
                    store.apply_tombstones(&tombstones).await.unwrap();
                }
                _ => world.append(&store, &world.request()).await,
            }
            forget(&mut world, &tombstones);
            if random.in_range(0..4) == 0 {
                world.check(&store.pin());
            }
        }
        let shards = || BTreeSet::from_iter((0..SHARDS).map(Shard));
        let before = store.digests(shards(), u64::MAX).await.unwrap();
        erase(&store).await;
        world.check(&store.pin());
        assert_eq!(store.digests(shards(), u64::MAX).await.unwrap(), before, "seed {seed}");
    }
}

#[tokio::test]
async fn a_resent_span_is_deduplicated_if_its_batch_has_deleted_spans() {
    let mut world = crate::dataset::world(1);
    let store = world.open().await;
    let stream = deduplication::spans(&world.random, 1, &[]).remove(0).stream;
    let part = |shard, trace: u128| {
        let span = Span { trace_id: trace.to_be_bytes(), start_time_unix_nano: START, ..Span::default() };
        (Shard(shard), Rows::Traces(vec![SpanRow { stream: stream.clone(), span }]))
    };
    let request =
        |id, parts| Request { signal: Signal::Traces, id: RequestId(id), tenant: Tenant::default(), parts };
    world.append(&store, &request(1, vec![part(1, 3)])).await;
    store.flush().await.unwrap();
    world.append(&store, &request(2, vec![part(0, 2), part(1, 3)])).await;
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "default", Signal::Traces, 2, ALL_TIME);
    store.apply_tombstones(&tombstones).await.unwrap();

    let scope = reads::scope();
    let scan = ScanRequest::new(Signal::Traces, &scope, &Predicate::True);
    assert_eq!(reads::spans(&store.pin(), &scan, &ScanBudget::unlimited()).len(), 1);
}

#[tokio::test]
async fn retention_rule_deletes_each_window_when_it_ages() {
    let mut world = World::new(7100);
    let store = crate::tiering::filled(&mut world, 60).await;
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "default", Signal::Logs, 1, 0..u64::MAX);
    tombstones.list[0].deletion.keep_seconds = Some(7200);
    let mut rows = Vec::new();
    for windows in 1..4 {
        tombstones.version.time_unix_nano = START + windows * Window::NANOS;
        delete(&mut world, &store, &tombstones).await;
        world.check(&store.pin());
        store.compact().await.unwrap();
        world.check(&store.pin());
        rows.push(store.status().rows[&Signal::Logs]);
    }
    assert!(rows.is_sorted_by(|a, b| a > b), "{rows:?}");
}

/// Returns whether a file below `dir` contains the name of `tenant`, which batches and segments have in plain text.
fn disk_has(world: &World, dir: &str, tenant: &str) -> bool {
    world.disk.list(&Path::new("/data").join(dir)).unwrap().iter().any(|path| {
        let file = world.disk.open(path, false).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(0, &mut bytes).unwrap();
        memchr::memmem::find(&bytes, tenant.as_bytes()).is_some()
    })
}

#[tokio::test]
async fn erasure_waits_for_pinned_files_and_repeats_for_late_rows() {
    let mut world = World::new(7200);
    let store = crate::tiering::filled(&mut world, 20).await;
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "leaked", Signal::Logs, 1, ALL_TIME);
    for is_late in [false, true] {
        let request = Request::sample(&world.random, Signal::Logs, 20, START..START + Window::NANOS);
        world.append(&store, &Request { tenant: Tenant::new("leaked"), ..request }).await;
        assert_eq!(store.erasure_status().remnants.contains_key(&1), is_late);
        store.flush().await.unwrap();
        assert!(disk_has(&world, "wal", "leaked") && disk_has(&world, "segments", "leaked"));
        let pin = store.pin();
        delete(&mut world, &store, &tombstones).await;
        for _ in 0..4 {
            store.erase().await.unwrap();
            store.compact().await.unwrap();
        }
        assert!(store.erasure_status().remnants[&1].has_copies && disk_has(&world, "segments", "leaked"));
        drop(pin);
        erase(&store).await;
        assert!(!disk_has(&world, "wal", "leaked") && !disk_has(&world, "segments", "leaked"));
        world.check(&store.pin());
    }
}

#[tokio::test]
async fn erased_rows_do_not_return_to_the_wal_beside_others() {
    let mut world = World::new(7203);
    let store = world.open().await;
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "leaked", Signal::Logs, 1, ALL_TIME);
    delete(&mut world, &store, &tombstones).await;
    erase(&store).await;

    let [leaked, other] = ["leaked", "default"].map(|tenant| Request {
        tenant: Tenant::new(tenant),
        ..Request::sample(&world.random, Signal::Logs, 20, START..START + Window::NANOS)
    });
    let batch = Batch::encode(Signal::Logs, [leaked.part_rows(|_| true), other.part_rows(|_| true)].concat());
    let admitted = (0..batch.parts().len()).filter(|part| batch.parts()[*part].tenant == other.tenant);
    store.append(&batch, &Vec::from_iter(admitted)).await.unwrap();
    world.hold(&other);
    erase(&store).await;
    assert!(!disk_has(&world, "wal", "leaked"));
    world.check(&store.pin());
}

#[tokio::test]
async fn erasure_waits_for_the_segments_of_an_abandoned_catch_up() {
    let mut peer_world = World::new(7201);
    let peer = peer_world.open().await;
    let request = Request::sample(&peer_world.random, Signal::Logs, 20, START..START + Window::NANOS);
    peer_world.append(&peer, &Request { tenant: Tenant::new("leaked"), ..request }).await;
    let snapshot = peer.snapshot().await.unwrap();

    let mut world = World::new(7202);
    let store = world.open().await;
    assert_eq!(copy(&snapshot, &snapshot.offers().unwrap(), &store).await.unwrap(), 1);
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "leaked", Signal::Logs, 1, ALL_TIME);
    delete(&mut world, &store, &tombstones).await;
    for _ in 0..4 {
        store.erase().await.unwrap();
    }
    assert!(store.erasure_status().remnants[&1].has_copies && disk_has(&world, "segments", "leaked"));
    store.retain_received(&[], &BTreeSet::new()).await.unwrap();
    erase(&store).await;
    assert!(!disk_has(&world, "segments", "leaked"));
}

#[tokio::test]
async fn late_rows_keep_a_request_pending_only_while_deleted_ones_are_expected() {
    let mut world = World::new(7250);
    let store = world.open().await;
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "default", Signal::Logs, u64::MAX - 58, ALL_TIME);
    delete(&mut world, &store, &tombstones).await;
    for is_expected in [false, true, false] {
        store.set_unsettled(is_expected.then_some(1).into_iter().collect()).await;
        for _ in 0..6 {
            store.erase().await.unwrap();
            store.compact().await.unwrap();
            let request = Request::sample(&world.random, Signal::Logs, 20, START..START + Window::NANOS);
            world.append(&store, &Request { tenant: Tenant::default(), ..request }).await;
        }
        assert_eq!(store.erasure_status().remnants.len(), usize::from(is_expected));
    }
}

#[tokio::test]
async fn replicas_share_the_purged_copies_even_if_they_missed_them() {
    for seed in 7300..7306 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1], &[1, 2]]).await;
        replicas.fill(40).await;
        for store in &replicas.stores {
            tier(store).await;
        }
        let originals = replicas.objects.names();
        let mut tombstones = Tombstones::default();
        // The second round leaves empty objects.
        for (divisor, tenants) in [(2, &["default"][..]), (1, &["default", "other"])] {
            for (signal, tenant) in
                Signal::ALL.into_iter().flat_map(|of| tenants.iter().map(move |to| (of, to)))
            {
                add(&mut tombstones, tenant, signal, divisor, ALL_TIME);
            }
            for replica in [1, 0] {
                delete(&mut replicas.worlds[replica], &replicas.stores[replica], &tombstones).await;
                replicas.worlds[replica].check(&replicas.stores[replica].pin());
            }
            // The replica that rewrites the objects does not use all of their shards.
            for replica in [1, 0] {
                erase(&replicas.stores[replica]).await;
            }
            let names = replicas.objects.names();
            assert!(names.len() == originals.len() && names != originals, "seed {seed}: {names:?}");
            replicas.restart(2).await;
            delete(&mut replicas.worlds[2], &replicas.stores[2], &tombstones).await;
            erase(&replicas.stores[2]).await;
            assert_eq!((replicas.objects.names(), replicas.stores[2].faulty_objects()), (names, Vec::new()));
            replicas.check();
        }
        assert!(replicas.objects.names().iter().all(|name| name.contains(".0-")), "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn erasure_is_incomplete_while_the_original_object_exists() {
    let mut replicas = Replicas::new(7400, &[&[0, 1, 2]]).await;
    replicas.fill(20).await;
    tier(&replicas.stores[0]).await;
    replicas.worlds[0].options.tiering.as_mut().unwrap().takeover_after = Duration::from_hours(1);
    replicas.worlds[0].options.background = true;
    replicas.restart(0).await;
    let store = &replicas.stores[0];
    store.start_tiering();
    let bytes =
        || replicas.objects.list(&format!("{:032x}", 7)).unwrap().iter().map(|of| of.bytes).sum::<u64>();
    let before = bytes();
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "default", Signal::Logs, 1, ALL_TIME);
    store.apply_tombstones(&tombstones).await.unwrap();
    assert!(store.erasure_status().remnants[&1].objects > 0);

    tokio::time::sleep(Duration::from_mins(30)).await;
    let remnants = store.erasure_status().remnants[&1];
    assert!(remnants.objects == 0 && remnants.has_copies && bytes() > before, "{remnants:?}");
    tokio::time::sleep(Duration::from_mins(35)).await;
    assert!(store.erasure_status().remnants.is_empty() && bytes() < before);
}

#[tokio::test(start_paused = true)]
async fn erasure_does_not_wait_for_the_objects_of_later_purges() {
    let mut replicas = Replicas::new(7401, &[&[0, 1, 2]]).await;
    replicas.fill(20).await;
    tier(&replicas.stores[0]).await;
    replicas.worlds[0].options.tiering.as_mut().unwrap().takeover_after = Duration::from_hours(1);
    replicas.worlds[0].options.background = true;
    replicas.restart(0).await;
    let store = &replicas.stores[0];
    store.start_tiering();
    let mut tombstones = Tombstones::default();
    for signal in [Signal::Logs, Signal::Traces] {
        add(&mut tombstones, "default", signal, 1, ALL_TIME);
        store.apply_tombstones(&tombstones).await.unwrap();
        tokio::time::sleep(Duration::from_mins(40)).await;
    }
    assert_eq!(Vec::from_iter(store.erasure_status().remnants.into_keys()), [2]);
}

/// Appends one request of logs of each tenant to all replicas, and flushes them.
async fn append_logs(replicas: &mut Replicas, tenants: &[&str]) {
    for tenant in tenants {
        let request =
            Request::sample(&replicas.worlds[0].random, Signal::Logs, 20, START..START + Window::NANOS);
        for replica in 0..replicas.stores.len() {
            replicas.append(replica, &Request { tenant: Tenant::new(tenant), ..request.clone() }).await;
        }
    }
    for store in &replicas.stores {
        store.flush().await.unwrap();
    }
}

#[tokio::test]
async fn emptied_object_is_deleted_although_the_default_retention_has_passed_it() {
    let mut replicas = Replicas::new(7500, &[&[0, 1, 2]]).await;
    let everyone = [(Signal::Logs, START + 9 * Window::NANOS)].into();
    let own = [(Signal::Logs, [(Tenant::new("leaked"), 0)].into())].into();
    replicas.stores[0].raise_floors(Floors { everyone, own, version: 1 }).await.unwrap();
    append_logs(&mut replicas, &["leaked"]).await;
    tier(&replicas.stores[0]).await;
    assert!(bucket_has(&replicas, "leaked"));

    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "leaked", Signal::Logs, 1, ALL_TIME);
    replicas.stores[0].apply_tombstones(&tombstones).await.unwrap();
    erase(&replicas.stores[0]).await;
    assert!(!bucket_has(&replicas, "leaked"));
}

#[tokio::test]
async fn returning_replica_finds_a_copy_whose_other_tenants_have_expired() {
    let mut replicas = Replicas::new(7510, &[&[0, 1, 2], &[0, 1, 2]]).await;
    append_logs(&mut replicas, &["leaked", "short-lived"]).await;
    for store in &replicas.stores {
        tier(store).await;
    }
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "leaked", Signal::Logs, 1, ALL_TIME);
    delete(&mut replicas.worlds[0], &replicas.stores[0], &tombstones).await;
    erase(&replicas.stores[0]).await;
    expire_tenant(&mut replicas.worlds[0], &replicas.stores[0], "short-lived").await;
    erase(&replicas.stores[0]).await;
    assert!(!bucket_has(&replicas, "leaked") && !bucket_has(&replicas, "short-lived"));

    replicas.restart(1).await;
    expire_tenant(&mut replicas.worlds[1], &replicas.stores[1], "short-lived").await;
    delete(&mut replicas.worlds[1], &replicas.stores[1], &tombstones).await;
    erase(&replicas.stores[1]).await;
    assert_eq!(replicas.stores[1].faulty_objects(), []);
    replicas.check();

    let everyone = [(Signal::Logs, START + 9 * Window::NANOS)].into();
    replicas.stores[1]
        .raise_floors(Floors { everyone, version: u64::MAX, ..Floors::default() })
        .await
        .unwrap();
    tier(&replicas.stores[1]).await;
    assert_eq!(replicas.objects.names(), [""; 0]);
}

#[tokio::test]
async fn erasure_purges_abandoned_uploads_and_loses_no_other_row() {
    for seed in 7520..7532 {
        let mut replicas = Replicas::new(seed, &[&[0, 1, 2], &[0, 1], &[1, 2]]).await;
        let random = replicas.worlds[0].random.clone();
        // As on a node, the fence entries name the shards of a store even after their last row is deleted.
        for (store, shards) in replicas.stores.iter().zip(&replicas.shards) {
            let entry =
                |shard: &Shard| (*shard, oteld_store::FenceEntry { epoch: 1, encoded: Default::default() });
            store.raise_entries(shards.iter().map(entry).collect()).await.unwrap();
        }
        // A crash after an upload, and rows that arrive before the next attempt, leave an object that matches no replica.
        for _ in 0..random.in_range(1..4) {
            append_logs(&mut replicas, &["leaked", "default"]).await;
            let replica = random.in_range(0..3) as usize;
            replicas.stores[replica].compact().await.unwrap();
            replicas.worlds[replica].disk.arm("tiering.uploaded", 1);
            let _ = replicas.stores[replica].tier().await;
            replicas.restart(replica).await;
            replicas.worlds[replica].disk.disarm();
        }
        append_logs(&mut replicas, &["default"]).await;
        assert!(bucket_has(&replicas, "leaked"));
        // The others still have the rows in local segments, or have uploaded them.
        for store in replicas.stores.iter().filter(|_| random.in_range(0..2) == 0) {
            tier(store).await;
        }

        let mut tombstones = Tombstones::default();
        add(&mut tombstones, "leaked", Signal::Logs, 1, ALL_TIME);
        let first = random.in_range(0..3) as usize;
        for replica in (0..3).map(|offset| (first + offset) % 3) {
            delete(&mut replicas.worlds[replica], &replicas.stores[replica], &tombstones).await;
            replicas.objects.fail_one_in(4);
            for _ in 0..4 {
                replicas.stores[replica].erase().await.unwrap();
                replicas.stores[replica].compact().await.unwrap();
                let _ = replicas.stores[replica].tier().await;
            }
            replicas.objects.fail_one_in(0);
            replicas.restart(replica).await;
            erase(&replicas.stores[replica]).await;
        }
        assert!(!bucket_has(&replicas, "leaked"), "seed {seed}: {:?}", replicas.objects.names());
        replicas.check();

        for store in &replicas.stores {
            expire(store).await;
        }
        replicas.restart(0).await;
        tier(&replicas.stores[0]).await;
        assert_eq!(replicas.objects.names(), [""; 0], "seed {seed}");
    }
}

#[tokio::test]
async fn append_from_before_a_settled_deletion_is_refused() {
    let mut world = World::new(7400);
    let store = world.open().await;
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "leaked", Signal::Logs, 1, START..START + Window::NANOS);
    let random = world.random.clone();
    let append = async |revision, tenant, start| {
        let request = Request::sample(&random, Signal::Logs, 20, start..start + Window::NANOS);
        let batch = Request { tenant: Tenant::new(tenant), ..request }.batch();
        store.append_prepared_at(revision, &batch, &Vec::from_iter(0..batch.parts().len())).await.map(drop)
    };
    store.set_unsettled([1].into()).await;
    delete(&mut world, &store, &tombstones).await;
    assert_eq!(append(0, "leaked", START).await, Ok(()));
    assert_eq!(store.erasure_status().unsettled, [1].into());

    store.set_unsettled([].into()).await;
    erase(&store).await;
    assert_eq!(append(0, "leaked", START).await, Err(AppendError::PrecedesDeletion(1)));
    let request = Request::sample(&random, Signal::Logs, 20, START..START + Window::NANOS);
    let pulled = Request { tenant: Tenant::new("leaked"), ..request }.batch();
    assert_eq!(store.append_pulled(0, &pulled, &[0]).await, Err(AppendError::PrecedesDeletion(1)));
    assert!(!disk_has(&world, "wal", "leaked"));

    // After the lift, the rows would stay permanently.
    tombstones.version.revision += 1;
    tombstones.list[0].lift = Some(Lift { unix_nano: 1, is_complete: true });
    store.apply_tombstones(&tombstones).await.unwrap();
    assert_eq!(append(0, "leaked", START).await, Err(AppendError::PrecedesDeletion(1)));
    assert_eq!(append(2, "leaked", START).await, Ok(()));
    assert_eq!(append(0, "other", START).await, Ok(()));
    assert_eq!(append(0, "leaked", START + Window::NANOS).await, Ok(()));
}

#[tokio::test]
async fn settling_waits_for_the_appends_that_were_admitted() {
    let mut world = World::new(7401);
    let store = world.open().await;
    let mut tombstones = Tombstones::default();
    add(&mut tombstones, "leaked", Signal::Logs, 1, ALL_TIME);
    store.set_unsettled([1].into()).await;
    delete(&mut world, &store, &tombstones).await;
    erase(&store).await;

    let request = Request::sample(&world.random, Signal::Logs, 20, START..START + Window::NANOS);
    let batch = Request { tenant: Tenant::new("leaked"), ..request }.batch();
    let settle = async {
        store.set_unsettled([].into()).await;
        store.erasure_status()
    };
    let (appended, status) = tokio::join!(biased; store.append_prepared_at(0, &batch, &[0]), settle);
    assert!(appended.is_ok() && status.remnants[&1].has_copies);
}

#[tokio::test]
async fn recent_log_requests_stay_known_after_all_rows_are_erased() {
    let mut world = World::new(7402);
    let mut store = world.open().await;
    let now = Clock::real().now_unix_nanos();
    let requests = [now, now, now - 3 * Window::NANOS].map(|time| {
        let request = Request::sample(&world.random, Signal::Logs, 20, time..time + 1);
        (Window::of(time), Request { tenant: Tenant::new("leaked"), ..request })
    });
    let mut tombstones = Tombstones::default();
    for (_, request) in &requests {
        world.append(&store, request).await;
        add(&mut tombstones, "leaked", Signal::Logs, 1, 0..now + 1);
        delete(&mut world, &store, &tombstones).await;
        erase(&store).await;
    }
    drop(store);
    world.disk.crash();
    store = world.open().await;
    erase(&store).await;
    assert!(!disk_has(&world, "segments", "leaked"));
    world.check(&store.pin());
    for ((window, request), is_known) in requests.iter().zip([true, true, false]) {
        let digests = store.request_digests(Signal::Logs, [*window], request.id).await.unwrap();
        assert_eq!(digests.contains(&request.digest()), is_known);
    }
}
