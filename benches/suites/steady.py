"""Measure the CPU of a node that receives current spans at a fixed rate.

    benches/run.py steady --rate 50000 --seconds 300

The first row covers the time of sending. The second adds the deferred work: the last flush and service statistics,
and the full compaction. Fails if the node or the generator cannot keep up.
"""

import time

from harness.command import positive
from harness.load import Dataset
from harness.oteld import Oteld
from harness.report import number, print_rows
from harness.server import BenchmarkError
from suites.scale import CATCH_UP_SETTINGS
from suites.search import ITEMS_PER_REQUEST

# The statistics of a minute are stored 10 s after its end.
QUIET_SECONDS = 75
LAG_SECONDS_MAX = 5


def send_at_rate(node, options):
    begun = time.time()
    dataset = Dataset(items=options.rate * options.seconds, end=int(begun) + options.seconds, seconds=options.seconds)
    for count, body in enumerate(dataset.requests(options, "traces"), start=1):
        due = begun + min(count * ITEMS_PER_REQUEST, dataset.items) / options.rate
        time.sleep(max(0, due - time.time()))
        node.send("traces", body)
    lag = time.time() - dataset.end
    if lag > LAG_SECONDS_MAX:
        raise BenchmarkError(f"cannot measure {node.label}: sending ended {lag:.0f} s late; lower --rate")


def usage(node, stage, cpu_seconds, options):
    cores = cpu_seconds / options.seconds
    return {
        "stage": stage,
        "cores": number(cores, 2),
        "CPU, µs per span": number(cores / options.rate * 1e6, 1),
        "stored, MiB": number(node.stored_mib()["stored, MiB"], 0),
    }


def add_options(add):
    add("--rate", type=positive, default=50_000, help="send this many spans per second [%(default)s]")
    add("--seconds", type=positive, default=300, help="send for this long [%(default)s]")


def run(options):
    with Oteld("oteld", options) as node:
        send_at_rate(node, options)
        rows = [usage(node, "sending", node.cpu_seconds(), options)]
        node.flush()
        earlier_cpu = node.cpu_seconds()
    with Oteld("oteld", options, CATCH_UP_SETTINGS) as node:
        node.settle(QUIET_SECONDS)
        rows.append(usage(node, "with deferred work", earlier_cpu + node.cpu_seconds(), options))
    print_rows(rows)
