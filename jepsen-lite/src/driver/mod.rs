//! Code shared by the local and compose drivers: run phases, the nemesis and node sampling. Each driver
//! supplies the cluster and the means to control its nodes.

pub(crate) mod requests;
pub(crate) mod sample;
pub(crate) mod nemesis;
mod run;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use anyhow::Result;

pub(crate) use self::run::run;
pub use self::run::{Progress, RunResult, Settings, Stage, Work};

use self::nemesis::NodeControl;
use self::sample::ClusterView;
use crate::clients::{Access, LostResponses};
use crate::history::event::{Died, Event, Usage};
use crate::history::recorder::Recorder;
use crate::timeline::Timeline;

/// Maximum request size configured on the front nodes, in bytes.
pub const REQUEST_BYTES_MAX: u64 = 8_388_608;

/// Multiplier that converts the write rate (items per second) into the WAL retention size in bytes. Retains
/// about 40 s of writes.
const LOG_BYTES_AN_ITEM: u64 = 2_048;
const LOG_BYTES_MIN: u64 = 4 << 20;

/// Returns the settings common to all nodes. Storage limits are small so that a short run flushes, compacts
/// and truncates the WAL. Query limits are too high for a test to reach.
pub(crate) fn settings(items_per_second: u64) -> [(&'static str, String); 8] {
    let log_bytes = items_per_second.saturating_mul(LOG_BYTES_AN_ITEM).max(LOG_BYTES_MIN);
    [
        ("storage.memtable_bytes_max", log_bytes.to_string()),
        ("storage.wal_retention_bytes", log_bytes.to_string()),
        ("storage.min_free_bytes", "64MiB".to_owned()),
        ("ingest.request_bytes_max", REQUEST_BYTES_MAX.to_string()),
        // Smaller than an overload burst.
        ("ingest.memory_bytes_max", "32MiB".to_owned()),
        ("query.entries_max", "10000000".to_owned()),
        ("query.series_max", "1000000".to_owned()),
        // The comparison of replicas requires that nothing is written after the workload.
        ("statistics.interval", "0s".to_owned()),
    ]
}

/// A node's listen addresses (`host:port`). An address is empty if its listener is disabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    pub node: String,
    pub query: String,
    pub otlp_http: String,
    pub otlp_grpc: String,
}

/// The information needed to sample a running node.
pub(crate) struct RunningNode {
    pub(crate) node: String,
    /// Number of times the node has been started.
    pub(crate) boot: u32,
    /// Resident memory in bytes, or 0 if unknown.
    pub(crate) resident_bytes: u64,
    pub(crate) usage: Usage,
    pub(crate) query: String,
}

/// Run state that the nemesis needs: clock, recorder, cluster view and seed.
#[derive(Clone)]
pub(crate) struct RunContext {
    pub(crate) timeline: Timeline,
    pub(crate) recorder: Recorder,
    pub(crate) seen: Rc<RefCell<ClusterView>>,
    pub(crate) seed: u64,
    pub(crate) lost_responses: LostResponses,
}

impl RunContext {
    /// Records a process exit that no fault caused.
    pub(crate) fn died(&self, node: &str, how: String) {
        let at_us = self.timeline.now_us();
        self.recorder.record(Event::Died(Died { at_us, node: node.to_owned(), how }));
    }
}

/// A cluster of real processes or containers. Dropping it stops them.
pub(crate) trait Cluster: Sized + 'static {
    type Control: NodeControl;

    /// Starts all nodes and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a node cannot start, exits, or is not ready in time.
    async fn start(&mut self) -> Result<()>;

    /// Returns each node's listen addresses, by node name.
    fn addresses(&self) -> BTreeMap<String, Addresses>;

    /// Returns the credentials of an administrator.
    fn access(&self) -> Access {
        Access::default()
    }

    /// The nodes that run at the moment.
    fn running(&self) -> Vec<RunningNode>;

    /// Creates the controller that injects faults into the cluster's nodes.
    fn control(cluster: Rc<RefCell<Self>>, scene: RunContext) -> Self::Control;
}

/// Returns a loopback IP address, unique to this process, for the nodes to listen on. On 127.0.0.1, an
/// outgoing connection could take a stopped node's port as its ephemeral port and prevent the restart.
pub(crate) fn loopback() -> IpAddr {
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, 64 + (high & 63), middle, low).into()
}

/// Parses the number of rows replayed from the WAL out of a node's log. `None` if not logged yet.
pub(crate) fn rows_read_back(log: &str) -> Option<u64> {
    let line = log.lines().find(|line| line.contains("segments loaded and WAL replayed"))?;
    let rows = line.split_once("unflushed_rows=")?.1;
    rows.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replayed_row_count_is_parsed_from_log() {
        let log = "2026 INFO oteld: starting\n2026 INFO oteld_store: the store is open: segments loaded and WAL \
                   replayed replica=ab segments=2 wal_bytes=77 unflushed_rows=1234 ms=5\n";
        assert_eq!(rows_read_back(log), Some(1234));
        assert_eq!(rows_read_back("2026 INFO oteld: starting"), None);
    }
}
