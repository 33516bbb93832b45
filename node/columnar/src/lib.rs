//! The data model, its columnar encodings, and the interface through which queries scan it. It does no I/O.
//!
//! From the bottom up: the [`model`] of rows, the encodings of a [`column`](mod@column), the tables and indexes built
//! from columns, a [`page`] of rows, and the [`batch`] that a front sends to the replicas. The store implements
//! [`scan::Scan`], and the query engines use it, so neither depends on the other.
//!
//! # Example
//! Scan rows in memory, as a query engine scans a store:
//! ```
//! use std::sync::Arc;
//!
//! use oteld_columnar::model::sample::Sample;
//! use oteld_columnar::model::{RequestId, Shard, Signal, Tenant};
//! use oteld_columnar::scan::{Order, RowSet, ScanBudget, ScanScope, read_logs};
//!
//! let tenant = Tenant::default();
//! let sample = Sample { tenant: tenant.clone(), time_unix_nano: 1..1000, request: RequestId(1) };
//! let mut rows = RowSet::default();
//! rows.add(&tenant, Shard(0), sample.rows(&oteld_env::Random::from_seed(1), Signal::Logs, 100));
//!
//! let scope = ScanScope { tenant, shards: Arc::new([Shard(0)].into()), time_unix_nano: 0..1000 };
//! let newest = read_logs(&rows, &scope, &ScanBudget::unlimited(), Order::NewestFirst, 10)?;
//! assert_eq!(newest.len(), 10);
//! # Ok::<(), oteld_columnar::scan::ScanError>(())
//! ```

pub mod model;
mod cache;
pub mod format;
pub mod column;
pub mod attributes;
pub mod entities;
pub mod series;
pub mod index;
pub mod page;
pub mod batch;
pub mod scan;

pub use cache::ByteCache;
