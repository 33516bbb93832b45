//! Runs LogQL requests for the Loki API, the plain JSON API and rules.

use std::sync::Arc;

use oteld_query::logql::{LeafReply, LeafRequest};
use oteld_query::{QueryError, QueryErrorKind};
use oteld_store::model::Tenant;
use oteld_store::scan::ScanBudget;

use super::leaf_client::{LeafOptions, LeafResponses, ReadState};

/// Same as [`LeafResponses`], for a LogQL request.
#[derive(Default)]
pub(crate) struct LogReplies {
    pub replies: Vec<LeafReply>,
    pub incomplete: Vec<String>,
    pub rows_scanned: u64,
    pub bytes_scanned: u64,
    pub budget: Arc<ScanBudget>,
}

/// Sends a request to the storage nodes and collects their replies. `request` is `None` for a query that reads no rows,
/// such as `vector(1)`. `now_unix_nano` is the value of `now` in templates.
pub(crate) async fn query_leaves(
    state: &ReadState,
    tenant: &Tenant,
    request: Option<LeafRequest>,
    now_unix_nano: u64,
) -> Result<LogReplies, QueryError> {
    let Some(mut request) = request else {
        return Ok(LogReplies { budget: state.leaf_client.budget(tenant), ..LogReplies::default() });
    };
    request.bind_now(now_unix_nano);
    let request = oteld_query::LeafRequest::Log(request);
    let LeafResponses { replies, incomplete, rows_scanned, bytes_scanned, budget } =
        state.leaf_client.query(tenant, request, LeafOptions::default()).await?;
    let replies = replies.into_iter().map(|reply| match reply {
        oteld_query::LeafReply::Log(reply) => Ok(reply),
        _ => Err(wrong_reply()),
    });
    let replies = replies.collect::<Result<_, _>>()?;
    Ok(LogReplies { replies, incomplete, rows_scanned, bytes_scanned, budget })
}

pub(super) fn wrong_reply() -> QueryError {
    QueryError::new(
        QueryErrorKind::Internal,
        "a storage node returned the wrong reply type for a LogQL request",
    )
}
