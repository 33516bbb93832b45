//! Prometheus status endpoints.

use axum::extract::State;
use oteld_cluster::retention::retention_text;
use serde_json::json;

use super::params::Params;
use super::respond::Success;
use crate::read::leaf_client::ReadState;

/// oteld scrapes nothing. Clients derive their ranges from this interval, so it is the default of Prometheus and of
/// OpenTelemetry's SDKs.
const CONFIGURATION: &str =
    "global:\n  scrape_interval: 1m\n  scrape_timeout: 10s\n  evaluation_interval: 1m\n";

/// Prometheus version reported to clients. Grafana uses it to detect API features.
const API_VERSION: &str = "3.5.0";

/// Returns build information. Omits `features`, which would make Grafana treat the server as Mimir.
pub(super) async fn buildinfo() -> Success {
    Success::plain(&json!({
        "version": API_VERSION,
        "revision": concat!("oteld-", env!("CARGO_PKG_VERSION")),
        "branch": "",
        "buildUser": "",
        "buildDate": "",
        "goVersion": "",
    }))
}

pub(super) async fn config() -> Success {
    Success::plain(&json!({ "yaml": CONFIGURATION }))
}

/// oteld scrapes nothing, so this and the next two endpoints return empty lists.
pub(super) async fn targets() -> Success {
    Success::plain(&json!({ "activeTargets": [], "droppedTargets": [], "droppedTargetCounts": {} }))
}

pub(super) async fn targets_metadata() -> Success {
    Success::plain(&json!([]))
}

pub(super) async fn scrape_pools() -> Success {
    Success::plain(&json!({ "scrapePools": [] }))
}

pub(super) async fn flags(State(state): State<ReadState>, params: Params) -> Success {
    Success::plain(&json!({ "storage.tsdb.retention.time": retention(&state, &params) }))
}

/// Returns the fields of Prometheus' response that apply to oteld.
pub(super) async fn runtimeinfo(State(state): State<ReadState>, params: Params) -> Success {
    Success::plain(&json!({ "reloadConfigSuccess": true, "storageRetention": retention(&state, &params) }))
}

/// Formats the retention period of the tenant's raw metrics. Prometheus has no word for an unlimited one.
fn retention(state: &ReadState, params: &Params) -> String {
    let periods = params.tenant.tenants().map(|tenant| state.leaf_client.metrics_retention_seconds(tenant));
    match periods.filter(|seconds| *seconds > 0).min().unwrap_or(0) {
        0 => "100y".to_owned(),
        seconds => retention_text(seconds),
    }
}
