"""Measure the whole cost of ingest: the CPU and memory of all nodes, until every background job has finished.

    benches/run.py cost --oteld old=/tmp/oteld --oteld new=target/release/oteld
    benches/run.py cost --load spans --nodes 1 --items 10000000

The loads `spans`, `logs` and `points` send large OTLP requests as fast as the servers accept them, and `remote-write`
sends scrapes of a million series. `small` sends all three signals at a fixed rate, in requests of 100 items. It needs a
fraction of a core, so its builds run at the same time, and a change in the machine's speed affects them all.

All event times are in a window that has ended, so that it can be tiered. After the load, the nodes restart three times
with shorter delays: for the remaining service statistics, for the full compaction, and for tiering to a directory.
Ratios are relative to the first build. Fails if a request fails, or if a node lacks rows or keeps a local segment.
"""

import collections
import concurrent.futures
import dataclasses
import itertools
import json
import shutil
import sys
import time

from harness.command import REPEATED, builds, labelled_binary, positive
from harness.load import SIGNALS, Dataset, flags
from harness.oteld import Oteld
from harness.report import number, print_rows, quantile
from harness.server import BenchmarkError, fail_if_any, output_of, wait_until
from suites.dashboards import ITEMS_PER_REQUEST, LATE_SECONDS_MAX, NANOS, Writers
from suites.dashboards.traffic import Traffic

WINDOW_SECONDS = 7200
# The density of the event times of spans and log records.
ITEMS_PER_SECOND = 50_000
OTLP_SERIES = 100_000
REMOTE_WRITE_SERIES = 1_000_000
SCRAPE_SECONDS = 30
CONNECTIONS = 3
QUIET_SECONDS = 4
# The delay between builds that run at the same time. Each has started its servers and forked its sender before the next.
STAGGER_SECONDS = 10
# Each stage keeps the settings of the earlier ones.
STAGES = {
    "statistics": ["statistics.interval=2s"],
    "compaction": ["statistics.interval=0s", "storage.full_compaction_after=1s"],
    "tiering": ["object_store.tier_after=1s"],
}


@dataclasses.dataclass
class Sent:
    items: int
    seconds: float
    write_p99_ms: float | None = None


def send_concurrently(node, signal, bodies):
    in_flight = collections.deque()
    with concurrent.futures.ThreadPoolExecutor(CONNECTIONS) as pool:
        for body in bodies:
            if len(in_flight) == CONNECTIONS:
                in_flight.popleft().result()
            in_flight.append(pool.submit(node.send, signal, body))
        for request in in_flight:
            request.result()


def send_records(signal):
    def send(node, start, options):
        seconds = max(1, options.items // ITEMS_PER_SECOND)
        dataset = Dataset(items=options.items, end=start + seconds, seconds=seconds)
        begun = time.monotonic()
        send_concurrently(node, signal, dataset.requests(options, signal))
        return Sent(options.items, time.monotonic() - begun)

    return send


def send_scrapes(protocol, path, series):
    def send(node, start, options):
        scrapes = max(2, options.items // series)
        url = f"http://{node.listen['otlp_http']}{path}"
        end = start + (scrapes + 1) * SCRAPE_SECONDS
        arguments = flags(url=url, protocol=protocol, series=series, scrapes=scrapes, end=end)
        report = json.loads(output_of(options.bin / "metricload", *arguments))
        return Sent(report["samples"], report["elapsed_seconds"])

    return send


def send_small(node, start, options):
    age = time.time() - start - LATE_SECONDS_MAX
    with Writers(node, Traffic(1, (start - 1) * NANOS), SIGNALS, options, age) as writers:
        time.sleep(options.seconds)
    fail_if_any(writers.problems)
    p99_ms = quantile([write.ms for write in writers.writes], 0.99)
    return Sent(len(writers.writes) * ITEMS_PER_REQUEST, options.seconds, p99_ms)


LOADS = {
    "spans": send_records("traces"),
    "logs": send_records("logs"),
    "points": send_scrapes("otlp", "/v1/metrics", OTLP_SERIES),
    "remote-write": send_scrapes("remote-write", "/api/v1/write", REMOTE_WRITE_SERIES),
    "small": send_small,
}


def stored_rows(node):
    return [node.metric("oteld_store_rows", address=listen["query"]) for listen in node.nodes.values()]


def finish_stage(node, stage):
    """Waits for the work of a stage, and flushes what that has written."""
    if stage == "tiering":
        wait_until("all segments are tiered", lambda: not any(node.file_stats("**/segments/*.seg")))
    node.settle(QUIET_SECONDS)
    node.flush()


def measure(label, binary, load, nodes, options):
    """Returns the figures of one build under one load."""
    print(f"{label}: {load} on {nodes}", file=sys.stderr)
    node = Oteld(label, options, nodes=nodes, binary=binary)
    bucket = node.directory / "bucket"
    node.settings = [f"object_store.url=file://{bucket}", "object_store.scrub_bytes_per_second=0"]
    if load != "small":
        # These loads write a few minutes as fast as they can. A round that happened to fall into them would be repeated.
        node.settings.append("statistics.interval=0s")
    with node:
        sent = LOADS[load](node, (int(time.time()) // WINDOW_SECONDS - 2) * WINDOW_SECONDS, options)
        finish_stage(node, "load")
        cpu_seconds = {"load": node.cpu_seconds()}
        peak_mib = node.peak_mib()
        rows = stored_rows(node)
    if not rows[0] or len(set(rows)) > 1 or (load in ("spans", "logs", "small") and rows[0] < sent.items):
        raise BenchmarkError(f"{label} was sent {sent.items} items, but its nodes have {rows} rows")
    for stage, settings in STAGES.items():
        node.settings += settings
        with node:
            finish_stage(node, stage)
            cpu_seconds[stage] = node.cpu_seconds()
            peak_mib = max(peak_mib, node.peak_mib())
    stored_bytes = sum(path.stat().st_size for path in bucket.rglob("*.seg"))
    shutil.rmtree(node.directory)
    micros = {f"{stage}, µs": seconds / sent.items * 1e6 for stage, seconds in cpu_seconds.items()}
    return micros | {
        "CPU per item, µs": sum(micros.values()),
        "items per second": sent.items / sent.seconds,
        "write p99, ms": sent.write_p99_ms,
        "peak RSS, MiB": peak_mib,
        "stored bytes per item": stored_bytes / sent.items,
    }


def measure_builds(load, nodes, options):
    """Returns the figures by build."""
    if load != "small":
        return {label: measure(label, binary, load, nodes, options) for label, binary in builds(options)}
    with concurrent.futures.ThreadPoolExecutor(len(builds(options))) as pool:
        runs = {}
        for label, binary in builds(options):
            runs[label] = pool.submit(measure, label, binary, load, nodes, options)
            time.sleep(STAGGER_SECONDS)
        return {label: run.result() for label, run in runs.items()}


def rows_of(load, nodes, options):
    figures = measure_builds(load, nodes, options)
    case = {"load": load, "nodes": nodes}
    for label, of_build in figures.items():
        yield case | {"build": label} | {name: number(value) for name, value in of_build.items()}
    first, *others = figures
    for label in others:
        ratios = {name: value and value / figures[first][name] for name, value in figures[label].items()}
        yield case | {"build": f"{label} / {first}"} | {name: number(ratio, 2) for name, ratio in ratios.items()}


def add_options(add):
    add("--oteld", type=labelled_binary, metavar="LABEL=BINARY", help="run this build; repeatable", **REPEATED)
    add("--load", choices=list(LOADS), help="send only this load; repeatable", **REPEATED)
    add("--nodes", type=positive, help="run this many nodes, each with every shard; repeatable [1 and 3]", **REPEATED)
    add("--items", type=positive, default=10**7, help="send this many items in large requests [%(default)s]")
    add("--rate", type=positive, default=3000, help="send this many items per second in small requests [%(default)s]")
    add("--seconds", type=positive, default=300, help="send small requests for this long [%(default)s]")
    add("--timeout", type=positive, default=60, help="cancel a request after this many seconds [%(default)s]")


def run(options):
    cases = itertools.product(options.load or LOADS, options.nodes or (1, 3))
    print_rows(list(itertools.chain.from_iterable(rows_of(load, nodes, options) for load, nodes in cases)))
