//! Latency histograms for the stages of writes and queries.

use std::sync::OnceLock;
use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;
use tokio::time::Instant;

/// Upper bounds of the histogram buckets, in seconds.
pub const BOUNDS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// A stage of a write or of a query, in the order in which data passes them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Total time of a write on the front node that receives it, from the last byte of the request to the
    /// response.
    Receive,
    /// Decompressing and decoding a write request's body.
    Decode,
    /// Grouping a write request's rows by the replica set that stores them.
    Route,
    /// Waiting for a write quorum of every replica set.
    Replicate,
    /// Total time that a storage node takes to handle an append request.
    Append,
    /// Writing and syncing one WAL commit group.
    Fsync,
    /// Making the rows of a synced WAL commit group visible in the memtable.
    Publish,
    /// Parsing a query and planning its subqueries to storage nodes.
    Plan,
    /// Waiting for all queried storage nodes to respond.
    FanOut,
    /// The read barrier: before scanning, a storage node fetches any acknowledged writes that it lacks from
    /// other replicas.
    Complete,
    /// Scanning rows for a query on one storage node.
    Scan,
    /// Merging the storage nodes' responses into the query result.
    Merge,
}

impl Stage {
    pub const ALL: [Stage; 12] = [
        Stage::Receive,
        Stage::Decode,
        Stage::Route,
        Stage::Replicate,
        Stage::Append,
        Stage::Fsync,
        Stage::Publish,
        Stage::Plan,
        Stage::FanOut,
        Stage::Complete,
        Stage::Scan,
        Stage::Merge,
    ];

    /// Returns the stage's name, as used in the `stage` metric label.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Receive => "receive",
            Stage::Decode => "decode",
            Stage::Route => "route",
            Stage::Replicate => "replicate",
            Stage::Append => "append",
            Stage::Fsync => "fsync",
            Stage::Publish => "publish",
            Stage::Plan => "plan",
            Stage::FanOut => "fan_out",
            Stage::Complete => "complete",
            Stage::Scan => "scan",
            Stage::Merge => "merge",
        }
    }

    /// True for write stages, false for query stages.
    pub fn is_write(self) -> bool {
        (self as usize) < Stage::Plan as usize
    }
}

/// A callback that receives every recorded stage duration, in seconds.
pub type Sink = Box<dyn Fn(Stage, f64) + Send + Sync>;

/// The stage latency histograms of one node.
pub struct Stages {
    histograms: [Histogram; Stage::ALL.len()],
    sink: OnceLock<Sink>,
}

impl Default for Stages {
    fn default() -> Self {
        Stages { histograms: Stage::ALL.map(|_| Histogram::new(BOUNDS)), sink: OnceLock::new() }
    }
}

impl std::fmt::Debug for Stages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Stages")
    }
}

impl Stages {
    /// Starts a timer that records the duration of `stage` when dropped.
    pub fn time(&self, stage: Stage) -> Timer<'_> {
        Timer { stages: self, stage, started: Instant::now() }
    }

    pub fn record(&self, stage: Stage, took: Duration) {
        let seconds = took.as_secs_f64();
        self.histogram(stage).observe(seconds);
        if let Some(sink) = self.sink.get() {
            sink(stage, seconds);
        }
    }

    /// Registers `sink` to receive every stage duration recorded from now on. Only the first call has an
    /// effect.
    pub fn send_to(&self, sink: Sink) {
        let _ = self.sink.set(sink);
    }

    /// The latency histogram of a stage, in seconds.
    pub fn histogram(&self, stage: Stage) -> &Histogram {
        &self.histograms[stage as usize]
    }
}

/// Measures a stage and records its duration when dropped.
#[derive(Debug)]
#[must_use = "it records when it is dropped"]
pub struct Timer<'a> {
    stages: &'a Stages,
    stage: Stage,
    started: Instant,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.stages.record(self.stage, self.started.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_are_listed_in_discriminant_order() {
        for (index, stage) in Stage::ALL.into_iter().enumerate() {
            assert_eq!(stage as usize, index);
        }
        assert!(Stage::Publish.is_write() && !Stage::Plan.is_write());
    }
}
