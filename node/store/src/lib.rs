//! The storage engine of a single node. It has no networking.
//!
//! It builds on the data model and encodings of [`oteld_columnar`]. From the bottom up: on-disk structures (`wal`,
//! [`segment`], `manifest`), the scan of a snapshot ([`Pin`]), the shared engine state, and the operations on it: write,
//! compaction and replication.
//!
//! # Example
//! Append a log record twice, as a retry would, and read it back once:
//! ```
//! use std::sync::Arc;
//!
//! use oteld_columnar::batch::{Batch, PartRows};
//! use oteld_columnar::scan::{Order, ScanBudget, ScanScope, read_logs};
//! use oteld_store::{Store, StoreOptions};
//! use oteld_columnar::model::*;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let options = StoreOptions { dir: dir.path().into(), min_free_bytes: 0, ..Default::default() };
//! let store = Store::open(oteld_env::Env::real(), options).await?;
//!
//! let tenant = Tenant::default();
//! let shard = Shard(0);
//! let request = RequestId(1);
//! let resource = Arc::new(Resource::default());
//! let scope = Arc::new(Scope::default());
//! let stream = Arc::new(Stream { id: identity::stream_id(&tenant, &resource, &scope), resource, scope });
//! let record = LogRecord { time_unix_nano: 1, body: AnyValue::String("hello".into()), ..Default::default() };
//! let rows = Rows::Logs(vec![LogRow { stream, request, ordinal: 0, record }]);
//! let part = PartRows { request, digest: 1, tenant: tenant.clone(), shard, epoch: 0, rows };
//! let batch = Batch::encode(Signal::Logs, vec![part]);
//! store.append(&batch, &[0]).await?;
//! store.append(&batch, &[0]).await?;
//!
//! let scope = ScanScope { tenant, shards: Arc::new([shard].into()), time_unix_nano: 0..10 };
//! let rows = read_logs(&store.pin(), &scope, &ScanBudget::unlimited(), Order::OldestFirst, 10)?;
//! assert!(rows.len() == 1 && rows[0].record.body == AnyValue::String("hello".into()));
//! store.close().await;
//! # Ok(())
//! # }
//! ```

mod wal;
pub mod segment;
mod manifest;

pub mod error;
mod memtable;
mod change_log;
mod scan;

pub mod options;
mod engine;
mod recovery;
pub mod store;

mod write;
mod compaction;
mod tiering;
mod erasure;
mod snapshot;
mod maintenance;
pub mod objects;
pub mod replication;

pub use compaction::digest::ShardDigest;
pub use engine::backlog::{BackgroundWork, Backlog};
pub use engine::log_index::{TailEntry, TailPage};
pub use engine::status::StoreStatus;
pub use engine::usage::SegmentUsage;
pub use erasure::{ErasureStatus, Remnants};
pub use error::{AppendError, OpenError, StoreError, TailError};
pub use manifest::FenceEntry;
pub use manifest::cursor::Cursor;
pub use manifest::dropped_shards::DroppedBefore;
pub use manifest::floors::Floors;
pub use manifest::log_gaps::{InstallOrigin, Source, TailInstall, UploadId};
pub use memtable::is_backfill;
pub use options::{StoreOptions, Tiering};
pub use replication::drop_shards::ShardDrop;
pub use replication::upload::SegmentUpload;
pub use scan::Pin;
pub use segment::ObjectFault;
pub use snapshot::{HeldIds, HeldLog, IncomingSegment, SegmentOffer, Snapshot};
pub use store::Store;
pub use tiering::orphans::ReplicaObjects;
pub use tiering::repair::ObjectReference;
pub use write::append::AppendOutcome;
