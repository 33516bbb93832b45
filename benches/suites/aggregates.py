"""Measure the speedup from the service statistics, the result cache and rollups.

    benches/run.py aggregates --spans 10000000 --series 5000 --rollup-series 1000 --cpus 0

The references are a scan, a dashboard's first load and raw samples. Fails if a result differs from its reference.
"""

import json
import math
import statistics
import time
import urllib.request

from harness.command import UsageError
from harness.load import DAY_SECONDS, Dataset, metricload
from harness.oteld import EARLY_COMPACTION, FULL_COMPACTION_SECONDS, Oteld
from harness.report import markdown
from harness.server import OPENER, BenchmarkError, wait_until
from suites.metrics.queries import EXPRESSIONS, INTERVAL_SECONDS

STEP_SECONDS = 60
REFRESHES = 5


class Node(Oteld):
    def flush(self):
        """Also waits for the compactions."""
        super().flush()
        self.settle(2)

    def send_scrapes(self, series, end, seconds, *flags):
        scrapes = seconds // INTERVAL_SECONDS
        metricload(self.options, self.address, *flags, series=series, scrapes=scrapes, end=end, pods="small")


def counts(response):
    services = [(of["name"], of["spans"]["count"], of["spans"]["errors"]) for of in response["services"]]
    return sorted(services), response["dependencies"]


def measure_statistics(server, options):
    dataset = Dataset(items=options.spans, end=int(time.time()) - 600, seconds=options.seconds)
    dataset.send(server, "traces")
    server.flush()
    ingest_seconds = server.cpu_seconds()

    def query():
        return server.timed("/api/v1/services/stats", start=dataset.start - 60, end=dataset.end + 60)

    def stored_minutes():
        return server.metric("oteld_statistics_minutes_total", 'result="stored"')

    scanned, scan_ms = min((query() for _ in range(2)), key=lambda result: result[1])
    server.settings.append("statistics.interval=5s")
    server.restart()
    wait_until("all minutes are stored", lambda: stored_minutes() >= scanned["scanned_minutes"])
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
        yield (
            f"slowest refresh of {len(EXPRESSIONS)} 24-hour panels after {cause}; first load, ms",
            max(times),
            first_ms,
        )


def build_rollups(server):
    change = json.dumps({"signal": "rollups-1h", "keep": "1y"}).encode()
    url = f"http://{server.address}/api/v1/admin/retention"
    OPENER.open(urllib.request.Request(url, change, {"Content-Type": "application/json"})).close()
    wait_until("all days have rollups", lambda: not server.json("/api/v1/rollups")["resolutions"][0]["pending_days"])


def measure_rollups(server, options):
    """Loads days of scrapes up to now, from pods that live for a week. Today's samples have no rollups."""

    def compact():
        server.flush()
        server.settle(FULL_COMPACTION_SECONDS + 5)
        return server.size_mib("**/segments/**/*")

    end, seconds = int(time.time()) // 3600 * 3600, options.rollup_days * DAY_SECONDS
    server.settings.append(EARLY_COMPACTION)
    server.restart()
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
            yield (
                f"{options.rollup_days} days, the last {end % DAY_SECONDS // 3600} h without rollups: {name}; raw, ms",
                *medians,
            )


def add_options(add):
    add("--spans", type=int, metavar="N", help="measure the service statistics of this many spans")
    add("--seconds", type=int, default=7200, help="spread the spans over this many seconds [%(default)s]")
    add("--series", type=int, metavar="N", help="measure a dashboard on a day of this many series")
    add("--rollup-series", type=int, metavar="N", help="measure rollups of this many series")
    add("--rollup-days", type=int, default=30, metavar="N", help="load this many days for the rollups [%(default)s]")


def run(options):
    sizes = {
        measure_statistics: options.spans,
        measure_dashboard: options.series,
        measure_rollups: options.rollup_series,
    }
    parts = [part for part, size in sizes.items() if size]
    if not parts:
        raise UsageError("pass at least one of --spans, --series and --rollup-series")
    rows = []
    for measure in parts:
        with Node(measure.__name__, options, ["statistics.interval=0s", "rollups.interval=1s"]) as server:
            rows += [
                [name, f"{one:,.1f}", f"{other:,.1f}", f"{one / other:.3f}"]
                for name, one, other in measure(server, options)
            ]
    print(markdown(["measure; reference", "result", "reference", "ratio"], rows))
