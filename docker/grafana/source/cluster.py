"""The cluster dashboard, the starting point for an incident."""

from panels import CLUSTER, graph, node_variables, number, page, promql, rate, select, stacked, state, total


def highest(metric, where=""):
    """The highest value among the meta nodes, each of which reports on the whole cluster."""
    return f"max({select(metric, where, CLUSTER)})"


def recent(metric):
    """Omits a stopped node, whose last pushed sample would otherwise remain current for five minutes."""
    return f"last_over_time({select(metric)}[$__rate_interval])"


STATE = " or ".join(
    f"{code} * ({highest('oteld_cluster_state', where)} == 1)"
    for code, where in [(3, 'state="unavailable"'), (2, 'state="degraded"'), (1, 'state="healthy"')]
)

DASHBOARD = page(
    "cluster", "Cluster", "Is the cluster healthy, are clients affected, and which node is at fault?", node_variables(),
    [
        state("State", "The worst state that a meta node reports. `otelctl cluster status` gives the reasons.",
              STATE, {1: ("Healthy", "green"), 2: ("Degraded", "orange"), 3: ("Unavailable", "red")}),
        number("Unreachable nodes", "short", "Nodes that do not respond to a meta node.",
               highest("oteld_cluster_nodes_unreachable"), orange=1),
        number("Shards without quorum", "short", "Writes to these shards fail, and their queries are partial.",
               highest("oteld_cluster_shards_without_quorum"), red=1),
        number("Under-replicated shards", "short", "Do not restart a storage node while this is above 0.",
               highest("oteld_cluster_shards_under_replicated"), orange=1),
        state("Meta group", "Without a leader, writes and queries continue, but repairs and joins are blocked.",
              highest("oteld_meta_has_leader"), {0: ("No leader", "red"), 1: ("Has a leader", "green")}),
        number("Backup age", "s", "Time since the start of the last complete backup.",
               f"time() - ({highest('oteld_backup_last_success_timestamp_seconds')} > 0)",
               orange=2 * 86400).no_value("No backup"),
    ],
    "Are clients affected?",
    [
        stacked("Acknowledged items", "cps", "Points, log records and spans that reached a write quorum.",
                promql(rate("oteld_receive_items_total", "signal"), "{{signal}}")),
        graph("Failed requests", "reqps", "Continue on the Ingest or the Queries dashboard.",
              promql(rate("oteld_receive_replication_failures_total"), "writes without quorum"),
              promql(rate("oteld_receive_refused_total"), "refused writes"),
              promql(rate("oteld_query_responses_total", where='result="server_error"'), "failed queries"),
              promql(rate("oteld_query_partial_total"), "partial queries")),
    ],
    "Which node is at fault?",
    [
        stacked("Reporting nodes", "short", "One band per node. A band ends when the node's metrics stop arriving.",
                promql(f"group by (instance) ({recent('oteld_connections')})", "{{instance}}")).decimals(0),
        graph("Uptime", "s", "A drop to zero is a restart.",
              promql(f"time() - max by (instance) ({recent('oteld_process_start_time_seconds')})", "{{instance}}")),
        graph("Store faults", "short", "1 while a store refuses writes or cannot flush, compact or tier.",
              promql(total("oteld_store_read_only", "instance"), "{{instance}} read-only"),
              promql(total("oteld_store_maintenance_failing", "instance"), "{{instance}} maintenance")).decimals(0),
    ],
    [
        graph("CPU", "suffix: cores", "CPU time of the process per second.",
              promql(f"max by (instance) (rate({select('oteld_process_cpu_seconds_total')}[$__rate_interval]))",
                     "{{instance}}")),
        graph("Resident memory", "bytes", "Compare it with the container's limit.",
              promql(f"max by (instance) ({select('oteld_process_resident_memory_bytes')})", "{{instance}}")),
        graph("Connection usage", "percentunit", "Each node's fullest listener, against `listen.connections_max`.",
              promql(f"max by (instance) ({select('oteld_connections')} / {select('oteld_connections_limit')})",
                     "{{instance}}")),
    ],
    "Is the cluster recovering?",
    [
        graph("Shards", "short", "Shards of the whole cluster. A shard can be in several states.",
              promql(highest("oteld_cluster_shards"), "all"),
              promql(highest("oteld_cluster_shards_under_replicated"), "under-replicated"),
              promql(highest("oteld_cluster_shards_without_quorum"), "without quorum"),
              promql(highest("oteld_cluster_shards_moving"), "moving")).decimals(0),
        graph("Remaining snapshot transfer", "bytes", "A flat line above zero is a stalled catch-up.",
              promql(f"{total('oteld_catch_up_size_bytes', 'instance')}"
                     f" - {total('oteld_catch_up_copied_bytes', 'instance')}", "{{instance}}")),
        stacked("Meta leader", "short", "1 for the leader. Frequent changes indicate a slow disk or network.",
                promql(f"max by (instance) ({recent('oteld_meta_is_leader')})", "{{instance}}")).decimals(0),
    ],
)
