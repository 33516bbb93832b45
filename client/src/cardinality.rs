//! Requests series counts from the Prometheus endpoint `status/tsdb`.

use oteld_api::data::PARTIAL_RESPONSE_PARAMETER;
use serde::{Deserialize, Serialize};

use super::{Client, ClientError};

/// Selects the series to count.
#[derive(Clone, Debug, Default)]
pub struct CardinalityRequest {
    /// PromQL series selectors. A series counts if it matches any of them, or if there are none.
    pub selectors: Vec<String>,
    /// The time range. The server's default is the two hours before the end, and the end defaults to now.
    pub start_unix_nano: Option<u64>,
    pub end_unix_nano: Option<u64>,
    /// The maximum length of each list.
    pub limit: Option<u32>,
}

/// The response of `status/tsdb`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CardinalityResponse {
    pub data: Cardinality,
    /// Reasons why the counts may be incomplete.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Totals and the largest counts, in descending order.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cardinality {
    pub head_stats: CardinalityTotals,
    pub series_count_by_metric_name: Vec<NamedCount>,
    pub label_value_count_by_label_name: Vec<NamedCount>,
    pub memory_in_bytes_by_label_name: Vec<NamedCount>,
    pub series_count_by_label_value_pair: Vec<NamedCount>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CardinalityTotals {
    pub num_series: u64,
    pub num_label_pairs: u64,
    /// The time range, in Unix milliseconds.
    pub min_time: i64,
    pub max_time: i64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NamedCount {
    pub name: String,
    pub value: u64,
}

impl Client {
    /// Counts metric series by metric and label.
    pub async fn cardinality(
        &self,
        request: &CardinalityRequest,
    ) -> Result<CardinalityResponse, ClientError> {
        let seconds = |nanos: u64| format!("{}.{:03}", nanos / 1_000_000_000, nanos / 1_000_000 % 1000);
        let mut parameters: Vec<_> =
            request.selectors.iter().map(|selector| ("match[]", selector.clone())).collect();
        parameters.extend(request.start_unix_nano.map(|start| ("start", seconds(start))));
        parameters.extend(request.end_unix_nano.map(|end| ("end", seconds(end))));
        parameters.extend(request.limit.map(|limit| ("limit", limit.to_string())));
        parameters.push((PARTIAL_RESPONSE_PARAMETER, "true".to_owned()));
        self.get("/prometheus/api/v1/status/tsdb", &parameters).await
    }
}
