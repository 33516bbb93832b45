//! Everything that the drivers of real clusters share: the course of a run, the life cycle of its faults, and the
//! questions to nodes meanwhile. A driver adds the cluster and the control of its nodes.

pub(crate) mod ask;
pub(crate) mod sample;
pub(crate) mod nemesis;
mod run;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

pub(crate) use self::run::run;
pub use self::run::{Progress, Settings, Stage, Work, Worked};

use self::nemesis::NodeControl;
use self::sample::Seen;
use crate::history::event::{Died, Event};
use crate::history::recorder::Recorder;
use crate::timeline::Timeline;

/// Largest request of a front; the same as in [`settings`].
pub const REQUEST_BYTES_MAX: u64 = 8_388_608;

/// Bytes that a store keeps for each item of a second: its log is some 40 s long then, and never shorter than the
/// least.
const LOG_BYTES_AN_ITEM: u64 = 2_048;
const LOG_BYTES_MIN: u64 = 4 << 20;

/// Settings of all nodes beside their names and addresses: small, so that a short run flushes, merges, and outlives
/// logs, and queries without limits that a test would reach.
pub(crate) fn settings(items_per_second: u64) -> [(&'static str, String); 7] {
    let log_bytes = items_per_second.saturating_mul(LOG_BYTES_AN_ITEM).max(LOG_BYTES_MIN);
    [
        ("storage.memtable_bytes_max", log_bytes.to_string()),
        ("storage.wal_retention_bytes", log_bytes.to_string()),
        ("storage.min_free_bytes", "64MiB".to_owned()),
        ("ingest.request_bytes_max", REQUEST_BYTES_MAX.to_string()),
        // Less than a burst holds.
        ("ingest.memory_bytes_max", "32MiB".to_owned()),
        ("query.entries_max", "10000000".to_owned()),
        ("query.series_max", "1000000".to_owned()),
    ]
}

/// Addresses of a node, `host:port` each; empty where it does not listen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    pub node: String,
    pub query: String,
    pub otlp_http: String,
    pub otlp_grpc: String,
}

/// A node that runs, as whoever asks it must know.
pub(crate) struct Running {
    pub(crate) node: String,
    /// How many times it was started.
    pub(crate) boot: u32,
    /// 0 where it cannot be told.
    pub(crate) resident_bytes: u64,
    pub(crate) query: String,
}

/// The run that faults are a part of.
#[derive(Clone)]
pub(crate) struct Scene {
    pub(crate) timeline: Timeline,
    pub(crate) recorder: Recorder,
    pub(crate) seen: Rc<RefCell<Seen>>,
    pub(crate) seed: u64,
}

impl Scene {
    /// Records the end of a process that no fault brought about.
    pub(crate) fn died(&self, node: &str, how: String) {
        let at_us = self.timeline.now_us();
        self.recorder.record(Event::Died(Died { at_us, node: node.to_owned(), how }));
    }
}

/// A cluster on real machines. Dropping it takes away what it started.
pub(crate) trait Cluster: Sized + 'static {
    type Control: NodeControl;

    /// Starts all nodes, and waits until each does all that its roles promise.
    ///
    /// # Errors
    /// When one cannot be started, ends, or is not ready in time.
    async fn start(&mut self) -> Result<(), String>;

    /// Where clients reach the nodes, by name.
    fn addresses(&self) -> BTreeMap<String, Addresses>;

    /// The nodes that run at the moment.
    fn running(&self) -> Vec<Running>;

    /// Control of its nodes, for faults.
    fn control(cluster: Rc<RefCell<Self>>, scene: Scene) -> Self::Control;
}

/// A loopback address of this process alone: connections leave from 127.0.0.1, so that no kernel gives the port of a
/// node that is down to somebody else meanwhile.
pub(crate) fn loopback() -> IpAddr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 64 + (high & 63), middle, low).into()
}

/// Rows that a starting node read back from its WAL, as its output says it; `None` until it does.
pub(crate) fn rows_read_back(log: &str) -> Option<u64> {
    let line = log.lines().find(|line| line.contains("segments and WAL are read back"))?;
    let rows = line.split_once("unflushed_rows=")?.1;
    rows.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_that_a_start_read_back_are_found_in_its_log() {
        let log = "2026 INFO oteld: starting\n2026 INFO oteld_store: the store is open: segments and WAL are read \
                   back replica=ab segments=2 wal_bytes=77 unflushed_rows=1234 ms=5\n";
        assert_eq!(rows_read_back(log), Some(1234));
        assert_eq!(rows_read_back("2026 INFO oteld: starting"), None);
    }
}
