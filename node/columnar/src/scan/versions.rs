//! Versions of the sources of a scan. A caller compares them to find out whether data that it derived from rows is
//! still valid, without reading any row.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Weak;

use serde::{Deserialize, Serialize};

use super::{Scan, ScanError};

/// Identifies the rows that a segment or memtable bucket has for one tenant and set of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SourceVersion {
    /// Bounds of the event times, in Unix nanoseconds. A memtable bucket can have wider bounds than its rows.
    pub first_unix_nano: u64,
    pub last_unix_nano: u64,
    /// Sources with equal hashes have the same visible rows, on any node. Flushes and compactions change it.
    pub hash: u64,
    /// No row was added after this time of the storage node's clock. Compactions preserve it.
    pub modified_unix_nano: u64,
}

/// Receives the version of a source, and a snapshot of only that source.
pub type SourceVisitor<'a> = &'a mut dyn FnMut(SourceVersion, &dyn Scan) -> Result<(), ScanError>;

/// The segments and memtable batches that earlier incremental scans have read. It is valid for one store, signal, tenant
/// and set of shards, and keeps no data alive.
#[derive(Clone, Debug, Default)]
pub struct ScanCheckpoint {
    /// Ids and checksums.
    pub segments: BTreeSet<(u64, u64)>,
    /// Memtable buckets, each with the number of its request parts that were read.
    pub buckets: Vec<(Weak<dyn Any + Send + Sync>, usize)>,
}
