//! Tests of replica selection and hedging, with simulated storage nodes in paused time.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use oteld_cluster::shard_map::{Member, ShardConfig};
use oteld_cluster::state::{ClusterState, Node, NodeState, Roles, ShardEntry};
use oteld_env::{Env, Random};
use oteld_query::versions::{TenantNames, TenantsRequest, VersionsRequest};
use oteld_query::{LeafReply, Request};
use oteld_rpc::node::LeafReply as WireReply;
use oteld_types::{Epoch, NodeId, ReplicaId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::transport::{LeafError, Messages};
use super::*;
use crate::peers::distances::ZoneDistances;
use crate::storage::leaf::SCAN_STAGE;
use crate::storage::leaf_progress::LeafProgress;

const SHARDS: u32 = 64;
const FOREVER: Duration = Duration::from_secs(3600);

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

#[derive(Clone, Copy)]
struct Behaviour {
    /// Time in the read barrier.
    wait: Duration,
    scan: Duration,
    /// The CPU time of the scan, for each shard.
    cpu: Duration,
    /// The number of messages after which the node freezes.
    messages: usize,
    is_down: bool,
}

const HEALTHY: Behaviour =
    Behaviour { wait: ms(1), scan: ms(4), cpu: Duration::ZERO, messages: usize::MAX, is_down: false };
const FROZEN: Behaviour = Behaviour { messages: 0, ..HEALTHY };

/// Storage nodes that reply with the numbers of the requested shards.
#[derive(Default)]
struct Nodes {
    behaviours: Mutex<BTreeMap<u64, Behaviour>>,
    /// The node and the number of shards of each request.
    requests: Mutex<Vec<(u64, usize)>>,
    /// The thread limit of the last request.
    partitions_max: Mutex<u32>,
}

#[async_trait]
impl Transport for Nodes {
    async fn send(&self, member: Member, request: WireRequest) -> Result<Messages, LeafError> {
        let shards = request.envelope.unwrap().shards;
        self.requests.lock().push((member.node.0, shards.len()));
        *self.partitions_max.lock() = request.partitions_max;
        let behaviour = self.behaviours.lock()[&member.node.0];
        let cpu_us = behaviour.cpu.as_micros() as u64 * shards.len() as u64;
        if behaviour.is_down {
            return Err(LeafError::Failed("down".into()));
        }
        let progress = Arc::new(LeafProgress::default());
        let reports = progress.clone().report(async move {
            progress.enter("read_barrier");
            sleep(behaviour.wait).await;
            progress.enter(SCAN_STAGE);
            sleep(behaviour.scan).await;
            let names = TenantNames(shards.iter().map(|epoch| (epoch.shard.to_string(), 0)).collect());
            Bytes::from(LeafReply::Tenants(names).encode().unwrap())
        });
        let messages = reports.map(move |(profile, reply)| {
            let cpu_us = if reply.is_some() { cpu_us } else { 0 };
            Ok(WireReply { profile, reply: reply.unwrap_or_default(), cpu_us, ..WireReply::default() }.into())
        });
        Ok(if behaviour.messages == usize::MAX {
            messages.boxed()
        } else {
            messages.take(behaviour.messages).chain(stream::pending()).boxed()
        })
    }
}

struct Cluster {
    fan_out: FanOut,
    nodes: Arc<Nodes>,
    distances: Arc<ZoneDistances>,
}

impl Cluster {
    /// Creates `nodes` nodes in disjoint sets of three. Node `n` is in zone `n % 3`, and the front in `zone`.
    fn of_copysets(nodes: u64, zone: &str) -> Cluster {
        let set = |shard: u32| (0..3).map(|place| u64::from(shard) % (nodes / 3) * 3 + place).collect();
        Cluster::new(nodes, zone, set)
    }

    fn of_random_sets(nodes: u64, seed: u64) -> Cluster {
        let random = Random::from_seed(seed);
        let mut deck: Vec<u64> = Vec::new();
        // Deal the nodes in shuffled rounds, so that they have equal numbers of shards.
        Cluster::new(nodes, "", |_| {
            if deck.is_empty() {
                deck.extend(0..nodes);
                deck.sort_by_cached_key(|_| random.next_u64());
            }
            deck.split_off(deck.len() - 3)
        })
    }

    fn new(count: u64, zone: &str, mut set: impl FnMut(u32) -> Vec<u64>) -> Cluster {
        let node = |id: u64| Node {
            name: format!("n{id}"),
            address: String::new(),
            roles: Roles { storage: true, ..Roles::default() },
            zone: Some((id % 3).to_string()),
            state: NodeState::Active,
            replica: Some(ReplicaId(id.into())),
            feature_level: 1,
        };
        let member =
            |id: u64| Member { node: NodeId(id), replica: ReplicaId(id.into()), since_epoch: Epoch(1) };
        let shard = |shard: u32| {
            let old = set(shard).into_iter().map(member).collect();
            let entry = ShardConfig { epoch: Epoch(1), old, new: None, until: None };
            ShardEntry { shard: Shard(shard), entry, moving: None, last_move: None }
        };
        let state = ClusterState {
            nodes: (0..count).map(|id| (NodeId(id), node(id))).collect(),
            shards: (0..SHARDS).map(shard).collect(),
            ..ClusterState::default()
        };
        let view = ClusterView::follow(&Env::real(), watch::channel(Arc::new(state)).1);
        let nodes = Arc::new(Nodes::default());
        nodes.behaviours.lock().extend((0..count).map(|id| (id, HEALTHY)));
        let distances = Arc::new(ZoneDistances::default());
        let selector = ReplicaSelector::new(view.clone(), zone, distances.clone(), HEDGE_DELAY_MIN);
        let fan_out = FanOut::with_transport(&Env::real(), view, nodes.clone(), selector, Limits::default());
        Cluster { fan_out, nodes, distances }
    }

    fn set(&self, nodes: impl IntoIterator<Item = u64>, behaviour: Behaviour) {
        self.nodes.behaviours.lock().extend(nodes.into_iter().map(|node| (node, behaviour)));
    }

    async fn query(&self) -> Duration {
        self.run(TenantsRequest { signal: Signal::Logs }.into()).await
    }

    /// Runs a request, checks that its result has each shard once, and returns its latency.
    async fn run(&self, request: LeafRequest) -> Duration {
        let started = Instant::now();
        let answer =
            self.fan_out.query(&TenantView::default(), request, LeafOptions::default()).await.unwrap();
        assert_eq!(answer.incomplete, [""; 0]);
        let names =
            TenantsRequest::replies(answer.value).unwrap().into_iter().flat_map(|names| names.0.into_keys());
        let mut shards: Vec<u32> = names.map(|name| name.parse().unwrap()).collect();
        shards.sort_unstable();
        assert_eq!(shards, Vec::from_iter(0..SHARDS));
        started.elapsed()
    }

    /// Returns the requests since the last call.
    fn requests(&self) -> Vec<(u64, usize)> {
        std::mem::take(&mut self.nodes.requests.lock())
    }

    /// Runs `count` queries one after another. Returns the number of requests to each node.
    async fn requests_per_node(&self, count: usize) -> BTreeMap<u64, usize> {
        self.requests();
        for _ in 0..count {
            self.query().await;
        }
        let mut by_node = BTreeMap::new();
        self.requests().iter().for_each(|(node, _)| *by_node.entry(*node).or_default() += 1);
        by_node
    }
}

#[tokio::test(start_paused = true)]
async fn internal_queries_leave_half_of_the_memory_to_clients() {
    let clients = Cluster::of_copysets(3, "").fan_out;
    let internal = clients.internal();
    let half = Limits::default().memory_bytes_max as usize / 2;
    let [first, second] = ["a", "b"].map(Tenant::new).map(TenantView::whole);
    let running = internal.budget(&first);
    running.reserve(half).unwrap();
    assert!(internal.budget(&second).reserve(half / 4).is_err());
    clients.budget(&first).reserve(half).unwrap();

    let request = TenantsRequest { signal: Signal::Logs }.into();
    let sent = [&clients, &internal].map(|fan_out| {
        let (options, budget) = Default::default();
        let query = ViewQuery { options, labels_tenant: false, time: QueryDeadline::after(1), budget };
        let wire = fan_out.encode(&first.members()[0], &request, &query).unwrap();
        rmp_serde::from_slice::<Limits>(&wire.limits).unwrap().is_internal
    });
    assert_eq!(sent, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_repeated_small_query_rotates_among_minimal_covers() {
    for nodes in [3, 9, 24] {
        let cluster = Cluster::of_copysets(nodes, "");
        cluster.query().await;
        assert_eq!(cluster.requests().len() as u64, nodes, "an unknown query may be large");
        let by_node = cluster.requests_per_node(30).await;
        assert_eq!(by_node, (0..nodes).map(|node| (node, 10)).collect());
    }
}

#[tokio::test(start_paused = true)]
async fn load_is_even_with_any_placement() {
    for (nodes, seed) in [(6, 1), (9, 2), (9, 3), (24, 4)] {
        let cluster = Cluster::of_random_sets(nodes, seed);
        let by_node = cluster.requests_per_node(300).await;
        let total: usize = by_node.values().sum();
        assert!(total < 300 * nodes as usize * 4 / 5, "{by_node:?}");
        assert!(by_node.values().all(|count| count * nodes as usize * 100 <= total * 115), "{by_node:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_query_uses_all_nodes_and_is_not_hedged() {
    let cluster = Cluster::of_copysets(9, "");
    cluster.query().await;
    cluster.set(0..9, Behaviour { scan: ms(20_000), ..HEALTHY });
    assert_eq!(cluster.requests_per_node(1).await.len(), 3, "it was small so far");
    cluster.query().await;
    let requests = cluster.requests();
    assert!(
        requests.len() == 9 && requests.iter().all(|(_, shards)| (7..=8).contains(shards)),
        "{requests:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn cpu_time_decides_the_nodes_and_threads_of_the_next_run() {
    // A node of a cover has 21 or 22 shards.
    for (cpu_us_per_shard, scan_ms, nodes, partitions_max) in [
        (50, 2, 3, 1),
        (50, 400, 3, 1),
        (600, 14, 3, 3),
        (5000, 20, 3, 27),
        (9000, 20, 9, 0),
        (50, 600, 9, 0),
    ] {
        let cluster = Cluster::of_copysets(9, "");
        let cpu = Duration::from_micros(cpu_us_per_shard);
        cluster.set(0..9, Behaviour { scan: ms(scan_ms), cpu, ..HEALTHY });
        cluster.requests_per_node(2).await;
        let used = cluster.requests_per_node(1).await.len();
        assert_eq!(
            (used, *cluster.nodes.partitions_max.lock()),
            (nodes, partitions_max),
            "{cpu:?}, {scan_ms} ms"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn versions_always_come_from_the_same_replicas() {
    let cluster = Cluster::of_copysets(9, "");
    let request = LeafRequest::from(VersionsRequest { signal: Signal::Logs, time_unix_nano: 0..1 });
    cluster.run(request.clone()).await;
    let first = cluster.requests();
    cluster.requests_per_node(2).await;
    cluster.run(request).await;
    assert_eq!(cluster.requests(), first);
}

#[test]
fn a_shape_has_the_range_length_but_not_its_start() {
    let shape = |start_seconds: u64, seconds: u64| {
        let time_unix_nano = start_seconds * 1_000_000_000..(start_seconds + seconds) * 1_000_000_000;
        let request = LeafRequest::from(VersionsRequest { signal: Signal::Logs, time_unix_nano });
        Shape::of(&WireRequest { request: request.encode().unwrap().into(), ..WireRequest::default() })
    };
    assert_eq!(shape(1_800_000_000, 3600), shape(1_800_000_015, 3600));
    assert_ne!(shape(1_800_000_000, 3600), shape(1_800_000_000, 86_400));
}

#[tokio::test(start_paused = true)]
async fn the_own_zone_is_preferred_until_it_is_loaded() {
    let cluster = Cluster::of_copysets(9, "1");
    cluster.query().await;
    assert_eq!(cluster.requests_per_node(10).await, [(1, 10), (4, 10), (7, 10)].into());
    join_all((0..20).map(|_| cluster.query())).await;
    assert_eq!(BTreeSet::from_iter(cluster.requests().iter().map(|(node, _)| *node)).len(), 9);
}

#[tokio::test(start_paused = true)]
async fn a_distant_zone_is_used_only_if_the_others_fail() {
    let cluster = Cluster::of_copysets(9, "1");
    cluster.distances.record("2", ms(40));
    let used = || BTreeSet::from_iter(cluster.requests().iter().map(|(node, _)| *node));
    // The first query is spread widely, and the concurrent ones overload the own zone.
    cluster.query().await;
    join_all((0..20).map(|_| cluster.query())).await;
    assert_eq!(used(), [0, 1, 3, 4, 6, 7].into());
    cluster.set([0, 1], FROZEN);
    cluster.query().await;
    assert!(used().contains(&2));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_scans_slowly_gets_fewer_queries() {
    let cluster = Cluster::of_copysets(3, "");
    cluster.set([0], Behaviour { scan: ms(45), ..HEALTHY });
    let by_node = cluster.requests_per_node(200).await;
    assert!(by_node[&0] * 5 < by_node[&1], "{by_node:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_node_delays_one_query_and_is_then_avoided() {
    let lagging = Behaviour { wait: FOREVER, ..HEALTHY };
    let frozen_in_scan = Behaviour { scan: FOREVER, messages: 1, ..HEALTHY };
    for (behaviour, latency_max) in [(FROZEN, ms(60)), (lagging, ms(60)), (frozen_in_scan, ms(120))] {
        for cluster in [Cluster::of_copysets(3, ""), Cluster::of_random_sets(9, 1)] {
            cluster.set([0], behaviour);
            assert!(cluster.query().await <= latency_max);
            assert!(!cluster.requests_per_node(50).await.contains_key(&0));
            cluster.set([0], HEALTHY);
            sleep(ms(5000)).await;
            assert!(cluster.requests_per_node(50).await.contains_key(&0));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_is_reported_as_slow_only_while_it_keeps_stalling() {
    let cluster = Cluster::of_copysets(3, "");
    cluster.set([1], FROZEN);
    for (expected, avoided_ms) in
        [(&[][..], 5_000), (&[], 10_000), (&[NodeId(1)], 20_000), (&[NodeId(1)], 20_000)]
    {
        join_all((0..10).map(|_| cluster.query())).await;
        assert_eq!(cluster.fan_out.selector.slow_nodes(), expected);
        sleep(ms(avoided_ms - 1000)).await;
        assert!(!cluster.requests_per_node(10).await.contains_key(&1));
        sleep(ms(1000)).await;
    }
    sleep(ms(30_000)).await;
    assert_eq!(cluster.fan_out.selector.slow_nodes(), []);
}

#[tokio::test(start_paused = true)]
async fn rare_queries_do_not_exhaust_the_hedge_budget() {
    let cluster = Cluster::of_copysets(3, "");
    cluster.set([0], FROZEN);
    for _ in 0..300 {
        assert!(cluster.query().await <= ms(60));
        sleep(ms(6000)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn hedges_that_win_do_not_exhaust_the_budget() {
    let cluster = Cluster::of_copysets(3, "");
    cluster.set([0], FROZEN);
    let latencies = join_all((0..100).map(|_| cluster.query())).await;
    assert!(latencies.iter().all(|latency| *latency < ms(300)), "{latencies:?}");
}

#[tokio::test(start_paused = true)]
async fn hedges_do_not_amplify_an_overload() {
    let cluster = Cluster::of_copysets(3, "");
    cluster.query().await;
    cluster.requests();
    cluster.set(0..3, Behaviour { wait: ms(1000), ..HEALTHY });
    for _ in 0..10 {
        join_all((0..100).map(|_| cluster.query())).await;
    }
    let requests = cluster.requests().len();
    assert!((1001..1100).contains(&requests), "{requests}");
}

#[tokio::test(start_paused = true)]
async fn each_shard_counts_once_in_any_race_of_hedges_and_failures() {
    for seed in 0..100 {
        let cluster = Cluster::of_random_sets(6, seed);
        let random = Random::from_seed(seed);
        for node in 0..6 {
            let wait = ms(random.in_range(0..200));
            cluster.set([node], Behaviour { wait, scan: ms(random.in_range(0..60)), ..HEALTHY });
        }
        cluster.set([random.in_range(0..6)], FROZEN);
        cluster.set([random.in_range(0..6)], Behaviour { is_down: true, ..HEALTHY });
        for _ in 0..3 {
            // Slow nodes can use up the hedge budget, which refills at two hedges a second.
            assert!(cluster.query().await < ms(3000), "seed {seed}");
        }
    }
}
