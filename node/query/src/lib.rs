//! The PromQL, LogQL and TraceQL engines: parsing, planning and evaluation on top of store scans.
//!
//! Every language runs in three phases. The front parses and plans the query, producing a [`LeafRequest`].
//! Each storage node executes that request on its local rows with [`leaf`]. The front then merges the replies
//! into the result. This crate does no networking: requests and replies are serializable data that the caller
//! transports.
//!
//! # Example
//! Run the three phases of a LogQL query on rows in memory:
//! ```
//! use std::sync::Arc;
//!
//! use oteld_query::logql::{self, Direction, QueryParameters, QueryResult, QueryTime};
//! use oteld_query::{LeafContext, Limits};
//! use oteld_store::model::*;
//! use oteld_store::scan::{RowSet, ScanBudget};
//!
//! let (tenant, shard, request) = (Tenant::default(), Shard(0), RequestId(1));
//! let resource = Resource { attributes: [("service.name", "shop")].into_iter().collect(), ..Default::default() };
//! let (resource, scope) = (Arc::new(resource), Arc::new(Scope::default()));
//! let stream = Arc::new(Stream { id: identity::stream_id(&tenant, &resource, &scope), resource, scope });
//! let record = LogRecord { time_unix_nano: 1, body: AnyValue::String("hello".into()), ..Default::default() };
//! let rows = Rows::Logs(vec![LogRow { stream, request, ordinal: 0, record }]);
//! let mut scan = RowSet::default();
//! scan.add(&tenant, shard, rows);
//!
//! let (limits, budget) = (Limits::default(), ScanBudget::unlimited());
//! let kind = QueryTime::Range { start_unix_nano: 0, end_unix_nano: 10, step_nanos: 1 };
//! let parameters = QueryParameters { kind, limit: 10, direction: Direction::Backward };
//! let plan = logql::plan(r#"{service_name="shop"} |= "hell""#, parameters, &limits)?;
//!
//! let shards = Arc::new([shard].into());
//! let context = LeafContext { scan: &scan, tenant, shards, budget: &budget, limits: &limits };
//! let reply = logql::leaf(&context, &plan.request().expect("the query reads rows"))?;
//!
//! let result = plan.finish(vec![reply], &limits, &budget)?;
//! assert!(matches!(result, QueryResult::Entries(entries) if entries[0].line == "hello"));
//! # Ok::<(), oteld_query::QueryError>(())
//! ```

pub mod analysis;
pub mod duration;
pub mod error;
pub mod footprint;
mod label_value;
pub mod limits;
pub mod logql;
pub mod promql;
pub mod regexp;
pub mod result_cache;
pub mod sampling;
#[cfg(test)]
mod test_store;
pub mod text;
pub mod traceql;
mod vectorized;

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_store::model::{Shard, Tenant};
use oteld_store::scan::{Scan, ScanBudget};
use serde::{Deserialize, Serialize};

pub use error::{QueryError, QueryErrorKind};
pub use limits::Limits;
pub use logql::template::alert as alert_template;
use sampling::SampledScan;

/// The part of a query that runs on a storage node (a leaf), with one variant per query engine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeafRequest {
    Prom(promql::LeafRequest),
    Log(logql::LeafRequest),
    Trace(traceql::LeafRequest),
    Analysis(analysis::LeafRequest),
}

impl LeafRequest {
    /// Returns how to divide the request among the cores of a storage node.
    pub fn partitioning(&self) -> Partitioning {
        use traceql::LeafRequest::{Names, Traces};
        match self {
            LeafRequest::Prom(promql::LeafRequest::Samples(_)) => Partitioning::ByShard,
            LeafRequest::Prom(_) | LeafRequest::Log(logql::LeafRequest::Streams { .. }) => Partitioning::None,
            LeafRequest::Log(logql::LeafRequest::Entries(request)) if request.query.stages.is_empty() => {
                Partitioning::None
            }
            LeafRequest::Log(_) => Partitioning::ByLogPage,
            LeafRequest::Trace(Names(request)) if !request.of.has_filter() => Partitioning::None,
            LeafRequest::Trace(Traces(request)) if request.trace_ids.len() == 1 => Partitioning::None,
            LeafRequest::Trace(_) => Partitioning::ByShard,
            LeafRequest::Analysis(request) => request.partitioning(),
        }
    }

    /// Returns whether the request includes the spans that tail sampling retained. Service statistics must not: they were
    /// stored before the other spans were dropped.
    fn reads_sampled_spans(&self) -> bool {
        use analysis::LeafRequest::{Errors, Operations, Similar};
        matches!(self, LeafRequest::Trace(_) | LeafRequest::Analysis(Errors(_) | Similar(_) | Operations(_)))
    }
}

/// How a storage node runs a request in parallel. The front merges the partitions' replies like those of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partitioning {
    /// Each partition would repeat most of the work, as in a lookup or an unfiltered search.
    None,
    ByShard,
    /// See [`Pin::log_partition`](oteld_store::Pin::log_partition).
    ByLogPage,
}

/// A storage node's reply. The variant matches that of the [`LeafRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeafReply {
    Prom(promql::LeafReply),
    Log(logql::LeafReply),
    Trace(traceql::LeafReply),
    Analysis(analysis::LeafReply),
}

/// Execution context of a storage node request: the data to scan and the limits to enforce.
#[derive(Clone)]
pub struct LeafContext<'a> {
    pub scan: &'a dyn Scan,
    pub tenant: Tenant,
    pub shards: Arc<BTreeSet<Shard>>,
    pub budget: &'a ScanBudget,
    pub limits: &'a Limits,
}

/// Data that the queries of one store derive from its rows and keep for later queries.
#[derive(Debug, Default)]
pub struct LeafCaches {
    trace_vectors: analysis::VectorCache,
    fingerprints: analysis::statistics::fingerprints::FingerprintCache,
    row_counts: promql::rollup::RowCountCache,
}

impl LeafCaches {
    /// Executes a request on this node's rows. Blocking and CPU-heavy: do not call it on an async runtime thread.
    pub fn execute(&self, context: &LeafContext<'_>, request: &LeafRequest) -> Result<LeafReply, QueryError> {
        let sampled =
            request.reads_sampled_spans().then(|| SampledScan::new(context.scan, &context.tenant)).flatten();
        let context =
            &LeafContext { scan: sampled.as_ref().map_or(context.scan, |scan| scan), ..context.clone() };
        Ok(match request {
            LeafRequest::Prom(request) => {
                promql::describe(request, context.budget.profile());
                LeafReply::Prom(promql::leaf(context, request)?)
            }
            LeafRequest::Log(request) => LeafReply::Log(logql::leaf(context, request)?),
            LeafRequest::Trace(request) => LeafReply::Trace(traceql::leaf(context, request)?),
            LeafRequest::Analysis(request) => LeafReply::Analysis(analysis::leaf(context, request, self)?),
        })
    }
}

/// Same as [`LeafCaches::execute`], without keeping anything.
pub fn leaf(context: &LeafContext<'_>, request: &LeafRequest) -> Result<LeafReply, QueryError> {
    LeafCaches::default().execute(context, request)
}
