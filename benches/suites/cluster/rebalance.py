"""Measures the CPU time and traffic of growing a cluster, relative to ingesting its data."""

from harness.command import builds
from suites.cluster.comparison import print_table, ratio
from suites.cluster.sender import check_count, load
from suites.cluster.servers import idle_cluster
from suites.cluster.workload import prepare_all, recent_dataset

NODES_BEFORE = 3
NODES_AFTER = 9


def measure_load(cluster, workloads):
    before = cluster.meter.read()
    load(cluster, workloads)
    return (cluster.meter.read() - before).net_of(cluster.idle)


def measure_growth(cluster):
    """Returns the seconds until the shards are balanced, and the net usage until the nodes are idle again."""
    before = cluster.meter.read()
    for _ in range(NODES_AFTER - NODES_BEFORE):
        cluster.add_node()
    cluster.wait_until_balanced()
    seconds = (cluster.meter.read() - before).seconds
    cluster.measure_idle()
    return seconds, (cluster.meter.read() - before).net_of(cluster.idle)


def moved_share(old_sets, new_sets):
    moved = sum(len(new - old) for old, new in zip(old_sets, new_sets, strict=True))
    return moved / sum(map(len, old_sets))


def measure(build, workloads, options):
    with idle_cluster(build, NODES_BEFORE, options) as cluster:
        ingest = measure_load(cluster, workloads)
        segment_mib = cluster.stored_mib()["stored, MiB"]
        old_sets = cluster.replica_sets()
        seconds, growth = measure_growth(cluster)
        moved_mib = segment_mib * moved_share(old_sets, cluster.replica_sets())
        for workload in workloads:
            check_count(cluster, workload)
    traffic_mib = growth.bytes / 2**20
    return {
        "build": build,
        "ingest CPU until flushed, s": ingest.cpu_seconds,
        "rebalance CPU, s": growth.cpu_seconds,
        "/ ingest": ratio(growth.cpu_seconds, ingest.cpu_seconds),
        "segments that change owner, MiB": moved_mib,
        "between nodes, MiB": traffic_mib,
        "/ segments": ratio(traffic_mib, moved_mib),
        "duration, s": seconds,
    }


def run(options):
    workloads = prepare_all(options, recent_dataset(options.items))
    rows = [measure(build, workloads, options) for build, _ in builds(options)]
    print_table(f"From {NODES_BEFORE} to {NODES_AFTER} nodes, with about {options.items:,} items per signal:", rows)
