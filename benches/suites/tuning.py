#!/usr/bin/env python3
"""Measures the effect of configuration profiles, and the overhead of self-telemetry. Needs Linux.

    cargo build --release && cargo build --release -p oteld-benches
    benches/tuning.py --cpus 0
    benches/tuning.py --cpus 0 --variant node.profile=balanced --variant storage.memtable_bytes_max=64MiB
    benches/tuning.py --cpus 0 --telemetry

Each variant gets a new node, which is loaded with logs, spans and metrics as fast as it accepts them. The load of each
signal pauses 16 times for queries, so that these see memtables at every fill level. Prints a Markdown table.
"""

import argparse
import contextlib
import itertools
import pathlib
import statistics
import subprocess
import tempfile
import time

from harness.command import run_main
from harness.report import markdown
from harness.server import SETTLE_SECONDS_MAX, BenchmarkError, free_address
from metrics.queries import EXPRESSIONS, INTERVAL_SECONDS
from search.servers import Dataset, Oteld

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
    """A one-node cluster for all signals, in a temporary directory."""

    def __init__(self, settings, options):
        self.temporary = tempfile.TemporaryDirectory()
        # Service statistics run on a timer, and would add to whichever step is in progress.
        settings = ["storage.full_compaction_after=1h", "statistics.interval=0s", *settings]
        own = {"data": pathlib.Path(self.temporary.name), "set": settings, "timeout": 60}
        super().__init__("oteld", options.oteld, "logs", argparse.Namespace(**vars(options), **own))

    def __exit__(self, *_):
        self.stop()
        self.temporary.cleanup()

    def load(self, signal, part):
        """Sends OTLP requests, or the scrapes that end at a time."""
        if signal == "metrics":
            flags = [f"--series={self.options.series}", f"--scrapes={SCRAPES_PER_PAUSE}", f"--end={part}", "--churn=0"]
            command = [self.options.metricload, f"--url=http://{self.address}/api/v1/write", *flags]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
            return
        self.ingest_url = f"{self.ingest_url.rpartition('/')[0]}/{signal}"
        for body in part:
            self.send(body)

    def query(self, signal, dataset):
        """Returns the latency of each query in milliseconds."""
        (path, name, texts), latencies = QUERIES[signal], []
        for text in texts:
            begun = time.perf_counter()
            self.get(path, {name: text, "start": dataset.start, "end": dataset.end, "step": 300, "nocache": 1})
            latencies.append((time.perf_counter() - begun) * 1000)
        return latencies


def workload(dataset, options):
    """Returns the parts of each signal's load."""
    parts = {}
    for signal in ("logs", "traces"):
        bodies = list(dataset.requests(options.otelgen, signal))
        parts[signal] = [bodies[len(bodies) * n // PAUSES : len(bodies) * (n + 1) // PAUSES] for n in range(PAUSES)]
    return parts | {"metrics": [dataset.end - n * SCRAPES_PER_PAUSE * INTERVAL_SECONDS for n in reversed(range(PAUSES))]}


def measure_variant(node, dataset, parts):
    """Ingest CPU includes flushes and compactions. Queries wait for them, and are not counted."""
    results = {}
    for signal, of_signal in parts.items():
        latencies, cpu_seconds = [], -node.cpu_seconds()
        for part in of_signal:
            node.load(signal, part)
            node.wait_until_idle(0.1, SETTLE_SECONDS_MAX)
            cpu_seconds += node.cpu_seconds()
            latencies += node.query(signal, dataset)
            cpu_seconds -= node.cpu_seconds()
        node.flush()
        node.wait_until_idle(1, SETTLE_SECONDS_MAX)
        results[f"ingest CPU, {signal}, s"] = cpu_seconds + node.cpu_seconds()
        results[f"mean query latency, {signal}, ms"] = statistics.mean(latencies)
    return dict(sorted(results.items())) | {"peak RSS, MiB": node.peak_mib()}


def compare_variants(dataset, parts, options):
    columns = {}
    for variant in options.variant or [f"node.profile={name}" for name in PROFILES]:
        with Node(variant.split(","), options) as node:
            columns[variant] = measure_variant(node, dataset, parts)
    rows = [[key, *(f"{column[key]:,.1f}" for column in columns.values())] for key in columns[variant]]
    return markdown(["", *columns], rows)


def compare_telemetry(dataset, parts, options):
    """Runs a node that exports to itself between two that export nothing, whose difference shows the noise."""
    address, rows = free_address(), []
    variants = [[], [f"listen.otlp_grpc={address}", f"telemetry.endpoint={address}"], []]
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(Node(settings, options)) for settings in variants]

        def measure(name, action, steps):
            before = [node.cpu_seconds() for node in nodes]
            # Taking turns makes changes of the machine's speed affect all nodes alike.
            for step, order in zip(steps, itertools.cycle(itertools.permutations(nodes))):
                for node in order:
                    action(node, step)
            for node in nodes:
                node.wait_until_idle(2, SETTLE_SECONDS_MAX)
            off, on, control = (node.cpu_seconds() - start for node, start in zip(nodes, before))
            rows.append([name, *(f"{seconds:.2f}" for seconds in (off, control, on)), f"{2 * on / (off + control) - 1:+.1%}"])

        measure("ingest", lambda node, step: node.load(*step), [(signal, part) for signal in parts for part in parts[signal]])
        measure("queries", lambda node, signal: node.query(signal, dataset), list(QUERIES) * 24)
        one_series = {"query": QUERIES["metrics"][2][0], "time": dataset.end}
        measure("10,000 one-series queries", lambda node, _: node.get("/api/v1/query", one_series), range(10_000))
        if b'"oteld"' not in nodes[1].get("/jaeger/api/services"):
            raise BenchmarkError("cannot measure self-telemetry: the node did not store its own spans")
    return markdown(["CPU, s", "off", "off, another node", "on", "overhead"], rows)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--variant", action="append", metavar="KEY=VALUE,...", help="compare these settings instead of the profiles")
    add("--telemetry", action="store_true", help="measure self-telemetry instead of the profiles")
    add("--items", type=int, default=3_000_000, help="load this many log records, and as many spans [%(default)s]")
    add("--series", type=int, default=300_000, help="load 32 scrapes of this many series [%(default)s]")
    for name in ("oteld", "otelgen", "metricload"):
        add(f"--{name}", default=f"target/release/{name}", metavar="BINARY", help="run this build [%(default)s]")
    add("--cpus", metavar="LIST", help="pin the servers to these CPUs with taskset")
    options = parser.parse_args()
    dataset = Dataset(items=options.items, end=int(time.time()) // 7200 * 7200 - 600, seconds=3600, seed=1, logs_dir=None)
    print((compare_telemetry if options.telemetry else compare_variants)(dataset, workload(dataset, options), options))
    return 0


if __name__ == "__main__":
    run_main("tuning", main)
