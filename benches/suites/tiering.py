"""Measure queries of tiered data with an empty block cache, and from its memory and disk tiers.

    benches/run.py tiering --oteld old=/tmp/oteld --oteld new=target/release/oteld

The data and the queries are those of the search suite; without --only, a few of them run. The object store is a local
directory, so the times include no network latency. Fails if a query fails or results differ.
"""

import itertools
import re
import shutil
import time

from harness import report
from harness.command import UsageError, add_query_options, builds, positive
from harness.load import DAY_SECONDS, Dataset
from harness.measure import measure
from harness.oteld import Oteld
from harness.server import BenchmarkError, fail_if_any, wait_until
from suites.search import SIGNALS

DEFAULT_QUERIES = re.compile("^(absent word|rare substring|common phrase|trace by id)$|absent UUID")
CACHE_STATES = ("empty cache", "memory tier", "disk tier")


def load(label, binary, signal, dataset, options):
    """Returns a stopped node whose segments are all tiered."""
    node = Oteld(label, options, binary=binary, directory=f"{label}-{signal}")
    node.settings += [
        f"object_store.url=file://{node.directory / 'bucket'}",
        "object_store.scrub_bytes_per_second=0",
        "storage.full_compaction_after=0s",
        "statistics.interval=0s",
        f"query.timeout={options.timeout}s",
    ]

    def is_tiered():
        return node.metric("oteld_store_tiered_size_bytes") > 10 * node.metric("oteld_store_segment_size_bytes")

    with node:
        dataset.send(node, signal)
        node.flush()
        wait_until("the data is tiered", is_tiered)
        node.settle(2)
    return node


def sample(node, query, column):
    """Adds one run of a query to a column."""
    result = measure(node, query.oteld, column.get(query, "times_ms") or [])
    if "failure" in result:
        raise BenchmarkError(f"cannot run {query.name} on {column.label}: {result['error']}")
    column.results[query.name] = result | {"peak_mib": max(node.peak_mib(), column.get(query, "peak_mib") or 0)}


def compare(nodes, queries, options):
    """Returns a column per node and cache state. Nodes take turns, so that a busy machine affects all alike."""
    columns = {
        node: [report.Column(f"{node.label}, {state}", False, {}, {}) for state in CACHE_STATES] for node in nodes
    }
    for _, query, node in itertools.product(range(options.repeat), queries, nodes):
        empty, memory, disk = columns[node]
        shutil.rmtree(node.data / "node-1" / "object-cache")
        with node:
            sample(node, query, empty)
            sample(node, query, memory)
        # Only the disk tier survives a restart.
        with node:
            sample(node, query, disk)
    return list(itertools.chain(*columns.values()))


def add_options(add):
    add_query_options(add)
    add("--items", type=positive, default=1_000_000, help="load this many items per signal [%(default)s]")


def run(options):
    # The data is older than the default `object_store.tier_after`.
    dataset = Dataset(items=options.items, end=int(time.time()) // 7200 * 7200 - 3 * DAY_SECONDS, seconds=7200)
    pattern = options.only if options.only.pattern else DEFAULT_QUERIES
    selected = {
        signal: queries
        for signal, definitions in SIGNALS.items()
        if (queries := [query for query in definitions.fixed(dataset) if pattern.search(query.name)])
    }
    if not selected:
        raise UsageError("no query matches --only; see `search --list`")
    for signal, queries in selected.items():
        nodes = [load(label, binary, signal, dataset, options) for label, binary in builds(options)]
        columns = compare(nodes, queries, options)
        print(report.table(signal, queries, columns), end="\n\n", flush=True)
        fail_if_any(report.problems(queries, columns))
