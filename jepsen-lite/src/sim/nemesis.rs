//! Injects faults into simulated machines and collects evidence of their effect.
//!
//! The simulator cannot pause a process. Slow links are buffered until the fault ends instead of being
//! delayed or throttled, and clocks jump instead of drifting. A slow node keeps running while its links buffer.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use oteld_env::Disk;
use oteld_env::disk::{Fault as DiskFault, On, POINTS};

use super::trace::{Observed, Trace};
use super::world::{DATA_DIR, DISK_BYTES, Machine, World};
use crate::history::event::{FaultBegan, FaultEnded};
use crate::history::evidence;
use crate::nemesis::fault::{DiskHow, DiskOp, Fault, FaultKind, LinkHow, SLOW_RUNNING_MS, SLOW_STOPPED_MS};
use crate::nemesis::schedule::ScheduledFault;

/// The fault kinds that the simulator supports.
pub const KINDS: [FaultKind; 11] = [
    FaultKind::Kill,
    FaultKind::Power,
    FaultKind::Partition,
    FaultKind::Link,
    FaultKind::Disk,
    FaultKind::Clock,
    FaultKind::Wipe,
    FaultKind::Meta,
    FaultKind::Drain,
    FaultKind::Responses,
    FaultKind::Slow,
];

/// Upper bound on the random number of disk modifications between arming a power loss and triggering it.
const CHANGES_BEFORE_POWER_LOSS: u64 = 12;

/// Number of consecutive disk operations that an I/O fault fails.
const DISK_FAILURES: u64 = 400;

type Evidence = BTreeMap<String, u64>;

/// Injects faults into the simulation and tracks the active ones.
pub(super) struct Nemesis {
    trace: Trace,
    in_force: BTreeMap<u32, ActiveFault>,
}

struct ActiveFault {
    evidence: Evidence,
    /// The nodes of an armed power loss, and its deadline in milliseconds. All of them lose power as soon as
    /// a disk write triggers it on one node, or at the deadline.
    powerless_soon: Option<(Vec<String>, u64)>,
    before: Observed,
    /// Baseline for measuring the fault's effect: the number of affected disk or object store operations, or
    /// of the drained node's shards, when the fault began.
    counted_before: u64,
    /// Whether the links of a slow node currently buffer.
    is_stopped: bool,
}

impl Nemesis {
    pub(super) fn new(trace: Trace) -> Self {
        Nemesis { trace, in_force: BTreeMap::new() }
    }

    pub(super) fn begin(&mut self, world: &mut World, timed: &ScheduledFault) -> FaultBegan {
        self.trace.add(&timed.to_string());
        let fault = &timed.fault;
        let counted_before = match fault {
            Fault::Disk { node, .. } => struck(&world.machines[node]),
            Fault::Store { .. } => world.objects.triggered(),
            Fault::Drain { node } => world.shards_on(node),
            _ => 0,
        };
        let before = self.trace.seen();
        let powerless_soon = match fault {
            Fault::Power { nodes } => {
                self.wait_for_a_write(world, nodes);
                Some((nodes.clone(), timed.at_ms + timed.lasts_ms / 4))
            }
            _ => None,
        };
        let evidence = self.inject(world, timed);
        self.in_force.insert(
            timed.id,
            ActiveFault { evidence, powerless_soon, before, counted_before, is_stopped: false },
        );
        FaultBegan::of(timed, world.sim.elapsed().as_micros() as u64)
    }

    fn inject(&self, world: &mut World, timed: &ScheduledFault) -> Evidence {
        let mut evidence = Evidence::new();
        match &timed.fault {
            Fault::Responses { node } => world.lost_responses.begin(timed.id, node),
            Fault::Kill { nodes } => self.end(world, nodes, &mut evidence, lose_nothing),
            // See `notice_power_loss`.
            Fault::Power { .. } => {}
            // See `step_slow_nodes`.
            Fault::Slow { .. } => {}
            Fault::Wipe { node } => {
                self.end(world, std::slice::from_ref(node), &mut evidence, wipe);
            }
            Fault::Disk { node, how: DiskHow::FlipBits { bits } } => {
                let bits = *bits;
                self.end(world, std::slice::from_ref(node), &mut evidence, |machine, evidence| {
                    lose_unsynced(machine, evidence);
                    flip_bits(machine, bits, evidence);
                });
            }
            Fault::Disk { node, how } => inject_disk_fault(&world.machines[node], *how),
            Fault::CrashAt { node, point, nth } => {
                let known = POINTS.iter().find(|known| *known == point).expect("schedules name known points");
                world.machines[node].disk.arm(known, *nth);
            }
            Fault::Store { fails_one_in: 1 } => world.objects.set_unreachable(true),
            Fault::Store { fails_one_in } => world.objects.fail_one_in(*fails_one_in),
            Fault::Pause { .. } => unreachable!("the simulator does not support pause faults"),
            Fault::Drain { node } => {
                world.drained.send_modify(|drained| {
                    drained.insert(node.clone());
                });
            }
            Fault::Partition { cut, .. } => cut.iter().for_each(|link| world.cut(link)),
            Fault::Link { links, how: LinkHow::Reset | LinkHow::Refuse } => {
                links.iter().for_each(|link| world.cut(link));
            }
            Fault::Link { links, .. } => links.iter().for_each(|link| world.hold(link)),
            Fault::Clock { node, offset_ms, .. } => {
                world.machines[node].clock.set_offset_nanos(offset_ms * 1_000_000);
                evidence.insert(evidence::CLOCK_WRONG.into(), 1);
            }
            Fault::Meta { nodes, pauses: false } => self.end(world, nodes, &mut evidence, lose_nothing),
            Fault::Meta { nodes, pauses: true } => {
                for link in links_of(world, nodes) {
                    world.cut(&link);
                }
            }
        }
        evidence
    }

    /// Kills the processes of `nodes` and applies `then` to each machine.
    fn end(
        &self,
        world: &mut World,
        nodes: &[String],
        evidence: &mut Evidence,
        then: impl Fn(&Machine, &mut Evidence),
    ) {
        let leader = self.trace.seen().leader.map(|(_, name)| name);
        for name in nodes {
            if world.machines[name].is_running.get() {
                add(evidence, evidence::KILLED, 1);
                add(evidence, evidence::LEADER_HIT, u64::from(leader.as_ref() == Some(name)));
            }
            world.end_process(name);
            then(&world.machines[name], evidence);
        }
    }

    /// Arms a power loss on `nodes` that triggers during an upcoming disk write. Cutting power immediately
    /// would lose nothing, because simulated nodes write and fsync within one tick.
    fn wait_for_a_write(&self, world: &World, nodes: &[String]) {
        for machine in nodes.iter().map(|name| &world.machines[name]) {
            let after = machine.random.in_range(0..CHANGES_BEFORE_POWER_LOSS);
            machine.disk.inject(On::AnyChange, after, DiskFault::PowerLoss);
        }
    }

    /// Cuts power to all machines of an armed power loss fault, once it has triggered on one of them or its
    /// deadline has passed.
    fn finish_power_losses(&mut self, world: &mut World) {
        let now_ms = world.sim.elapsed().as_millis() as u64;
        let ids: Vec<u32> = self.in_force.keys().copied().collect();
        for id in ids {
            let in_force = self.in_force.get_mut(&id).expect("the fault is still active");
            let Some((nodes, until_ms)) = in_force.powerless_soon.take() else { continue };
            let is_dark = nodes.iter().any(|name| world.machines[name].disk.is_powerless());
            if !is_dark && now_ms < until_ms {
                in_force.powerless_soon = Some((nodes, until_ms));
                continue;
            }
            let mut evidence = Evidence::new();
            self.end(world, &nodes, &mut evidence, lose_unsynced);
            let in_force = self.in_force.get_mut(&id).expect("the fault is still active");
            evidence.iter().for_each(|(what, count)| add(&mut in_force.evidence, what, *count));
        }
    }

    /// Kills the process of every machine whose disk has lost power.
    pub(super) fn notice_power_loss(&mut self, world: &mut World, schedule: &[ScheduledFault]) {
        self.finish_power_losses(world);
        let dark = world.machines.values().filter(|machine| machine.disk.is_powerless());
        let dark: Vec<String> = dark.map(|machine| machine.name.clone()).collect();
        for name in dark {
            let mut evidence = Evidence::new();
            self.trace.add(&format!("{name} lost power"));
            self.end(world, std::slice::from_ref(&name), &mut evidence, lose_unsynced);
            add(&mut evidence, evidence::POINT_HIT, 1);
            let armed = schedule.iter().find(|timed| {
                self.in_force.contains_key(&timed.id)
                    && matches!(&timed.fault, Fault::CrashAt { node, .. } if *node == name)
            });
            let Some(in_force) = armed.and_then(|timed| self.in_force.get_mut(&timed.id)) else { continue };
            evidence.iter().for_each(|(what, count)| add(&mut in_force.evidence, what, *count));
        }
    }

    /// Holds or releases the links of each slow node, depending on the time since its fault began.
    pub(super) fn step_slow_nodes(&mut self, world: &mut World, schedule: &[ScheduledFault]) {
        let now_ms = world.sim.elapsed().as_millis() as u64;
        for timed in schedule.iter().filter(|timed| timed.fault.kind() == FaultKind::Slow) {
            let Some(in_force) = self.in_force.get_mut(&timed.id) else { continue };
            let is_stopped = (now_ms - timed.at_ms) % (SLOW_STOPPED_MS + SLOW_RUNNING_MS) < SLOW_STOPPED_MS;
            if std::mem::replace(&mut in_force.is_stopped, is_stopped) != is_stopped {
                let change = if is_stopped { World::hold } else { World::release };
                links_of(world, &timed.fault.nodes()).iter().for_each(|link| change(world, link));
            }
        }
    }

    pub(super) fn finish(&mut self, world: &mut World, timed: &ScheduledFault) -> FaultEnded {
        let ActiveFault { mut evidence, before, counted_before, is_stopped, .. } =
            self.in_force.remove(&timed.id).expect("a fault ends once, after it began");
        self.trace.add(&format!("end of {timed}"));
        let mut held = |links: &[(String, String)], what: &str, world: &World| {
            let now = self.trace.seen();
            let count =
                |seen: &Observed, link: &(IpAddr, IpAddr)| seen.held_back.get(link).copied().unwrap_or(0);
            let links = links.iter().map(|(from, to)| (world.address(from), world.address(to)));
            let sum: u64 = links.map(|link| count(&now, &link) - count(&before, &link)).sum();
            add(&mut evidence, what, sum);
        };
        match &timed.fault {
            Fault::Partition { cut, .. } => {
                held(cut, evidence::HELD_BACK, world);
                cut.iter().for_each(|link| world.mend(link));
            }
            Fault::Link { links, how } => {
                held(links, evidence::DELAYED, world);
                match how {
                    LinkHow::Reset | LinkHow::Refuse => links.iter().for_each(|link| world.mend(link)),
                    _ => links.iter().for_each(|link| world.release(link)),
                }
            }
            Fault::Slow { node } => {
                let links = links_of(world, std::slice::from_ref(node));
                held(&links, evidence::DELAYED, world);
                links.iter().filter(|_| is_stopped).for_each(|link| world.release(link));
            }
            Fault::Responses { .. } => {
                add(&mut evidence, evidence::RESPONSES_LOST, world.lost_responses.end(timed.id))
            }
            Fault::Clock { node, .. } => world.machines[node].clock.set_offset_nanos(0),
            Fault::Disk { node, how } => {
                let machine = world.machines[node].clone();
                let struck = struck(&machine) - counted_before;
                machine.disk.clear_faults();
                machine.work.slow_by(Duration::ZERO);
                machine.disk.set_capacity_bytes(DISK_BYTES);
                add(&mut evidence, evidence::DISK_STRUCK, struck);
                // Restart the node, as an operator would after replacing the disk.
                if how.needs_restart() && struck > 0 && machine.is_running.get() {
                    world.end_process(node);
                    machine.disk.kill();
                }
                start_again(world, node);
            }
            Fault::Meta { nodes, pauses } => {
                // With a majority down or isolated, the group has no leader.
                let links = if *pauses { links_of(world, nodes) } else { Vec::new() };
                if *pauses {
                    held(&links, evidence::LEADERLESS, world);
                } else {
                    let killed = evidence.get(evidence::KILLED).copied().unwrap_or(0);
                    add(&mut evidence, evidence::LEADERLESS, killed);
                }
                links.iter().for_each(|link| world.mend(link));
                nodes.iter().for_each(|node| start_again(world, node));
            }
            Fault::Drain { node } => {
                add(
                    &mut evidence,
                    evidence::SHARDS_LEFT,
                    counted_before.saturating_sub(world.shards_on(node)),
                );
                world.drained.send_modify(|drained| {
                    drained.remove(node);
                });
            }
            Fault::Store { .. } => {
                world.objects.set_unreachable(false);
                world.objects.fail_one_in(0);
                add(&mut evidence, evidence::STORE_STRUCK, world.objects.triggered() - counted_before);
            }
            Fault::CrashAt { node, .. } => {
                world.machines[node].disk.disarm();
                start_again(world, node);
            }
            fault => fault.nodes().iter().for_each(|node| start_again(world, node)),
        }
        FaultEnded { id: timed.id, at_us: world.sim.elapsed().as_micros() as u64, evidence }
    }
}

fn add(evidence: &mut Evidence, what: &str, count: u64) {
    *evidence.entry(what.to_owned()).or_default() += count;
}

/// Returns how many disk operations on `machine` injected faults have failed or slowed down so far.
fn struck(machine: &Machine) -> u64 {
    machine.disk.triggered() + machine.work.slowed()
}

fn start_again(world: &mut World, node: &str) {
    if !world.machines[node].is_running.get() {
        world.start_process(node);
    }
}

/// Applies the effect of SIGKILL to the machine's simulated disk: unsynced data survives in the page cache.
/// The simulated Raft log is unaffected.
fn lose_nothing(machine: &Machine, _: &mut Evidence) {
    machine.disk.kill();
}

fn lose_unsynced(machine: &Machine, evidence: &mut Evidence) {
    machine.disk.crash();
    machine.log.crash(&machine.random);
    add(evidence, evidence::UNSYNCED_BYTES, machine.disk.lost().unsynced.bytes);
}

/// Simulates a disk replacement by deleting all files in the machine's active store directory.
fn wipe(machine: &Machine, evidence: &mut Evidence) {
    lose_unsynced(machine, &mut Evidence::new());
    let store = current_store(machine);
    let mut removed = 0;
    for dir in [store.join("wal"), store.join("segments"), store] {
        // A machine that had not started yet has no such directory.
        for file in machine.disk.list(&dir).unwrap_or_default() {
            machine.disk.remove_file(&file).expect("a listed file of a disk without faults can be removed");
            removed += 1;
        }
        let _ = machine.disk.sync_dir(&dir);
    }
    add(evidence, evidence::WIPED, u64::from(removed > 0));
}

/// Returns the machine's active store directory, the `store-N` with the highest N. Lower-numbered directories
/// hold quarantined corrupt stores.
fn current_store(machine: &Machine) -> PathBuf {
    let data = Path::new(DATA_DIR);
    let numbered = (2..10).rev().map(|number| data.join(format!("store-{number}")));
    let mut numbered = numbered.filter(|dir| machine.disk.list(&dir.join("wal")).is_ok());
    numbered.next().unwrap_or_else(|| data.join("store"))
}

fn flip_bits(machine: &Machine, bits: u32, evidence: &mut Evidence) {
    let store = current_store(machine);
    let dirs = [store.join("segments"), store.join("wal")];
    let files: Vec<PathBuf> =
        dirs.iter().flat_map(|dir| machine.disk.list(dir).unwrap_or_default()).collect();
    if files.is_empty() {
        return;
    }
    for _ in 0..bits {
        let file = &files[machine.random.in_range(0..files.len() as u64) as usize];
        let len = machine.disk.open(file, false).and_then(|open| open.len()).unwrap_or(0);
        if len > 0 {
            let offset = machine.random.in_range(0..len);
            let bit = machine.random.in_range(0..8) as u8;
            let flipped = machine.disk.flip_bit(file, offset, bit);
            add(evidence, evidence::BITS_FLIPPED, u64::from(flipped.is_ok()));
        }
    }
}

fn inject_disk_fault(machine: &Machine, how: DiskHow) {
    let disk = &machine.disk;
    let repeat = |on: On| (0..DISK_FAILURES).for_each(|after| disk.inject(on, after, DiskFault::Io));
    match how {
        DiskHow::Eio { on: DiskOp::Read } => repeat(On::Read),
        DiskHow::Eio { on: DiskOp::Write } => repeat(On::Write),
        DiskHow::Eio { on: DiskOp::Sync } => repeat(On::Sync),
        DiskHow::FailedSync => disk.inject(On::Sync, 0, DiskFault::Io),
        DiskHow::Slow { ms } => machine.work.slow_by(Duration::from_millis(ms)),
        DiskHow::NoSpace => disk.set_capacity_bytes(0),
        DiskHow::FlipBits { .. } => unreachable!("bit flips are injected while the machine is down"),
    }
}

/// Returns all network links to and from `nodes`.
fn links_of(world: &World, nodes: &[String]) -> Vec<(String, String)> {
    let others: Vec<&String> = world.machines.keys().collect();
    let pairs =
        nodes.iter().flat_map(|node| others.iter().map(move |other| (node.clone(), (*other).clone())));
    let pairs = pairs.filter(|(a, b)| a != b);
    pairs.flat_map(|(a, b)| [(a.clone(), b.clone()), (b, a)]).collect()
}
