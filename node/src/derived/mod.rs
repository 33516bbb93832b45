//! Background tasks of a front that derive data from stored rows: service statistics and rollups.
//!
//! They use only the query path and the write path. Their writes are idempotent, so any number of fronts may run them.

pub mod statistics;
pub mod rollups;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use oteld_query::analysis::Request;
use oteld_query::{QueryError, QueryErrorKind};
use oteld_store::model::{RequestId, Rows, Tenant};
use tracing::{info, warn};

use crate::read::analysis;
use crate::read::leaf_client::ReadState;
use crate::write::{Ingest, WriteRequest};

/// Reads and writes the cluster's data on behalf of a background task.
#[derive(Clone)]
pub struct DataAccess {
    pub read: ReadState,
    pub ingest: Arc<dyn Ingest>,
}

impl DataAccess {
    fn now_unix_nanos(&self) -> u64 {
        self.read.env.clock.now_unix_nanos()
    }

    /// Fails if the reply may lack rows: data derived from it would be stored as complete.
    async fn query<R>(&self, tenant: &Tenant, request: R) -> Result<R::Reply, QueryError>
    where
        R: Request<Reply: Send + 'static> + 'static,
    {
        let found = analysis::run(&self.read, tenant, request).await?;
        match found.incomplete.is_empty() {
            true => Ok(found.value),
            false => Err(QueryError::new(QueryErrorKind::Unavailable, found.incomplete.join("; "))),
        }
    }

    /// Writes rows whose size is about `bytes`.
    async fn write(&self, tenant: &Tenant, rows: Rows, bytes: usize) -> Result<(), QueryError> {
        let signal = rows.signal().name();
        let request = WriteRequest {
            tenant: tenant.clone(),
            id: RequestId(self.read.env.random.next_u128()),
            digest: 0,
            bytes,
            age: Duration::ZERO,
            restored: None,
            rows: rows.convert(),
        };
        let failed = |error| {
            QueryError::new(QueryErrorKind::Unavailable, format!("cannot write the {signal}: {error}"))
        };
        self.ingest.write(request).await.map(drop).map_err(failed)
    }
}

/// Logs and counts the failed rounds of a task.
struct FailureLog<'a> {
    /// The data that the task updates.
    subject: &'static str,
    total: &'a AtomicU64,
    consecutive: u64,
}

impl<'a> FailureLog<'a> {
    fn new(subject: &'static str, total: &'a AtomicU64) -> Self {
        FailureLog { subject, total, consecutive: 0 }
    }

    fn record(&mut self, outcome: &Result<(), QueryError>) {
        // A single failure is normal while nodes start or stop.
        match (outcome, self.consecutive) {
            (Err(error), 1) => warn!(%error, "cannot update the {}; retrying", self.subject),
            (Ok(()), 2..) => info!("the {} are being updated again", self.subject),
            _ => {}
        }
        self.consecutive = if outcome.is_ok() { 0 } else { self.consecutive + 1 };
        self.total.fetch_add(outcome.is_err().into(), Ordering::Relaxed);
    }
}
