//! Ranks storage nodes for reads by recent failures, distance, load and zone, and decides when to hedge
//! (`docs/design/query-execution.md`).
//!
//! The ranking uses only the caller's own requests and probes. It affects latency and cost, never correctness.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use oteld_types::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster_view::ClusterView;
use crate::peers::distances::ZoneDistances;

/// How long a node is avoided after a request to it failed or lost to a hedge.
const SUSPECT_DURATION: Duration = Duration::from_secs(5);

/// While a node keeps losing to hedges, each suspicion of it lasts twice as long, because each new trial delays a query.
const SUSPECT_DURATION_MAX: Duration = Duration::from_secs(20);

/// A node is reported as slow after losing to hedges in this many successive periods of suspicion, while each loss
/// follows the previous one within [`SLOW_STREAK_GAP`].
const SLOW_STREAK_MIN: u32 = 3;
const SLOW_STREAK_GAP: Duration = Duration::from_secs(45);

/// A node in another zone ranks like a node with this many more requests in flight.
const OTHER_ZONE_LOAD: u32 = 4;

/// Time after which a request counts half towards [`Rank::busy`].
const BUSY_HALF_LIFE: Duration = Duration::from_secs(30);

/// Minimum contribution of a request to [`Rank::busy`], so that a node that fails fast does not attract requests.
const REQUEST_TIME_MIN: Duration = Duration::from_millis(1);

/// The hedge delay, as a multiple of the typical latency.
const HEDGE_DELAY_FACTOR: u32 = 3;

/// The typical latency is a moving average of about this many requests.
const LATENCY_SAMPLES: u32 = 16;

/// The hedge budget is a token bucket. Hedges that lose add at most a tenth to the requests, apart from a small
/// fixed rate that keeps a nearly idle front from running out.
const HEDGES_PER_REQUEST: f64 = 0.1;
const HEDGES_PER_SECOND: f64 = 2.0;
const HEDGES_BURST_MAX: f64 = 20.0;

/// Reason why a node is avoided, least severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Suspicion {
    /// A hedge finished before the request to this node.
    Slow,
    Refuses,
    Unreachable,
}

/// How suitable a node is for the next request. Lower is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub suspicion: Option<Suspicion>,
    /// See [`ZoneDistances::distance`]. It is 0 for the caller's own zone.
    pub distance: u32,
    /// Requests in flight, plus a penalty for another zone.
    pub load: u32,
    /// The total latency of recent requests. Preferring the lowest gives each node a share of the requests that is
    /// proportional to its speed.
    pub busy: Duration,
}

impl Rank {
    /// The part of the rank that no load outweighs. A node is used only if no other of a lower tier can serve the request.
    pub fn tier(&self) -> (Option<Suspicion>, u32) {
        (self.suspicion, self.distance)
    }
}

/// Statistics of one kind of request to the storage nodes.
pub struct ReplicaSelector {
    view: ClusterView,
    /// The zone of the calling node.
    zone: Option<String>,
    distances: Arc<ZoneDistances>,
    hedge_delay_min: Duration,
    state: Mutex<State>,
}

struct State {
    /// Has at most one entry per node of the cluster metadata.
    nodes: BTreeMap<NodeId, NodeStatistics>,
    typical_latency: Duration,
    hedge_tokens: f64,
    refilled_at: Instant,
}

#[derive(Default)]
struct NodeStatistics {
    in_flight: u32,
    /// [`Rank::busy`] at the end of the last request.
    busy: Option<(Duration, Instant)>,
    /// The last suspicion, and when it ends.
    suspicion: Option<(Suspicion, Instant)>,
    /// The number of successive suspicions of being slow, and when the last began.
    slow_streak: Option<(u32, Instant)>,
}

impl NodeStatistics {
    fn busy(&self, now: Instant) -> Duration {
        self.busy.map_or(Duration::ZERO, |(busy, at)| {
            busy.mul_f64(0.5_f64.powf((now - at).div_duration_f64(BUSY_HALF_LIFE)))
        })
    }

    fn suspicion(&self, now: Instant) -> Option<Suspicion> {
        self.suspicion.filter(|(_, until)| now < *until).map(|(suspicion, _)| suspicion)
    }

    fn slow_streak(&self, now: Instant) -> u32 {
        self.slow_streak.filter(|(_, at)| now < *at + SLOW_STREAK_GAP).map_or(0, |(length, _)| length)
    }
}

/// Counts a request towards its node's load until it is dropped.
pub struct InFlight<'a> {
    selector: &'a ReplicaSelector,
    node: NodeId,
    started: Instant,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut state = self.selector.state.lock();
        let node = state.nodes.entry(self.node).or_default();
        node.in_flight -= 1;
        node.busy = Some((node.busy(now) + (now - self.started).max(REQUEST_TIME_MIN), now));
    }
}

impl ReplicaSelector {
    /// Creates a selector for a node in `zone`, which is empty if the node has none.
    pub fn new(
        view: ClusterView,
        zone: &str,
        distances: Arc<ZoneDistances>,
        hedge_delay_min: Duration,
    ) -> Self {
        let state = State {
            nodes: BTreeMap::new(),
            typical_latency: Duration::ZERO,
            hedge_tokens: HEDGES_BURST_MAX,
            refilled_at: Instant::now(),
        };
        let zone = (!zone.is_empty()).then(|| zone.to_owned());
        ReplicaSelector { view, zone, distances, hedge_delay_min, state: Mutex::new(state) }
    }

    pub fn rank(&self, node: NodeId) -> Rank {
        let cluster = self.view.state();
        let zone = cluster.zone_of(node);
        let is_other_zone = zone != self.zone.as_deref();
        let distance = zone.filter(|_| is_other_zone).map_or(0, |zone| self.distances.distance(zone));
        let penalty = if is_other_zone && self.zone.is_some() { OTHER_ZONE_LOAD } else { 0 };
        let now = Instant::now();
        let mut state = self.state.lock();
        let node = state.nodes.entry(node).or_default();
        Rank {
            suspicion: node.suspicion(now),
            distance,
            load: node.in_flight + penalty,
            busy: node.busy(now),
        }
    }

    /// Records the start of a request to `node`.
    pub fn begin(&self, node: NodeId) -> InFlight<'_> {
        let mut state = self.state.lock();
        state.nodes.entry(node).or_default().in_flight += 1;
        state.hedge_tokens += HEDGES_PER_REQUEST;
        InFlight { selector: self, node, started: Instant::now() }
    }

    /// Ranks `node` behind the others for some seconds.
    pub fn suspect(&self, node: NodeId, suspicion: Suspicion) {
        let now = Instant::now();
        let mut state = self.state.lock();
        let node = state.nodes.entry(node).or_default();
        // One pause makes many concurrent requests lose, and must count once.
        if suspicion == Suspicion::Slow && node.suspicion(now).is_none() {
            node.slow_streak = Some((node.slow_streak(now) + 1, now));
        }
        let factor = 2_u32.saturating_pow(node.slow_streak(now).saturating_sub(1));
        let duration = SUSPECT_DURATION.saturating_mul(factor).min(SUSPECT_DURATION_MAX);
        node.suspicion = Some((suspicion, now + duration));
    }

    /// Returns the nodes that keep losing to hedges.
    pub fn slow_nodes(&self) -> Vec<NodeId> {
        let now = Instant::now();
        let nodes = &self.state.lock().nodes;
        nodes.iter().filter(|(_, node)| node.slow_streak(now) >= SLOW_STREAK_MIN).map(|(id, _)| *id).collect()
    }

    /// Records how long a successful request waited for a node.
    pub fn record_latency(&self, latency: Duration) {
        // One stall must not postpone the hedges of later requests, so the average grows only gradually.
        let latency = latency.min(self.hedge_delay());
        let typical = &mut self.state.lock().typical_latency;
        *typical = (*typical * (LATENCY_SAMPLES - 1) + latency) / LATENCY_SAMPLES;
    }

    /// Returns how long to wait for a node before asking another. The delay grows if all nodes are slow.
    pub fn hedge_delay(&self) -> Duration {
        (self.state.lock().typical_latency * HEDGE_DELAY_FACTOR).max(self.hedge_delay_min)
    }

    /// Takes one hedge from the budget. Returns false if the budget is exhausted.
    pub fn try_hedge(&self) -> bool {
        let now = Instant::now();
        let mut state = self.state.lock();
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut state.refilled_at, now));
        let tokens = (state.hedge_tokens + elapsed.as_secs_f64() * HEDGES_PER_SECOND).min(HEDGES_BURST_MAX);
        let is_allowed = tokens >= 1.0;
        state.hedge_tokens = if is_allowed { tokens - 1.0 } else { tokens };
        is_allowed
    }

    /// Returns a hedge to the budget after it has won: it replaced a request instead of adding one.
    pub fn refund_hedge(&self) {
        self.state.lock().hedge_tokens += 1.0;
    }
}
