//! The query layer as a node uses it: the [`promql`], [`logql`] and [`traceql`] engines, the operations that combine them,
//! and the table of leaf requests with its codec.
//!
//! Every language runs in three phases. The front parses and plans the query, producing a [`Request`].
//! Each storage node executes that request on its local rows with [`leaf()`]. The front then merges the replies
//! into the result. This crate does no networking: requests and replies are serializable data that the caller
//! transports.
//!
//! # Example
//! Run the three phases of a LogQL query on rows in memory:
//! ```
//! use std::sync::Arc;
//!
//! use oteld_query::logql::{self, Direction, QueryParameters, QueryResult, QueryTime};
//! use oteld_query::{LeafContext, Limits, Request};
//! use oteld_columnar::model::*;
//! use oteld_columnar::scan::{RowSet, ScanBudget};
//!
//! let tenant = Tenant::default();
//! let shard = Shard(0);
//! let request = RequestId(1);
//! let resource = Resource { attributes: [("service.name", "shop")].into_iter().collect(), ..Default::default() };
//! let resource = Arc::new(resource);
//! let scope = Arc::new(Scope::default());
//! let stream = Arc::new(Stream { id: identity::stream_id(&tenant, &resource, &scope), resource, scope });
//! let record = LogRecord { time_unix_nano: 1, body: AnyValue::String("hello".into()), ..Default::default() };
//! let rows = Rows::Logs(vec![LogRow { stream, request, ordinal: 0, record }]);
//! let mut scan = RowSet::default();
//! scan.add(&tenant, shard, rows);
//!
//! let limits = Limits::default();
//! let budget = ScanBudget::unlimited();
//! let kind = QueryTime::Range { start_unix_nano: 0, end_unix_nano: 10, step_nanos: 1 };
//! let parameters = QueryParameters { kind, limit: 10, direction: Direction::Backward };
//! let plan = logql::plan(r#"{service_name="shop"} |= "hell""#, parameters, &limits)?;
//! let logql::Plan::Entries(request) = plan else { panic!("not a log query") };
//!
//! let shards = Arc::new([shard].into());
//! let context = LeafContext { scan: &scan, tenant, shards, budget: &budget, limits: &limits };
//! let reply = request.execute(&context)?;
//!
//! let result = request.finish(vec![reply], &budget)?;
//! assert!(matches!(result, QueryResult::Entries(entries) if entries[0].line == "hello"));
//! # Ok::<(), oteld_query::QueryError>(())
//! ```

pub mod sampling;
pub mod search;
pub mod semi_join;
mod selection;
pub mod deletion;
pub mod copy_search;
pub mod export;
pub mod usage;
pub mod senders;
pub mod result_cache;
mod dispatch;
mod restriction;
mod tenant_label;

pub use dispatch::{Extent, LeafCaches, LeafReply, LeafRequest, Partitioning, Request, TraceReach, leaf};
pub use oteld_analysis as analysis;
pub use oteld_logql as logql;
pub use oteld_promql as promql;
pub use oteld_query_foundation::{LeafContext, Limits, Merge, QueryError, QueryErrorKind};
pub use oteld_query_foundation::{
    changes, duration, error, footprint, labels, limits, regexp, string_literal, template, text, timeline,
    versions,
};
pub use oteld_traceql as traceql;
pub use restriction::{RULE_RESULT_KEY, Restriction};
pub use tenant_label::LabeledScan;
