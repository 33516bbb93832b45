//! The metrics of a node with the storage role.

use oteld_columnar::model::{Signal, Tenant};
use oteld_env::Env;
use oteld_store::{BackgroundWork, Backlog, Store};

use crate::config::Config;
use crate::storage::service::StorageParts;
use crate::telemetry::metrics::Metric;

/// Maximum number of faulty objects that get a series of their own.
const FAULT_SERIES_MAX: usize = 20;

/// `parts` is absent until the node has joined its cluster.
pub(super) fn append(
    env: &Env,
    config: &Config,
    store: &Store,
    parts: Option<&StorageParts>,
    metrics: &mut Vec<Metric>,
) {
    if let Ok(bytes) = env.disk.free_bytes(&config.node.data_dir) {
        metrics.push(Metric::gauge("oteld.store.disk_free", "By", "Free space on the data disk.", bytes));
    }
    let help = "Free space below which the store refuses writes: `storage.min_free_bytes`.";
    metrics.push(Metric::gauge("oteld.store.disk_reserve", "By", help, config.storage.min_free_bytes));
    store_metrics(store, metrics);
    object_store_metrics(store, metrics);
    // Always present: the exporter registers only the metrics that exist at startup.
    catch_up_metrics(parts, metrics);
    let help = "Tracked memory of running queries on the storage node.";
    let bytes = parts.map_or(0, |parts| parts.leaf.memory_bytes());
    metrics.push(Metric::gauge("oteld.store.query_memory", "By", help, bytes));
}

fn catch_up_metrics(parts: Option<&StorageParts>, metrics: &mut Vec<Metric>) {
    let (done, total) = parts.map_or((0, 0), |parts| parts.fetchers.catch_up_bytes());
    let pinned = parts.map_or(0, |parts| parts.snapshots.pinned() as u64);
    for (name, unit, help, value) in [
        ("oteld.catch_up.copied", "By", "Bytes received in the current snapshot transfer.", done),
        ("oteld.catch_up.size", "By", "Size of the current snapshot transfer; 0 if there is none.", total),
        ("oteld.catch_up.snapshots", "{snapshot}", "Snapshots of this store that peers are copying.", pinned),
    ] {
        metrics.push(Metric::gauge(name, unit, help, value));
    }
}

fn store_metrics(store: &Store, metrics: &mut Vec<Metric>) {
    let status = store.status();
    for (name, unit, help, value) in [
        ("oteld.store.segments", "{segment}", "Local and tiered segments.", status.segments),
        ("oteld.store.segment_size", "By", "Bytes of segments on disk.", status.segment_bytes),
        (
            "oteld.store.tiered_size",
            "By",
            "Bytes of tiered objects, including those shared with other replicas.",
            status.tiered_bytes,
        ),
        ("oteld.store.wal_size", "By", "Bytes of WAL on disk.", status.wal_bytes),
        ("oteld.store.memtable_size", "By", "Bytes of memtables.", status.memtable_bytes),
        ("oteld.store.request_ids", "{request}", "Requests in memtables.", status.ids),
        (
            "oteld.store.request_filter_size",
            "By",
            "Memory of the request id filters that deduplicate retries.",
            status.id_filter_bytes,
        ),
        (
            "oteld.store.segment_cache_size",
            "By",
            "Memory of the segment metadata cache.",
            status.segment_cache_bytes,
        ),
        (
            "oteld.store.literal_cache_size",
            "By",
            "Memory of the cache of long texts that segments store once.",
            status.literal_cache_bytes,
        ),
        (
            "oteld.store.quarantined_batches",
            "{batch}",
            "Batches quarantined because they cannot be decoded.",
            status.set_aside,
        ),
        (
            "oteld.store.lost",
            "",
            "1 when synced data was lost and the store is out of service.",
            store.lost().is_some().into(),
        ),
        ("oteld.store.read_only", "", "1 when the store refuses writes.", status.read_only.is_some().into()),
        (
            "oteld.store.maintenance_failing",
            "",
            "1 when the last flush, compaction or tiering pass failed.",
            status.maintenance_error.is_some().into(),
        ),
    ] {
        metrics.push(Metric::gauge(name, unit, help, value));
    }
    for (name, unit, help, value) in [
        ("oteld.store.flushes", "{flush}", "Memtables written as segments.", status.flushes),
        ("oteld.store.compactions", "{compaction}", "Compactions completed.", status.compactions),
        (
            "oteld.store.segments_tiered",
            "{segment}",
            "Segments moved into the object store.",
            status.tierings,
        ),
        (
            "oteld.store.segments_installed",
            "{segment}",
            "Segments copied from peers by snapshot transfer.",
            status.segments_installed,
        ),
        (
            "oteld.store.shards_dropped",
            "{shard}",
            "Shards whose rows were deleted here after they moved to other stores.",
            status.shards_dropped,
        ),
        ("oteld.store.wal_groups", "{group}", "WAL group commits.", status.wal_groups),
    ] {
        metrics.push(Metric::counter(name, unit, help, value));
    }
    for (work, backlog) in &status.backlogs {
        backlog_metrics(*work, *backlog, metrics);
    }
    for signal in Signal::ALL {
        let floor = store.floor(&Tenant::default(), signal) / 1_000_000_000;
        let help = "Unix time before which the default tenant's data has expired; 0 if none has.";
        let metric = Metric::gauge("oteld.store.retention_floor", "s", help, floor);
        metrics.push(metric.with("signal", signal.name()));
    }
    // For every signal, so that an empty store has all metrics of a full one.
    for signal in Signal::ALL {
        let rows = status.rows.get(&signal).copied().unwrap_or_default();
        let metric = Metric::gauge(
            "oteld.store.rows",
            "{row}",
            "Rows stored, including duplicates that await compaction.",
            rows,
        );
        metrics.push(metric.with("signal", signal.name()));
    }
}

fn backlog_metrics(work: BackgroundWork, backlog: Backlog, metrics: &mut Vec<Metric>) {
    for (name, unit, help, value) in [
        (
            "oteld.store.backlog_segments",
            "{segment}",
            "Segments, or memtables, for which background work is due.",
            backlog.segments,
        ),
        ("oteld.store.backlog_size", "By", "Bytes for which background work is due.", backlog.bytes),
        (
            "oteld.store.backlog_age",
            "s",
            "How long the oldest background work has been due.",
            backlog.age_seconds,
        ),
    ] {
        metrics.push(Metric::gauge(name, unit, help, value).with("work", work.name()));
    }
}

fn object_store_metrics(store: &Store, metrics: &mut Vec<Metric>) {
    let help = "Failed object store requests, excluding requests for missing objects.";
    metrics.push(Metric::counter("oteld.object_store.errors", "{request}", help, store.object_errors()));
    let faulty = store.faulty_objects();
    let help = "Referenced objects that are known to be missing, corrupt or archived.";
    metrics.push(Metric::gauge("oteld.object_store.faulty_objects", "{object}", help, faulty.len() as u64));
    for reference in faulty.into_iter().take(FAULT_SERIES_MAX) {
        let help = "1 for each of the first missing, corrupt or archived objects.";
        let fault = reference.fault.map(|fault| fault.to_string()).unwrap_or_default();
        let metric = Metric::gauge("oteld.object_store.fault", "", help, 1);
        metrics.push(metric.with("object", reference.object.name).with("fault", fault));
    }
    let reads = store.object_reads();
    let help = "Bytes downloaded from the object store on cache misses and by prefetch.";
    metrics.push(Metric::counter("oteld.object_store.fetched", "By", help, reads.fetched_bytes));
    let help = "Requests to the object store on cache misses and by prefetch.";
    metrics.push(Metric::counter("oteld.object_store.fetches", "{request}", help, reads.fetches));
    for (tier, stats) in [("memory", reads.memory), ("disk", reads.disk)] {
        let help = "Bytes that a cache tier occupies. The disk tier is reserved in full at startup.";
        let size = Metric::gauge("oteld.object_store.cache_size", "By", help, stats.size_bytes);
        metrics.push(size.with("tier", tier));
        for (name, unit, help, value) in [
            ("oteld.object_store.cache_hits", "{lookup}", "Block cache hits.", stats.hits),
            ("oteld.object_store.cache_misses", "{lookup}", "Block cache misses.", stats.misses),
            ("oteld.object_store.cache_hit", "By", "Bytes served from the block cache.", stats.hit_bytes),
        ] {
            metrics.push(Metric::counter(name, unit, help, value).with("tier", tier));
        }
    }
}
