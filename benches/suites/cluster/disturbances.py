"""Measures query latency while a node is slow, is frozen, joins or is drained."""

import collections
import concurrent.futures
import contextlib
import functools
import http.client
import itertools
import math
import signal
import time

from harness.load import failed_requests, otelload, repeating
from harness.report import quantile
from harness.server import BenchmarkError, fail_if_any
from suites.cluster.comparison import print_table, ratio, variants
from suites.cluster.queries import define, execute
from suites.cluster.sender import load
from suites.cluster.servers import REPLICAS, idle_cluster
from suites.cluster.workload import prepare_all, recent_dataset

# A large query would determine the quiet p98, and hide short stalls.
QUERY_NAMES = ("a few series", "newest 100 lines", "trace by id", "trace search")
QUERIES_IN_FLIGHT_MAX = 256
WRITTEN_LOGS_PER_SECOND = 1000
STOPPED_SECONDS = 0.9


class Phase:
    """The queries and writes during one disturbance."""

    def __init__(self, cluster, expected):
        self.cluster = cluster
        # Pairs of a query and its digest. The writes are newer than the queried period.
        self.expected = itertools.cycle(expected)
        self.next_start = time.monotonic()
        self.query_ms = []
        self.outcomes = collections.Counter()
        self.write_reports = []

    def run(self, disturb):
        """Sends queries and writes until `disturb` returns."""
        futures = []
        with concurrent.futures.ThreadPoolExecutor(QUERIES_IN_FLIGHT_MAX) as pool:
            # The inner block ends first, so that no query starts while the last run of otelload finishes.
            with repeating(self.write), repeating(lambda: futures.append(self.schedule_query(pool))):
                disturb()
        for future in futures:
            outcome, elapsed_ms = future.result()
            self.outcomes[outcome] += 1
            self.query_ms.append(elapsed_ms)

    def write(self):
        load_options = {"batch": 100, "rate": WRITTEN_LOGS_PER_SECOND, "duration": 2}
        self.write_reports.append(otelload(self.cluster, "logs", may_fail=True, **load_options))

    def schedule_query(self, pool):
        """Starts the next query on time even if earlier ones are stalled, which would otherwise be undersampled."""
        start = self.next_start
        self.next_start += 1 / self.cluster.options.query_rate
        time.sleep(max(0, start - time.monotonic()))
        return pool.submit(self.query, *next(self.expected), start)

    def query(self, query, expected, start):
        """Returns the outcome and the latency in milliseconds."""
        try:
            outcome = classify(execute(self.cluster, query), expected)
        except (OSError, http.client.HTTPException):
            outcome = "failed"
        return outcome, (time.monotonic() - start) * 1000


def classify(digest, expected):
    if digest is None:
        return "partial"
    return "complete" if all(map(math.isclose, digest, expected)) else "wrong"


def choose_victim(cluster):
    """Returns the process of the last node that is not the meta leader, so that no election is measured."""
    leader = cluster.status()["meta"]["leader"]
    return [process for name, process in zip(cluster.nodes, cluster.processes) if name != leader][-1]


@contextlib.contextmanager
def stopped(process):
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def slow_down(process, seconds):
    for _ in range(seconds):
        with stopped(process):
            time.sleep(STOPPED_SECONDS)
        time.sleep(1 - STOPPED_SECONDS)


def freeze(process, seconds):
    with stopped(process):
        time.sleep(seconds)


def join(cluster, nodes=1):
    for _ in range(nodes):
        cluster.add_node()
    cluster.wait_until_balanced()


def scenario(cluster):
    """Yields the name and the action of each phase, and lets the cluster recover in between."""
    seconds = cluster.options.seconds
    yield "quiet", functools.partial(time.sleep, seconds)
    for name, disturb in ((f"stopped {STOPPED_SECONDS} s of each second", slow_down), ("frozen", freeze)):
        yield name, functools.partial(disturb, choose_victim(cluster), seconds)
        cluster.wait_until_balanced()
        cluster.measure_idle()
    yield "join", functools.partial(join, cluster)
    cluster.measure_idle()
    # Some shards now replace all their replicas, one after the other.
    yield "five more join", functools.partial(join, cluster, 5)
    cluster.measure_idle()
    yield "quiet, with six more nodes", functools.partial(time.sleep, seconds)
    yield "drain", functools.partial(cluster.ctl, "node", "drain", list(cluster.nodes)[-1])


def measure(variant, workloads, queries, options):
    """Returns the phases by name."""
    phases = {}
    with idle_cluster(*variant, options) as cluster:
        load(cluster, workloads)
        expected = [(query, execute(cluster, query)) for query in queries]
        if any(digest is None for _, digest in expected):
            raise BenchmarkError(f"cannot measure {cluster.label}: it returns partial results without a disturbance")
        for name, disturb in scenario(cluster):
            phases[name] = Phase(cluster, expected)
            phases[name].run(disturb)
    return phases


def rows(phases):
    """Yields the row of each phase, with its ratio to the last quiet one."""
    for name, phase in phases.items():
        p98_ms = quantile(phase.query_ms, 0.98)
        if name.startswith("quiet"):
            quiet_ms = p98_ms
        yield {
            "phase": name,
            "queries": len(phase.query_ms),
            "median, ms": quantile(phase.query_ms, 0.5),
            "p98, ms": p98_ms,
            "/ quiet": ratio(p98_ms, quiet_ms),
            "max, ms": max(phase.query_ms),
            **{outcome: phase.outcomes[outcome] for outcome in ("partial", "failed", "wrong")},
            "failed writes": failed_requests(phase.write_reports),
        }


def run(options):
    selected = [variant for variant in variants(options) if variant.nodes >= REPLICAS]
    if not selected:
        print(f"Skipped: no cluster has {REPLICAS} nodes.\n")
        return
    dataset = recent_dataset(options.items)
    queries = [query for query in define(dataset) if query.name in QUERY_NAMES]
    workloads = prepare_all(options, dataset)
    problems = []
    for variant in selected:
        phases = measure(variant, workloads, queries, options)
        title = f"{variant.build} on {variant.nodes} nodes"
        print_table(f"{title}:", rows(phases))
        problems += [f"{title}, {name}: wrong results" for name, phase in phases.items() if phase.outcomes["wrong"]]
    fail_if_any(problems)
