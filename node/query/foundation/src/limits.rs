//! Query limits, and the settings on which all storage nodes of a query must agree. Exceeding a limit fails the
//! query with an error that names the limit.
//!
//! Front nodes send the limits to storage nodes. In a mixed-version cluster, unknown fields are ignored and
//! missing fields take their defaults.

use oteld_env::Priority;
use serde::{Deserialize, Serialize};

/// The resource attributes that <https://prometheus.io/docs/guides/opentelemetry/> recommends to promote.
const DEFAULT_PROMOTED_ATTRIBUTES: [&str; 19] = [
    "service.instance.id",
    "service.name",
    "service.namespace",
    "service.version",
    "cloud.availability_zone",
    "cloud.region",
    "container.name",
    "deployment.environment",
    "deployment.environment.name",
    "k8s.cluster.name",
    "k8s.container.name",
    "k8s.cronjob.name",
    "k8s.daemonset.name",
    "k8s.deployment.name",
    "k8s.job.name",
    "k8s.namespace.name",
    "k8s.pod.name",
    "k8s.replicaset.name",
    "k8s.statefulset.name",
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    pub timeout_ms: u64,
    /// Maximum number of concurrent queries per front node. Further queries are queued.
    pub queries_max: usize,
    /// Maximum length of the query text, in bytes.
    pub query_length_max: usize,
    /// Maximum number of series that a query may hold, both per storage node and in total. The input of a
    /// streaming aggregation does not count.
    pub series_max: usize,
    /// Maximum number of samples that a query may hold in memory, both per storage node and in total.
    pub samples_max: usize,
    /// Maximum memory used by all queries on a front node combined, in bytes.
    pub memory_bytes_max: u64,
    /// Maximum memory used by all queries of the tenant on each node, in bytes.
    pub tenant_memory_bytes_max: Option<u64>,
    /// Whether the query is from a rule or a background job. These share half of the query memory on each node.
    pub is_internal: bool,
    /// The CPU priority of the query's scans.
    pub priority: Priority,
    /// Maximum number of log lines or traces in a response.
    pub entries_max: usize,
    /// Maximum number of steps in a range query.
    pub steps_max: usize,
    /// Maximum number of rows that a query may decode on each storage node.
    pub rows_scanned_max: u64,
    /// Maximum number of stored bytes that a query may read on each storage node.
    pub bytes_scanned_max: u64,
    /// Age of the spans from which Jaeger's API lists services and operations, in milliseconds; 0 means any.
    pub jaeger_lookback_ms: u64,
    /// Keys of the resource attributes that become labels of OTLP metrics.
    pub promoted_attributes: Vec<String>,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            timeout_ms: 60_000,
            queries_max: 32,
            query_length_max: 256 << 10,
            series_max: 100_000,
            samples_max: 50_000_000,
            memory_bytes_max: 1 << 30,
            tenant_memory_bytes_max: None,
            is_internal: false,
            priority: Priority::Normal,
            entries_max: 5_000,
            steps_max: 11_000,
            rows_scanned_max: 2_000_000_000,
            bytes_scanned_max: 64 << 30,
            jaeger_lookback_ms: 3 * 86_400_000,
            promoted_attributes: DEFAULT_PROMOTED_ATTRIBUTES.map(String::from).into(),
        }
    }
}
