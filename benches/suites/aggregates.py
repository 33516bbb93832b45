#!/usr/bin/env python3
"""Measures the service statistics against a scan, a refreshed dashboard against its first load, and rollups against raw samples.

    cargo build --release && cargo build --release -p oteld-benches
    benches/aggregates.py --spans 10000000 --series 5000 --rollup-series 1000 --cpus 0

Prints a Markdown table, and exits with 1 if a result differs from its reference.
"""

import argparse
import json
import math
import pathlib
import statistics
import subprocess
import tempfile
import time
import urllib.request

from harness.command import run_main
from harness.report import markdown
from harness.server import FULL_COMPACTION_SECONDS, OPENER, SETTLE_SECONDS_MAX, BenchmarkError, Server, free_address, single_node_command
from metrics.queries import EXPRESSIONS, INTERVAL_SECONDS
from search.servers import Dataset

DAY_SECONDS = 86_400
STEP_SECONDS = 60
REFRESHES = 5
ROLLUP_DAYS = 30


class Oteld(Server):
    ready_path = "/readyz"
    interval = "0s"
    settings = ()

    def configure(self):
        self.address, self.otlp = free_address(), free_address()
        settings = [f"statistics.interval={self.interval}", "rollups.interval=1s", *self.settings]
        return [single_node_command(self.binary, self.data, self.address, self.otlp, free_address(), settings)]

    def flush(self):
        """Compares replicas, which flushes the memtables first, and waits for the compactions."""
        self.get("/api/v1/admin/shards/compare", {"before_unix_nano": 1})
        self.wait_until_idle(2, SETTLE_SECONDS_MAX)

    def send_scrapes(self, series, end, seconds, *flags):
        flags += (f"--series={series}", f"--scrapes={seconds // INTERVAL_SECONDS}", f"--end={end}", "--pods=small")
        command = [self.options.metricload, f"--url=http://{self.address}/api/v1/write", *flags]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def timed(self, path, **parameters):
        """Returns a response and its latency in milliseconds."""
        begun = time.monotonic()
        body = self.get(path, parameters)
        elapsed = time.monotonic() - begun
        return json.loads(body), elapsed * 1000


def counts(response):
    services = [(of["name"], of["spans"]["count"], of["spans"]["errors"]) for of in response["services"]]
    return sorted(services), response["dependencies"]


def measure_statistics(server, options):
    dataset = Dataset(items=options.spans, end=int(time.time()) - 600, seconds=options.seconds, seed=1, logs_dir=None)
    for body in dataset.requests(options.otelgen, "traces"):
        headers = {"Content-Type": "application/x-protobuf"}
        OPENER.open(urllib.request.Request(f"http://{server.otlp}/v1/traces", body, headers)).close()
    server.flush()
    ingest_seconds = server.cpu_seconds()

    def query():
        return server.timed("/api/v1/services/stats", start=dataset.start - 60, end=dataset.end + 60)

    def stored_minutes():
        lines = server.get("/metrics").decode().splitlines()
        return next(float(line.split()[-1]) for line in lines if line.startswith('oteld_statistics_minutes_total{result="stored"'))

    scanned, scan_ms = min((query() for _ in range(2)), key=lambda result: result[1])
    server.stop()
    server.interval = "5s"
    server.start()
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    while stored_minutes() < scanned["scanned_minutes"]:
        if time.monotonic() > deadline:
            raise BenchmarkError("cannot measure the statistics: not all minutes were stored")
        time.sleep(0.5)
    backfill_seconds = server.cpu_seconds()
    yield f"storing the statistics of {options.spans:,} spans; ingesting them, CPU s", backfill_seconds, ingest_seconds
    for state in ("unflushed", "flushed"):
        results = [query() for _ in range(9)]
        if any(counts(response) != counts(scanned) or response["scanned_minutes"] for response, _ in results):
            raise BenchmarkError("the stored statistics differ from the scanned ones")
        name = f"statistics of {scanned['scanned_minutes']} minutes, {state}; by a scan, ms"
        yield name, statistics.median(ms for _, ms in results), scan_ms
        server.flush()


def is_same_result(one, other):
    def points(response):
        result = response["data"]["result"]
        return {(str(of["metric"]), at): float(value) for of in result for at, value in of["values"]}

    one, other = points(one), points(other)
    return one.keys() == other.keys() and all(math.isclose(one[key], other[key]) or math.isnan(one[key]) for key in one)


def measure_dashboard(server, options):
    """Loads a day of scrapes. Each refresh moves the range by a step, after the scrapes of that step have arrived."""

    def load(end, **extra):
        panels = [text.replace("$", "") for _, text, _ in EXPRESSIONS]
        times = {"start": end - DAY_SECONDS, "end": end, "step": STEP_SECONDS}
        results = [server.timed("/prometheus/api/v1/query_range", query=text, **times, **extra) for text in panels]
        return [response for response, _ in results], sum(ms for _, ms in results)

    # The worst case: the range ends just before its last window does, and that window's segments keep changing.
    end = int(time.time()) // 7200 * 7200 - (REFRESHES + 1) * STEP_SECONDS
    server.send_scrapes(options.series, end, DAY_SECONDS)
    server.flush()
    load(end, nocache=1)
    _, first_ms = load(end)
    refreshes = {"new scrapes": [], "a flush and compaction": []}
    for _ in range(REFRESHES):
        end += STEP_SECONDS
        server.send_scrapes(options.series, end, STEP_SECONDS)
        refreshes["new scrapes"].append(load(end)[1])
        server.flush()
        cached, elapsed_ms = load(end)
        refreshes["a flush and compaction"].append(elapsed_ms)
    if not all(map(is_same_result, cached, load(end, nocache=1)[0])):
        raise BenchmarkError("a cached result differs from a fresh one")
    for cause, times in refreshes.items():
        yield f"slowest refresh of {len(EXPRESSIONS)} 24-hour panels after {cause}; first load, ms", max(times), first_ms


def build_rollups(server):
    change = json.dumps({"signal": "rollups-1h", "keep": "1y"}).encode()
    url = f"http://{server.address}/api/v1/admin/retention"
    OPENER.open(urllib.request.Request(url, change, {"Content-Type": "application/json"})).close()
    deadline = time.monotonic() + SETTLE_SECONDS_MAX
    while server.timed("/api/v1/rollups")[0]["resolutions"][0]["pending_days"]:
        if time.monotonic() > deadline:
            raise BenchmarkError("cannot measure the rollups: not all days were built")
        time.sleep(1)


def measure_rollups(server, options):
    """Loads 30 days of scrapes up to now, from pods that live for a week. Today's samples have no rollups."""

    def compact():
        server.flush()
        server.wait_until_idle(FULL_COMPACTION_SECONDS + 5, SETTLE_SECONDS_MAX)
        return server.size_mib("**/segments/**/*")

    end, seconds = int(time.time()) // 3600 * 3600, ROLLUP_DAYS * DAY_SECONDS
    server.stop()
    server.settings = [f"storage.full_compaction_after={FULL_COMPACTION_SECONDS}s"]
    server.start()
    churn = INTERVAL_SECONDS / 7 / DAY_SECONDS
    server.send_scrapes(options.rollup_series, end, seconds, f"--churn={churn}", "--backfill", "--protocol=vmagent")
    raw_mib, ingest_seconds = compact(), server.cpu_seconds()
    build_rollups(server)
    yield "hourly rollups; raw samples, MiB", compact() - raw_mib, raw_mib
    yield "building and compacting them; ingest, CPU s", server.cpu_seconds() - ingest_seconds, ingest_seconds
    times = {"start": end - seconds, "end": end, "step": 3600, "nocache": 1}
    for name, text, _ in EXPRESSIONS:
        query = text.replace("$", "").replace("[5m]", "[1h]")
        runs = [server.timed("/api/v1/query_range", query=query, resolution=of, **times) for of in ["auto", "raw"] * 7]
        if not is_same_result(runs[0][0], runs[1][0]):
            raise BenchmarkError(f"the result of {query} differs from the raw one")
        medians = (statistics.median(ms for _, ms in runs[first::2]) for first in (0, 1))
        if runs[0][0]["data"]["result"]:
            yield f"{ROLLUP_DAYS} days, the last {end % DAY_SECONDS // 3600} h without rollups: {name}; raw, ms", *medians


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--spans", type=int, metavar="N", help="measure the service statistics of this many spans")
    add("--seconds", type=int, default=7200, help="spread the spans over this many seconds [%(default)s]")
    add("--series", type=int, metavar="N", help="measure a dashboard on a day of this many series")
    add("--rollup-series", type=int, metavar="N", help="measure rollups on 30 days of this many series")
    for name in ("oteld", "otelgen", "metricload"):
        add(f"--{name}", default=f"target/release/{name}", metavar="BINARY", help="run this build [%(default)s]")
    add("--cpus", metavar="LIST", help="pin the server to these CPUs with taskset")
    options = parser.parse_args()
    sizes = {measure_statistics: options.spans, measure_dashboard: options.series, measure_rollups: options.rollup_series}
    parts = [part for part, size in sizes.items() if size]
    if not parts:
        parser.error("pass at least one of --spans, --series and --rollup-series")
    rows = []
    for measure in parts:
        with tempfile.TemporaryDirectory() as data, Oteld("oteld", options.oteld, pathlib.Path(data), options) as server:
            rows += [[name, f"{one:,.1f}", f"{other:,.1f}", f"{one / other:.3f}"] for name, one, other in measure(server, options)]
    print(markdown(["measure; reference", "result", "reference", "ratio"], rows))
    return 0


if __name__ == "__main__":
    run_main("aggregates", main)
