"""Measure queries of tiered data: their downloads, and their latency with an empty and a warm block cache.

    benches/run.py tiering --oteld old=/tmp/oteld --oteld new=target/release/oteld
    benches/run.py tiering --items 250000 --windows 24 --nodes 3 --repeat 1

The data and the queries are those of the search suite; without --only, a few of them run. The object store is a local
directory, so the times include no network latency. The first build loads the data, and all builds query it. Fails if a
query fails or results differ.
"""

import itertools
import pathlib
import re
import shutil
import time

from harness import report
from harness.command import UsageError, add_query_options, builds, positive
from harness.load import DAY_SECONDS, Dataset, open_dataset
from harness.measure import measure
from harness.oteld import Oteld
from harness.server import BenchmarkError, fail_if_any, wait_until
from suites.search import SIGNALS, log_queries, logs, spans, trace_queries

DEFAULT_QUERIES = re.compile(
    "^(absent word|rare substring|common phrase|trace (by )?id|(volume|span rate) of one service)$|absent UUID"
)
CACHE_STATES = ("empty cache", "memory tier", "disk tier")
WINDOW_SECONDS = 7200


def queries_of(signal, dataset):
    if signal == "logs":
        panel = logs.metric(dataset, "volume of one service", log_queries.JSON & logs.DROP_ERRORS, logs.LEVEL)
    else:
        panel = spans.metric(dataset, "span rate of one service", trace_queries.FILTERS["service"])
    return [*SIGNALS[signal].fixed(dataset), panel]


class TieredCluster(Oteld):
    """A cluster with one signal, all of which is in the bucket."""

    def __init__(self, label, binary, signal, options):
        super().__init__(label, options, nodes=options.nodes, binary=binary, directory=signal)
        self.bucket = self.directory / "bucket"
        self.settings += [
            f"object_store.url=file://{self.bucket}",
            "object_store.scrub_bytes_per_second=0",
            "object_store.cache_bytes_max=512MiB",
            "statistics.interval=0s",
            f"query.timeout={options.timeout}s",
        ]

    def total(self, name):
        return sum(self.metric(name, address=listen["query"]) for listen in self.nodes.values())

    def downloads(self):
        """Returns the bytes and the requests of all nodes since they started."""
        return [self.total(f"oteld_object_store_{name}_total") for name in ("fetched_bytes", "fetches")]

    def is_tiered(self):
        return self.total("oteld_store_tiered_size_bytes") > 10 * self.total("oteld_store_segment_size_bytes")

    def load(self, signal, dataset):
        with self:
            dataset.send(self, signal)
            self.flush()
        # Tiering starts only now, so that each window becomes one object.
        self.settings.append("storage.full_compaction_after=0s")
        with self:
            wait_until("the data is tiered", self.is_tiered)
            self.settle(2)

    def object_sizes(self):
        return [path.stat().st_size for path in self.bucket.rglob("*.seg")]


def sample(cluster, query, column):
    """Adds one run of a query to a column."""
    before = cluster.downloads()
    result = measure(cluster, query.oteld, column.get(query, "times_ms") or [])
    if "failure" in result:
        raise BenchmarkError(f"cannot run {query.name} on {column.label}: {result['error']}")
    result["downloads"] = [after - earlier for after, earlier in zip(cluster.downloads(), before, strict=True)]
    column.results[query.name] = result | {"peak_mib": max(cluster.peak_mib(), column.get(query, "peak_mib") or 0)}


def compare(clusters, queries, options):
    """Returns a column per build and cache state. Builds take turns, so that a busy machine affects all alike."""
    columns = {
        cluster: [report.Column(f"{cluster.label}, {state}", False, {}, {}) for state in CACHE_STATES]
        for cluster in clusters
    }
    for _, query, cluster in itertools.product(range(options.repeat), queries, clusters):
        empty, memory, disk = columns[cluster]
        for name in cluster.nodes:
            shutil.rmtree(cluster.data / name / "object-cache")
        with cluster:
            sample(cluster, query, empty)
            sample(cluster, query, memory)
        # Only the disk tier survives a restart.
        with cluster:
            sample(cluster, query, disk)
    return list(itertools.chain(*columns.values()))


def downloads_table(signal, queries, columns, sizes):
    """Formats the downloads of each query, as a share of the bucket's bytes and as requests."""

    def cell(query, column):
        fetched_bytes, requests = column.get(query, "downloads")
        return f"{fetched_bytes / sum(sizes):.3f}" + (f" in {requests:,.0f}" if requests else "")

    title = f"{signal}, share of {sum(sizes) / 1e6:.1f} MB in {len(sizes)} objects, in requests"
    rows = [[query.name, *(cell(query, column) for column in columns)] for query in queries]
    return report.markdown([title, *(column.title for column in columns)], rows)


def add_options(add):
    add_query_options(add)
    add("--items", type=positive, default=1_000_000, help="load this many items per signal [%(default)s]")
    add("--windows", type=positive, default=5, help="spread the items over this many two-hour windows [%(default)s]")
    add("--nodes", type=positive, default=1, help="run this many nodes, each with all shards [%(default)s]")
    add("--data", type=pathlib.Path, metavar="DIR", help="keep the data in this directory, and reuse it")


def run(options):
    # The data is older than the default `object_store.tier_after`.
    end = int(time.time()) // WINDOW_SECONDS * WINDOW_SECONDS - 3 * DAY_SECONDS
    options.seconds = options.windows * WINDOW_SECONDS
    dataset = open_dataset(options, Dataset(items=options.items, end=end, seconds=options.seconds))
    pattern = options.only if options.only.pattern else DEFAULT_QUERIES
    selected = {
        signal: queries
        for signal in SIGNALS
        if (queries := [query for query in queries_of(signal, dataset) if pattern.search(query.name)])
    }
    if not selected:
        raise UsageError("no query matches --only; see `search --list`")
    for signal, queries in selected.items():
        if not (options.data / signal).exists():
            TieredCluster(*builds(options)[0], signal, options).load(signal, dataset)
        clusters = [TieredCluster(label, binary, signal, options) for label, binary in builds(options)]
        columns = compare(clusters, queries, options)
        cold = columns[:: len(CACHE_STATES)]
        print(downloads_table(signal, queries, cold, clusters[0].object_sizes()), end="\n\n")
        print(report.table(signal, queries, columns), end="\n\n", flush=True)
        fail_if_any(report.problems(queries, columns))
