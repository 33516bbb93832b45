"""Measures the CPU time, traffic and fsyncs per ingested item."""

import dataclasses
import itertools

from harness.load import SIGNALS
from harness.report import number
from suites.cluster.comparison import print_table, ratio, ratio_cells, variants
from suites.cluster.sender import check_count, send
from suites.cluster.servers import idle_cluster
from suites.cluster.usage import Usage
from suites.cluster.workload import REQUEST_ITEMS, prepare, recent_dataset

FRONTS = {"one": "one front", "all": "all fronts"}


@dataclasses.dataclass(frozen=True)
class Cost:
    idle: Usage
    # Gross usage from the first request on.
    until_acknowledged: Usage
    until_flushed: Usage
    fsyncs: float
    retries: int
    replica_sets: int


def measure(variant, workload, fronts, options):
    with idle_cluster(*variant, options) as cluster:
        fsyncs_before = cluster.wal_fsyncs()
        before = cluster.meter.read()
        retries = send(cluster, workload, fronts)
        until_acknowledged = cluster.meter.read() - before
        cluster.flush_and_settle()
        until_flushed = cluster.meter.read() - before
        fsyncs = cluster.wal_fsyncs() - fsyncs_before
        check_count(cluster, workload)
        return Cost(cluster.idle, until_acknowledged, until_flushed, fsyncs, retries, len(set(cluster.replica_sets())))


def cpu_rows(workload, costs):
    def per_item_us(usage):
        return usage.cpu_seconds / workload.items * 1e6

    acknowledged = {variant: per_item_us(cost.until_acknowledged.net_of(cost.idle)) for variant, cost in costs.items()}
    flushed = {variant: per_item_us(cost.until_flushed.net_of(cost.idle)) for variant, cost in costs.items()}
    for variant, cost in costs.items():
        yield {
            **variant._asdict(),
            "items/s": number(workload.items / cost.until_acknowledged.seconds, 0),
            "idle, % of a core": cost.idle.cores * 100,
            "gross until acknowledged": per_item_us(cost.until_acknowledged),
            "until acknowledged": acknowledged[variant],
            **{f"acknowledged {title}": cell for title, cell in ratio_cells(variant, acknowledged).items()},
            "until flushed": flushed[variant],
            **{f"flushed {title}": cell for title, cell in ratio_cells(variant, flushed).items()},
        }


def traffic_rows(workload, costs):
    requests = len(workload.bodies)
    for variant, cost in costs.items():
        usage = cost.until_flushed.net_of(cost.idle)
        yield {
            **variant._asdict(),
            "replica sets": cost.replica_sets,
            "bytes per item": usage.bytes / workload.items,
            "/ gzipped": ratio(usage.bytes, workload.body_bytes),
            "messages per request": usage.messages / requests,
            "fsyncs per request": cost.fsyncs / requests,
            "retries": cost.retries,
        }


def compare(workload, size, fronts, options):
    print(
        f"### {workload.signal}, {REQUEST_ITEMS[size]:,} items per request, {FRONTS[fronts]}\n\n"
        f"{workload.items:,} items of {workload.body_bytes / workload.items:.1f} gzipped bytes.\n",
        flush=True,
    )
    costs = {variant: measure(variant, workload, fronts, options) for variant in variants(options)}
    print_table("CPU µs per item:", cpu_rows(workload, costs))
    print_table("Traffic between nodes, and WAL fsyncs:", traffic_rows(workload, costs))


def run(options):
    for signal, size in itertools.product(options.signal or SIGNALS, options.size or REQUEST_ITEMS):
        dataset = recent_dataset(options.items if size == "large" else options.small_items)
        workload = prepare(options, signal, dataset, size)
        for fronts in options.fronts or FRONTS:
            compare(workload, size, fronts, options)
