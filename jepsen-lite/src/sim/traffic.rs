//! Counts the network messages that a write costs in simulated clusters of several sizes (`docs/design/cluster.md`).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use oteld_env::clock::SIMULATION_EPOCH_NANOS;
use oteld_env::disk::SimDisk;
use oteld_env::{Clock, Random, WorkQueue};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context, SubscriberExt};

use super::world::{Shape, World, env_of};
use crate::clients::exchange::Pool;
use crate::clients::until_ready;
use crate::nemesis::topology::Topology;
use crate::workload::item::{Run, Signal};
use crate::workload::request::Block;

const REQUESTS_PER_WRITER: u64 = 40;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Counts the TCP segments that are sent to or from the nodes' internal port.
#[derive(Clone, Default)]
struct MessageCounter(Arc<AtomicU64>);

impl MessageCounter {
    /// Returns the number of messages sent while `work` runs, and its duration. That is rounded up to whole seconds,
    /// because the nodes renew their leases in one burst per second.
    async fn measure(&self, work: impl Future) -> (f64, Duration) {
        let before = self.0.load(Ordering::Relaxed);
        let begun = Instant::now();
        work.await;
        sleep_until(begun + Duration::from_secs(begun.elapsed().as_secs_f64().ceil() as u64)).await;
        ((self.0.load(Ordering::Relaxed) - before) as f64, begun.elapsed())
    }
}

impl<S: Subscriber> Layer<S> for MessageCounter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() == "turmoil" {
            let mut segment = Segment::default();
            event.record(&mut segment);
            self.0.fetch_add(u64::from(segment.is_sent && segment.is_internal), Ordering::Relaxed);
        }
    }
}

#[derive(Default)]
struct Segment {
    is_sent: bool,
    is_internal: bool,
}

impl Visit for Segment {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        match field.name() {
            "message" => self.is_sent = format!("{value:?}") == "Send",
            "src" | "dst" => self.is_internal |= format!("{value:?}").ends_with(":7070"),
            _ => {}
        }
    }
}

/// Sends requests of `spans` spans to the front, one after the other.
async fn write(pool: Pool, writer: u32, spans: u64) {
    let run = Run { seed: 1, start_unix_nano: SIMULATION_EPOCH_NANOS, step_ms: 1 };
    for request in 0..REQUESTS_PER_WRITER {
        // This offset selects protobuf over HTTP.
        let first = 2 + request * spans.next_multiple_of(5);
        let body = run.request(&Block {
            signal: Signal::Traces,
            writer,
            sequences: first..first + spans,
            echo: None,
        });
        let request = http::Request::post("/v1/traces").header("content-type", body.content_type);
        let response = pool.exchange("front-1:4318", request, body.bytes.into(), TIMEOUT).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
    }
}

/// Returns the messages between nodes per request, beyond those of the idle cluster.
fn messages_per_request(nodes: u32, writers: u32, spans: u64) -> f64 {
    let topology = Topology::new(nodes, 3, 1);
    let shape = Shape {
        shards: 64,
        memtable_bytes_max: 256 << 20,
        wal_keep_bytes: 256 << 20,
        ..Shape::of(topology, 3)
    };
    let targets = World::targets(&shape);
    let counter = MessageCounter::default();
    let _guard = tracing::subscriber::set_default(tracing_subscriber::registry().with(counter.clone()));
    let mut world = World::new(1, &shape, 2 * TIMEOUT);
    let (result, mut messages) = tokio::sync::oneshot::channel();
    world.sim.client("client", async move {
        let no_disk = SimDisk::new(Random::from_seed(1), 0);
        let env = env_of(1, "client", 0, no_disk, Clock::simulated(), WorkQueue::default());
        until_ready(&env, &targets, TIMEOUT).await?;
        sleep(Duration::from_secs(3)).await;
        let (idle, idle_time) = counter.measure(sleep(Duration::from_millis(5_500))).await;
        let pool = Pool::new(env, targets.access.clone());
        let mut writes = JoinSet::new();
        for writer in 0..writers {
            writes.spawn_local(write(pool.clone(), writer, spans));
        }
        let (busy, busy_time) = counter.measure(writes.join_all()).await;
        let _ = result.send(busy - idle * busy_time.div_duration_f64(idle_time));
        Ok(())
    });
    world.sim.run().unwrap();
    messages.try_recv().unwrap() / (f64::from(writers) * REQUESTS_PER_WRITER as f64)
}

#[test]
fn a_request_costs_one_round_trip_per_storage_node() {
    for nodes in [3, 9] {
        let per_node = messages_per_request(nodes, 1, 100) / f64::from(nodes);
        // An append and its reply are two. The traffic of the idle cluster varies by up to half a message per request.
        assert!((1.5..3.0).contains(&per_node), "{per_node} messages per request on each of {nodes} nodes");
    }
}

#[test]
fn concurrent_small_requests_share_messages() {
    let per_node = messages_per_request(3, 16, 5) / 3.0;
    assert!(per_node < 1.0, "{per_node} messages per request and node");
}

#[test]
fn concurrent_split_requests_share_one_round_trip() {
    // Four writers that took turns in two batches would need 1.5.
    let per_node = messages_per_request(9, 4, 100) / 9.0;
    assert!(per_node < 1.3, "{per_node} messages per request and node");
}
