//! The write-ahead log (WAL): preallocated files of checksummed record groups, with one fsync per group. The
//! format is specified in `docs/format/wal.md`.
//!
//! A group is written only after the previous group is synced, and records where that group ended. A corrupt
//! final group is therefore an unacknowledged torn write, whereas a corrupt group followed by a valid one is
//! data loss (PROTOCOL, failure 6).

pub(crate) mod file;
pub(crate) mod group;
pub(crate) mod record;
pub(crate) mod definitions;
pub(crate) mod replay;
pub(crate) mod writer;

use serde::{Deserialize, Serialize};

/// A sync point in the WAL: all data before `offset` in file `seq` is durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WalEnd {
    /// Sequence number of the WAL file, starting at 1; 0 means no file.
    pub seq: u64,
    /// Byte offset within the file.
    pub offset: u64,
}
