//! Test fixture: serves a query router from in-memory rows instead of storage nodes.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::BodyExt;
use oteld::read::leaf_client::{LeafClient, LeafOptions, LeafResponses, ReadState};
use oteld::tenancy::TenantView;
use oteld_columnar::model::{Shard, Tenant};
use oteld_columnar::scan::{QueryMemory, RowSet, ScanBudget};
use oteld_env::Env;
use oteld_query::result_cache::ResultCache;
use oteld_query::{LeafCaches, LeafContext, LeafReply, LeafRequest, Limits, QueryError};
use serde_json::Value as Json;
use tower::ServiceExt;

/// How the stub cluster responds to queries.
#[derive(Clone, Debug, Default)]
pub(crate) enum Health {
    #[default]
    Healthy,
    /// Results are partial, with these warnings.
    Incomplete(Vec<String>),
    Failing(QueryError),
    Unreachable,
}

/// A cluster with one query leaf per shard.
#[derive(Clone, Default)]
pub(crate) struct StubCluster {
    pub(crate) rows: RowSet,
    /// The number of the last shard.
    pub(crate) shard_max: u32,
    pub(crate) health: Health,
    pub(crate) limits: Limits,
    /// The time at which the shard count last changed; 0 if it never did.
    pub(crate) layout_start_unix_nano: u64,
    /// The scan statistics that every query reports.
    pub(crate) rows_scanned: u64,
    pub(crate) bytes_scanned: u64,
}

impl StubCluster {
    /// Passes a request to `router`, with an empty result cache.
    pub(crate) async fn serve(&self, router: Router<ReadState>, request: Request<Body>) -> Reply {
        let state = ReadState {
            results: Arc::new(ResultCache::new(1 << 20)),
            env: Env::real(),
            leaf_client: Arc::new(self.clone()),
            limits: Arc::new(self.limits.clone()),
        };
        let response = oteld::tenancy::with_context(router.with_state(state)).oneshot(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        Reply { status: parts.status, headers: parts.headers, body }
    }

    /// Runs a request on one shard. The request and the reply pass through the inter-node serialization.
    fn query_leaf(
        &self,
        tenant: &TenantView,
        shard: Shard,
        request: &LeafRequest,
    ) -> Result<LeafReply, QueryError> {
        let context = LeafContext {
            scan: &self.rows,
            tenant: Tenant::new(&tenant.to_string()),
            shards: Arc::new([shard].into()),
            budget: &ScanBudget::unlimited(),
            limits: &self.limits,
        };
        let request = LeafRequest::decode(&request.encode().unwrap()).unwrap();
        let reply = tenant.members()[0].restriction.execute(&LeafCaches::default(), &context, &request)?;
        Ok(LeafReply::decode(&reply.encode().unwrap()).unwrap())
    }
}

#[async_trait]
impl LeafClient for StubCluster {
    fn layout_start_unix_nano(&self, _: u64) -> u64 {
        self.layout_start_unix_nano
    }

    fn width_divisor(&self, _: &TenantView, _: &Range<u64>) -> u32 {
        self.shard_max + 1
    }

    async fn query(
        &self,
        tenant: &TenantView,
        request: LeafRequest,
        options: LeafOptions,
    ) -> Result<LeafResponses, QueryError> {
        let incomplete = match &self.health {
            Health::Healthy => Vec::new(),
            Health::Incomplete(warnings) => warnings.clone(),
            Health::Failing(error) => return Err(error.clone()),
            Health::Unreachable => std::future::pending().await,
        };
        let shards = self.shard_max + 1;
        let shards = options.sample.map_or(shards, |sample| sample.shards_among(shards));
        let replies = (0..shards).map(|shard| self.query_leaf(tenant, Shard(shard), &request));
        let memory = QueryMemory::new("query.memory_bytes_max", self.limits.memory_bytes_max);
        Ok(LeafResponses {
            value: replies.collect::<Result<_, _>>()?,
            incomplete,
            budget: Arc::new(ScanBudget::with_memory(u64::MAX, u64::MAX, Arc::new(memory))),
            rows_scanned: self.rows_scanned,
            bytes_scanned: self.bytes_scanned,
        })
    }
}

/// A buffered HTTP response.
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Reply {
    pub(crate) fn json(&self) -> Json {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {}", self.text()))
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}
