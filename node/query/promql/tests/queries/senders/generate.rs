//! Generates a service whose events are known, and the points that its senders make of them.

use std::collections::BTreeMap;

use oteld_columnar::model::*;
use oteld_env::Random;
use oteld_query_testing::pick;

use crate::world::{COUNTER, DELTA, GAUGE, START, World};

/// The duration of a scenario in seconds.
pub(super) const END: f64 = 1800.0;

/// The share of events that take at most 1 s. The others take at most 2 s.
pub(super) const FAST_SHARE: f64 = 0.3;

/// The first and only value of the counter `failures`.
pub(super) const FAILURES_AT_ONCE: i64 = 500;

const NAMES: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

/// What tells the replicas of a service apart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Naming {
    /// A `service.instance.id` that a restart keeps.
    StableId,
    NewIdPerProcess,
    HostName,
    ProcessId,
    Nothing,
}

/// How a sender sets start times and values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Style {
    Cumulative,
    Delta,
    /// Cumulative until the first restart.
    SwitchesToDelta,
    /// Each point counts from the previous one, and claims to be cumulative, as the summaries of statsd do.
    RestartsAtEachPoint,
    NoStartTime,
    StartInMicroseconds,
    /// The first point has its own time as start time, as from the Collector's Prometheus receiver.
    StartAtFirstPoint,
    /// The start time is computed from an uptime for each point.
    JitteringStart,
    /// A scraper sends its own start time with the total of a server that keeps running.
    Relayed,
    /// Each point counts from the previous one but has the start time of the process, as from Telegraf.
    IntervalsAsCumulative,
    DeltaWithoutStartTime,
    DeltaWithConstantStart,
    /// After a failed export, the next delta covers its interval again.
    OverlappingDeltas,
}

/// What the Collectors between the senders and the store do to a resource or scope.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Gateways {
    Transparent,
    /// Each of three adds its own `host.name`.
    AddHostName,
    /// Only some know the pod.
    AddPodName,
    ChangeScopeVersion,
}

/// What changes at a restart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Deployment {
    Nothing,
    Version,
    ScopeName,
    /// The unit changes to one that has the same translation.
    Unit,
}

/// One run of one replica.
#[derive(Clone, Debug)]
pub(super) struct Process {
    replica: usize,
    /// The number of earlier runs of the replica.
    run: usize,
    pub start: f64,
    /// The time of each export, and the events since the previous one.
    pub exports: Vec<(f64, u64)>,
    /// The value of its gauge.
    pub memory: f64,
}

impl Process {
    pub(super) fn last(&self) -> f64 {
        self.exports[self.exports.len() - 1].0
    }

    /// Returns the number of events in a range of seconds. They are spread evenly over each export interval.
    pub(super) fn events(&self, from: f64, to: f64) -> f64 {
        let starts = [self.start].into_iter().chain(self.exports.iter().map(|(time, _)| *time));
        let share = |start: f64, end: f64| (end.min(to) - start.max(from)).max(0.0) / (end - start);
        starts.zip(&self.exports).map(|(start, (end, events))| share(start, *end) * *events as f64).sum()
    }
}

#[derive(Debug)]
pub(super) struct Scenario {
    pub naming: Naming,
    pub style: Style,
    pub gateways: Gateways,
    pub deployment: Deployment,
    pub replicas: usize,
    /// The export interval in seconds.
    pub interval: f64,
    /// The most events of one process in one interval.
    pub events_max: f64,
    pub processes: Vec<Process>,
    seed: u64,
}

impl Scenario {
    pub(super) fn generate(seed: u64) -> Self {
        use Style::*;
        let random = &Random::from_seed(seed);
        let common =
            [Cumulative, Cumulative, Cumulative, Delta, SwitchesToDelta, RestartsAtEachPoint, Relayed];
        let rare =
            [NoStartTime, StartInMicroseconds, StartAtFirstPoint, JitteringStart, IntervalsAsCumulative];
        let deltas = [DeltaWithoutStartTime, DeltaWithConstantStart, OverlappingDeltas];
        let namings =
            [Naming::StableId, Naming::NewIdPerProcess, Naming::HostName, Naming::ProcessId, Naming::Nothing];
        let varying =
            pick(random, &[Gateways::AddHostName, Gateways::AddPodName, Gateways::ChangeScopeVersion]);
        let interval = pick(random, &[10.0, 15.0, 30.0, 60.0]);
        let typical = pick(random, &[20.0, 300.0, 50_000.0]);
        let mut scenario = Scenario {
            naming: pick(random, &namings),
            style: pick(random, &[&common[..], &rare, &deltas].concat()),
            gateways: pick(random, &[Gateways::Transparent, Gateways::Transparent, varying]),
            deployment: pick(
                random,
                &[Deployment::Nothing, Deployment::Version, Deployment::ScopeName, Deployment::Unit],
            ),
            replicas: pick(random, &[1, 1, 2, 3]),
            interval,
            events_max: 1.2 * typical,
            processes: Vec::new(),
            seed,
        };
        (0..scenario.replicas).for_each(|replica| scenario.add_runs(random, replica, typical));
        scenario
    }

    /// Adds up to four processes that run one after another. The first replica is there from the beginning.
    fn add_runs(&mut self, random: &Random, replica: usize, typical: f64) {
        let seconds = |max: f64| random.in_range(1..(max * 1000.0) as u64) as f64 / 1000.0;
        let mut start = seconds(if replica == 0 { 5.0 } else { pick(random, &[60.0, 1200.0]) });
        for run in 0..4 {
            let end = if run == 3 { END } else { END.min(start + 3.0 * self.interval + seconds(2.0 * END)) };
            // An SDK can start a counter at its first event, shortly before an export.
            let mut time =
                start + pick(random, &[self.interval, self.interval, 1.0 + seconds(self.interval - 1.0)]);
            let mut previous = start;
            let mut exports = Vec::new();
            while time <= end {
                let load = typical * (0.8 + seconds(0.4));
                exports.push((time, (load * (time - previous) / self.interval).ceil() as u64));
                previous = time;
                time += self.interval;
            }
            if exports.is_empty() {
                return;
            }
            self.processes.push(Process {
                replica,
                run,
                start,
                exports,
                memory: (100 + 10 * run + replica) as f64,
            });
            start = end.min(previous + self.interval) + seconds(pick(random, &[2.0, 90.0]));
        }
    }

    /// Returns whether the senders follow the OpenTelemetry data model, so that they must not get a warning.
    pub(super) fn is_well_behaved(&self) -> bool {
        matches!(self.naming, Naming::StableId | Naming::NewIdPerProcess)
            && matches!(
                self.style,
                Style::Cumulative | Style::Delta | Style::SwitchesToDelta | Style::StartAtFirstPoint
            )
            && self.gateways == Gateways::Transparent
    }

    /// Returns whether the points reveal how many counters there are. Without an id, only start times can show that several
    /// resources are one process.
    pub(super) fn reveals_counters(&self) -> bool {
        use Style::*;
        let adds_up = matches!(self.style, Delta | DeltaWithConstantStart);
        let is_mixed = self.style == NoStartTime && self.has_equal_replicas();
        self.gateways == Gateways::Transparent && !is_mixed
            || self.style != IntervalsAsCumulative && (self.has_id() || self.has_fixed_starts() || adds_up)
    }

    /// Returns whether several replicas send equal resources.
    pub(super) fn has_equal_replicas(&self) -> bool {
        self.naming == Naming::Nothing && self.replicas > 1
    }

    /// Returns whether all points of a process have one start time.
    pub(super) fn has_fixed_starts(&self) -> bool {
        use Style::*;
        matches!(self.style, Cumulative | StartAtFirstPoint | StartInMicroseconds | Relayed)
    }

    /// Returns whether it is a guess which process continues the series of another. The guess can depend on the range.
    pub(super) fn has_ambiguous_successors(&self) -> bool {
        let changes_streams = self.naming == Naming::ProcessId || self.deployment != Deployment::Nothing;
        !self.has_id()
            && (self.gateways != Gateways::Transparent
                || self.naming != Naming::HostName && self.replicas > 1 && changes_streams)
    }

    /// Returns whether the values of the counter are cumulative totals, or running totals of one stream per replica.
    pub(super) fn has_totals(&self) -> bool {
        let has_deltas = self.processes.iter().any(|process| self.is_delta(process));
        let keeps_stream = self.deployment == Deployment::Nothing && self.naming != Naming::ProcessId;
        self.style != Style::IntervalsAsCumulative && (!has_deltas || keeps_stream)
    }

    pub(super) fn has_id(&self) -> bool {
        matches!(self.naming, Naming::StableId | Naming::NewIdPerProcess)
    }

    /// Returns whether a process has stopped, and the points up to `until` prove that a new instance had replaced it by `now`.
    pub(super) fn is_replaced(&self, process: &Process, now: f64, until: f64) -> bool {
        let overdue = process.last() + self.interval + self.interval.max(30.0);
        let proves = |next: &Process| {
            next.exports[0].0 <= now && next.exports.iter().any(|(time, _)| (overdue..=until).contains(time))
        };
        let mut later =
            self.processes.iter().filter(|next| next.replica == process.replica && next.run > process.run);
        let stops_too = |other: &&Process| (other.last() - process.last()).abs() < self.interval;
        let may_be_successor = |other: &Process| other.exports[0].0 > now && other.exports[0].0 <= overdue;
        self.naming == Naming::NewIdPerProcess
            && self.gateways == Gateways::Transparent
            && !self.processes.iter().any(may_be_successor)
            && self.processes.iter().filter(stops_too).count() == 1
            && later.any(proves)
    }

    /// Returns the time at which a process first exports the counter `failures`. As in Go, it has the start time of the process.
    pub(super) fn first_failure(&self, process: &Process) -> Option<f64> {
        let random = Random::from_seed(self.seed ^ process.start.to_bits());
        let export = random.in_range(0..process.exports.len() as u64 + 3) as usize;
        process.exports.get(export).filter(|_| self.style == Style::Cumulative).map(|(time, _)| *time)
    }

    /// Returns the points that have been exported by a time: those of the counter `requests`, the histogram `latency`, the
    /// gauge `memory` and the counter `failures`.
    pub(super) fn streams(&self, until: f64) -> BTreeMap<Source, [Vec<Point>; 4]> {
        let mut streams = BTreeMap::<Source, [Vec<Point>; 4]>::new();
        let random = &Random::from_seed(!self.seed);
        for process in &self.processes {
            let mut gateway = 0;
            let first_failure = self.first_failure(process);
            for export in self.exports(random, process) {
                // Some requests are retried, in another batch and perhaps through another gateway.
                for attempt in 0..pick(random, &[1, 1, 1, 1, 1, 1, 1, 1, 1, 2]) {
                    gateway += if attempt == 0 || self.has_id() { pick(random, &[1, 1, 1, 2]) } else { 0 };
                    if export.time <= until {
                        let all = streams.entry(self.source(process, gateway % 3)).or_default();
                        all.iter_mut().zip(export.points(process)).for_each(|(all, point)| all.push(point));
                        if first_failure.is_some_and(|time| time <= export.time) {
                            all[3].push(export.point(PointValue::Int(FAILURES_AT_ONCE)));
                        }
                    }
                }
            }
        }
        streams
    }

    /// Stores [`Self::streams`].
    pub(super) fn world(&self, until: f64) -> World {
        let mut world = World::default();
        for (source, [requests, latency, memory, failures]) in self.streams(until) {
            let temporality = if source.is_delta { Temporality::Delta } else { Temporality::Cumulative };
            world.resource = source.resource;
            world.scope = source.scope;
            world.scope_version = source.scope_version;
            world.add("requests", source.unit, if source.is_delta { DELTA } else { COUNTER }, &[], requests);
            world.add("latency", source.unit, MetricKind::Histogram { temporality }, &[], latency);
            world.add("memory", source.unit, GAUGE, &[], memory);
            world.add("failures", source.unit, COUNTER, &[], failures);
        }
        world
    }

    fn is_delta(&self, process: &Process) -> bool {
        use Style::*;
        matches!(self.style, Delta | DeltaWithoutStartTime | DeltaWithConstantStart | OverlappingDeltas)
            || self.style == SwitchesToDelta && process.run > 0
    }

    fn source(&self, process: &Process, gateway: usize) -> Source {
        let own_name = NAMES[4 * process.replica + process.run];
        let mut resource = BTreeMap::from([("service.name", "shop")]);
        resource.extend(match self.naming {
            Naming::StableId => Some(("service.instance.id", NAMES[process.replica])),
            Naming::NewIdPerProcess => Some(("service.instance.id", own_name)),
            Naming::HostName => Some(("host.name", NAMES[process.replica])),
            Naming::ProcessId => Some(("process.pid", own_name)),
            Naming::Nothing => None,
        });
        resource.extend(match self.gateways {
            Gateways::AddHostName => Some(("host.name", NAMES[gateway])),
            Gateways::AddPodName if gateway > 0 => Some(("k8s.pod.name", NAMES[process.replica])),
            _ => None,
        });
        resource.extend((self.style != Style::Relayed).then_some(("telemetry.sdk.language", "go")));
        // Some SDKs detect the process id in addition to the instance id.
        resource.extend((self.has_id() && self.seed % 4 == 3).then_some(("process.pid", own_name)));
        let run_of = |changed: Deployment| if self.deployment == changed { process.run } else { 0 };
        resource.insert("service.version", NAMES[run_of(Deployment::Version)]);
        Source {
            resource: Vec::from_iter(resource),
            scope: NAMES[run_of(Deployment::ScopeName)],
            scope_version: if self.gateways == Gateways::ChangeScopeVersion { NAMES[gateway] } else { "" },
            unit: ["", "{request}"][run_of(Deployment::Unit) % 2],
            is_delta: self.is_delta(process),
        }
    }

    fn exports(&self, random: &Random, process: &Process) -> Vec<Export> {
        let nanos = |seconds: f64| ((START as f64 + seconds) * 1000.0).round() as u64 * 1_000_000;
        // The server that is scraped has been up for days, and also counts while its scraper is down.
        let earlier =
            self.processes.iter().filter(|other| other.replica == process.replica && other.run < process.run);
        let relayed = (1e5 * self.events_max) as u64 * (1 + process.replica as u64)
            + earlier.flat_map(|other| &other.exports).map(|(_, events)| events).sum::<u64>();
        let mut total = 0;
        let mut previous = process.start;
        let mut unconfirmed = None;
        let mut all = Vec::new();
        for (index, &(time, events)) in process.exports.iter().enumerate() {
            total += events;
            let (start_unix_nano, count) = match self.style {
                Style::DeltaWithoutStartTime => (0, events),
                Style::DeltaWithConstantStart | Style::IntervalsAsCumulative => {
                    (nanos(process.start), events)
                }
                Style::OverlappingDeltas => match unconfirmed.take() {
                    Some((start, repeated)) => (nanos(start), events + repeated),
                    None => {
                        unconfirmed = (index > 0 && random.in_range(0..4) == 0).then_some((previous, events));
                        (nanos(previous), events)
                    }
                },
                _ if self.is_delta(process) || self.style == Style::RestartsAtEachPoint => {
                    (nanos(previous), events)
                }
                Style::NoStartTime => (0, total),
                Style::StartInMicroseconds => (nanos(process.start) / 1000, total),
                Style::StartAtFirstPoint => (nanos(process.exports[0].0), total),
                Style::JitteringStart => (nanos(process.start) - random.in_range(0..500_000_000), total),
                Style::Relayed => (nanos(process.start), relayed + total),
                _ => (nanos(process.start), total),
            };
            all.push(Export { time, start_unix_nano, count });
            previous = time;
        }
        all
    }
}

/// What identifies the streams of a process, as the store receives them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub resource: Vec<(&'static str, &'static str)>,
    scope: &'static str,
    scope_version: &'static str,
    unit: &'static str,
    pub is_delta: bool,
}

struct Export {
    time: f64,
    start_unix_nano: u64,
    count: u64,
}

impl Export {
    /// Returns the points of the counter, the histogram and the gauge.
    fn points(&self, process: &Process) -> [Point; 3] {
        let count = self.count;
        let fast = (count as f64 * FAST_SHARE).round() as u64;
        let bucket_counts = vec![fast, count - fast, 0];
        let histogram =
            Histogram { count, bucket_counts, explicit_bounds: vec![1.0, 2.0], ..Histogram::default() };
        [
            PointValue::Int(count as i64),
            PointValue::Histogram(histogram.into()),
            PointValue::Double(process.memory),
        ]
        .map(|value| self.point(value))
    }

    fn point(&self, value: PointValue) -> Point {
        Point { start_time_unix_nano: self.start_unix_nano, ..World::point(self.time, value) }
    }
}
