"""Measure startup time, memory and query latency as a node accumulates weeks of data.

    benches/run.py aging
    benches/run.py aging --set object_store.url=file:///tmp/history

Each series has a point every two hours, and a tenth of the series are replaced daily. The node may open 1,024 files.
Every sixth day it is flushed, restarted and queried.
"""

import resource
import time

from harness.command import positive
from harness.load import DAY_SECONDS, otelload
from harness.oteld import Oteld
from harness.report import print_rows

COMPACTION_SECONDS = 5
# otelload gives each resource this many series.
SERIES_PER_RESOURCE = 100


def load_day(node, day, options):
    common = {"connections": 4, "batch": 2000, "days_ago": options.days - day + 1}
    series = options.series
    otelload(node, "metrics", series=series, first_series=day * series // 10, items=series * 12, **common)
    for signal in ("logs", "traces"):
        otelload(node, signal, items=options.items, **common)


def wait_for_maintenance(node):
    """Watches counters instead of CPU time, because uploads mostly wait for the network."""
    counters = ("oteld_store_compactions_total", "oteld_store_segments_tiered_total")
    before = None
    while (now := list(map(node.metric, counters))) != before:
        before = now
        time.sleep(2 * COMPACTION_SECONDS + 1)


def query_ms(node, query, days):
    end = int(time.time())
    seconds = days * DAY_SECONDS
    times = {"start": end - seconds, "end": end, "step": seconds // 100}
    return node.timed("/prometheus/api/v1/query_range", query=query, nocache=1, **times)[1]


def measure(node, options):
    node.flush()
    wait_for_maintenance(node)
    node.stop()
    begun = time.perf_counter()
    node.start()
    # Selects one resource from the middle of the churned series.
    instance = options.days * options.series // 10 // SERIES_PER_RESOURCE // 2
    one_series = f'process_memory_usage_bytes{{service_instance_id=~".*-{instance:06}",http_route="/"}}'
    return {
        "startup, ms": (time.perf_counter() - begun) * 1000,
        **node.resources(),
        "last day's rate, ms": query_ms(node, "sum(rate(http_server_requests_total[6h]))", 1),
        "one series over all days, ms": query_ms(node, one_series, options.days),
        "repeated, ms": query_ms(node, one_series, options.days),
        "RSS after queries, MiB": node.resources()["RSS, MiB"],
        "segments": int(node.metric("oteld_store_segments")),
        "on disk, MiB": node.metric("oteld_store_segment_size_bytes") / 2**20,
        "tiered, MiB": node.metric("oteld_store_tiered_size_bytes") / 2**20,
    }


def rows(node, options):
    for day in range(1, options.days + 1):
        load_day(node, day, options)
        if day % 6 == 0 or day == options.days:
            yield {"days": day} | measure(node, options)


def add_options(add):
    add("--days", type=positive, default=30, help="write this many days [%(default)s]")
    add("--series", type=positive, default=100_000, help="keep this many series active [%(default)s]")
    add("--items", type=positive, default=20_000, help="write this many log records and spans per day [%(default)s]")


def run(options):
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
    with Oteld("oteld", options, [f"storage.full_compaction_after={COMPACTION_SECONDS}s"]) as node:
        print_rows(rows(node, options))
