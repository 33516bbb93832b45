//! Requests traces, their breakdowns, similar traces, error groups, log patterns, anomalies, service statistics and the
//! problems of senders.

use serde::{Deserialize, Serialize};

use super::{Client, ClientError};
use oteld_api::analysis::{
    ANOMALIES_PATH, Anomalies, AnomalyParameters, BREAKDOWN_PATH, Breakdown, ERRORS_PATH, ErrorParameters,
    Errors, SIMILAR_PATH, SimilarParameters, SimilarTraces,
};
use oteld_api::data::{NoParameters, Spans, TRACE_PATH, Time};
use oteld_api::doctor::{DOCTOR_PATH, DoctorParameters, DoctorReport};
use oteld_api::rollups::{ROLLUPS_PATH, Rollups};
use oteld_api::services::{STATISTICS_PATH, ServiceParameters, ServiceStatistics};

/// Parameters of Loki's `patterns` endpoint. The times must be absolute.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PatternParameters {
    /// A LogQL log query.
    pub query: String,
    pub start: Option<Time>,
    pub end: Option<Time>,
    pub limit: Option<usize>,
}

/// The response of Loki's `patterns` endpoint, the most frequent pattern first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Patterns {
    pub data: Vec<Pattern>,
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pattern {
    pub pattern: String,
    pub level: String,
    /// The start of each interval in Unix seconds, and its number of lines.
    pub samples: Vec<(u64, u64)>,
}

impl Client {
    pub async fn similar_traces(
        &self,
        trace_id: &str,
        parameters: &SimilarParameters,
    ) -> Result<SimilarTraces, ClientError> {
        self.get_with(&SIMILAR_PATH.replace("{trace_id}", trace_id), parameters).await
    }

    pub async fn trace(&self, trace_id: &str) -> Result<Spans, ClientError> {
        self.get_with(&TRACE_PATH.replace("{trace_id}", trace_id), &NoParameters {}).await
    }

    pub async fn trace_breakdown(&self, trace_id: &str) -> Result<Breakdown, ClientError> {
        self.get_with(&BREAKDOWN_PATH.replace("{trace_id}", trace_id), &NoParameters {}).await
    }

    pub async fn errors(&self, parameters: &ErrorParameters) -> Result<Errors, ClientError> {
        self.get_with(ERRORS_PATH, parameters).await
    }

    pub async fn anomalies(&self, parameters: &AnomalyParameters) -> Result<Anomalies, ClientError> {
        self.get_with(ANOMALIES_PATH, parameters).await
    }

    pub async fn service_statistics(
        &self,
        parameters: &ServiceParameters,
    ) -> Result<ServiceStatistics, ClientError> {
        self.get_with(STATISTICS_PATH, parameters).await
    }

    pub async fn doctor(&self, parameters: &DoctorParameters) -> Result<DoctorReport, ClientError> {
        self.get_with(DOCTOR_PATH, parameters).await
    }

    pub async fn rollups(&self) -> Result<Rollups, ClientError> {
        self.get_with(ROLLUPS_PATH, &NoParameters {}).await
    }

    pub async fn log_patterns(&self, parameters: &PatternParameters) -> Result<Patterns, ClientError> {
        self.get_with("/loki/api/v1/patterns", parameters).await
    }
}
