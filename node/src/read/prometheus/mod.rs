//! The Prometheus HTTP API (prometheus.io/docs/prometheus/latest/querying/api), under `/prometheus/api/v1` and
//! `/api/v1`, by GET and by form POST.
//!
//! As an oteld extension, `consistency=eventual` skips the read barrier. Partial results are flagged
//! in `warnings`, for the clients that accept them.

mod cardinality;
mod catalog;
mod error;
mod federate;
mod params;
mod query;
mod remote_read;
mod respond;
mod status;

use axum::Router;
use axum::routing::{MethodRouter, get, post};

use crate::read::leaf_client::ReadState;
pub(crate) use params::parse_time_ms;

/// Returns the Prometheus API routes, under both `/prometheus/api/v1` and `/api/v1`.
pub fn router() -> Router<ReadState> {
    let routes: [(&str, MethodRouter<ReadState>); _] = [
        ("query", get(query::query).post(query::query)),
        ("query_range", get(query::query_range).post(query::query_range)),
        ("query_exemplars", get(query::query_exemplars).post(query::query_exemplars)),
        ("format_query", get(query::format_query).post(query::format_query)),
        ("parse_query", get(query::parse_query).post(query::parse_query)),
        ("labels", get(catalog::labels).post(catalog::labels)),
        ("label/{name}/values", get(catalog::label_values).post(catalog::label_values)),
        ("series", get(catalog::series).post(catalog::series)),
        ("metadata", get(catalog::metadata)),
        ("status/buildinfo", get(status::buildinfo)),
        ("read", post(remote_read::read)),
        ("status/config", get(status::config)),
        ("status/flags", get(status::flags)),
        ("status/runtimeinfo", get(status::runtimeinfo)),
        ("status/tsdb", get(cardinality::status_tsdb)),
        ("targets", get(status::targets)),
        ("targets/metadata", get(status::targets_metadata)),
        ("scrape_pools", get(status::scrape_pools)),
    ];
    let mut router = Router::new();
    for (path, handler) in routes {
        for prefix in ["/prometheus/api/v1", "/api/v1"] {
            router = router.route(&format!("{prefix}/{path}"), handler.clone());
        }
    }
    for prefix in ["/prometheus", ""] {
        router = router.route(&format!("{prefix}/federate"), get(federate::federate));
    }
    router
}
