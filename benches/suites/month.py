"""Compare builds on aggregations of a month of tiered spans: their first run, their first picture, and their refresh.

    benches/run.py month --data /var/tmp/month --oteld old=/tmp/oteld --oteld new=target/release/oteld

Each build loads its own copy of the data, as in the scale suite. The first run and the first picture each start a node
with empty caches. For the first picture, the query has the console's steps and the hint `with(sample=true)`, which
older builds ignore. The refresh is repeated while current spans arrive, with a range that ends now. Ratios are
relative to the first build.

Fails if a query fails, if exact results differ, or if fewer than 95 % of an estimate's intervals have the exact value.
"""

import contextlib
import dataclasses
import itertools
import json
import math
import pathlib
import shutil
import statistics
import sys
import time

from harness.command import add_query_options, builds, positive
from harness.load import DAY_SECONDS, Dataset, open_dataset
from harness.report import Column, disagreements, number, print_rows
from harness.server import fail_if_any
from suites.dashboards import Writers
from suites.dashboards.traffic import Traffic
from suites.scale import Node
from suites.search import trace_queries
from suites.search.query import tempo_samples

COVERAGE_MIN = 0.95
REFRESH_PAUSE_SECONDS = 1
# The console's boards have up to 90 steps.
CONSOLE_STEPS = 90
FIGURES = ("first run, ms", "requests", "share of bytes", "peak RSS, MiB", "first picture, ms", "refresh, ms")


@dataclasses.dataclass
class Run:
    body: dict
    ms: float


def aggregations(dataset, options):
    queries = [*trace_queries.metrics(dataset), *trace_queries.drilldown_metrics(dataset)]
    return [query for query in queries if options.only.search(query.name) and "last hour" not in query.name]


def run_query(node, query, hint=None, **overrides):
    parameters = {key: value for key, value in query.oteld.parameters.items() if key != "nocache"} | overrides
    if hint:
        parameters["q"] += f" with({hint})"
    # A single step would be aligned, and then reach beyond the range.
    is_instant = query.oteld.parameters["step"] == f"{node.dataset.seconds}s"
    path = query.oteld.path.removesuffix("_range") if is_instant else query.oteld.path
    begun = time.perf_counter()
    response = node.get(path, parameters, node.options.timeout + 1)
    ms = (time.perf_counter() - begun) * 1000
    print(f"{node.label}: {query.name}, {hint or 'refresh'}: {ms:.0f} ms", file=sys.stderr)
    body = json.loads(response)
    for series in body["series"] if is_instant else []:
        series["samples"] = [series | {"timestampMs": "0"}]
    return Run(body, ms)


@contextlib.contextmanager
def without_caches(node):
    """Starts a node with empty caches, and without the background job that would fill them."""
    shutil.rmtree(node.data / "node-1" / "object-cache", ignore_errors=True)
    usual = node.settings
    node.settings = [*usual, "statistics.interval=0s", "object_store.scrub_bytes_per_second=0"]
    with node:
        node.settings = usual
        node.settle(0.5)
        yield


def samples(body):
    """Returns the samples of a response by their labels and time."""
    return {
        (json.dumps(series["labels"]), sample["timestampMs"]): sample
        for series in body["series"]
        for sample in series["samples"]
    }


def coverage(estimate, exact):
    """Returns the share of an estimate's intervals that have the exact value."""
    truths = samples(exact)
    return statistics.mean(
        sample.get("lower", -math.inf) <= truths[key]["value"] <= sample.get("upper", math.inf)
        for key, sample in samples(estimate).items()
        if key in truths and "__meta_error" not in key[0]
    )


def measure_cold(node, query):
    """Returns the figures of a query on a node that has just started, and its exact result."""
    tiered_bytes = sum(path.stat().st_size for path in node.bucket.rglob("traces-*/*.seg"))
    with without_caches(node):
        exact = run_query(node, query, "sample=false")
        figures = {
            "first run, ms": exact.ms,
            "requests": node.metric("oteld_object_store_fetches_total"),
            "share of bytes": node.metric("oteld_object_store_fetched_bytes_total") / tiered_bytes,
            "peak RSS, MiB": node.peak_mib(),
        }
    step = max(int(query.oteld.parameters["step"].removesuffix("s")), node.dataset.seconds // CONSOLE_STEPS)
    with without_caches(node):
        estimate = run_query(node, query, "sample=true", step=step, bounds="true")
        figures["first picture, ms"] = estimate.ms
        if "status" in estimate.body:
            figures["coverage"] = coverage(estimate.body, run_query(node, query, "sample=false", step=step).body)
    return figures, tempo_samples(json.dumps(exact.body))


def measure_refreshes(node, queries, options):
    """Returns the median latency of each query after its first run."""
    medians = {}
    with node, Writers(node, Traffic(1, 0), ["traces"], options) as writers:
        for query in queries:
            times = []
            for _ in range(1 + options.repeat):
                time.sleep(REFRESH_PAUSE_SECONDS)
                now = int(time.time())
                times.append(run_query(node, query, start=now - node.dataset.seconds, end=now).ms)
            medians[query.name] = statistics.median(times[1:])
    fail_if_any(writers.problems)
    return medians


def print_figures(nodes, queries, figures):
    first = nodes[0].label
    for name in FIGURES:
        rows, ratios = [], {node.label: [] for node in nodes[1:]}
        for query in queries:
            values = {node.label: figures[node.label][query.name].get(name) for node in nodes}
            if None in values.values():
                continue
            row = {name: query.name} | {label: number(value, 0 if value >= 10 else 3) for label, value in values.items()}
            for label, of_build in ratios.items():
                of_build.append(values[label] / figures[first][query.name][name])
                row[f"{label}, ratio"] = number(of_build[-1], 3)
            rows.append(row)
        if rows:
            means = {f"{label}, ratio": number(statistics.geometric_mean(of), 3) for label, of in ratios.items()}
            print_rows([*rows, dict.fromkeys(rows[0], "") | {name: "geometric mean"} | means])
            print()


def add_options(add):
    add_query_options(add)
    add("--items", type=positive, help="load this many spans [100000000]")
    add("--days", type=positive, default=30, help="spread the spans over this many days [%(default)s]")
    add("--rate", type=positive, default=3000, help="send a third of this many spans per second [%(default)s]")
    add("--no-refresh", action="store_true", help="measure only first runs and first pictures")
    add("--data", type=pathlib.Path, metavar="DIR", help="keep the data in this directory, and reuse it")


def run(options):
    options.seconds = options.days * DAY_SECONDS
    # The spans that arrive during refreshes, even late ones, are then outside the range of the first runs.
    end = int(time.time()) // 3600 * 3600 - 3600
    dataset = open_dataset(options, Dataset(items=10**8, end=end, seconds=options.seconds))
    nodes = [Node(label, binary, dataset, options) for label, binary in builds(options)]
    for node in nodes:
        node.load()
    queries = aggregations(dataset, options)
    figures = {node.label: {} for node in nodes}
    problems = []
    # Builds take turns, so that a busy machine affects all alike.
    for query in queries:
        columns = []
        for node in nodes:
            figures[node.label][query.name], digest = measure_cold(node, query)
            columns.append(Column(node.label, False, {}, {query.name: {"digest": digest}}))
        problems += disagreements(query, columns)
    for node in nodes if not options.no_refresh else []:
        for name, ms in measure_refreshes(node, queries, options).items():
            figures[node.label][name]["refresh, ms"] = ms

    print_figures(nodes, queries, figures)
    for label, name in itertools.product(figures, figures[nodes[0].label]):
        if (share := figures[label][name].get("coverage")) is not None:
            print(f"{label}: {name}: {share:.1%} of the intervals have the exact value")
            problems += [f"{label}: {name}: the intervals are too narrow"] * (share < COVERAGE_MIN)
    fail_if_any(problems)
