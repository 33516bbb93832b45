//! Idempotent OTLP/JSON writes through the query port.

use bytes::Bytes;
use oteld_types::Signal;
use reqwest::header::CONTENT_TYPE;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use super::{Client, ClientError};
use oteld_api::import::IMPORT_PATH;

/// An OTLP/JSON export request that is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportRequest {
    pub signal: Signal,
    pub idempotency_key: String,
    pub body: Bytes,
}

/// OTLP's `partial_success`. It is a warning if no item was rejected.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PartialSuccess {
    #[serde(alias = "rejectedDataPoints", alias = "rejectedLogRecords", alias = "rejectedSpans")]
    #[serde(deserialize_with = "from_string")]
    pub rejected: usize,
    pub error_message: String,
}

fn from_string<'de, D: Deserializer<'de>>(deserializer: D) -> Result<usize, D::Error> {
    String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExportResponse {
    partial_success: Option<PartialSuccess>,
}

impl Client {
    /// Sends a request once, and returns when the accepted items are durable.
    pub async fn import(&self, request: &ImportRequest) -> Result<Option<PartialSuccess>, ClientError> {
        let url = self.url(&format!("{IMPORT_PATH}/{}", request.signal.name()));
        let post = (self.http.post(url.clone()).body(request.body.clone()))
            .header(CONTENT_TYPE, "application/json")
            .header("idempotency-key", &request.idempotency_key);
        Ok(self.send::<ExportResponse>(post, &url).await?.partial_success)
    }
}
