//! The standing conditions of the links between nodes: their latency, stalls and bandwidth.
//!
//! Faults come on top of these conditions. Unlike a fault, a condition lasts for the whole run, and is no evidence.

#![allow(clippy::disallowed_methods, reason = "test harness code that runs outside the nodes")]

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use clap::ValueEnum;
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use rustix::time::{timerfd_create, timerfd_settime};
use serde::Serialize;
use tokio::net::unix::pipe::Receiver;
use tokio::time::Instant;

/// One-way latency between the zones of a region.
const ZONE_LATENCY: Duration = Duration::from_millis(1);
/// One-way latency to another region.
const REGION_LATENCY: Duration = Duration::from_millis(20);

/// TCP's minimum retransmission timeout on Linux, for which a lost packet holds up the rest of its connection.
const STALL: Duration = Duration::from_millis(200);
const STALL_INTERVAL: Duration = Duration::from_secs(2);

/// 100 Mbit/s.
const NARROW_BYTES_PER_SECOND: u32 = 12_500_000;

const BUCKET_LATENCY_MS: u64 = 30;

/// The network that connects the nodes. All but `Loopback` spread the nodes over three zones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Network {
    /// No zones and no delays
    #[default]
    Loopback,
    /// A round trip between zones takes 2 ms
    Zones,
    /// A round trip to zone c takes 40 ms
    Distant,
    /// The links of zone c stall for 200 ms every 2 s
    Stalling,
    /// All traffic from one zone to another shares 100 Mbit/s
    Narrow,
}

/// A failure domain, as in `node.zone`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Zone {
    A,
    B,
    C,
}

impl Zone {
    /// Returns the zone of a node by the number that ends its name: 1 is in a, 2 in b, 3 in c, 4 in a again.
    pub fn of(node: &str) -> Zone {
        let number = node.rsplit('-').next().and_then(|number| number.parse::<usize>().ok());
        [Zone::C, Zone::A, Zone::B][number.unwrap_or(1) % 3]
    }

    pub fn name(self) -> &'static str {
        match self {
            Zone::A => "a",
            Zone::B => "b",
            Zone::C => "c",
        }
    }
}

impl Network {
    /// Returns the zone that `node` is configured with, if any.
    pub fn zone(self, node: &str) -> Option<Zone> {
        (self != Network::Loopback).then(|| Zone::of(node))
    }

    /// Returns the time that each request to the object store takes.
    pub fn bucket_latency_ms(self) -> u64 {
        if self == Network::Loopback { 0 } else { BUCKET_LATENCY_MS }
    }

    /// Creates the route from one zone to another. Its clones share its bandwidth.
    pub(super) fn route(self, from: Zone, to: Zone, start: Instant) -> Route {
        let direct = Route::default();
        let touches_c = from == Zone::C || to == Zone::C;
        match self {
            _ if from == to => direct,
            Network::Zones => Route { latency: ZONE_LATENCY, ..direct },
            Network::Distant if touches_c => Route { latency: REGION_LATENCY, ..direct },
            Network::Stalling if touches_c => Route { first_stall: Some(start), ..direct },
            Network::Narrow => Route { busy_until: Some(Arc::new(Mutex::new(start))), ..direct },
            Network::Loopback | Network::Distant | Network::Stalling => direct,
        }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}

/// The conditions of one direction between two zones. The default delivers at once.
#[derive(Clone, Debug, Default)]
pub(super) struct Route {
    latency: Duration,
    /// When the first of the periodic stalls begins, if the route has any.
    first_stall: Option<Instant>,
    /// When the route will have sent all bytes that it has accepted, if its bandwidth is limited.
    busy_until: Option<Arc<Mutex<Instant>>>,
}

/// The timetable of a chunk of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transit {
    /// When the route starts to send the chunk. A connection offers its next chunk only then, so that connections
    /// share the bandwidth equally, as under TCP.
    pub(super) departure: Instant,
    pub(super) arrival: Instant,
}

impl Route {
    /// Accepts a chunk that is ready at `now`.
    pub(super) fn send(&self, bytes: usize, now: Instant) -> Transit {
        let mut departure = now;
        let mut sent = now;
        if let Some(busy_until) = &self.busy_until {
            let mut busy_until = busy_until.lock().unwrap_or_else(PoisonError::into_inner);
            departure = now.max(*busy_until);
            sent = departure + Duration::from_secs(bytes as u64) / NARROW_BYTES_PER_SECOND;
            *busy_until = sent;
        }
        if let Some(first_stall) = self.first_stall {
            let phase = (sent - first_stall).as_nanos() % STALL_INTERVAL.as_nanos();
            sent += STALL.saturating_sub(Duration::from_nanos_u128(phase));
        }
        Transit { departure, arrival: sent + self.latency }
    }
}

/// Sleeps until `deadline`. The timers of tokio round up to milliseconds, which would double the latency between zones.
///
/// # Errors
/// Fails if the process has no free file descriptor.
pub(super) async fn sleep_exactly_until(deadline: Instant) -> io::Result<()> {
    let remaining = deadline.saturating_duration_since(Instant::now());
    if remaining.is_zero() {
        return Ok(());
    }
    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
    let it_value = Timespec::try_from(remaining).map_err(io::Error::other)?;
    let once = Itimerspec { it_interval: Timespec::default(), it_value };
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
    // Unlike `AsyncFd`, this type registers a descriptor without unsafe code.
    Receiver::from_owned_fd_unchecked(timer)?.readable().await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn latency_depends_on_the_network_and_the_zones() {
        let start = Instant::now();
        for (network, from, to, expected_ms) in [
            (Network::Loopback, "node-1", "node-3", 0),
            (Network::Zones, "node-1", "node-2", 1),
            (Network::Zones, "front-1", "storage-4", 0),
            (Network::Distant, "node-1", "node-2", 0),
            (Network::Distant, "node-3", "node-2", 20),
            (Network::Distant, "node-1", "node-6", 20),
            (Network::Distant, "node-3", "node-6", 0),
        ] {
            let transit = network.route(Zone::of(from), Zone::of(to), start).send(100, start);
            assert_eq!(transit.arrival - start, ms(expected_ms), "{network}: {from} to {to}");
        }
    }

    #[test]
    fn stall_holds_bytes_until_it_ends() {
        let start = Instant::now();
        let route = Network::Stalling.route(Zone::A, Zone::C, start);
        let arrivals = [0, 199, 200, 1_999, 2_050].map(|at| route.send(1, start + ms(at)).arrival - start);
        assert_eq!(arrivals, [200, 200, 200, 1_999, 2_200].map(ms));
    }

    #[test]
    fn connections_share_the_bandwidth_of_a_route() {
        let start = Instant::now();
        let route = Network::Narrow.route(Zone::A, Zone::B, start);
        let other_connection = route.clone();
        assert_eq!(route.send(125_000, start), Transit { departure: start, arrival: start + ms(10) });
        let queued = other_connection.send(12_500, start);
        assert_eq!(queued, Transit { departure: start + ms(10), arrival: start + ms(11) });
        assert_eq!(route.send(12_500, start + ms(50)).arrival, start + ms(51), "idle time is not saved up");
    }
}
