"""Compare a node that has a month of spans with one that has only the newest ten million.

    benches/run.py scale --data /var/tmp/scale
    benches/run.py scale --data /var/tmp/scale --items 250000000 --period hour --period day

Both nodes receive the same number of spans per hour of event time, and tier windows older than two days to a local
directory. A billion spans need about 40 GB. An interrupted load continues in the next run with the same --data.
The queries are those of the search suite. Fails if a query fails.
"""

import collections
import concurrent.futures
import contextlib
import dataclasses
import itertools
import json
import pathlib
import statistics
import sys
import time

from harness.command import add_query_options, builds, positive
from harness.load import DAY_SECONDS, Dataset, open_dataset
from harness.measure import measure_all, rounds
from harness.oteld import Oteld
from harness.report import number, print_rows
from harness.server import fail_if_any
from suites.search import ITEMS_PER_REQUEST, trace_queries

REFERENCE_ITEMS = 10_000_000
# The seconds that the queries of each period cover, at most.
PERIODS = {"hour": 3600, "day": DAY_SECONDS, "all": sys.maxsize}
REQUESTS_PER_CHECKPOINT = 500
CONNECTIONS = 3
# The default of an hour would delay tiering. If the load takes longer than this to fill a memtable, windows are
# compacted while they still fill, which inflates the ingest CPU.
SEND_SETTINGS = ["storage.full_compaction_after=3m"]
# With their defaults, the background jobs would take hours to catch up with a month of spans.
CATCH_UP_SETTINGS = ["storage.full_compaction_after=15s", "statistics.interval=5s"]
CATCH_UP_QUIET_SECONDS = 30
CATCH_UP_SECONDS_MAX = 3 * 3600
PEAK_RSS = "peak RSS during the load, MiB"
OPEN_FILES = "open files during the load"


class Node(Oteld):
    def __init__(self, label, binary, dataset, options):
        super().__init__(label, options, binary=binary)
        self.dataset = dataset
        self.bucket = self.directory / "bucket"
        self.settings += [f"object_store.url=file://{self.bucket}", f"query.timeout={options.timeout}s"]
        self.cost_file = self.directory / "load.json"
        self.cost = {"requests": 0, "cpu": 0, "seconds": 0, PEAK_RSS: 0, OPEN_FILES: 0, "stage": "send"}
        self.cost |= json.loads(self.cost_file.read_text()) if self.cost_file.exists() else {}

    def send_all(self, requests):
        """Sends requests concurrently. For each one, in order, yields the seconds since the previous one completed."""
        in_flight = collections.deque()
        with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
            sent = (pool.submit(self.send, "traces", body) for body in requests)
            in_flight.extend(itertools.islice(sent, CONNECTIONS))
            previous = time.monotonic()
            while in_flight:
                in_flight.popleft().result()
                in_flight.extend(itertools.islice(sent, 1))
                now = time.monotonic()
                yield now - previous
                previous = now

    @contextlib.contextmanager
    def loading(self, settings):
        """Runs the node with further settings. Yields a function that saves the cost of the load so far."""
        cost = self.cost
        earlier_cpu = cost["cpu"]

        def checkpoint():
            cost["cpu"] = earlier_cpu + self.cpu_seconds()
            cost[PEAK_RSS] = max(cost[PEAK_RSS], self.peak_mib())
            cost[OPEN_FILES] = max(cost[OPEN_FILES], self.resources()["open files"])
            self.cost_file.write_text(json.dumps(cost))
            spans = cost["requests"] * ITEMS_PER_REQUEST
            print(f"{self.label}: {spans:,} spans, {cost['cpu']:.0f} CPU s, {cost[PEAK_RSS]:.0f} MiB", file=sys.stderr)

        usual = self.settings
        self.settings = usual + settings
        with self:
            self.settings = usual
            yield checkpoint
            checkpoint()

    def send_remaining(self):
        """Sends the requests that earlier runs have not sent."""
        generator = contextlib.closing(self.dataset.requests(self.options, "traces", skip=self.cost["requests"]))
        with self.loading(SEND_SETTINGS) as checkpoint, generator as requests:
            for seconds in self.send_all(requests):
                self.cost["seconds"] += seconds
                self.cost["requests"] += 1
                if self.cost["requests"] % REQUESTS_PER_CHECKPOINT == 0:
                    checkpoint()
            self.cost["stage"] = "catch up"

    def catch_up(self):
        """Waits until the spans, and then their service statistics, are flushed, compacted and tiered."""
        with self.loading(CATCH_UP_SETTINGS) as checkpoint:
            for _ in range(2):
                self.flush()
                self.settle(CATCH_UP_QUIET_SECONDS, CATCH_UP_SECONDS_MAX)
                checkpoint()
            self.cost["stage"] = "done"

    def load(self):
        """Continues the load where the previous run left it."""
        if self.cost["stage"] == "send":
            self.send_remaining()
        if self.cost["stage"] == "catch up":
            self.catch_up()

    def queries(self, period):
        dataset = dataclasses.replace(self.dataset, seconds=min(self.dataset.seconds, PERIODS[period]))
        return [query for query in trace_queries.fixed(dataset) if self.options.only.search(query.name)]

    def measure(self, periods):
        """Returns the node's figures, and the results of the queries by period and name."""
        cost = self.cost
        items = self.dataset.items
        tiered_bytes = sum(path.stat().st_size for path in self.bucket.rglob("*") if path.is_file())
        figures = {
            "spans, millions": items / 1e6,
            "hours": self.dataset.seconds / 3600,
            "spans per second": items / cost["seconds"],
            "ingest CPU, µs per span": cost["cpu"] / items * 1e6,
            PEAK_RSS: cost[PEAK_RSS],
            OPEN_FILES: cost[OPEN_FILES],
            "local segments and indexes, MiB": self.size_mib("**/segments/**/*"),
            "object store, MiB": tiered_bytes / 2**20,
        }
        begun = time.monotonic()
        with self:
            figures["start time, ms"] = (time.monotonic() - begun) * 1000
            self.settle(2)
            figures |= {f"after the start: {key}": value for key, value in self.resources().items()}
            results = {}
            for period in periods:
                results[period] = measure_all(self, rounds(self, self.queries(period)))
                peaks = (result["peak_mib"] for result in results[period].values())
                figures[f"queries, {period}: peak RSS, MiB"] = max(peaks, default=0)
        times = [result["ms"] for result in results.get("hour", {}).values() if "ms" in result]
        if len(times) > 1:
            figures["queries, hour: p95, ms"] = statistics.quantiles(times, n=20, method="inclusive")[-1]
        return figures, results


def comparison(title, name, reference, large):
    """Returns a table row. A value is a number, or the description of a failure."""
    values = (reference, large)
    cells = [value if isinstance(value, str) else number(value, 0 if value >= 100 else 1) for value in values]
    is_comparable = not any(isinstance(value, str) for value in values) and round(reference, 1) > 0
    ratio = number(large / reference, 2) if is_comparable else "–"
    return {title: name, "reference": cells[0], "large": cells[1], "ratio": ratio}


def add_options(add):
    add_query_options(add)
    add("--items", type=positive, help="load this many spans [1000000000]")
    add("--days", type=positive, default=30, help="spread the spans over this many days [%(default)s]")
    add("--period", choices=PERIODS, action="append", help="query only this last period; repeatable")
    add("--data", type=pathlib.Path, metavar="DIR", help="keep the data in this directory, and reuse it")


def run(options):
    options.seconds = options.days * DAY_SECONDS
    dataset = open_dataset(options, Dataset(items=10**9, end=int(time.time()) // 3600 * 3600, seconds=options.seconds))
    items = min(REFERENCE_ITEMS, dataset.items)
    newest = dataclasses.replace(dataset, items=items, seconds=dataset.seconds * items // dataset.items)
    _, binary = builds(options)[0]
    nodes = [Node("reference", binary, newest, options), Node("large", binary, dataset, options)]
    # Both are loaded first, so that their queries run close in time.
    for node in nodes:
        node.load()
    periods = options.period or PERIODS
    (reference, reference_results), (large, large_results) = [node.measure(periods) for node in nodes]
    print_rows(comparison("figure", name, reference[name], large[name]) for name in reference if name in large)

    failures = []
    for period in periods:
        rows = []
        for name, result in large_results[period].items():
            pair = (reference_results[period][name], result)
            rows.append(comparison(f"{period}, ms", name, *(each.get("failure") or each["ms"] for each in pair)))
            failures += [f"{period}: {name}: {each['error']}" for each in pair if "failure" in each]
        print()
        print_rows(rows)
    fail_if_any(failures)
