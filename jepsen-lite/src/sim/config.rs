//! The configuration of a simulated node.

use std::time::Duration;

use oteld::config::{
    Config, IngestConfig, ListenConfig, MetaConfig, NodeConfig, ObjectStoreConfig, QueryConfig,
    RetentionConfig, Role, RollupConfig, SamplingConfig, StatisticsConfig, StorageConfig,
};

use super::world::{DATA_DIR, REQUEST_BYTES_MAX, Shape};
use crate::clients::{DerivedData, SIZE_LIMIT_NOTICE};
use crate::nemesis::topology::Topology;

/// Memory budget for in-flight requests on a simulated front node. Small enough for the workload's overload
/// bursts to exceed it.
const MEMORY_BYTES_MAX: usize = 1 << 20;

const ZONES: [&str; 3] = ["a", "b", "c"];

pub(super) fn config(name: &str, shape: &Shape) -> Config {
    let Topology { storage, meta, fronts } = &shape.topology;
    let has = |names: &[String]| names.iter().any(|other| other == name);
    let roles = [(has(fronts), Role::Front), (has(storage), Role::Storage), (has(meta), Role::Meta)];
    let position =
        [storage, meta, fronts].into_iter().find_map(|names| names.iter().position(|other| other == name));
    let zone = position.filter(|_| shape.has_zones).map(|position| ZONES[position % ZONES.len()]);
    let listen = |port: u16| if has(fronts) { format!("0.0.0.0:{port}") } else { String::new() };
    let has_jobs = !matches!(shape.plan.derived_data, DerivedData::Off | DerivedData::Alerts);
    let interval = |default| if has_jobs { Duration::from_secs(1) } else { default };
    Config {
        node: NodeConfig {
            name: name.into(),
            roles: roles.into_iter().filter(|(has, _)| *has).map(|(_, role)| role).collect(),
            data_dir: DATA_DIR.into(),
            zone: zone.unwrap_or_default().to_owned(),
            ..NodeConfig::default()
        },
        listen: ListenConfig {
            otlp_grpc: listen(4317),
            otlp_http: listen(4318),
            query: "0.0.0.0:8081".into(),
            node: "0.0.0.0:7070".into(),
            open: true,
            ..ListenConfig::default()
        },
        advertise: format!("{name}:7070"),
        meta: MetaConfig {
            members: meta.iter().map(|name| format!("{name}={name}:7070")).collect(),
            expected_storage_nodes: storage.len() as u32,
            replication_factor: shape.replication_factor,
            shards: shape.shards,
            ..MetaConfig::default()
        },
        ingest: IngestConfig {
            timeout: Duration::from_millis(shape.ingest_timeout_ms),
            request_bytes_max: REQUEST_BYTES_MAX as usize,
            memory_bytes_max: MEMORY_BYTES_MAX,
            ..IngestConfig::default()
        },
        storage: StorageConfig {
            memtable_bytes_max: shape.memtable_bytes_max,
            min_free_bytes: 1 << 20,
            size_limit_notice: SIZE_LIMIT_NOTICE,
            wal_retention_bytes: shape.wal_keep_bytes,
            // Room for only a few segments, to exercise eviction and reloading.
            segment_cache_bytes_max: 64 << 10,
            full_compaction_after: if shape.tiers { Duration::ZERO } else { Duration::from_hours(1) },
            ..StorageConfig::default()
        },
        object_store: ObjectStoreConfig {
            url: if shape.tiers { "s3://simulated".to_owned() } else { String::new() },
            tier_after: Duration::ZERO,
            upload_takeover_after: Duration::ZERO,
            ..ObjectStoreConfig::default()
        },
        retention: RetentionConfig::all(shape.retention),
        query: QueryConfig { entries_max: 100_000_000, ..QueryConfig::default() },
        statistics: StatisticsConfig {
            interval: if shape.plan.derived_data == DerivedData::Simulated {
                Duration::from_secs(1)
            } else {
                Duration::ZERO
            },
        },
        rollups: RollupConfig { interval: interval(RollupConfig::default().interval) },
        sampling: SamplingConfig { interval: interval(SamplingConfig::default().interval) },
        withholds_metadata: shape.has_stale_maps,
        ..Config::default()
    }
}
