//! The query engines: parse, plan, evaluate over the scan of the store; without network.
//!
//! Each language splits its work in the same three places. The front parses and plans, which gives a
//! [`LeafRequest`]; every node that holds shards answers it over its own rows with [`leaf`]; the front merges the
//! replies into the answer. Requests and replies are plain data, so that the node can carry them.

pub mod duration;
pub mod error;
pub mod limits;
pub mod logql;
pub mod promql;
pub mod regexp;
pub mod text;
pub mod traceql;

use std::collections::BTreeSet;
use std::sync::Arc;

use oteld_store::model::{Shard, Tenant};
use oteld_store::scan::{Scan, ScanBudget};
use serde::{Deserialize, Serialize};

pub use error::{QueryError, QueryErrorKind};
pub use limits::Limits;

/// The request to a leaf, in the language of the query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeafRequest {
    Prom(promql::LeafRequest),
    Log(logql::LeafRequest),
    Trace(traceql::LeafRequest),
}

impl LeafRequest {
    /// True where most of the work is to look at rows, so that parts of the shards can share it. Where it is to look at what
    /// they belong to, or to find the newest few, each part would do all of it.
    pub fn is_divisible(&self) -> bool {
        match self {
            LeafRequest::Prom(request) => matches!(request, promql::LeafRequest::Samples(_)),
            LeafRequest::Log(logql::LeafRequest::Entries(request)) => !request.query.stages.is_empty(),
            LeafRequest::Log(logql::LeafRequest::Samples(_)) => true,
            LeafRequest::Log(_) => false,
            LeafRequest::Trace(request) => matches!(
                request,
                traceql::LeafRequest::Search(_)
                    | traceql::LeafRequest::Metrics(_)
                    | traceql::LeafRequest::Dependencies(_)
            ),
        }
    }
}

/// A leaf's reply; of the same variant as its request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeafReply {
    Prom(promql::LeafReply),
    Log(logql::LeafReply),
    Trace(traceql::LeafReply),
}

/// The rows that a leaf looks at, and the limits that it keeps.
pub struct LeafContext<'a> {
    pub scan: &'a dyn Scan,
    pub tenant: Tenant,
    pub shards: Arc<BTreeSet<Shard>>,
    pub budget: &'a ScanBudget,
    pub limits: &'a Limits,
}

/// Answers one request from one node's rows. Blocks and computes: not for the reactor.
pub fn leaf(context: &LeafContext<'_>, request: &LeafRequest) -> Result<LeafReply, QueryError> {
    Ok(match request {
        LeafRequest::Prom(request) => LeafReply::Prom(promql::leaf(context, request)?),
        LeafRequest::Log(request) => LeafReply::Log(logql::leaf(context, request)?),
        LeafRequest::Trace(request) => LeafReply::Trace(traceql::leaf(context, request)?),
    })
}
