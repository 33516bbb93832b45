//! History events, one per line in completion order. They are the checkers' only input.
//!
//! Operations refer to ranges of sequence numbers instead of items, so a day at 100,000 items per second
//! stays small. Times are microseconds since the start of the run, on the harness's clock.

use std::collections::BTreeMap;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::nemesis::fault::FaultKind;
use crate::nemesis::schedule::ScheduledFault;
use crate::workload::item::Signal;

/// History format version. Readers reject other versions.
pub const FORMAT: u32 = 1;

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    Start(Start),
    Write(Write),
    Read(Read),
    Count(Count),
    Meta(MetaOp),
    Probe(Probe),
    FaultBegan(FaultBegan),
    FaultEnded(FaultEnded),
    Sample(Sample),
    /// A process exited unexpectedly.
    Died(Died),
    /// A direct check of the stores found a violated protocol rule.
    Breach(Breach),
    /// All faults have ended and the cluster must now recover.
    Healing(Moment),
    End(End),
}

impl Event {
    /// Returns the completion time in microseconds, by which histories are ordered. `None` for the start
    /// event.
    pub fn at_us(&self) -> Option<u64> {
        match self {
            Event::Start(_) => None,
            Event::Write(write) => Some(write.completed_us),
            Event::Read(read) => Some(read.completed_us),
            Event::Count(count) => Some(count.completed_us),
            Event::Meta(op) => Some(op.completed_us),
            Event::Probe(probe) => Some(probe.completed_us),
            Event::FaultBegan(fault) => Some(fault.at_us),
            Event::FaultEnded(fault) => Some(fault.at_us),
            Event::Sample(sample) => Some(sample.at_us),
            Event::Died(died) => Some(died.at_us),
            Event::Breach(breach) => Some(breach.at_us),
            Event::Healing(moment) => Some(moment.at_us),
            Event::End(end) => Some(end.at_us),
        }
    }
}

/// The first event of a history, with the run's parameters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Start {
    pub format: u32,
    /// Workload seed, from which all items can be computed.
    pub seed: u64,
    /// Event time of sequence 0, in nanoseconds since the Unix epoch.
    pub start_unix_nano: u64,
    /// Driver name: `sim`, `local` or `compose`.
    pub driver: String,
    /// The command line that reproduces this run.
    pub command: String,
    /// Description of the version and build under test.
    pub tested: String,
    /// Names of the nodes by role: `front`, `storage`, `meta`.
    pub nodes: BTreeMap<String, Vec<String>>,
    pub replication_factor: u32,
    /// Requested fault kinds. A valid run needs evidence that each took effect.
    pub faults: Vec<FaultKind>,
    /// Name of the enabled planted bug, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mutant: Option<String>,
    /// Time allowed for full recovery after all faults have ended, in microseconds.
    pub recover_us_max: u64,
    /// Resident memory limit per node in bytes, or 0 to disable the check.
    #[serde(default)]
    pub resident_bytes_max: u64,
    /// The nodes that no fault stops, and whose resources must not grow.
    #[serde(default)]
    pub steady_nodes: Vec<String>,
}

/// The outcome of a write, as far as its client knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The write succeeded, so all later reads must return its items.
    #[default]
    Acknowledged,
    /// No response, or a retryable error. The write may take effect at any time, or never.
    Unknown,
    /// The server rejected all or part of the write, which may or may not be stored. The workload writes only
    /// valid items, so a rejection is always a violation.
    Rejected,
}

/// A write request, including all its retries. It carries one writer's items of one signal with sequence
/// numbers `from..to`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Write {
    pub signal: Signal,
    pub writer: u32,
    pub from: u64,
    pub to: u64,
    /// Id of a log record that is deliberately sent in another request too, to check that both copies are
    /// stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub echo: Option<u64>,
    pub invoked_us: u64,
    pub completed_us: u64,
    /// Number of times the request was sent.
    pub attempts: u32,
    /// Number of write attempts with an unknown outcome.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ambiguous: u32,
    /// The front node that received the last attempt, as an index into the run's list of front nodes.
    pub front: u32,
    pub outcome: Outcome,
    /// The last error, if the write was not acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

fn is_zero(value: &u32) -> bool {
    *value == 0
}

/// Deserializes a map with integer keys. serde buffers JSON keys as strings inside an internally tagged enum
/// and does not convert them.
fn by_number<'de, D, V>(from: D) -> Result<BTreeMap<u32, V>, D::Error>
where
    D: Deserializer<'de>,
    V: Deserialize<'de>,
{
    let number = |(key, value): (String, V)| match key.parse() {
        Ok(number) => Ok((number, value)),
        Err(_) => Err(D::Error::custom(format!("map key `{key}` is not a number"))),
    };
    BTreeMap::<String, V>::deserialize(from)?.into_iter().map(number).collect()
}

/// The items a read requested: sequence numbers `from..to` of each of `writers`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    pub writers: std::ops::Range<u32>,
    pub from: u64,
    pub to: u64,
}

/// The API that a read used. Only responses from the same API are compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReadApi {
    /// A PromQL instant query, LogQL range query or Jaeger search, depending on the signal.
    #[default]
    Search,
    /// A trace lookup by id through the Tempo API.
    TraceById,
}

/// A query that lists stored items, and its result.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Read {
    /// Id of the client session. Reads within a session are sequential.
    pub session: u32,
    pub signal: Signal,
    #[serde(default)]
    pub way: ReadApi,
    pub scope: Scope,
    pub invoked_us: u64,
    pub completed_us: u64,
    pub front: u32,
    /// Whether the response was marked partial.
    pub partial: bool,
    /// Whether the read failed. A failed read is recorded as partial and empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
    /// Returned sequence numbers by writer, as sorted, non-adjacent ranges `from..to`.
    #[serde(deserialize_with = "by_number")]
    pub seen: BTreeMap<u32, Vec<(u64, u64)>>,
    /// Items returned more than once, as `(writer, sequence, count)`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repeated: Vec<(u32, u64, u32)>,
    /// Returned echoes (deliberately identical log records) by writer, as `(number, copies)`.
    #[serde(default, deserialize_with = "by_number", skip_serializing_if = "BTreeMap::is_empty")]
    pub echoes: BTreeMap<u32, Vec<(u64, u32)>>,
    /// The first few entries of the response that match nothing the workload could have written.
    /// `strange_count` counts all such entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strange: Vec<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub strange_count: u32,
    /// Order-independent hash of every label, time, value and id of the returned items.
    #[serde(default)]
    pub digest: u64,
    /// Whether this is one of the end-of-run reads, which cover all data after all faults have ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last: bool,
}

/// The kind of item that a count query counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CountOf {
    /// Counts the data points of the delta sum metric by adding their values, which are all 1.
    #[default]
    Sums,
    /// Counts the histogram data points by adding their observation counts, which are all 1.
    Histograms,
    /// Counts log lines with `count_over_time()`, excluding the deliberately duplicated records.
    Lines,
}

/// A query that counts items on the server, and its result.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Count {
    pub session: u32,
    pub of: CountOf,
    pub scope: Scope,
    pub invoked_us: u64,
    pub completed_us: u64,
    pub front: u32,
    pub partial: bool,
    pub total: u64,
}

/// A get or compare-and-set on a metadata register (a named setting that holds a number).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetaOp {
    pub session: u32,
    /// Id of the register.
    pub key: u32,
    pub call: MetaCall,
    pub outcome: MetaOutcome,
    pub invoked_us: u64,
    /// Completion time. An operation with an unknown outcome may still take effect later.
    pub completed_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetaCall {
    Get,
    /// Sets the register to `to` if it holds `expect`. `None` means absent.
    CompareAndSet {
        expect: Option<u64>,
        to: Option<u64>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetaOutcome {
    /// A get returned `value`, read at Raft log index `index`.
    Value { value: Option<u64>, index: u64 },
    /// The compare-and-set succeeded at Raft log index `index`.
    Applied { index: u64 },
    /// The compare-and-set failed at Raft log index `index` because the register held `actual`.
    Differs {
        actual: Option<u64>,
        #[serde(default)]
        index: u64,
    },
    /// The operation definitely had no effect.
    Failed,
    /// The operation may take effect at any time, or never.
    Unknown,
}

/// A deliberately invalid or overloading request, and its response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// What was sent: `truncated protobuf`, `gzip bomb`, ...
    pub kind: String,
    /// Acceptable HTTP statuses.
    pub expect: Vec<u16>,
    /// HTTP status, or `None` if there was no response.
    pub status: Option<u16>,
    /// Whether the response body explains the error.
    pub explained: bool,
    /// Whether the response has a `Retry-After` header.
    pub retry_after: bool,
    /// Whether the response reports that the front node's memory budget is exhausted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub busy: bool,
    /// Whether an accepted request's data was found later. `None` if not checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<bool>,
    pub front: u32,
    pub invoked_us: u64,
    pub completed_us: u64,
}

/// A fault begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultBegan {
    /// Id of the fault within the run.
    pub id: u32,
    pub kind: FaultKind,
    /// Description of the fault, including the affected nodes.
    pub what: String,
    pub nodes: Vec<String>,
    pub at_us: u64,
}

impl FaultBegan {
    pub(crate) fn of(timed: &ScheduledFault, at_us: u64) -> FaultBegan {
        let ScheduledFault { id, fault, .. } = timed;
        FaultBegan { id: *id, kind: fault.kind(), what: fault.to_string(), nodes: fault.nodes(), at_us }
    }
}

/// A fault is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultEnded {
    pub id: u32,
    pub at_us: u64,
    /// Counters that show the fault took effect, keyed by the names in [`super::evidence`].
    pub evidence: BTreeMap<String, u64>,
}

impl FaultEnded {
    /// Creates the event, omitting evidence counters that are zero.
    pub(crate) fn new(id: u32, at_us: u64, evidence: BTreeMap<&'static str, u64>) -> FaultEnded {
        let evidence = evidence.into_iter().filter(|(_, count)| *count > 0);
        FaultEnded { id, at_us, evidence: evidence.map(|(what, count)| (what.to_owned(), count)).collect() }
    }
}

/// A snapshot of one node's metrics and view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    pub at_us: u64,
    pub node: String,
    /// How many times the process was started.
    pub boot: u32,
    /// Each shard's epoch, replica set and, during a move, target replica set.
    #[serde(default, deserialize_with = "by_number", skip_serializing_if = "BTreeMap::is_empty")]
    pub shards: BTreeMap<u32, ShardSample>,
    /// Name of the metadata Raft member that reported the `leader` and `term` in this sample.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_by: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    #[serde(default)]
    pub term: u64,
    #[serde(default)]
    pub resident_bytes: u64,
    #[serde(default)]
    pub usage: Usage,
    /// Memory held by in-flight requests, as reported by the front node. 0 on other nodes.
    #[serde(default)]
    pub request_bytes: u64,
    #[serde(default)]
    pub request_bytes_max: u64,
    /// Counters that are monotonic within one process lifetime, such as flushes and compactions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub counters: BTreeMap<String, u64>,
}

/// The resources of a local process, other than memory. All are 0 if they are unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub open_files: u64,
    pub threads: u64,
    /// The size of the node's copy of the cluster metadata, and of its Raft log and snapshot.
    pub metadata_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSample {
    pub epoch: u64,
    pub set: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Died {
    pub at_us: u64,
    pub node: String,
    pub how: String,
}

/// A violated protocol rule, such as under-replicated acknowledged rows, even if no data is lost yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Breach {
    pub at_us: u64,
    /// Name of the violated rule in `docs/protocol.md`.
    pub rule: String,
    pub what: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub at_us: u64,
}

/// The last event of a history. Without it the history is truncated and cannot be valid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct End {
    pub at_us: u64,
    /// Liveness failures, such as an end-of-run read that stayed partial.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<String>,
    /// Coverage counters that no other event records, keyed by the names in [`super::evidence`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub coverage: BTreeMap<String, u64>,
}
