"""Measure a store at work: three signals arrive in small requests while viewers refresh a dashboard.

    benches/run.py dashboards --cpus 1 --oteld old=/tmp/oteld --oteld new=target/release/oteld
    benches/run.py dashboards --cpus 1 --nodes 3 --viewers 50 --period 15m
    benches/run.py dashboards --cpus 1 --signal logs --oteld new=target/release/oteld --victoria-logs BINARY

A server first gets a history of a week, whose last minutes are at the full rate. Then requests of 100 items arrive on
schedule, and one in a hundred is up to ten minutes late. The first and the last measurement have no viewers. In the
others, each viewer requests all panels of one period at once, every five seconds. The first refresh is not measured.

The CPU of a query is what the servers use beyond their mean without viewers, including the flushes that queries cause.
A write's latency counts from the time at which it was due. A peer gets only its own signal: compare it with --signal.
Fails if a request fails, or if a panel of oteld differs from its result without the result cache.
"""

import concurrent.futures
import http.client
import itertools
import json
import math
import multiprocessing
import os
import queue
import statistics
import sys
import threading
import time
import typing

from harness.command import REPEATED, builds, labelled_binary, positive
from harness.load import SIGNALS
from harness.oteld import Oteld
from harness.report import PEERS, VICTORIA_LOGS, VICTORIA_METRICS, number, print_rows, quantile
from harness.server import fail_if_any
from suites.dashboards.panels import PANELS, PERIODS
from suites.dashboards.traffic import SCRAPE_SECONDS, Traffic
from suites.scale import CATCH_UP_SETTINGS
from suites.shapes.servers import peer

PEER_SIGNALS = {VICTORIA_METRICS: "metrics", VICTORIA_LOGS: "logs"}
ITEMS_PER_REQUEST = 100
HISTORY_ITEMS_PER_REQUEST = 4000
LATE_SHARE = 0.01
LATE_SECONDS_MAX = 600
REFRESH_SECONDS = 5
SENDERS = 16
VIEWER_NICE = 10
NANOS = 10**9


def signal_rate(options):
    """Returns the items of each signal per second."""
    return options.rate // len(SIGNALS)


def target_count(options):
    return signal_rate(options) * SCRAPE_SECONDS // ITEMS_PER_REQUEST


def history(traffic, signal, start, end, items, options):
    """Yields requests with about `items` items between two Unix times."""
    if signal != "metrics":
        count = max(1, items // HISTORY_ITEMS_PER_REQUEST)
        nanos = (end - start) * NANOS // count
        encode = getattr(traffic, signal)
        yield from (encode(start * NANOS + index * nanos, nanos, HISTORY_ITEMS_PER_REQUEST) for index in range(count))
        return
    times = range(start * NANOS, end * NANOS, SCRAPE_SECONDS * NANOS)
    targets = min(target_count(options), math.ceil(items / len(times) / ITEMS_PER_REQUEST))
    # Without enough items for one target, its scrapes are further apart.
    times = times[:: max(1, len(times) * ITEMS_PER_REQUEST // items)]
    scrapes = HISTORY_ITEMS_PER_REQUEST // ITEMS_PER_REQUEST
    for first, target in itertools.product(range(0, len(times), scrapes), range(targets)):
        yield traffic.metrics(times[first : first + scrapes], target, ITEMS_PER_REQUEST)


def load_history(server, traffic, signals, options):
    now = int(time.time())
    week, hours, recent = (now - PERIODS["7d"].seconds, now - PERIODS["6h"].seconds, now - options.recent_seconds)
    parts = [
        (week, hours, options.history),
        (hours, recent, options.history),
        (recent, now, options.recent_seconds * signal_rate(options)),
    ]
    for part, signal in itertools.product(parts, signals):
        for body in history(traffic, signal, *part, options):
            server.send(signal, body)
    if server.label in PEERS:
        server.make_searchable()
        server.settle(1)
        return
    # The jobs for the history would otherwise fall into the measurements.
    server.flush()
    for settings, quiet_seconds in ((CATCH_UP_SETTINGS, 6), ([], 1)):
        server.settings = list(settings)
        server.restart()
        server.settle(quiet_seconds)


class Write(typing.NamedTuple):
    due: float
    ms: float


class Writers:
    """Sends items that are `age_seconds` old on schedule until the block ends. Only then are `writes` and `problems` set.

    They have a process of their own, because Python's global lock would add the viewers' work to their latencies.
    """

    def __init__(self, server, traffic, signals, options, age_seconds=0):
        self.age_seconds = age_seconds
        self.server, self.traffic, self.signals, self.options = server, traffic, signals, options
        self.writes = []
        self.problems = set()
        self.due = queue.SimpleQueue()
        processes = multiprocessing.get_context("fork")
        self.stop = processes.Event()
        self.results = processes.SimpleQueue()
        self.process = processes.Process(target=self.run, daemon=True)

    def __enter__(self):
        self.process.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        self.writes, self.problems = self.results.get()
        self.process.join()

    def run(self):
        with concurrent.futures.ThreadPoolExecutor(1 + SENDERS) as pool:
            tasks = [pool.submit(task) for task in [self.schedule] + [self.send] * SENDERS]
            concurrent.futures.wait(tasks[:1])
            for _ in range(SENDERS):
                self.due.put(None)
        self.problems |= {f"a sender failed: {task.exception()!r}" for task in tasks if task.exception()}
        self.results.put((self.writes, self.problems))

    def schedule(self):
        period = ITEMS_PER_REQUEST / signal_rate(self.options)
        begun = time.time()
        for index, signal in enumerate(itertools.cycle(self.signals)):
            due = begun + period * index / len(self.signals)
            body = self.request(signal, due, index // len(self.signals))
            if self.stop.wait(max(0, due - time.time())):
                break
            self.due.put((due, signal, body))

    def request(self, signal, due, index):
        rng = self.traffic.rng
        late = rng.uniform(0, LATE_SECONDS_MAX) if rng.random() < LATE_SHARE else 0
        end = int((due - self.age_seconds - late) * NANOS)
        if signal == "metrics":
            return self.traffic.metrics([end], index % target_count(self.options), ITEMS_PER_REQUEST)
        return getattr(self.traffic, signal)(end - NANOS, NANOS, ITEMS_PER_REQUEST)

    def send(self):
        connection = http.client.HTTPConnection(self.server.listen["otlp_http"], timeout=self.options.timeout)
        for due, signal, body in iter(self.due.get, None):
            try:
                headers = {"Content-Type": "application/x-protobuf"}
                connection.request("POST", f"{self.server.otlp_path}/{signal}", body, headers)
                response = connection.getresponse()
                if (text := response.read()) and response.status != 200:
                    self.problems.add(f"a write of {signal} failed with {response.status}: {text[:200]}")
            except (OSError, http.client.HTTPException) as error:
                self.problems.add(f"a write of {signal} failed: {error!r}")
                connection.close()
            self.writes.append(Write(due, (time.time() - due) * 1000))


class Measurement(typing.NamedTuple):
    period: str | None
    begun: float
    seconds: float
    cores: float
    # Each panel that was requested, with its latency in milliseconds.
    queries: list


def refresh(server, panels, period, pool):
    """Requests all panels at once. Returns each with its latency in milliseconds."""
    now = int(time.time())

    def load(panel):
        begun = time.perf_counter()
        server.get(*panel.request(server.label, period, now), server.options.timeout)
        return panel, (time.perf_counter() - begun) * 1000

    return list(pool.map(load, panels))


def view(server, panels, period, begin, end):
    """Refreshes the dashboard between two times. Skips the refreshes that are due while one is running."""
    latencies = []
    # This applies to the thread, and to those that it starts. The writers share their core.
    os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), VIEWER_NICE)
    with concurrent.futures.ThreadPoolExecutor(len(panels)) as pool:
        while begin < end:
            time.sleep(max(0, begin - time.time()))
            latencies += refresh(server, panels, period, pool)
            begin += REFRESH_SECONDS * math.ceil((time.time() - begin) / REFRESH_SECONDS)
    return latencies


def measure(server, panels, name, options):
    """Measures the viewers of a period, or none if its name is None."""
    period = PERIODS.get(name)
    viewers = options.viewers if period else 0
    with concurrent.futures.ThreadPoolExecutor(max(len(panels), viewers)) as pool:
        if period:
            refresh(server, panels, period, pool)
        begun, cpu = time.time(), server.cpu_seconds()
        end = begun + options.seconds
        starts = [begun + REFRESH_SECONDS * (viewer + 0.5) / viewers for viewer in range(viewers)]
        views = [pool.submit(view, server, panels, period, start, end) for start in starts]
        latencies = [latency for future in views for latency in future.result()]
    time.sleep(max(0, end - time.time()))
    seconds = time.time() - begun
    return Measurement(name, begun, seconds, (server.cpu_seconds() - cpu) / seconds, latencies)


def contents(response):
    """Returns the series or lines of a response, with numbers rounded to the digits that the order of a sum leaves."""
    body = json.loads(response, parse_float=lambda text: f"{float(text):.9g}")
    result = body["data"]["result"] if "data" in body else body["series"]
    for series in result:
        if "metric" in series:
            series["values"] = [(time, f"{float(value):.9g}") for time, value in series["values"]]
    return result


def stale_panels(server, panels, periods):
    now = int(time.time())
    for panel, name in itertools.product(panels, periods):
        path, parameters = panel.request(server.label, PERIODS[name], now)
        if contents(server.get(path, parameters)) != contents(server.get(path, parameters | {"nocache": 1})):
            yield f"{panel.name}, {name}: the cached result differs"


def run_server(server, signals, options):
    """Returns the rows of the summary, those of the panels, and the problems."""
    panels = [panel for panel in PANELS if panel.signal in signals]
    periods = options.period or list(PERIODS)
    traffic = Traffic(1, (int(time.time()) - PERIODS["7d"].seconds - 1) * NANOS)
    print(f"{server.label}: loading the history", file=sys.stderr)
    load_history(server, traffic, signals, options)
    with Writers(server, traffic, signals, options) as writers:
        # New series cost more than known ones.
        time.sleep(SCRAPE_SECONDS)
        measurements = [measure(server, panels, name, options) for name in [None, *periods, None]]
    ingest_cores = statistics.mean(one.cores for one in measurements if not one.period)
    rows, panel_rows = [], []
    for name, begun, seconds, cores, queries in measurements:
        query_ms = 1000 * (cores - ingest_cores) * seconds / len(queries) if queries else None
        writes = [write.ms for write in writers.writes if begun <= write.due < begun + seconds]
        row = {"server": server.label, "period": name or "no viewers"}
        rows.append(
            row
            | {"cores": number(cores, 3), "queries": len(queries), "CPU per query, ms": number(query_ms)}
            | {"query p99, ms": quantile([ms for _, ms in queries], 0.99), "write p99, ms": quantile(writes, 0.99)}
        )
        if queries:
            medians = {panel.name: statistics.median(ms for of, ms in queries if of is panel) for panel in panels}
            panel_rows.append(row | {panel.name: medians.get(panel.name, "–") for panel in PANELS})
    problems = [*writers.problems, *([] if server.label in PEERS else stale_panels(server, panels, periods))]
    return rows, panel_rows, [f"{server.label}: {problem}" for problem in problems]


def add_options(add):
    add("--oteld", type=labelled_binary, metavar="LABEL=BINARY", help="run this build; repeatable", **REPEATED)
    for label, signal in PEER_SIGNALS.items():
        add(f"--{label}", metavar="BINARY", help=f"run this server for {signal}")
    add("--nodes", type=positive, default=1, help="run this many nodes, each with every shard [%(default)s]")
    add("--signal", choices=SIGNALS, help="send and query only this signal; repeatable", **REPEATED)
    add("--period", choices=list(PERIODS), help="show only this period; repeatable", **REPEATED)
    add("--viewers", type=positive, default=4, help="refresh this many dashboards [%(default)s]")
    add("--rate", type=positive, default=12_000, help="send a third of this per signal and second [%(default)s]")
    add("--seconds", type=positive, default=60, help="measure each period for this long [%(default)s]")
    add("--recent-seconds", type=positive, default=1400, help="load this much history at the full rate [%(default)s]")
    add("--history", type=positive, default=10**6, help="items per signal in the week, and in 6 hours [%(default)s]")
    add("--timeout", type=positive, default=60, help="cancel a request after this many seconds [%(default)s]")


def run(options):
    peers = {label: binary for label in PEER_SIGNALS if (binary := getattr(options, label.replace("-", "_")))}
    servers = [
        (Oteld(label, options, nodes=options.nodes, binary=binary), options.signal or SIGNALS)
        for label, binary in builds(options, bool(peers))
    ]
    servers += [(peer(label, binary, options), [PEER_SIGNALS[label]]) for label, binary in peers.items()]
    results = []
    for server, signals in servers:
        with server:
            results.append(run_server(server, signals, options))
    rows, panel_rows, problems = (list(itertools.chain(*part)) for part in zip(*results))
    print_rows(rows)
    print("\nMedian latencies in milliseconds:\n")
    print_rows(panel_rows)
    fail_if_any(problems)
