//! The control protocol between a fault test and a process started with `oteld run --faults FILE`.
//!
//! `FILE` is a [`FaultsFile`] in JSON and names the Unix socket on which the process listens. The client
//! sends one JSON [`FaultCommand`] per line and receives one [`FaultReply`] line for each:
//!
//! ```text
//! {"do":"clock","offset_ms":-30000}                            skew the clock by this offset
//! {"do":"clock","offset_ms":0,"drift_ppm":500}                 drift by 500 microseconds per second
//! {"do":"disk","fault":"eio","on":"sync"}                      fail the next file sync
//! {"do":"disk","fault":"no_space","on":"write","after":3,"count":null}  fail all writes after the next three
//! {"do":"disk","fault":"slow","on":"sync","ms":50,"count":null}         delay every sync by 50 ms
//! {"do":"capacity","bytes":1000000}                            limit free space; null removes the limit
//! {"do":"dial","map":{"127.0.0.1:7001":"127.0.0.1:9001"}}      replace all connection redirects
//! {"do":"crash_at","point":"flush.before_commit","nth":1}      SIGKILL on the nth hit of this crash point
//! {"do":"heal"}                                                clear all faults except redirects
//! {"do":"stats"}                                               return FaultStats
//! ```
//!
//! The reply is `{"ok":true}` on success, with the fields of [`FaultStats`] added for `stats`, or
//! `{"ok":false,"error":"why"}`. The connection stays open either way. `heal` keeps redirects because they
//! lead to the test's network proxies, which are healed separately.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::disk::On;

/// Fault injection configuration, read from the JSON file given with `--faults`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultsFile {
    /// Random seed that selects which unsynced writes and directory changes survive a simulated power loss.
    #[serde(default)]
    pub seed: u64,
    /// Path of the Unix control socket to create. Without it, faults cannot be changed at run time.
    #[serde(default)]
    pub control: Option<PathBuf>,
    /// Whether to simulate power loss, so that killing the process loses unsynced data.
    #[serde(default)]
    pub power_loss: bool,
    /// Connection redirects: maps an advertised `host:port` to the address to dial instead.
    #[serde(default)]
    pub dial: BTreeMap<String, String>,
    /// Delay added to each request to the object store.
    #[serde(default)]
    pub object_store_latency_ms: u64,
}

/// A fault injection command, sent to the control socket as one line of JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub enum FaultCommand {
    Clock {
        offset_ms: i64,
        #[serde(default)]
        drift_ppm: i64,
    },
    Disk(DiskFault),
    Capacity {
        bytes: Option<u64>,
    },
    Dial {
        map: BTreeMap<String, String>,
    },
    CrashAt {
        point: String,
        #[serde(default = "one")]
        nth: u64,
    },
    Heal,
    Stats,
}

/// The response to a [`FaultCommand`], sent as one line of JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultReply {
    pub ok: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Result of the `stats` command, flattened into the reply object.
    #[serde(flatten)]
    pub stats: Option<FaultStats>,
}

/// A disk fault to inject, and the operations that it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskFault {
    pub fault: DiskFaultKind,
    pub on: On,
    /// Number of matching operations to skip before the fault triggers.
    #[serde(default)]
    pub after: u64,
    /// Number of operations to affect; `null` means all until the `heal` command.
    #[serde(default = "once")]
    pub count: Option<u64>,
    /// Delay per operation in milliseconds, if the fault kind is `slow`.
    #[serde(default)]
    pub ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFaultKind {
    /// The operation fails with `EIO`. With power loss simulation, a failed sync also drops its dirty pages.
    Eio,
    /// The operation fails with `ENOSPC`. A write stores only the first half of its bytes.
    NoSpace,
    /// The operation is delayed by [`DiskFault::ms`] milliseconds.
    Slow,
}

/// Fault injection statistics of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultStats {
    /// Bytes that a kill would lose now. All `unsynced_*` fields are 0 without power loss simulation.
    pub unsynced_bytes: u64,
    /// Number of files with unsynced data or an unsynced length.
    pub unsynced_files: u64,
    /// Number of unsynced creates, renames and removals.
    pub unsynced_names: u64,
    /// Disk faults triggered since startup.
    pub struck: FaultCounts,
    pub clock_offset_ms: i64,
    /// Number of connections redirected to the test's network proxies since startup.
    pub detours: u64,
    /// Number of times that each crash point was reached since startup.
    pub points: BTreeMap<String, u64>,
}

/// Counts of triggered disk faults by kind. Writes that exceed the capacity limit count as `no_space`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCounts {
    pub eio: u64,
    pub no_space: u64,
    pub slow: u64,
}

impl FaultReply {
    pub fn ok() -> Self {
        FaultReply { ok: true, error: None, stats: None }
    }

    pub fn stats(stats: FaultStats) -> Self {
        FaultReply { stats: Some(stats), ..FaultReply::ok() }
    }

    pub fn error(reason: String) -> Self {
        FaultReply { ok: false, error: Some(reason), stats: None }
    }
}

fn one() -> u64 {
    1
}

fn once() -> Option<u64> {
    Some(1)
}
