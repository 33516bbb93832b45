//! The storage engine of a single node. It has no networking.
//!
//! From the bottom up: the data model and encodings ([`model`] to [`batch`]), on-disk structures (`wal`,
//! [`segment`], `manifest`), the shared engine state, and the operations on it: write, compaction,
//! replication and [`scan`].

pub mod model;
pub mod column;
pub mod attributes;
mod entities;
mod page;
pub mod batch;

mod wal;
pub mod segment;
mod manifest;

pub mod options;
pub mod error;
mod memtable;
mod engine;
mod recovery;
pub mod store;

mod write;
mod compaction;
mod tiering;
mod maintenance;
pub mod replication;
pub mod scan;

pub use column::canonical;
pub use compaction::digest::ShardDigest;
pub use engine::log_index::{TailEntry, TailPage};
pub use engine::status::StoreStatus;
pub use engine::usage::SegmentUsage;
pub use error::{AppendError, OpenError, StoreError, TailError};
pub use manifest::FenceEntry;
pub use manifest::cursor::Cursor;
pub use manifest::dropped_shards::DroppedBefore;
pub use manifest::floors::Floors;
pub use manifest::log_gaps::{Source, TailInstall};
pub use options::{StoreOptions, Tiering};
pub use replication::drop_shards::ShardDrop;
pub use replication::snapshot::{HeldIds, HeldLog, IncomingSegment, SegmentOffer, Snapshot};
pub use scan::pin::Pin;
pub use store::Store;
pub use tiering::orphans::ReplicaObjects;
pub use write::append::AppendOutcome;
