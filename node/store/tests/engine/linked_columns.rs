//! Tests that text which repeats across shards is stored once, and survives everything that copies or removes pages.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use oteld_columnar::model::tombstone::Tombstones;
use oteld_columnar::model::{AnyValue, Rows, Shard, Signal, SpanEvent, Window};
use oteld_columnar::scan::{Flow, Predicate, Projection, Scan, ScanBudget, ScanRequest, ScanScope};
use oteld_env::{Disk, Random};
use oteld_store::segment::Segment;

use crate::deletion::{add, erase, forget};
use crate::snapshots::catch_up_by;
use crate::uploads::{extract, segment_of, upload};
use crate::world::{Request, SHARDS, START, World};
use crate::{dataset, tiering};

const TIMES: Range<u64> = START..START + Window::NANOS;
const SIGNALS: [Signal; 2] = [Signal::Logs, Signal::Traces];
const CONVERSATION_BYTES: usize = 24_000;

/// Random texts that no compression of a single column can shrink by more than half.
struct Conversations {
    random: Random,
    texts: Vec<String>,
}

impl Conversations {
    fn new(seed: u64, count: usize) -> Self {
        let random = Random::from_seed(seed);
        let text = |_| {
            String::from_iter((0..CONVERSATION_BYTES / 32).map(|_| format!("{:032x}", random.next_u128())))
        };
        let texts = (0..count).map(text).collect();
        Conversations { random, texts }
    }

    /// Returns the start of a conversation.
    fn prompt(&self) -> AnyValue {
        let text = &self.texts[self.random.in_range(0..self.texts.len() as u64) as usize];
        text[..self.random.in_range(2100..CONVERSATION_BYTES as u64) as usize].into()
    }

    /// Returns a request in which each row has a prompt in an attribute, a body or an event.
    fn request(&self, signal: Signal, row_count: usize) -> Request {
        let mut request = Request::sample(&self.random, signal, row_count, TIMES);
        let is_attribute = || self.random.in_range(0..2) == 0;
        for (_, rows) in &mut request.parts {
            match rows {
                Rows::Logs(rows) => {
                    for record in rows.iter_mut().map(|row| &mut row.record) {
                        if is_attribute() {
                            record.attributes.0.push(("prompt".into(), self.prompt()));
                        } else {
                            record.body = self.prompt();
                        }
                    }
                }
                Rows::Traces(rows) => {
                    for span in rows.iter_mut().map(|row| &mut row.span) {
                        if is_attribute() {
                            span.attributes.0.push(("prompt".into(), self.prompt()));
                        } else {
                            let mut event = SpanEvent::default();
                            event.attributes.0.push(("prompt".into(), self.prompt()));
                            span.events.push(event);
                        }
                    }
                }
                Rows::Metrics(_) => unreachable!(),
            }
        }
        request
    }
}

fn world(seed: u64) -> World {
    let (mut world, _) = tiering::world(seed);
    world.options.memtable_bytes_max = 1 << 28;
    world.options.wal_file_bytes = 1 << 24;
    world
}

#[tokio::test]
async fn text_is_stored_once_for_all_shards_and_columns() {
    const COUNT: usize = 10;
    let cases = [(240, false), (240, true), (36, false)];
    for (signal, (rows, is_compressed)) in
        SIGNALS.into_iter().flat_map(|signal| cases.map(|case| (signal, case)))
    {
        let request = Conversations::new(1, COUNT).request(signal, rows);
        let segment = segment_of(&[&request], is_compressed).await;
        let stored: u64 = segment.pages().iter().map(|page| page.bytes).sum();
        assert!(stored < (COUNT * CONVERSATION_BYTES) as u64, "{stored} bytes of {signal:?}");
    }
}

#[tokio::test]
async fn scans_match_the_model_under_moves_tiering_deletions_and_crashes() {
    for seed in 0..6 {
        let signal = SIGNALS[seed as usize / 2 % 2];
        let conversations = Conversations::new(seed, 6);
        let mut world = world(seed);
        let mut store = world.open().await;
        store.set_cluster_id(7).await.unwrap();
        let mut tombstones = Tombstones::default();
        for _ in 0..3 {
            world.append(&store, &conversations.request(signal, 120)).await;
            store.flush().await.unwrap();
            match world.random.in_range(0..4) {
                0 => store.compact().await.unwrap(),
                1 => tiering::tier(&store).await,
                2 => {
                    add(&mut tombstones, "default", signal, world.random.in_range(2..5), TIMES);
                    store.apply_tombstones(&tombstones).await.unwrap();
                    erase(&store).await;
                }
                _ => {
                    drop(store);
                    world.disk.crash();
                    store = world.open().await;
                }
            }
            forget(&mut world, &tombstones);
        }
        world.check(&store.pin());

        // The first shard has most of the literals that the others copy.
        let moved = BTreeSet::from_iter((1..SHARDS).map(Shard));
        let mut target_world = self::world(seed + 100);
        target_world.options.tiering = None;
        let target = target_world.open().await;
        target.apply_tombstones(&tombstones).await.unwrap();
        let snapshot = store.initial_snapshot().await.unwrap().into();
        catch_up_by(&snapshot, &store, &target, &moved).await.unwrap();
        drop(snapshot);
        store.prepare_drop().await.unwrap().drop_shards([Shard(0)].into()).await.unwrap();
        store.compact().await.unwrap();
        world.held.retain(|(_, _, shard, _)| moved.contains(shard));
        world.check(&store.pin());
        world.check(&target.pin());
    }
}

#[tokio::test]
async fn an_extracted_shard_has_its_own_literals() {
    for signal in SIGNALS {
        let mut request = Conversations::new(2, 4).request(signal, 200);
        let segment = segment_of(&[&request], false).await;
        request.parts.drain(..request.parts.len() - 1);
        let mut world = dataset::world(1);
        let store = world.open().await;
        upload(&store, &extract(&segment, &[request.parts[0].0].into(), &request)).await.unwrap();
        world.hold(&request);
        world.check(&store.pin());
    }
}

#[tokio::test]
async fn a_corrupt_source_fails_the_pages_that_copy_from_it() {
    let request = Conversations::new(3, 4).request(Signal::Traces, 200);
    let mut world = dataset::world(2);
    let store = world.open().await;
    world.append(&store, &request).await;
    store.flush().await.unwrap();

    let path = world.disk.list(Path::new("/data/segments")).unwrap().remove(0);
    let first_page_bytes = Segment::open(world.env().disk, &path).unwrap().pages()[0].bytes;
    world.disk.open(&path, true).unwrap().write_all_at(first_page_bytes / 2, &[0; 8]).unwrap();

    let shards = BTreeSet::from([Shard(SHARDS - 1)]).into();
    let scope = ScanScope { tenant: request.tenant.clone(), shards, time_unix_nano: 0..u64::MAX };
    let scan = ScanRequest::new(Signal::Traces, &scope, &Predicate::True);
    let scanned = store.pin().scan(&scan, &ScanBudget::unlimited(), &mut |batch| {
        batch.spans(&Projection::ALL)?;
        Ok(Flow::Continue)
    });
    assert!(scanned.is_err());
    assert!(store.lost().is_some_and(|lost| lost.contains("checksum")));
}
