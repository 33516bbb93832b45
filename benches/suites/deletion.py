"""Measure queries while deletions are pending, and the CPU of exports, on one node.

    benches/run.py deletion --items 1000000

Each deletion selects the rows of a thousandth of the users, or the lines with one number. A disk that counts as full
keeps the node from rewriting its segments, so the deletions stay pending. The queries are those of the search suite.
They alternate between that node and one without deletions.
"""

import json
import resource
import statistics
import time
import urllib.request

from harness.command import positive
from harness.load import Dataset
from harness.measure import measure
from harness.report import print_rows
from harness.server import OPENER, BenchmarkError
from suites.search import SIGNALS
from suites.search.servers import Build

DELETIONS_PATH = "/api/v1/admin/deletions"
FULL_DISK = "storage.min_free_bytes=1PiB"


def add_options(add):
    add("--items", type=positive, default=1_000_000, help="load this many items per signal [%(default)s]")
    add("--deletions", type=positive, default=100, help="add this many deletions per signal [%(default)s]")
    add("--repeat", type=positive, default=5, help="run each query this often [%(default)s]")
    add("--timeout", type=positive, default=300, help="cancel a query after this many seconds [%(default)s]")


def export_seconds(server, file_format):
    """Returns the CPU that the server and otelctl take to export everything."""
    client = lambda: sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    before = server.cpu_seconds() + client()
    server.ctl("export", server.signal, server.directory / file_format, "--format", file_format)
    return server.cpu_seconds() + client() - before


def delete(server, number):
    if server.signal == "traces":
        query = f'{{ span.user.id =~ ".*{number:03}" }}'
    else:
        query = '{service_name=~".+"} ' + (f'| user_id=~".*{number:03}"' if number % 2 else f'|= "{7000 + number}"')
    body = json.dumps({"tenant": "default", "signal": server.signal, "query": query}).encode()
    headers = {"Content-Type": "application/json"}
    OPENER.open(urllib.request.Request(f"http://{server.address}{DELETIONS_PATH}", body, headers)).close()


def latency_ms(server, query):
    result = measure(server, query.oteld, [])
    if "failure" in result:
        raise BenchmarkError(f"{query.name}: {result['error']}")
    return result["ms"]


def slowest_after(server, deletions, queries):
    """Adds the deletions with these numbers, runs each query once, and returns the longest latency."""
    for number in deletions:
        delete(server, number)
    return max(latency_ms(server, query) for query in queries)


def compare_queries(plain, pending, queries, options):
    """Returns the ratio of the least latencies of each query, by name."""
    times = {query.name: ([], []) for query in queries}
    for query in queries * options.repeat:
        for server, samples in zip((plain, pending), times[query.name]):
            samples.append(latency_ms(server, query))
    if not all(status["segments"] for status in pending.json(DELETIONS_PATH)):
        raise BenchmarkError("some deletions were no longer pending")
    return {name: min(slower) / min(baseline) for name, (baseline, slower) in times.items()}


def run_signal(signal, dataset, options):
    plain, pending = (Build(label, None, signal, options) for label in ("plain", "pending"))
    for server in (plain, pending):
        server.settings.append("statistics.interval=0s")
        with server:
            server.load(dataset)
            server.settle(server.quiet_seconds)
            if server is plain:
                ingest = server.cpu_seconds()
                parquet, otlp = (export_seconds(server, name) for name in ("parquet", "otlp"))
    pending.settings.append(FULL_DISK)
    queries = SIGNALS[signal].fixed(dataset)
    with plain, pending:
        # Warm the caches. The first query after a single deletion then costs one scan.
        slowest_after(pending, [], queries)
        one_scan_ms = slowest_after(pending, [0], queries)
        first_ms = slowest_after(pending, range(1, options.deletions), queries)
        ratios = compare_queries(plain, pending, queries, options)
    worst = max(ratios, key=ratios.get)
    return {
        "signal": signal,
        "pending / none, geometric mean": f"{statistics.geometric_mean(ratios.values()):.2f}",
        "worst query": f"{ratios[worst]:.2f}, {worst}",
        "first query after one deletion, ms": one_scan_ms,
        "after all, ms": first_ms,
        "ingest CPU, s": ingest,
        "Parquet export, s": parquet,
        "OTLP export, s": otlp,
    }


def run(options):
    dataset = Dataset(items=options.items, end=int(time.time()) // 3600 * 3600, seconds=7200)
    print_rows(run_signal(signal, dataset, options) for signal in SIGNALS)
