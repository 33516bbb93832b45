//! Periodic jobs of a front that derive data from stored rows: service statistics, rollups and sampled traces.
//!
//! They access rows only through the query path and the write path. Their writes are idempotent, and sampling commits its
//! progress by compare-and-set, so it is safe if two fronts believe that they own the same work.

mod schedule;
mod recent_deletions;
pub mod statistics;
pub mod rollups;
pub mod sampling;

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use oteld_columnar::batch::WriteRows;
use oteld_columnar::model::{RequestId, Rows, Signal, Splits, Tenant};
use oteld_query::versions::TenantsRequest;
use oteld_query::{Merge, QueryError, QueryErrorKind, Request};

use self::schedule::TenantListing;
use crate::cluster_view::ClusterView;
use crate::read::execute::run_merged;
use crate::read::leaf_client::ReadState;
use crate::tenancy::TenantView;
use crate::write::deleted::{Written, remove_deleted};
use crate::write::{Ingest, WriteRequest};

/// Size of a write, in bytes.
const WRITE_BYTES: usize = 2 << 20;

/// Reads and writes the cluster's data on behalf of a background task.
#[derive(Clone)]
pub struct DataAccess {
    /// Its queries must fail if the result is partial.
    pub read: ReadState,
    pub ingest: Arc<dyn Ingest>,
}

impl DataAccess {
    fn now_unix_nanos(&self) -> u64 {
        self.read.env.clock.now_unix_nanos()
    }

    async fn query<R>(&self, tenant: &Tenant, request: R) -> Result<R::Reply, QueryError>
    where
        R: Request<Reply: Merge>,
    {
        Ok(run_merged(&self.read, &TenantView::whole(tenant.clone()), request).await?.value)
    }

    /// Lists the tenants that have rows of a signal.
    async fn tenants(&self, signal: Signal) -> Result<TenantListing, QueryError> {
        let listed_unix_nano = self.now_unix_nanos();
        let write_times = self.query(&Tenant::default(), TenantsRequest { signal }).await?.0;
        Ok(TenantListing { write_times, listed_unix_nano })
    }

    /// Writes rows, each with its size in bytes, in as many requests as they need.
    async fn write_all<R>(
        &self,
        tenant: &Tenant,
        rows: impl Iterator<Item = (R, usize)>,
        to_rows: fn(Vec<R>) -> Rows,
    ) -> Result<(), QueryError> {
        let mut pending = Vec::new();
        let mut bytes = 0;
        for (row, row_bytes) in rows {
            pending.push(row);
            bytes += row_bytes;
            if bytes >= WRITE_BYTES {
                self.write(tenant, to_rows(take(&mut pending)), take(&mut bytes)).await?;
            }
        }
        self.write(tenant, to_rows(pending), bytes).await
    }

    /// Writes rows whose size is about `bytes`.
    pub(crate) async fn write(
        &self,
        tenant: &Tenant,
        rows: impl Into<WriteRows>,
        bytes: usize,
    ) -> Result<(), QueryError> {
        let rows = rows.into();
        let signal = rows.signal().name();
        let request = WriteRequest {
            tenant: tenant.clone(),
            id: RequestId(self.read.env.random.next_u128()),
            digest: 0,
            bytes,
            age: Duration::ZERO,
            restored: None,
            rows,
        };
        let failed = |error| {
            QueryError::new(QueryErrorKind::Unavailable, format!("cannot write the {signal}: {error}"))
        };
        let _pin = self.ingest.pin_tombstones();
        let live = remove_deleted(&self.read.env.tasks, &*self.ingest, request, Written::Now).await;
        let (request, _) = live.map_err(failed)?;
        self.ingest.write(request).await.map(drop).map_err(failed)
    }
}

fn splits(view: &ClusterView, tenant: &Tenant) -> Result<Splits, QueryError> {
    view.splits(tenant)
        .ok_or_else(|| QueryError::new(QueryErrorKind::Unavailable, "the shard layout is not known yet"))
}
