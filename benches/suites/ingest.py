"""Measure the cost of OTLP ingest, relative to a null server that decodes and discards.

    benches/run.py ingest
    benches/run.py ingest --signal logs --protocol grpc --replicas 1

Each signal and protocol gets new servers. CPU, memory and disk usage are summed over oteld's nodes, and include the
flushes and compactions that the load triggers. Fails if a request is not acknowledged.
"""

import itertools
import shutil
import socket

from harness.command import positive
from harness.load import SIGNALS, otelload
from harness.oteld import Oteld
from harness.report import number, print_rows
from harness.server import Server, free_address

PROTOCOLS = ("grpc", "http")


class NullServer(Server):
    def commands(self):
        self.listen = {"otlp_grpc": free_address(), "otlp_http": free_address()}
        return [[self.binary, "--grpc", self.listen["otlp_grpc"], "--http", self.listen["otlp_http"]]]

    def check_ready(self):
        for address in self.listen.values():
            socket.create_connection(address.split(":")).close()


def measure(server, signal, protocol, options):
    """Returns otelload's report, with the server's costs added."""
    sizes = {"items": options.items, "batch": options.batch, "connections": options.connections}
    with server:
        cpu_before = server.cpu_seconds()
        mib_before = server.allocated_mib()
        report = otelload(server, signal, protocol=protocol, **sizes)
        server.settle(2)
        report["cpu_seconds"] = server.cpu_seconds() - cpu_before
        report["disk_bytes"] = (server.allocated_mib() - mib_before) * 2**20
        report["peak_mib"] = server.peak_mib()
    shutil.rmtree(server.directory)
    return report


def rows(options):
    for signal, protocol in itertools.product(options.signal or SIGNALS, options.protocol or PROTOCOLS):
        null = measure(NullServer("null", options, options.bin / "nullotlp"), signal, protocol, options)
        oteld = measure(Oteld("oteld", options, nodes=options.replicas), signal, protocol, options)
        for label, report in (("null", null), ("oteld", oteld)):
            yield {
                "signal": signal,
                "protocol": protocol,
                "server": label,
                "items/s": number(report["items_per_second"], 0),
                "CPU s per million": number(report["cpu_seconds"] / report["items"] * 1e6, 2),
                "ratio": report["cpu_seconds"] / null["cpu_seconds"] if null["cpu_seconds"] else "–",
                "p50, ms": report["p50_ms"],
                "p99, ms": report["p99_ms"],
                "disk bytes per item": report["disk_bytes"] / report["items"],
                "peak RSS, MiB": report["peak_mib"],
            }


def add_options(add):
    add("--items", type=positive, default=1_000_000, help="send this many items [%(default)s]")
    add("--batch", type=positive, default=1000, help="send this many items per request [%(default)s]")
    add("--connections", type=positive, default=2, help="send over this many connections [%(default)s]")
    add("--signal", choices=SIGNALS, action="append", help="send only this signal; repeatable")
    add("--protocol", choices=PROTOCOLS, action="append", help="use only this protocol; repeatable")
    add("--replicas", type=positive, default=3, help="run this many oteld nodes and replicas [%(default)s]")


def run(options):
    print_rows(rows(options))
