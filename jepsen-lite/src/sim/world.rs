//! The simulated machines: real node code on turmoil, each with a disk, a clock and a Raft log that outlive its
//! process.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use oteld::config::Config;
use oteld::server::Node;
use oteld_cluster::handle::MetaLog;
use oteld_cluster::raft::SimulatedLog;
use oteld_cluster::shard_map::Member;
use oteld_cluster::state::{ClusterState, Feature, ShardEntry};
use oteld_env::clock::SIMULATION_EPOCH_NANOS;
use oteld_env::disk::SimDisk;
use oteld_env::{Clock, Env, ObjectStores, Random, SimObjects, Tasks, WorkQueue};
use oteld_types::Window;
use tokio::sync::watch;

use super::config::config;
use crate::clients::{Access, DerivedData, Front, LostResponses, NodeAddress, Plan, Targets};
use crate::history::event::{Sample, ShardSample};
use crate::nemesis::fault::Link;
use crate::nemesis::topology::Topology;

pub(super) const DATA_DIR: &str = "/data";

/// The usual capacity of a simulated disk.
pub(super) const DISK_BYTES: u64 = 1 << 30;

/// Time allowed after the last fault for all data to become readable.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum request size on a simulated front node.
pub(super) const REQUEST_BYTES_MAX: u64 = 256 << 10;

/// The state of a simulated machine that survives a process restart.
pub(super) struct Machine {
    pub(super) name: String,
    pub(super) disk: SimDisk,
    pub(super) log: SimulatedLog,
    pub(super) random: Random,
    pub(super) clock: Clock,
    pub(super) objects: SimObjects,
    /// Queue of blocking work. Delaying it simulates a slow machine.
    pub(super) work: WorkQueue,
    pub(super) boots: Cell<u64>,
    pub(super) is_running: Cell<bool>,
    /// The node running on this machine, or `None` while it is down or still starting.
    pub(super) node: RefCell<Option<Rc<Node>>>,
}

/// The cluster and workload configuration of a simulation.
#[derive(Clone, Debug)]
pub(super) struct Shape {
    pub(super) topology: Topology,
    pub(super) replication_factor: u32,
    pub(super) shards: u32,
    /// Whether the nodes of each role are spread over three zones.
    pub(super) has_zones: bool,
    /// The capacity of each storage node's disk.
    pub(super) disk_bytes: u64,
    pub(super) memtable_bytes_max: u64,
    pub(super) wal_keep_bytes: u64,
    pub(super) ingest_timeout_ms: u64,
    /// Whether segments are tiered to the object store as early as possible.
    pub(super) tiers: bool,
    /// Retention period for metrics, logs and traces, such as `1h` or `forever`.
    pub(super) retention: &'static str,
    /// Maximum queueing delay for blocking work when no fault is active.
    pub(super) work_wait_max: Duration,
    /// The step of simulated time. A longer one makes idle minutes cheaper. It must divide a second.
    pub(super) tick: Duration,
    /// Whether the simulation may randomly reduce internal size limits (pages, batches, queues) below their
    /// production values.
    pub(super) may_shrink_bounds: bool,
    /// Whether each restart switches a node between this release and the simulated next one.
    pub(super) alternates_releases: bool,
    /// Whether only the meta group spreads the metadata, so that a node's shard map stays stale while it is cut off.
    pub(super) has_stale_maps: bool,
    /// The shard count of each empty single-node cluster into which a backup is restored. Faults do not affect them.
    pub(super) restore_shards: &'static [u32],
    pub(super) plan: Plan,
}

impl Shape {
    pub(super) fn of(topology: Topology, replication_factor: u32) -> Self {
        Shape {
            topology,
            replication_factor,
            shards: 8,
            has_zones: false,
            disk_bytes: DISK_BYTES,
            memtable_bytes_max: 32 << 10,
            wal_keep_bytes: 64 << 10,
            ingest_timeout_ms: 3_000,
            tiers: false,
            retention: "forever",
            work_wait_max: Duration::from_millis(20),
            tick: Duration::from_millis(1),
            may_shrink_bounds: true,
            alternates_releases: false,
            has_stale_maps: false,
            restore_shards: &[],
            plan: plan(),
        }
    }

    /// Prolongs the second for which a node that is cut off from the meta group can have a stale shard map.
    pub(super) fn with_stale_maps(self) -> Self {
        Shape { has_stale_maps: true, ..self }
    }

    /// Sets retention to its minimum of one hour. Data expires in whole two-hour time windows, so the cutoff
    /// is the start of the window before the simulation begins. Runs are too short, and clock skew too small,
    /// to advance that cutoff.
    pub(super) fn kept_for_an_hour(self) -> Self {
        let floor_unix_nano = SIMULATION_EPOCH_NANOS - Window::NANOS;
        Shape { retention: "1h", plan: Plan { floor_unix_nano, ..self.plan }, ..self }
    }

    /// Makes clients read constantly and give up on writes quickly. A late retry could otherwise rewrite a
    /// lost item and hide the loss. Also keeps internal size limits at their production values; smaller ones
    /// would make replica catch-up too slow.
    pub(super) fn impatient(self) -> Self {
        let plan = Plan {
            readers: 12,
            read_pause_ms: 20..150,
            write_timeout: Duration::from_millis(800),
            read_timeout: Duration::from_secs(3),
            retry_timeout: Duration::from_secs(1),
            ..self.plan
        };
        Shape { plan, may_shrink_bounds: false, ..self }
    }

    /// Replaces most of the workload by tenants with policies, whose segments are tiered and restored into another cluster.
    pub(super) fn with_policies(self) -> Self {
        let derived_data = DerivedData::Policies;
        let plan =
            Plan { derived_data, writers: 2, items_per_second: 60, readers: 1, probes: false, ..self.plan };
        Shape { plan, tiers: true, may_shrink_bounds: false, restore_shards: &[3], ..self }
    }

    /// Returns the node name and the configuration of each cluster in [`Shape::restore_shards`].
    fn restore_targets(&self) -> impl Iterator<Item = (String, Shape)> {
        self.restore_shards.iter().zip(1..).map(|(&shards, number)| {
            let name = format!("restored-{number}");
            let [storage, meta, fronts] = [(); 3].map(|()| vec![name.clone()]);
            let topology = Topology { storage, meta, fronts };
            (name, Shape { topology, replication_factor: 1, shards, ..self.clone() })
        })
    }

    /// Derives a random cluster configuration from `seed`.
    pub(super) fn of_seed(seed: u64) -> Self {
        let random = Random::from_seed(seed ^ 0x5ade);
        let pick = |choices: &[u64]| choices[random.in_range(0..choices.len() as u64) as usize];
        let storage = pick(&[3, 4, 5]) as u32;
        let meta = pick(&[0, 0, 3]) as u32;
        // Every tenth seed has several disjoint replica sets.
        let topology = if seed % 10 == 7 { Topology::new(9, 3, 2) } else { Topology::new(storage, meta, 2) };
        let shape = Shape::of(topology, 3);
        // These seeds take several times as long. Their large rows must fill a memtable of the usual size.
        if seed % 50 == 49 {
            return shape.with_policies();
        }
        let shape = if pick(&[0, 0, 0, 1]) == 1 { shape.kept_for_an_hour() } else { shape };
        Shape {
            shards: pick(&[4, 8, 16]) as u32,
            has_zones: seed % 20 >= 16,
            memtable_bytes_max: pick(&[24 << 10, 96 << 10, 512 << 10]),
            wal_keep_bytes: pick(&[4 << 10, 64 << 10, 1 << 20]),
            work_wait_max: Duration::from_millis(pick(&[0, 5, 60])),
            ..shape
        }
    }
}

fn plan() -> Plan {
    Plan {
        writers: 4,
        items_per_second: 240,
        items_per_request: 1..16,
        sends_identical_requests: false,
        readers: 4,
        read_pause_ms: 100..1000,
        cell: 512,
        meta_sessions: 2,
        move_pause_ms: 400..4_000,
        moving_max: usize::MAX,
        grow_one_in: 6,
        later_shards: 0,
        probes: true,
        burst_every: 8,
        floor_unix_nano: 0,
        backdated_nanos: 0,
        derived_data: DerivedData::Off,
        request_bytes_max: REQUEST_BYTES_MAX,
        write_timeout: Duration::from_secs(4),
        read_timeout: Duration::from_secs(10),
        retry_timeout: Duration::from_secs(20),
        recover_max: RECOVERY_TIMEOUT,
    }
}

/// A simulated cluster and its network.
pub(super) struct World {
    pub(super) sim: turmoil::Sim<'static>,
    pub(super) machines: BTreeMap<String, Rc<Machine>>,
    /// The object store shared by all simulated machines.
    pub(super) objects: SimObjects,
    /// Names of the nodes that should be drained.
    pub(super) drained: watch::Sender<BTreeSet<String>>,
    pub(super) lost_responses: LostResponses,
    /// Number of active partitions on each link.
    cuts: BTreeMap<Link, u32>,
    holds: BTreeMap<Link, u32>,
    /// Accumulated metrics of processes that have exited.
    counted: BTreeMap<&'static str, u64>,
}

impl World {
    /// Creates all machines. They start on the first simulation step.
    pub(super) fn new(seed: u64, shape: &Shape, duration: Duration) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .simulation_duration(duration)
            .tick_duration(shape.tick)
            .min_message_latency(Duration::from_micros(100))
            .max_message_latency(Duration::from_millis(20))
            .tcp_capacity(4096)
            .build();
        let objects = SimObjects::new(Random::from_seed(seed ^ 0x0b1e));
        let mut machines = BTreeMap::new();
        for name in shape.topology.all() {
            machines.insert(name.clone(), add_machine(&mut sim, seed, shape, &name, &objects));
        }
        for (name, shape) in shape.restore_targets() {
            add_machine(&mut sim, seed, &shape, &name, &objects);
        }
        let (drained, lost_responses, cuts, holds, counted) = Default::default();
        World { sim, machines, objects, drained, lost_responses, cuts, holds, counted }
    }

    /// Returns the listen addresses of the simulated nodes, for the workload clients.
    pub(super) fn targets(shape: &Shape) -> Targets {
        let topology = &shape.topology;
        let front = |name: &String| Front {
            name: name.clone(),
            otlp_http: format!("{name}:4318"),
            otlp_grpc: format!("{name}:4317"),
            query: format!("{name}:8081"),
        };
        let node =
            |name: String| NodeAddress { query: format!("{name}:8081"), node: format!("{name}:7070"), name };
        Targets {
            fronts: topology.fronts.iter().map(front).collect(),
            nodes: topology.all().into_iter().map(node).collect(),
            meta: topology.meta.iter().map(|name| format!("{name}:7070")).collect(),
            empty_clusters: shape.restore_targets().map(|(name, _)| front(&name)).collect(),
            access: Access::default(),
        }
    }

    /// Kills a node's process after saving its metrics.
    pub(super) fn end_process(&mut self, name: &str) {
        let machine = self.machines[name].clone();
        self.count(&machine);
        machine.node.take();
        self.sim.crash(name);
        machine.is_running.set(false);
    }

    pub(super) fn start_process(&mut self, name: &str) {
        self.machines[name].is_running.set(true);
        self.sim.bounce(name);
    }

    pub(super) fn address(&self, name: &str) -> std::net::IpAddr {
        self.sim.lookup(name)
    }

    /// Cuts a link. Faults may overlap; the link recovers when all of them have ended.
    pub(super) fn cut(&mut self, link: &Link) {
        *self.cuts.entry(link.clone()).or_default() += 1;
        self.set_link(link);
    }

    pub(super) fn mend(&mut self, link: &Link) {
        *self.cuts.get_mut(link).expect("a mend follows its cut") -= 1;
        self.set_link(link);
    }

    pub(super) fn hold(&mut self, link: &Link) {
        *self.holds.entry(link.clone()).or_default() += 1;
        self.set_link(link);
    }

    pub(super) fn release(&mut self, link: &Link) {
        *self.holds.get_mut(link).expect("a release follows its hold") -= 1;
        self.set_link(link);
    }

    /// Applies a link's active faults to the turmoil network simulator. In turmoil, buffering (`hold`)
    /// affects both directions, whereas partitions are set per direction.
    fn set_link(&self, link: &Link) {
        let a = link.0.as_str();
        let b = link.1.as_str();
        let back = (link.1.clone(), link.0.clone());
        let is_in = |counts: &BTreeMap<Link, u32>, link| counts.get(link).is_some_and(|count| *count > 0);
        let held = is_in(&self.holds, link) || is_in(&self.holds, &back);
        if held {
            self.sim.hold(a, b);
        } else {
            self.sim.release(a, b);
        }
        for (cut, from, to) in [(is_in(&self.cuts, link), a, b), (is_in(&self.cuts, &back), b, a)] {
            if cut {
                self.sim.partition_oneway(from, to)
            } else if !held {
                self.sim.repair_oneway(from, to)
            }
        }
    }

    /// Counts the shards assigned to a node in the newest known shard map, using the target replica set for
    /// moving shards.
    pub(super) fn shards_on(&self, name: &str) -> u64 {
        let mut newest: BTreeMap<u32, ShardSample> = BTreeMap::new();
        for sample in self.samples() {
            for (shard, known) in sample.shards {
                if newest.get(&shard).is_none_or(|newest| newest.epoch < known.epoch) {
                    newest.insert(shard, known);
                }
            }
        }
        let keeps =
            |shard: &&ShardSample| shard.new.as_ref().unwrap_or(&shard.set).iter().any(|node| node == name);
        newest.values().filter(keeps).count() as u64
    }

    /// Samples of every running node's view of the shards.
    pub(super) fn samples(&self) -> Vec<Sample> {
        let at_us = self.sim.elapsed().as_micros() as u64;
        let running =
            self.machines.values().filter_map(|machine| Some((machine, machine.node.borrow().clone()?)));
        let sample = |(machine, node): (&Rc<Machine>, Rc<Node>)| {
            let member = node.meta_member();
            let name = |id| {
                let members = member.iter().flat_map(|status| &status.members);
                members.filter(|member| Some(member.id) == id).map(|member| member.name.clone()).next()
            };
            let readings = node.metrics().read();
            let reading = |name: &str| {
                readings.iter().find(|reading| reading.name == name).map_or(0, |reading| reading.value as u64)
            };
            Sample {
                at_us,
                node: machine.name.clone(),
                boot: machine.boots.get() as u32,
                shards: shards_of(&node.cluster()),
                seen_by: member.as_ref().and_then(|status| name(status.member)),
                leader: member.as_ref().and_then(|status| name(status.leader)),
                term: member.as_ref().map_or(0, |status| status.term),
                request_bytes: reading("oteld.admit.memory"),
                request_bytes_max: reading("oteld.admit.memory_limit"),
                ..Sample::default()
            }
        };
        running.map(sample).collect()
    }

    /// Returns whether every node is running, and may use the features of the simulated next release.
    pub(super) fn is_upgraded(&self) -> bool {
        let is_upgraded = |node: &Rc<Node>| node.cluster().supports(Feature::TestMarker);
        self.machines.values().all(|machine| machine.node.borrow().as_ref().is_some_and(is_upgraded))
    }

    /// Returns metric totals across running and exited processes.
    pub(super) fn counters(&mut self) -> BTreeMap<&'static str, u64> {
        for machine in self.machines.values().cloned().collect::<Vec<_>>() {
            self.count(&machine);
            machine.node.take();
        }
        self.counted.clone()
    }

    fn count(&mut self, machine: &Machine) {
        let Some(node) = &*machine.node.borrow() else { return };
        for reading in node.metrics().read() {
            *self.counted.entry(reading.name).or_default() += reading.value as u64;
        }
    }
}

fn shards_of(cluster: &ClusterState) -> BTreeMap<u32, ShardSample> {
    let name =
        |member: &Member| cluster.nodes.get(&member.node).map(|node| node.name.clone()).unwrap_or_default();
    let names = |members: &[Member]| members.iter().map(name).collect::<Vec<_>>();
    let sample = |shard: &ShardEntry| ShardSample {
        epoch: shard.entry.epoch.0,
        set: names(&shard.entry.old),
        new: shard.entry.new.as_ref().map(|new| names(new)),
    };
    cluster.shards.iter().map(|shard| (shard.shard.0, sample(shard))).collect()
}

/// Builds the simulated environment (clock, disk, randomness, tasks) for a node process. Each restart,
/// numbered by `boot`, gets a different random stream.
pub(super) fn env_of(seed: u64, name: &str, boot: u64, disk: SimDisk, clock: Clock, work: WorkQueue) -> Env {
    let random = random_of(seed, name, boot);
    let tasks = Tasks::queued(random_of(seed ^ 0x7a5c, name, boot), work);
    Env::simulated(clock, random, Arc::new(disk), tasks)
}

fn random_of(seed: u64, name: &str, boot: u64) -> Random {
    let mut hash = xxhash_rust::xxh3::Xxh3::with_seed(seed);
    hash.update(name.as_bytes());
    hash.update(&boot.to_le_bytes());
    Random::from_seed(hash.digest())
}

fn add_machine(
    sim: &mut turmoil::Sim<'static>,
    seed: u64,
    shape: &Shape,
    name: &str,
    objects: &SimObjects,
) -> Rc<Machine> {
    let config = config(name, shape);
    let random = random_of(seed, name, u64::MAX);
    let is_storage = shape.topology.storage.iter().any(|storage| storage == name);
    let machine = Rc::new(Machine {
        disk: SimDisk::new(random.clone(), if is_storage { shape.disk_bytes } else { DISK_BYTES }),
        log: SimulatedLog::new(),
        random,
        clock: Clock::simulated(),
        objects: objects.clone(),
        work: WorkQueue::new(shape.work_wait_max),
        boots: Cell::new(0),
        is_running: Cell::new(true),
        node: RefCell::default(),
        name: name.to_owned(),
    });
    let host = machine.clone();
    let alternates_releases = shape.alternates_releases;
    sim.host(name, move || {
        let machine = host.clone();
        let simulates_next_release = alternates_releases && machine.boots.get() % 2 == 1;
        let config = Config { simulates_next_release, ..config.clone() };
        async move {
            loop {
                run_node(seed, &machine, &config).await?;
            }
        }
    });
    machine
}

/// Starts a node and runs it until its storage engine requires a restart, as `oteld run` does.
async fn run_node(seed: u64, machine: &Machine, config: &Config) -> turmoil::Result {
    let boot = machine.boots.get() + 1;
    machine.boots.set(boot);
    let disk = machine.disk.clone();
    let clock = machine.clock.clone();
    let work = machine.work.clone();
    let objects = ObjectStores::Simulated(machine.objects.clone());
    let env = Env { objects, ..env_of(seed, &machine.name, boot, disk, clock, work) };
    let storage = MetaLog::Simulated(machine.log.clone());
    let name = machine.name.as_str();
    let node = match Node::start_on(env, config.clone(), storage).await {
        Ok(node) => node,
        Err(error) => {
            // Retry, as a supervisor or an operator would.
            tracing::error!(target: "jepsen", %error, node = name, "the node failed to start");
            tokio::time::sleep(Duration::from_secs(1)).await;
            return Ok(());
        }
    };
    tracing::info!(target: "jepsen", node = name, boot, "started");
    let node = Rc::new(node);
    machine.node.replace(Some(node.clone()));
    if node.is_lost() {
        std::future::pending::<()>().await;
    }
    let reason = node.needs_restart().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    tracing::info!(target: "jepsen", node = name, reason, "restarting the node");
    machine.node.take();
    if let Some(node) = Rc::into_inner(node) {
        node.stop().await;
    }
    Ok(())
}
