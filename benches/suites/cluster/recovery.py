"""Measures the CPU time of a restore and of an import from the bucket, relative to ingesting the data."""

import pathlib
import resource
import tempfile
import time

from harness.server import wait_until
from suites.cluster.comparison import print_table, ratio, variants
from suites.cluster.rebalance import measure_load
from suites.cluster.sender import check_count, send
from suites.cluster.servers import NO_PERIODIC_JOBS, idle_cluster
from suites.cluster.workload import prepare_all, recent_dataset

# Old enough to be tiered.
AGE_DAYS = 3


def client_cpu_seconds():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure_command(variant, workloads, options, *arguments):
    """Runs otelctl against an empty cluster. Returns the CPU seconds of both until the cluster is idle."""
    with idle_cluster(*variant, options) as cluster:
        before = cluster.meter.read()
        client_before = client_cpu_seconds()
        cluster.ctl(*arguments)
        client = client_cpu_seconds() - client_before
        cluster.flush_and_settle()
        usage = (cluster.meter.read() - before).net_of(cluster.idle)
        for workload in workloads:
            check_count(cluster, workload)
    return usage.cpu_seconds + client


def fill_bucket(variant, workloads, options, bucket):
    """Ingests the data into a cluster that tiers it at once. Returns the seconds until no segment is local."""
    settings = (f"object_store.url=file://{bucket}", "object_store.tier_after=1d", "storage.full_compaction_after=5s")
    with idle_cluster(*variant, options, NO_PERIODIC_JOBS + settings) as cluster:
        for workload in workloads:
            send(cluster, workload)
        begun = time.monotonic()
        cluster.flush()
        wait_until(f"{cluster.label} has tiered its data", lambda: not any(cluster.data.glob("**/segments/*.seg")))
        return time.monotonic() - begun


def measure(variant, workloads, options):
    with tempfile.TemporaryDirectory() as backup, tempfile.TemporaryDirectory() as bucket:
        with idle_cluster(*variant, options) as cluster:
            ingest = measure_load(cluster, workloads).cpu_seconds
            cluster.ctl("backup", backup)
        restore = measure_command(variant, workloads, options, "restore", backup)
        tiering_seconds = fill_bucket(variant, workloads, options, bucket)
        bucket_bytes = sum(path.stat().st_size for path in pathlib.Path(bucket).glob("**/*.seg"))
        imported = measure_command(variant, workloads, options, "storage", "import", f"file://{bucket}")
    return {
        **variant._asdict(),
        "ingest CPU until flushed, s": ingest,
        "restore CPU, s": restore,
        "restore / ingest": ratio(restore, ingest),
        "import CPU, s": imported,
        "import / ingest": ratio(imported, ingest),
        "tiered after, s": tiering_seconds,
        "bucket, MiB": bucket_bytes / 2**20,
    }


def run(options):
    workloads = prepare_all(options, recent_dataset(options.items, AGE_DAYS))
    rows = [measure(variant, workloads, options) for variant in variants(options)]
    print_table(f"About {options.items:,} items per signal:", rows)
