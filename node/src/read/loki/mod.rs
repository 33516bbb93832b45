//! Loki's HTTP query API (grafana.com/docs/loki, "Loki HTTP API").
//!
//! Paths, parameters, response formats and status codes follow Loki. A partial result
//! has top-level `warnings` and must not be cached. Loki 3 has that field only for queries; its clients
//! ignore it elsewhere. Errors are JSON with `code`, `status` and `message`.

pub(crate) mod time;
mod parameters;
mod query;
mod tail;
mod tail_cursor;
mod tail_position;
mod format;
mod labels;
mod fields;
mod index;
mod patterns;
mod drilldown;
mod respond;
mod error;

use axum::Router;
use axum::routing::{MethodRouter, get};
use oteld_query::QueryError;

use error::LokiError;

use crate::read::leaf_client::ReadState;

/// Path prefix of all Loki endpoints.
const PREFIX: &str = "/loki/api/v1";

/// Unsupported Loki endpoints. They return an explicit error, because an empty result would be misleading.
const UNSUPPORTED: [&str; 4] = ["index/shards", "rules", "rules/{namespace}", "rules/{namespace}/{group}"];

/// Routes of all of Loki's query paths.
pub fn router() -> Router<ReadState> {
    let mut router = Router::new();
    let built: [(&str, MethodRouter<ReadState>); 17] = [
        ("query", get(query::instant).post(query::instant)),
        ("query_range", get(query::range).post(query::range)),
        ("tail", tail::route()),
        ("label", get(labels::names).post(labels::names)),
        ("labels", get(labels::names).post(labels::names)),
        ("label/{name}/values", get(labels::values).post(labels::values)),
        ("series", get(labels::series).post(labels::series)),
        ("detected_labels", get(labels::detected).post(labels::detected)),
        ("detected_fields", get(fields::names).post(fields::names)),
        ("detected_field/{name}/values", get(fields::values).post(fields::values)),
        ("index/stats", get(index::stats).post(index::stats)),
        ("index/volume", get(index::volume).post(index::volume)),
        ("index/volume_range", get(index::volume_range).post(index::volume_range)),
        ("format_query", get(format::query).post(format::query)),
        ("status/buildinfo", get(drilldown::build_info)),
        ("patterns", get(patterns::patterns).post(patterns::patterns)),
        ("drilldown-limits", get(drilldown::limits)),
    ];
    for (path, methods) in built {
        router = router.route(&format!("{PREFIX}/{path}"), methods);
    }
    for path in UNSUPPORTED {
        let refuse =
            move || async move { LokiError::from(QueryError::not_supported(format!("{PREFIX}/{path}"))) };
        router = router.route(&format!("{PREFIX}/{path}"), get(refuse).post(refuse));
    }
    router
}

#[cfg(test)]
mod tests;
