"""The dashboard of disks, the LSM tree and the object store."""

from panels import graph, node_variables, page, promql, rate, select, stacked, total

HEADROOM = f"{select('oteld_store_disk_free_bytes')} - {select('oteld_store_disk_reserve_bytes')}"

DASHBOARD = page(
    "storage", "Storage", "Will the disks last, does compaction keep up, and does tiering work?", node_variables(),
    "Will the disks last?",
    [
        graph("Disk headroom", "bytes", "Free space above `storage.min_free_bytes`. At zero, a node refuses writes.",
              promql(f"clamp_min(min by (instance) ({HEADROOM}), 0)", "{{instance}}")),
        stacked("Disk usage", "bytes", "Local files of the selected nodes, counting every replica.",
                promql(total("oteld_store_segment_size_bytes"), "segments"),
                promql(total("oteld_store_wal_size_bytes"), "WAL"),
                promql(total("oteld_object_store_cache_size_bytes", where='tier="disk"'), "block cache")),
        stacked("Rows by signal", "short", "Counts every replica, and duplicates that await compaction.",
                promql(total("oteld_store_rows", "signal"), "{{signal}}")),
    ],
    "Does compaction keep up?",
    [
        graph("Memtable size", "bytes", "A sawtooth is normal. Writes slow down at 1.5 times the memtable limit.",
              promql(total("oteld_store_memtable_size_bytes", "instance"), "{{instance}}")),
        graph("Segments", "short", "Fast growth means that compaction lags, or that timestamps span many windows.",
              promql(total("oteld_store_segments", "instance"), "{{instance}}")),
    ],
    [
        graph("Maintenance", "opm", "Completed operations. A node with traffic flushes at least every five minutes.",
              promql(f"60 * {rate('oteld_store_flushes_total')}", "flushes"),
              promql(f"60 * {rate('oteld_store_compactions_total')}", "compactions"),
              promql(f"60 * {rate('oteld_store_segments_tiered_total')}", "tiered segments")),
        graph("Failed background rounds", "opm", "Fronts run these jobs, and log the cause of a failure.",
              promql(f"60 * {rate('oteld_rollups_failures_total')}", "rollups"),
              promql(f"60 * {rate('oteld_sampling_failures_total')}", "sampling"),
              promql(f"60 * {rate('oteld_size_limits_failures_total')}", "size limits"),
              promql(f"60 * {rate('oteld_statistics_failures_total')}", "service statistics")),
    ],
    "Does tiering work?",
    [
        graph("Tiered data", "bytes", "Replicas share objects, so the bucket is smaller than the sum of these lines.",
              promql(total("oteld_store_tiered_size_bytes", "instance"), "{{instance}}")),
        graph("Object store errors", "reqps", "During an outage, tiering stops and queries of tiered data are partial.",
              promql(rate("oteld_object_store_errors_total", "instance"), "{{instance}}")),
        graph("Missing or corrupt objects", "short", "`otelctl storage verify --quick` names them.",
              promql(total("oteld_object_store_faulty_objects", "instance"), "{{instance}}")).decimals(0),
    ],
    [
        graph("Block cache lookups", "ops", "If disk misses dominate for days, raise `object_store.cache_bytes_max`.",
              promql(rate("oteld_object_store_cache_hits_total", "tier"), "{{tier}} hits"),
              promql(rate("oteld_object_store_cache_misses_total", "tier"), "{{tier}} misses")),
        graph("Downloads", "Bps", "Bytes fetched from the object store on cache misses and by prefetch.",
              promql(rate("oteld_object_store_fetched_bytes_total", "instance"), "{{instance}}")),
    ],
)
