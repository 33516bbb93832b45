"""Measure the effect of configuration profiles, and the overhead of self-telemetry.

    benches/run.py tuning --cpus 0
    benches/run.py tuning --cpus 0 --variant node.profile=balanced --variant storage.memtable_bytes_max=64MiB
    benches/run.py tuning --cpus 0 --telemetry

Each variant gets a new node, which is loaded with logs, spans and metrics as fast as it accepts them. The load of each
signal pauses 16 times for queries, so that these see memtables at every fill level.
"""

import contextlib
import itertools
import shutil
import statistics
import time

from harness.load import Dataset, metricload
from harness.oteld import Oteld
from harness.report import markdown
from harness.server import BenchmarkError, free_address
from suites.metrics.queries import EXPRESSIONS, INTERVAL_SECONDS

PROFILES = ("balanced", "low-memory", "low-latency", "high-throughput")
PAUSES = 16
SCRAPES_PER_PAUSE = 2
ALL_LOGS = '{service_name=~".+"}'
# The path, the name of the query parameter, and the queries.
QUERIES = {
    "logs": (
        "/loki/api/v1/query_range",
        "query",
        [
            f'{ALL_LOGS} |= "quetzalcoatl"',
            f'{ALL_LOGS} | user_id="u100123"',
            '{service_name="checkout"}',
            f"sum by (detected_level) (count_over_time({ALL_LOGS}[5m]))",
        ],
    ),
    "traces": ("/tempo/api/search", "q", ['{ span.user.id = "u100123" }', "{ status = error }", "{ duration > 5s }"]),
    "metrics": ("/prometheus/api/v1/query_range", "query", [text.replace("$", "") for _, text, _ in EXPRESSIONS[:3]]),
}


class Node(Oteld):
    """A one-node cluster for all signals."""

    def __init__(self, label, settings, options):
        # Service statistics run on a timer, and would add to whichever step is in progress.
        super().__init__(label, options, ["statistics.interval=0s", *settings])

    def load(self, signal, part):
        """Sends OTLP requests, or the scrapes that end at a time."""
        if signal == "metrics":
            series = self.options.series
            metricload(self.options, self.address, series=series, scrapes=SCRAPES_PER_PAUSE, end=part, churn=0)
            return
        for body in part:
            self.send(signal, body)

    def query(self, signal, dataset):
        """Returns the latency of each query in milliseconds."""
        path, name, texts = QUERIES[signal]
        parameters = {"start": dataset.start, "end": dataset.end, "step": 300, "nocache": 1}
        return [self.timed(path, **{name: text}, **parameters)[1] for text in texts]


def workload(dataset, options):
    """Returns the parts of each signal's load."""
    parts = {}
    for signal in ("logs", "traces"):
        bodies = list(dataset.requests(options, signal))
        parts[signal] = [bodies[len(bodies) * n // PAUSES : len(bodies) * (n + 1) // PAUSES] for n in range(PAUSES)]
    return parts | {
        "metrics": [dataset.end - n * SCRAPES_PER_PAUSE * INTERVAL_SECONDS for n in reversed(range(PAUSES))]
    }


def measure_variant(node, dataset, parts):
    """Ingest CPU includes flushes and compactions. Queries wait for them, and are not counted."""
    results = {}
    for signal, of_signal in parts.items():
        latencies, cpu_seconds = [], -node.cpu_seconds()
        for part in of_signal:
            node.load(signal, part)
            node.settle(0.1)
            cpu_seconds += node.cpu_seconds()
            latencies += node.query(signal, dataset)
            cpu_seconds -= node.cpu_seconds()
        node.flush()
        node.settle(1)
        results[f"ingest CPU, {signal}, s"] = cpu_seconds + node.cpu_seconds()
        results[f"mean query latency, {signal}, ms"] = statistics.mean(latencies)
    return dict(sorted(results.items())) | {"peak RSS, MiB": node.peak_mib()}


def compare_variants(dataset, parts, options):
    columns = {}
    for variant in options.variant or [f"node.profile={name}" for name in PROFILES]:
        with Node("oteld", variant.split(","), options) as node:
            columns[variant] = measure_variant(node, dataset, parts)
        shutil.rmtree(node.directory)
    rows = [[key, *(f"{column[key]:,.1f}" for column in columns.values())] for key in columns[variant]]
    return markdown(["", *columns], rows)


def compare_telemetry(dataset, parts, options):
    """Runs a node that exports to itself between two that export nothing, whose difference shows the noise."""
    address, rows = free_address(), []
    variants = {"off": [], "on": [f"listen.otlp_grpc={address}", f"telemetry.endpoint={address}"], "control": []}
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(Node(label, settings, options)) for label, settings in variants.items()]

        def measure(name, action, steps):
            before = [node.cpu_seconds() for node in nodes]
            # Taking turns makes changes of the machine's speed affect all nodes alike.
            for step, order in zip(steps, itertools.cycle(itertools.permutations(nodes))):
                for node in order:
                    action(node, step)
            for node in nodes:
                node.settle(2)
            off, on, control = (node.cpu_seconds() - start for node, start in zip(nodes, before))
            rows.append(
                [name, *(f"{seconds:.2f}" for seconds in (off, control, on)), f"{2 * on / (off + control) - 1:+.1%}"]
            )

        measure(
            "ingest",
            lambda node, step: node.load(*step),
            [(signal, part) for signal in parts for part in parts[signal]],
        )
        measure("queries", lambda node, signal: node.query(signal, dataset), list(QUERIES) * 24)
        one_series = {"query": QUERIES["metrics"][2][0], "time": dataset.end}
        measure(
            f"{options.queries:,} one-series queries",
            lambda node, _: node.get("/api/v1/query", one_series),
            range(options.queries),
        )
        if b'"oteld"' not in nodes[1].get("/jaeger/api/services"):
            raise BenchmarkError("cannot measure self-telemetry: the node did not store its own spans")
    return markdown(["CPU, s", "off", "off, another node", "on", "overhead"], rows)


def add_options(add):
    add("--variant", action="append", metavar="KEY=VALUE,...", help="compare these settings instead of the profiles")
    add("--telemetry", action="store_true", help="measure self-telemetry instead of the profiles")
    add("--items", type=int, default=3_000_000, help="load this many log records, and as many spans [%(default)s]")
    add("--series", type=int, default=300_000, help="load 32 scrapes of this many series [%(default)s]")
    add("--queries", type=int, default=10_000, help="with --telemetry, run this many small queries [%(default)s]")


def run(options):
    dataset = Dataset(items=options.items, end=int(time.time()) // 7200 * 7200 - 600, seconds=3600)
    print((compare_telemetry if options.telemetry else compare_variants)(dataset, workload(dataset, options), options))
