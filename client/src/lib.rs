//! HTTP client for the admin API and the PromQL, LogQL and TraceQL query APIs.
//!
//! # Example
//! List the nodes of a cluster. `endpoint` is the query port of any node, such as `http://127.0.0.1:8081`:
//! ```
//! use std::time::Duration;
//!
//! use oteld_client::Client;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
//! # let endpoint = format!("http://{}", listener.local_addr()?);
//! # let routes = axum::Router::new().route("/api/v1/admin/nodes", axum::routing::get(async || "[]"));
//! # tokio::spawn(axum::serve(listener, routes).into_future());
//! let client = Client::new(&endpoint, Duration::from_secs(30))?;
//! for node in client.nodes().await? {
//!     println!("{} at {}", node.name, node.address);
//! }
//! # Ok(())
//! # }
//! ```

mod access;
pub mod analysis;
mod backup;
pub mod cardinality;
mod connect;
pub mod manifest;
mod rules;
mod notifications;
mod deletion;
mod usage;
pub mod export;
pub mod import;
pub mod download;
#[cfg(feature = "otelctl")]
pub mod tail;

use std::time::Duration;

use bytes::Bytes;
use reqwest::header::{HeaderMap, WARNING};
use reqwest::{StatusCode, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thiserror::Error;

pub use self::connect::Credentials;
use oteld_api::admin::sampling::{ChangeSampling, SAMPLING_PATH, SamplingStatus};
use oteld_api::admin::{
    self, AcceptLoss, ChangeNode, ChangeRebalance, ChangeReplicas, ChangeResponse, ChangeRetention,
    ChangeShardCount, ClusterStatus, ConfirmTime, LostShard, MoveShard, NodeChange, NodeStatus,
    OrphanedObjects, RebalanceChange, RebalanceStatus, RecoverMeta, RetentionStatus, ShardComparison,
    ShardLayout, ShardStatus, StorageStatus,
};
use oteld_api::data::PARTIAL_RESPONSE_PARAMETER;
use oteld_api::profile::{EXPLAIN_HEADER, QueryProfile};
pub use oteld_api::rules::QueryLanguage as Language;
use oteld_types::widths::TenantWidths;

/// HTTP client for one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Client {
    http: reqwest::Client,
    /// For requests whose body can take long to send.
    uploads: reqwest::Client,
    endpoint: Url,
    tenant: Option<String>,
}

#[derive(Debug, Error)]
pub enum ClientError {
    #[error("invalid endpoint {endpoint:?}: {reason}")]
    Endpoint { endpoint: String, reason: String },
    /// A local argument or file is unusable. No request was sent.
    #[error("{0}")]
    Invalid(String),
    /// Transport failure: the connection was refused, timed out or was interrupted.
    #[error("no response from {url}: {cause}")]
    NoResponse { url: String, cause: String },
    /// The server returned an error status; `message` is the server's error text.
    #[error("{url} returned {status}: {message}")]
    Refused { url: String, status: u16, message: String },
    /// A successful response had an unexpected body. The server is probably not oteld, or a newer version.
    #[error("unexpected response from {url}: {cause}")]
    Unexpected { url: String, cause: String },
}

impl ClientError {
    /// Describes the error without the request's URL.
    pub fn cause(&self) -> String {
        match self {
            ClientError::Endpoint { .. } | ClientError::Invalid(_) => self.to_string(),
            ClientError::NoResponse { cause, .. } | ClientError::Unexpected { cause, .. } => cause.clone(),
            ClientError::Refused { message, .. } => message.clone(),
        }
    }
}

/// A buffered HTTP response with any status.
struct RawResponse {
    url: Url,
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl RawResponse {
    /// Returns true if the Tempo search endpoint rejected a TraceQL metrics query, which has its own
    /// endpoint.
    fn is_for_metrics(&self) -> bool {
        self.status == StatusCode::NOT_IMPLEMENTED && message_of(&self.body).contains("metrics function")
    }

    /// Converts an error status to [`ClientError::Refused`].
    fn successful(self) -> Result<Self, ClientError> {
        // The Tempo API returns 206 for partial results.
        if matches!(self.status, StatusCode::OK | StatusCode::PARTIAL_CONTENT) {
            return Ok(self);
        }
        Err(ClientError::Refused {
            url: self.url.to_string(),
            status: self.status.as_u16(),
            message: message_of(&self.body),
        })
    }
}

/// Evaluation time or time range of a query, in Unix nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryTime {
    /// Now, or for TraceQL the server's default range.
    Default,
    At(u64),
    /// A range query. `step` applies to metric queries; `None` selects a default.
    Range {
        start: u64,
        end: u64,
        step: Option<Duration>,
    },
}

impl Client {
    /// Sets the tenant (`X-Scope-OrgID`) for requests. Without it, the server uses `default`.
    #[must_use]
    pub fn with_tenant(self, tenant: impl Into<String>) -> Client {
        Client { tenant: Some(tenant.into()), ..self }
    }

    /// Returns the URL of the node, without any credentials.
    pub fn public_endpoint(&self) -> String {
        self.endpoint.origin().ascii_serialization() + self.endpoint.path().trim_end_matches('/')
    }

    pub async fn cluster_status(&self) -> Result<ClusterStatus, ClientError> {
        self.get(admin::CLUSTER_STATUS_PATH, &[]).await
    }

    pub async fn nodes(&self) -> Result<Vec<NodeStatus>, ClientError> {
        self.get(admin::NODES_PATH, &[]).await
    }

    pub async fn shards(&self) -> Result<Vec<ShardStatus>, ClientError> {
        self.get(admin::SHARDS_PATH, &[]).await
    }

    /// Compares the replicas of the given shards, or of all shards if `shards` is empty.
    pub async fn compare_shards(&self, shards: &[u32]) -> Result<Vec<ShardComparison>, ClientError> {
        let named: Vec<String> = shards.iter().map(ToString::to_string).collect();
        let parameters = [("shards", named.join(","))];
        self.get(admin::COMPARE_PATH, if shards.is_empty() { &[] } else { &parameters }).await
    }

    pub async fn rebalance_status(&self) -> Result<RebalanceStatus, ClientError> {
        self.get(admin::REBALANCE_PATH, &[]).await
    }

    pub async fn change_rebalance(&self, change: RebalanceChange) -> Result<ChangeResponse, ClientError> {
        self.post(admin::REBALANCE_PATH, &ChangeRebalance { change }).await
    }

    pub async fn change_node(&self, name: &str, change: NodeChange) -> Result<ChangeResponse, ClientError> {
        self.post(&format!("{}/{name}", admin::NODES_PATH), &ChangeNode { change }).await
    }

    pub async fn move_shard(&self, shard: u32, from: &str, to: &str) -> Result<ChangeResponse, ClientError> {
        let body = MoveShard { from: from.to_owned(), to: to.to_owned() };
        self.post(&format!("{}/{shard}/move", admin::SHARDS_PATH), &body).await
    }

    pub async fn change_replicas(&self, change: ChangeReplicas) -> Result<ChangeResponse, ClientError> {
        self.post(admin::REPLICAS_PATH, &change).await
    }

    pub async fn layouts(&self) -> Result<Vec<ShardLayout>, ClientError> {
        self.get(admin::LAYOUTS_PATH, &[]).await
    }

    pub async fn change_shard_count(&self, shards: u32) -> Result<ChangeResponse, ClientError> {
        self.post(admin::LAYOUTS_PATH, &ChangeShardCount { shards: Some(shards), widths: None }).await
    }

    /// Replaces the widths of all tenants, for future data.
    pub async fn change_widths(&self, widths: TenantWidths) -> Result<ChangeResponse, ClientError> {
        self.post(admin::LAYOUTS_PATH, &ChangeShardCount { shards: None, widths: Some(widths) }).await
    }

    pub async fn storage(&self) -> Result<Vec<StorageStatus>, ClientError> {
        self.get(admin::STORAGE_PATH, &[]).await
    }

    /// Lists the objects that removed or lost replicas left in the object store.
    ///
    /// # Errors
    /// Fails if no storage node responds.
    pub async fn orphans(&self) -> Result<Vec<OrphanedObjects>, ClientError> {
        self.get(admin::ORPHANS_PATH, &[]).await
    }

    /// Deletes one batch of orphaned objects and returns the remaining orphans.
    ///
    /// # Errors
    /// Fails if the cluster is not healthy or a storage node does not respond.
    pub async fn remove_orphans(&self) -> Result<Vec<OrphanedObjects>, ClientError> {
        self.post(admin::ORPHANS_PATH, &()).await
    }

    pub async fn retention(&self) -> Result<Vec<RetentionStatus>, ClientError> {
        self.get(admin::RETENTION_PATH, &[]).await
    }

    pub async fn change_retention(&self, change: &ChangeRetention) -> Result<ChangeResponse, ClientError> {
        self.post(admin::RETENTION_PATH, change).await
    }

    /// Lists the tenants that have or had a sampling policy.
    pub async fn sampling(&self) -> Result<Vec<SamplingStatus>, ClientError> {
        self.get(SAMPLING_PATH, &[]).await
    }

    pub async fn change_sampling(&self, change: &ChangeSampling) -> Result<ChangeResponse, ClientError> {
        self.post(SAMPLING_PATH, change).await
    }

    pub async fn confirm_time(&self, time: ConfirmTime) -> Result<ChangeResponse, ClientError> {
        self.post(admin::CONFIRM_TIME_PATH, &time).await
    }

    pub async fn losses(&self) -> Result<Vec<LostShard>, ClientError> {
        self.get(admin::LOSSES_PATH, &[]).await
    }

    pub async fn accept_loss(&self, shards: Vec<u32>) -> Result<ChangeResponse, ClientError> {
        self.post(admin::LOSSES_PATH, &AcceptLoss { shards }).await
    }

    pub async fn recover_meta(&self, asked: &RecoverMeta) -> Result<ChangeResponse, ClientError> {
        self.post(admin::RECOVERY_PATH, asked).await
    }

    /// Runs a query and returns the JSON response in Prometheus, Loki or Tempo format, depending on
    /// `language`. Partial results carry `warnings`. `limit` caps the number of log lines, traces or PromQL series.
    pub async fn query(
        &self,
        language: Language,
        query: &str,
        when: QueryTime,
        limit: Option<usize>,
    ) -> Result<Value, ClientError> {
        let RawResponse { url, headers, body, .. } =
            self.send_query(language, query, when, limit, false).await?.successful()?;
        let mut answer: Value = parse_response(&body, &url)?;
        // Tempo responses have no field for warnings, so the server sends them in a header.
        if let (Some(warning), Some(answer)) = (headers.get(WARNING), answer.as_object_mut()) {
            // The header has a code, an agent and the quoted text.
            let header = String::from_utf8_lossy(warning.as_bytes());
            answer.insert("warnings".to_owned(), vec![header.split('"').nth(1).unwrap_or(&header)].into());
        }
        Ok(answer)
    }

    /// Same as [`Client::query`], but returns the query's profile instead of its result. A failed query also
    /// has a profile, with [`QueryProfile::error`] set.
    pub async fn explain(
        &self,
        language: Language,
        query: &str,
        when: QueryTime,
        limit: Option<usize>,
    ) -> Result<QueryProfile, ClientError> {
        let response = self.send_query(language, query, when, limit, true).await?;
        if response.headers.contains_key(EXPLAIN_HEADER) {
            return parse_response(&response.body, &response.url);
        }
        let cause = "no query profile".to_owned();
        Err(ClientError::Unexpected { url: response.successful()?.url.to_string(), cause })
    }

    async fn send_query(
        &self,
        language: Language,
        query: &str,
        when: QueryTime,
        limit: Option<usize>,
        explain: bool,
    ) -> Result<RawResponse, ClientError> {
        let send = |(path, parameters): (&str, Vec<(&str, String)>)| {
            let url = self.url(path);
            let request = self.http.get(url.clone()).query(&parameters);
            let request = request.query(&[(PARTIAL_RESPONSE_PARAMETER, "true")]);
            self.execute(if explain { request.header(EXPLAIN_HEADER, "true") } else { request }, url)
        };
        let (path, mut parameters) = query_parameters(language, query, when);
        parameters.extend(limit.map(|limit| ("limit", limit.to_string())));
        let response = send((path, parameters)).await?;
        if language == Language::TraceQl && response.is_for_metrics() {
            return send(span_metrics_parameters(query, when)).await;
        }
        Ok(response)
    }

    async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        parameters: &[(&str, String)],
    ) -> Result<T, ClientError> {
        self.get_with(path, &parameters).await
    }

    /// Same as [`Client::get`], for parameters in any form that serializes to a query string.
    async fn get_with<T: DeserializeOwned>(
        &self,
        path: &str,
        parameters: &impl Serialize,
    ) -> Result<T, ClientError> {
        let url = self.url(path);
        self.send(self.http.get(url.clone()).query(parameters), &url).await
    }

    async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, ClientError> {
        let url = self.url(path);
        self.send(self.http.post(url.clone()).json(body), &url).await
    }

    fn url(&self, path: &str) -> Url {
        let mut url = self.endpoint.clone();
        url.set_path(&format!("{}{path}", self.endpoint.path().trim_end_matches('/')));
        url
    }

    async fn send<T: DeserializeOwned>(
        &self,
        request: reqwest::RequestBuilder,
        url: &Url,
    ) -> Result<T, ClientError> {
        let body = self.execute(request, url.clone()).await?.successful()?.body;
        parse_response(&body, url)
    }

    async fn execute(
        &self,
        mut request: reqwest::RequestBuilder,
        url: Url,
    ) -> Result<RawResponse, ClientError> {
        let named = url.to_string();
        let no_answer =
            |error: reqwest::Error| ClientError::NoResponse { url: named.clone(), cause: root_cause(&error) };
        if let Some(tenant) = &self.tenant {
            request = request.header("X-Scope-OrgID", tenant);
        }
        let response = request.send().await.map_err(no_answer)?;
        let status = response.status();
        let headers = response.headers().clone();
        let body = response.bytes().await.map_err(no_answer)?;
        Ok(RawResponse { url, status, headers, body })
    }
}

fn parse_response<T: DeserializeOwned>(body: &[u8], url: &Url) -> Result<T, ClientError> {
    let unexpected =
        |error: serde_json::Error| ClientError::Unexpected { url: url.to_string(), cause: error.to_string() };
    serde_json::from_slice(body).map_err(unexpected)
}

fn query_parameters(
    language: Language,
    query: &str,
    when: QueryTime,
) -> (&'static str, Vec<(&'static str, String)>) {
    let range = matches!(when, QueryTime::Range { .. });
    let (path, name) = match (language, range) {
        (Language::PromQl, false) => ("/prometheus/api/v1/query", "query"),
        (Language::PromQl, true) => ("/prometheus/api/v1/query_range", "query"),
        (Language::LogQl, false) => ("/loki/api/v1/query", "query"),
        (Language::LogQl, true) => ("/loki/api/v1/query_range", "query"),
        (Language::TraceQl, _) => ("/tempo/api/search", "q"),
    };
    let mut parameters = vec![(name, query.to_owned())];
    if matches!(language, Language::TraceQl) {
        parameters.push(("name_rootless", "true".to_owned()));
    }
    match when {
        QueryTime::Default => {}
        QueryTime::At(time) => parameters.push(("time", api_time(language, time))),
        QueryTime::Range { start, end, step } => {
            parameters.push(("start", api_time(language, start)));
            parameters.push(("end", api_time(language, end)));
            match (language, step) {
                (Language::TraceQl, _) | (Language::LogQl, None) => {}
                (_, Some(step)) => parameters.push(("step", step.as_secs_f64().to_string())),
                // Prometheus requires a step; default to 100 points.
                (Language::PromQl, None) => {
                    let step = (end.saturating_sub(start) / 100).max(1_000_000_000);
                    parameters.push(("step", (step as f64 / 1e9).to_string()));
                }
            }
        }
    }
    (path, parameters)
}

fn span_metrics_parameters(query: &str, when: QueryTime) -> (&'static str, Vec<(&'static str, String)>) {
    let mut parameters = vec![("q", query.to_owned())];
    let path = match when {
        QueryTime::Range { start, end, step } => {
            parameters.push(("start", start.to_string()));
            parameters.push(("end", end.to_string()));
            parameters.extend(step.map(|step| ("step", step.as_secs_f64().to_string())));
            "/tempo/api/metrics/query_range"
        }
        QueryTime::At(time) => {
            parameters.push(("end", time.to_string()));
            "/tempo/api/metrics/query"
        }
        QueryTime::Default => "/tempo/api/metrics/query",
    };
    (path, parameters)
}

/// Formats a timestamp for the API: decimal seconds for Prometheus, nanoseconds for Loki, whole seconds for
/// Tempo.
fn api_time(language: Language, unix_nano: u64) -> String {
    let seconds = unix_nano / 1_000_000_000;
    let nanos = unix_nano % 1_000_000_000;
    match language {
        Language::PromQl => format!("{seconds}.{:03}", nanos / 1_000_000),
        Language::LogQl => unix_nano.to_string(),
        Language::TraceQl => seconds.to_string(),
    }
}

/// Extracts the message from an error body: the JSON field `error` or `message`, or else the raw text.
fn message_of(body: &[u8]) -> String {
    const LENGTH_MAX: usize = 500;
    if let Ok(value) = serde_json::from_slice::<Value>(body)
        && let Some(message) = ["error", "message"].iter().find_map(|key| value.get(key)?.as_str())
    {
        return message.to_owned();
    }
    let text = String::from_utf8_lossy(body);
    match text.trim() {
        "" => "empty response body".to_owned(),
        text => text.chars().take(LENGTH_MAX).collect(),
    }
}

/// The `cause` that a [`ClientError`] carries when the request timed out.
pub const TIMED_OUT: &str = "timed out";

fn root_cause(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return TIMED_OUT.to_owned();
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: u64 = 1_700_000_000_123_456_789;

    #[test]
    fn each_api_gets_times_in_its_own_unit() {
        assert_eq!(api_time(Language::PromQl, TIME), "1700000000.123");
        assert_eq!(api_time(Language::LogQl, TIME), "1700000000123456789");
        assert_eq!(api_time(Language::TraceQl, TIME), "1700000000");
    }

    #[test]
    fn prometheus_range_defaults_to_a_hundred_steps() {
        let when = QueryTime::Range { start: TIME, end: TIME + 3_600_000_000_000, step: None };
        let (path, parameters) = query_parameters(Language::PromQl, "up", when);
        assert_eq!(path, "/prometheus/api/v1/query_range");
        assert!(parameters.contains(&("step", "36".to_owned())));
    }

    #[test]
    fn error_messages_are_extracted_for_every_api() {
        assert_eq!(
            message_of(br#"{"status":"error","errorType":"bad_data","error":"parse error"}"#),
            "parse error"
        );
        assert_eq!(message_of(br#"{"message":"too many streams"}"#), "too many streams");
        assert_eq!(message_of(b"upstream is gone\n"), "upstream is gone");
        assert_eq!(message_of(b""), "empty response body");
    }

    #[test]
    fn invalid_endpoint_is_rejected_immediately() {
        for endpoint in ["ftp://host:8081", "http://", "host:port", ""] {
            let error = Client::new(endpoint, Duration::from_secs(1)).expect_err("refused").to_string();
            assert!(error.contains("http://host:port"), "{error}");
        }
        for endpoint in ["http://127.0.0.1:8081", "127.0.0.1:8081", "front-1:8081", "localhost:8081"] {
            let client = Client::new(endpoint, Duration::from_secs(1)).expect("an endpoint");
            assert_eq!((client.endpoint.scheme(), client.endpoint.port()), ("http", Some(8081)));
        }
    }
}
