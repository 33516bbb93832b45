"""Compare the server CPU of OTLP/gRPC and OTLP/HTTP, by batch size and number of senders.

    benches/run.py protocols
    benches/run.py protocols --signal logs --batch 1 --senders 8

Each row gets a new node, on which the protocols take turns. A sender has one connection and one request in flight. The
runs are too short to flush, so the shared cost of storage does not hide a difference. The table shows medians.
"""

import itertools
import shutil
import statistics

from harness.command import positive
from harness.load import SIGNALS, otelload
from harness.oteld import Oteld
from harness.report import number, print_rows

PROTOCOLS = ("grpc", "http")
BATCHES = (1, 10, 100, 1000)
SENDERS = (1, 2, 8)
# Limits of one run.
REQUESTS_MAX = 1000
ITEMS_MAX = 50_000


def measure(batch, senders, options):
    load = {"batch": batch, "connections": senders, "in_flight": 1, "items": min(ITEMS_MAX, batch * REQUESTS_MAX)}
    cpu_us = {protocol: [] for protocol in PROTOCOLS}
    rates = {protocol: [] for protocol in PROTOCOLS}
    with Oteld("oteld", options, ["storage.memtable_bytes_max=1GiB", "statistics.interval=0s"]) as server:
        # Warms the caches of streams and series.
        otelload(server, options.signal, **load)
        for _, protocol in itertools.product(range(options.repeat), PROTOCOLS):
            before = server.cpu_seconds()
            report = otelload(server, options.signal, protocol=protocol, **load)
            cpu_us[protocol].append((server.cpu_seconds() - before) / report["items"] * 1e6)
            rates[protocol].append(report["items_per_second"])
    shutil.rmtree(server.directory)
    return {
        "batch": batch,
        "senders": senders,
        **{f"{protocol}: CPU µs per item": statistics.median(cpu_us[protocol]) for protocol in PROTOCOLS},
        "ratio": number(statistics.median(grpc / http for grpc, http in zip(*cpu_us.values(), strict=True)), 2),
        **{f"{protocol}: items/s": number(statistics.median(rates[protocol]), 0) for protocol in PROTOCOLS},
    }


def add_options(add):
    add("--signal", choices=SIGNALS, default="traces", help="send this signal [%(default)s]")
    add("--batch", type=positive, action="append", help=f"send this many items per request; repeatable {list(BATCHES)}")
    add("--senders", type=positive, action="append", help=f"run this many senders; repeatable {list(SENDERS)}")
    add("--repeat", type=positive, default=5, help="run each protocol this often [%(default)s]")


def run(options):
    cases = itertools.product(options.batch or BATCHES, options.senders or SENDERS)
    print_rows(measure(batch, senders, options) for batch, senders in cases)
