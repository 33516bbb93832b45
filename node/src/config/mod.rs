//! The configuration of one node: YAML file, then `OTELD_*` environment, then flags.

mod units;
mod profile;
mod rules;
mod security;
mod yaml;
mod load;
mod validate;
mod memory;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use oteld_cluster::retention::parse_retention;
use oteld_query::Limits;
use oteld_types::Signal;
use serde::{Deserialize, Serialize};

pub use load::{ConfigError, load};
pub use memory::{BUDGET_BYTES_MIN, QUERY_RESERVE_DIVISOR, scans_max};
pub use profile::Profile;
pub use rules::RulesConfig;
pub use security::{ANY_HOST, AuditConfig, AuthConfig, OidcConfig, TlsConfig, TlsMode, is_secure_url};
pub use validate::{AddressError, InvalidOrigin, check_address, check_origin};
pub use yaml::{YamlError, parse_yaml};

/// A role of a node, which can have any combination of roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Front,
    Storage,
    Meta,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    pub node: NodeConfig,
    pub listen: ListenConfig,
    /// Address at which other nodes reach `listen.node`. If empty, the listen address is used.
    pub advertise: String,
    pub tls: TlsConfig,
    pub auth: AuthConfig,
    pub oidc: OidcConfig,
    pub audit: AuditConfig,
    pub tenants: TenantsConfig,
    pub meta: MetaConfig,
    pub retention: RetentionConfig,
    pub ingest: IngestConfig,
    pub storage: StorageConfig,
    pub object_store: ObjectStoreConfig,
    pub query: QueryConfig,
    pub statistics: StatisticsConfig,
    pub rollups: RollupConfig,
    pub rules: RulesConfig,
    pub sampling: SamplingConfig,
    pub telemetry: TelemetryConfig,
    /// Makes a debug build support the next feature level, for upgrade tests. Not a configuration key.
    #[serde(skip)]
    pub simulates_next_release: bool,
    /// Makes the node withhold its metadata from the others, for tests that need stale shard maps. Not a configuration key.
    #[serde(skip)]
    pub withholds_metadata: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeConfig {
    /// Name of the node, unique in the cluster.
    pub name: String,
    /// Any combination of `front`, `storage` and `meta`.
    pub roles: Vec<Role>,
    /// Data directory; created if missing.
    pub data_dir: PathBuf,
    /// Failure domain. Replicas of a shard are spread over as many zones as possible. If empty, the node is
    /// its own zone.
    pub zone: String,
    /// The set of defaults for memtable, cache and concurrency limits. Explicit keys override it.
    pub profile: Profile,
    /// Memory budget that caps the other memory limits. 0 means half of the machine's or container's memory.
    #[serde(with = "units::size")]
    pub memory_bytes_max: u64,
}

/// Addresses to listen on, `host:port`. An empty address disables the listener.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListenConfig {
    /// Listen address for OTLP over gRPC, on fronts.
    pub otlp_grpc: String,
    /// Listen address for OTLP over HTTP and remote write, on fronts.
    pub otlp_http: String,
    /// Listen address for the admin API, `/readyz` and `/metrics`; on fronts also for queries and remote
    /// write.
    pub query: String,
    /// If set, the admin API is served here instead of on `query`.
    pub admin: String,
    /// Listen address for traffic between nodes. Only mutual TLS protects it.
    pub node: String,
    /// Allows listeners beyond loopback that admit anyone who reaches them.
    pub open: bool,
    /// Further DNS names under which requests without credentials are served; `*` allows all.
    pub hosts: Vec<String>,
    /// Connection limit per listener; at the limit, a new connection replaces the longest-idle one. 0 means
    /// an eighth of the open file limit, at most 8192, and as many as fit `connection_bytes_max`.
    pub connections_max: usize,
    /// The memory for the connections of all clients. Not a configuration key: the memory budget determines it.
    #[serde(skip)]
    pub connection_bytes_max: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MetaConfig {
    /// Initial members of the meta group, each `name=host:port` with the port of `listen.node`. Use the same
    /// list on every node. If empty, this node forms the group alone.
    pub members: Vec<String>,
    /// Number of storage nodes that a new cluster waits for before it places shards. 0 means
    /// `meta.replication_factor`, which is also the minimum.
    pub expected_storage_nodes: u32,
    /// Replicas per shard in a new cluster, from 1 (no redundancy) to 7.
    pub replication_factor: u32,
    /// Initial shard count, a power of two. `otelctl shards count` can later change it, also to other
    /// numbers.
    pub shards: u32,
    /// Number of shards that each tenant of a new cluster uses; 0 means all. `otelctl shards width` can later change it.
    pub tenant_width: u32,
    /// Time without heartbeats after which a storage node is declared dead and its replicas are rebuilt
    /// elsewhere, if no other node is unreachable. The meta leader's value applies. 0 disables replacement.
    #[serde(with = "units::duration")]
    pub replace_after: Duration,
}

/// Initial retention of each signal: `36h`, `30d`, `2w` or `forever`. Whole windows of two hours are dropped.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RetentionConfig {
    /// Initial retention of metrics: `forever`, or a duration in hours or a larger unit.
    pub metrics: String,
    /// Initial retention of logs.
    pub logs: String,
    /// Initial retention of traces.
    pub traces: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngestConfig {
    /// Maximum uncompressed request size. Larger requests get 413 or `RESOURCE_EXHAUSTED`.
    #[serde(with = "units::size")]
    pub request_bytes_max: usize,
    /// Memory limit for requests in flight. Further requests wait for up to half of `ingest.timeout`, then
    /// get 503 or `UNAVAILABLE`.
    #[serde(with = "units::size")]
    pub memory_bytes_max: usize,
    /// Capacity of the cache of recently received series, about 64 bytes each. Other series are decoded and sent
    /// to the replicas with every sample, which is several times slower.
    #[serde(with = "units::size")]
    pub series_cache_bytes_max: u64,
    /// Time after which an unacknowledged write gets 503 or `UNAVAILABLE`. Keep it below the 10 s timeout of
    /// OTLP exporters.
    #[serde(with = "units::duration")]
    pub timeout: Duration,
    /// Items older than this are rejected and reported in `partial_success`.
    #[serde(with = "units::duration")]
    pub age_max: Duration,
    /// Items further ahead of the node's clock than this are rejected and reported in `partial_success`.
    #[serde(with = "units::duration")]
    pub clock_skew_max: Duration,
    /// Web origins allowed to send OTLP over HTTP, such as `https://shop.example`; `*` allows all.
    pub cors_origins: Vec<String>,
    /// Remote write labels that name the replica of a Prometheus HA pair. They are removed, and the pair counts once.
    pub ha_replica_labels: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageConfig {
    /// Memtable size, including the index of its points, that triggers a flush. Writes slow down at 1.5 times this size
    /// and are refused at twice this size. A node that has only logs and spans flushes and slows down as if the size were at most
    /// 128 MiB, or 48 MiB for very large rows, but at least an eighth.
    #[serde(with = "units::size")]
    pub memtable_bytes_max: u64,
    /// Number of unflushed log and span parts, one per request and shard, that triggers a flush. Queries scan them without
    /// an index.
    pub memtable_parts_max: usize,
    /// Free disk space below which the node refuses writes.
    #[serde(with = "units::size")]
    pub min_free_bytes: u64,
    /// Time from the announcement that a size limit, a shorter retention period, a new retention rule or a new tail sampling
    /// policy will delete data to that deletion.
    #[serde(with = "units::duration")]
    pub size_limit_notice: Duration,
    /// Amount of flushed WAL that is retained so that lagging replicas can catch up without a snapshot.
    #[serde(with = "units::size")]
    pub wal_retention_bytes: u64,
    /// Limit on the tracked memory of all queries on a storage node. Further queries wait.
    #[serde(with = "units::size")]
    pub query_memory_bytes_max: u64,
    /// Capacity of the cache of segment metadata (page directories, series and stream dictionaries). Tiered spans take
    /// at most half of it. Background jobs keep summaries of segments in up to half as much again, but at most 20 MiB.
    /// Long texts that segments store once are cached in up to a quarter as much again, and so are series and trace ids, in
    /// 4 to 16 MiB each.
    #[serde(with = "units::size")]
    pub segment_cache_bytes_max: u64,
    /// Capacity of the cache of the resources, scopes and series that fronts reference by hash. It needs about 64
    /// bytes per active series and front.
    #[serde(with = "units::size")]
    pub definition_cache_bytes_max: u64,
    /// Time without writes after which a window is fully compacted and compressed.
    #[serde(with = "units::duration")]
    pub full_compaction_after: Duration,
    /// The memory of all merges. Not a configuration key: the memory budget determines it.
    #[serde(skip)]
    pub merge_memory_bytes_max: u64,
}

/// Tiering of cold data to object storage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ObjectStoreConfig {
    /// Destination of cold data: `s3://bucket/folder`, `gs://bucket/folder`, `az://container/folder` or
    /// `file:///directory`. If empty, tiering is disabled.
    pub url: String,
    /// Age at which an idle window is tiered to the object store.
    #[serde(with = "units::duration")]
    pub tier_after: Duration,
    /// Time that a replica waits for each higher-ranked replica to upload a window, before it uploads the
    /// window itself.
    #[serde(with = "units::duration")]
    pub upload_takeover_after: Duration,
    /// Capacity of the block cache's disk tier, allocated at startup and capped at half of the free space.
    /// Less than `32MiB` disables it.
    #[serde(with = "units::size")]
    pub cache_bytes_max: u64,
    /// Capacity of the block cache's memory tier.
    #[serde(with = "units::size")]
    pub cache_memory_bytes_max: u64,
    /// Rate at which each storage node rereads tiered objects to verify their checksums. `0` disables scrubbing.
    #[serde(with = "units::size")]
    pub scrub_bytes_per_second: u64,
    /// Minimum time before the scrubber verifies an intact object again.
    #[serde(with = "units::duration")]
    pub scrub_interval: Duration,
}

/// Isolation between tenants. `otelctl tenant` sets their limits.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TenantsConfig {
    /// Longest time for which a request of a noisy tenant delays its next one. 0 disables the detection of noisy tenants.
    #[serde(with = "units::duration")]
    pub pacing_interval: Duration,
}

/// Service statistics, which fronts derive from spans and logs and store as metrics.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StatisticsConfig {
    /// Interval at which this front stores the statistics of finished minutes. 0 disables that; use it on all fronts if
    /// another generator writes `traces_spanmetrics_*` or `traces_service_graph_*`.
    #[serde(with = "units::duration")]
    pub interval: Duration,
}

/// The building of rollups. `otelctl retention set` enables them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RollupConfig {
    /// Interval at which this front looks for days whose rollups are missing or outdated. 0 disables that.
    #[serde(with = "units::duration")]
    pub interval: Duration,
}

/// Adaptive and tail sampling. `otelctl sampling` enables them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SamplingConfig {
    /// Interval at which this front adjusts adaptive sampling and looks for windows to tail sample. Spans should arrive
    /// within a third of it.
    #[serde(with = "units::duration")]
    pub interval: Duration,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TelemetryConfig {
    /// OTLP/gRPC `host:port` that receives the node's own metrics, logs and traces, for example a front of
    /// this cluster. The prefix `https://` selects TLS. If empty, nothing is exported.
    pub endpoint: String,
    /// A file whose first line is a token with the write scope, for the endpoint.
    pub token_file: String,
    /// The tenant that receives the telemetry. If empty, it is the token's tenant or `default`.
    pub tenant: String,
    /// Interval between exports of the node's own metrics.
    #[serde(with = "units::duration")]
    pub interval: Duration,
    pub log_format: LogFormat,
}

/// The format of the log on standard error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    Text,
    /// One object per line.
    Json,
}

/// Query limits. Separate from [`Limits`], whose serialized form is part of the protocol between nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueryConfig {
    /// Maximum duration of a query.
    #[serde(with = "units::duration")]
    pub timeout: Duration,
    /// Duration above which a front logs a query as slow. Zero disables the slow query log.
    #[serde(with = "units::duration")]
    pub slow_threshold: Duration,
    /// Maximum number of concurrent queries on a front. Further queries wait for up to `query.timeout`.
    pub concurrency_max: usize,
    /// Maximum length of the query text, in bytes.
    pub query_length_max: usize,
    /// Maximum number of series that a query holds, per node and in total.
    pub series_max: usize,
    /// Maximum number of samples that a query holds in memory, per node and in total.
    pub samples_max: usize,
    /// Limit on the tracked memory of all queries on a front. Further queries wait.
    #[serde(with = "units::size")]
    pub memory_bytes_max: u64,
    /// Capacity of a front's cache of range query results. 0 disables the cache.
    #[serde(with = "units::size")]
    pub cache_bytes_max: u64,
    /// Maximum number of log lines or traces in a response.
    pub entries_max: usize,
    /// Maximum number of steps in a range query.
    pub steps_max: usize,
    /// Maximum number of rows that a query decodes on one node.
    pub rows_scanned_max: u64,
    /// Maximum number of stored bytes that a query reads on one node.
    #[serde(with = "units::size")]
    pub bytes_scanned_max: u64,
    /// Age of the spans from which Jaeger's API lists services and operations. 0 means any.
    #[serde(with = "units::duration")]
    pub jaeger_lookback: Duration,
    /// Resource attributes that become labels of OTLP metrics.
    pub promote_resource_attributes: Vec<String>,
}

impl QueryConfig {
    /// The limits in the form that the query engines take.
    pub fn limits(&self) -> Limits {
        Limits {
            timeout_ms: self.timeout.as_millis() as u64,
            queries_max: self.concurrency_max,
            query_length_max: self.query_length_max,
            series_max: self.series_max,
            samples_max: self.samples_max,
            memory_bytes_max: self.memory_bytes_max,
            entries_max: self.entries_max,
            steps_max: self.steps_max,
            rows_scanned_max: self.rows_scanned_max,
            bytes_scanned_max: self.bytes_scanned_max,
            jaeger_lookback_ms: self.jaeger_lookback.as_millis() as u64,
            promoted_attributes: self.promote_resource_attributes.clone(),
            ..Limits::default()
        }
    }
}

impl Default for QueryConfig {
    fn default() -> Self {
        let limits = Limits::default();
        QueryConfig {
            timeout: Duration::from_millis(limits.timeout_ms),
            slow_threshold: Duration::from_secs(5),
            concurrency_max: limits.queries_max,
            query_length_max: limits.query_length_max,
            series_max: limits.series_max,
            samples_max: limits.samples_max,
            memory_bytes_max: limits.memory_bytes_max,
            cache_bytes_max: 128 << 20,
            entries_max: limits.entries_max,
            steps_max: limits.steps_max,
            rows_scanned_max: limits.rows_scanned_max,
            bytes_scanned_max: limits.bytes_scanned_max,
            jaeger_lookback: Duration::from_millis(limits.jaeger_lookback_ms),
            promote_resource_attributes: limits.promoted_attributes,
        }
    }
}

impl Default for NodeConfig {
    fn default() -> Self {
        NodeConfig {
            name: "node-1".into(),
            roles: vec![Role::Front, Role::Storage, Role::Meta],
            data_dir: "./oteld-data".into(),
            zone: String::new(),
            profile: Profile::default(),
            memory_bytes_max: 0,
        }
    }
}

impl Default for ListenConfig {
    fn default() -> Self {
        ListenConfig {
            otlp_grpc: "127.0.0.1:4317".into(),
            otlp_http: "127.0.0.1:4318".into(),
            query: "127.0.0.1:8081".into(),
            admin: String::new(),
            node: "127.0.0.1:7070".into(),
            open: false,
            hosts: Vec::new(),
            connections_max: 0,
            connection_bytes_max: 2 << 30,
        }
    }
}

impl Default for MetaConfig {
    fn default() -> Self {
        MetaConfig {
            members: Vec::new(),
            expected_storage_nodes: 0,
            replication_factor: 3,
            shards: 64,
            tenant_width: 0,
            replace_after: Duration::from_mins(15),
        }
    }
}

impl RetentionConfig {
    /// The same retention for every signal.
    pub fn all(text: &str) -> Self {
        RetentionConfig { metrics: text.into(), logs: text.into(), traces: text.into() }
    }

    fn texts(&self) -> [(Signal, &str); 3] {
        [(Signal::Metrics, &self.metrics), (Signal::Logs, &self.logs), (Signal::Traces, &self.traces)]
    }

    /// Retention per signal in seconds; 0 means forever. Omits malformed values, which [`Config::check`] rejects.
    pub fn seconds(&self) -> BTreeMap<Signal, u64> {
        let parsed = self.texts().map(|(signal, text)| Some((signal, parse_retention(text).ok()?)));
        parsed.into_iter().flatten().collect()
    }
}

impl Default for RetentionConfig {
    /// Keeps data forever, so that nothing is deleted unless the operator asks for it (docs/design/retention.md).
    fn default() -> Self {
        RetentionConfig::all("forever")
    }
}

impl Default for IngestConfig {
    fn default() -> Self {
        IngestConfig {
            request_bytes_max: 64 << 20,
            memory_bytes_max: 512 << 20,
            series_cache_bytes_max: 256 << 20,
            timeout: Duration::from_secs(8),
            age_max: Duration::from_hours(20 * 365 * 24),
            clock_skew_max: Duration::from_hours(24),
            cors_origins: Vec::new(),
            ha_replica_labels: vec!["__replica__".to_owned()],
        }
    }
}

impl Default for StorageConfig {
    fn default() -> Self {
        StorageConfig {
            memtable_bytes_max: 256 << 20,
            memtable_parts_max: 1 << 16,
            merge_memory_bytes_max: 8 << 30,
            min_free_bytes: 256 << 20,
            size_limit_notice: Duration::from_hours(1),
            wal_retention_bytes: 256 << 20,
            query_memory_bytes_max: 1 << 30,
            segment_cache_bytes_max: 256 << 20,
            definition_cache_bytes_max: 256 << 20,
            full_compaction_after: Duration::from_hours(1),
        }
    }
}

impl Default for ObjectStoreConfig {
    fn default() -> Self {
        ObjectStoreConfig {
            url: String::new(),
            tier_after: Duration::from_hours(48),
            upload_takeover_after: Duration::from_hours(1),
            cache_bytes_max: 4 << 30,
            cache_memory_bytes_max: 64 << 20,
            scrub_bytes_per_second: 1 << 20,
            scrub_interval: Duration::from_hours(7 * 24),
        }
    }
}

impl Default for TenantsConfig {
    fn default() -> Self {
        TenantsConfig { pacing_interval: Duration::from_millis(25) }
    }
}

impl Default for StatisticsConfig {
    fn default() -> Self {
        StatisticsConfig { interval: Duration::from_mins(1) }
    }
}

impl Default for RollupConfig {
    fn default() -> Self {
        RollupConfig { interval: Duration::from_mins(1) }
    }
}

impl Default for SamplingConfig {
    fn default() -> Self {
        SamplingConfig { interval: Duration::from_secs(30) }
    }
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        TelemetryConfig {
            endpoint: String::new(),
            token_file: String::new(),
            tenant: String::new(),
            interval: Duration::from_secs(15),
            log_format: LogFormat::Text,
        }
    }
}

impl TelemetryConfig {
    /// Returns the `host:port` of the endpoint.
    pub fn address(&self) -> &str {
        self.endpoint.trim_start_matches("http://").trim_start_matches("https://").trim_end_matches('/')
    }
}

impl MetaConfig {
    /// The number of storage nodes that the first placement waits for.
    pub fn founding_storage_nodes(&self) -> u32 {
        match self.expected_storage_nodes {
            0 => self.replication_factor,
            expected => expected,
        }
    }
}

impl Config {
    /// Returns whether the node runs `role`. The meta role applies only to the nodes in `meta.members`, so that one
    /// configuration template serves any number of nodes.
    pub fn has(&self, role: Role) -> bool {
        let is_own = |member: &String| member.split_once('=').is_some_and(|(name, _)| name == self.node.name);
        let is_listed = || self.meta.members.is_empty() || self.meta.members.iter().any(is_own);
        self.node.roles.contains(&role) && (role != Role::Meta || is_listed())
    }
}
