//! Runs an analysis on all shards, and merges the replies.

use oteld_env::Stage;
use oteld_query::analysis::{self, Request};
use oteld_query::{LeafRequest, QueryError};
use oteld_store::model::Tenant;

use crate::read::leaf_client::{LeafOptions, LeafResponses, ReadState};
use crate::read::profile::time_stage;
use crate::read::traces::MergedResult;

/// Sends `request` to the storage nodes and merges their replies.
pub(crate) async fn run<R: Request<Reply: Send + 'static> + 'static>(
    state: &ReadState,
    tenant: &Tenant,
    request: R,
) -> Result<MergedResult<R::Reply>, QueryError> {
    run_with(state, tenant, request, LeafOptions::default()).await
}

/// Same as [`run`], with the consistency and timeout of `options`.
pub(super) async fn run_with<R: Request<Reply: Send + 'static> + 'static>(
    state: &ReadState,
    tenant: &Tenant,
    request: R,
    options: LeafOptions,
) -> Result<MergedResult<R::Reply>, QueryError> {
    let responses = state.leaf_client.query(tenant, LeafRequest::Analysis(request.into()), options);
    let LeafResponses { replies, incomplete, bytes_scanned, budget, .. } = responses.await?;
    let _merging = time_stage(&state.env.stages, Stage::Merge);
    let merge =
        move || Ok(MergedResult { value: analysis::merge::<R>(replies)?, incomplete, bytes_scanned, budget });
    state.env.tasks.blocking(merge).await
}
