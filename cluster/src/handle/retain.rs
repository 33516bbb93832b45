//! Advances the cluster time used for retention, based on the clock readings in node heartbeats. Runs on the
//! leader.

use std::time::Duration;

use tokio::time::Instant;

use super::Inner;
use crate::command::Command;
use crate::retention::{CONFIRMED_TIME, LEAP_WAIT, Verdict, agreed_time, check_time_jump};
use crate::state::{ClusterState, NodeState};

/// Clock readings from heartbeats older than this are ignored.
const CLOCK_READING_AGE_MAX: Duration = Duration::from_secs(10);

/// Tracks how long the leader has paused retention because the nodes' clocks jumped suspiciously far ahead.
#[derive(Default)]
pub(super) struct RetentionWatch {
    doubted_since: Option<Instant>,
}

impl RetentionWatch {
    /// Returns a command that advances the cluster time used for retention, if an update is due and the
    /// nodes' clocks are plausible.
    pub(super) fn next(&mut self, inner: &Inner, state: &ClusterState) -> Option<Command> {
        let agreed = clocks(inner, state);
        let now = Instant::now();
        let doubted = self.doubted_since.map_or(Duration::ZERO, |since| now.duration_since(since));
        let confirmed = state.options.get(CONFIRMED_TIME).and_then(|text| text.parse().ok());
        let verdict = agreed
            .map_or(Verdict::Accept, |time| check_time_jump(state.time_unix_nano, time, doubted, confirmed));
        match (verdict, self.doubted_since) {
            (Verdict::Accept, _) => {
                self.doubted_since = None;
                inner.retention_waits.lock().take();
            }
            (Verdict::Defer, Some(_)) => {}
            (Verdict::Defer, None) => {
                self.doubted_since = Some(now);
                let ahead = agreed.unwrap_or(0).saturating_sub(state.time_unix_nano) / 3_600_000_000_000;
                let why = format!(
                    "retention is paused for {} h: the nodes' clocks are {ahead} h ahead of the last recorded \
                     cluster time. If the cluster was down that long, run `otelctl retention confirm-time`; otherwise \
                     correct the clocks",
                    LEAP_WAIT.as_secs() / 3600
                );
                tracing::warn!("{why}");
                *inner.retention_waits.lock() = Some(why);
            }
        }
        let unix_nano = agreed.filter(|_| verdict == Verdict::Accept)?;
        state.time_command(unix_nano)
    }
}

/// Returns the latest Unix time, in nanoseconds, reached by the leader's clock and by a majority of storage
/// node clocks. A node's clock is estimated as its last heartbeat's timestamp plus that heartbeat's age.
fn clocks(inner: &Inner, state: &ClusterState) -> Option<u64> {
    let counts = |state: NodeState| !matches!(state, NodeState::Removed | NodeState::Down);
    let storage = state.nodes.values().filter(|node| node.roles.storage && counts(node.state));
    let heartbeats = inner.heartbeats.lock();
    let mut nodes = 0;
    let mut clocks = Vec::new();
    for node in storage {
        nodes += 1;
        let heard = heartbeats.get(&node.name).map(|heard| (heard.at.elapsed(), heard.time_unix_nano));
        if let Some((age, time)) = heard.filter(|(age, time)| *age < CLOCK_READING_AGE_MAX && *time > 0) {
            clocks.push(time + age.as_nanos() as u64);
        }
    }
    agreed_time(inner.env.clock.now_unix_nanos(), nodes, clocks)
}
