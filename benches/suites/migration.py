"""Compare `otelctl migrate` from Prometheus with a remote write replay of the same samples.

    benches/run.py migration --prometheus /usr/bin/prometheus

The samples are counters and gauges, scraped every 15 s. The replay sends them as Prometheus does, in scrape order and
2,000 per request. Its requests are encoded in advance and not compressed, so it measures only oteld. The same requests
load Prometheus. The time of the migration includes reading, decoding and the final count. Each has an empty cluster.
"""

import http.client
import json
import random
import resource
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from harness.command import positive
from harness.oteld import Oteld
from harness.report import print_rows
from harness.server import RETRY_SECONDS_MAX, BenchmarkError, Server, free_address

INTERVAL_MS = 15_000
REQUEST_SAMPLES = 2000
METRICS = 200
HEADERS = {"Content-Type": "application/x-protobuf", "Content-Encoding": "snappy"}


def add_options(add):
    add("--prometheus", default="prometheus", metavar="BINARY", help="migrate from this server [%(default)s]")
    add("--series", type=positive, default=20_000, help="generate this many series [%(default)s]")
    add("--scrapes", type=positive, default=480, help="give each series this many samples [%(default)s]")
    add("--nodes", type=positive, default=3, help="run this many nodes, each with all shards [%(default)s]")
    add("--concurrency", type=positive, default=16, help="send this many requests at a time [%(default)s]")


class Prometheus(Server):
    def commands(self):
        self.listen = {"query": free_address()}
        configuration = self.directory / "prometheus.yml"
        configuration.write_text("{}")
        flags = [f"--config.file={configuration}", f"--storage.tsdb.path={self.data}"]
        return [[self.binary, *flags, f"--web.listen-address={self.address}", "--web.enable-remote-write-receiver"]]

    def check_ready(self):
        self.get("/-/ready")


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(tag, payload):
    return varint(tag << 3 | 2) + varint(len(payload)) + payload


def series_prefix(number, time_ms):
    """Encodes a series with one sample, up to the value. The timestamps all have the same length."""
    target = number // METRICS
    labels = {
        "__name__": f"shop_metric_{number % METRICS}",
        "instance": f"10.0.{target // 250}.{target % 250}:9100",
        "job": f"service-{target % 20}",
        "pod": f"service-{target % 20}-{target:08x}",
    }
    encoded = b"".join(field(1, field(1, name.encode()) + field(2, value.encode())) for name, value in labels.items())
    rest = bytes(8) + b"\x10" + varint(time_ms)
    return field(1, encoded + field(2, b"\x09" + rest))[: -len(rest)]


def generate(options, start_ms):
    """Returns the request bodies in scrape order."""
    prefixes = [series_prefix(number, start_ms) for number in range(options.series)]
    generator = random.Random(1)
    values = [0.0] * options.series
    pack = struct.Struct("<d").pack
    bodies = []
    for scrape in range(options.scrapes):
        suffix = b"\x10" + varint(start_ms + scrape * INTERVAL_MS)
        values = [generator.random() if n % 4 == 0 else old + generator.getrandbits(4) for n, old in enumerate(values)]
        samples = [prefix + pack(value) + suffix for prefix, value in zip(prefixes, values)]
        for first in range(0, options.series, REQUEST_SAMPLES):
            message = b"".join(samples[first : first + REQUEST_SAMPLES])
            # A Snappy block with one literal.
            bodies.append(varint(len(message)) + b"\xfc" + struct.pack("<I", len(message) - 1) + message)
    return bodies


def send(server, bodies):
    """Sends requests in order, and retries while the server applies backpressure."""
    with closing(http.client.HTTPConnection(server.address, timeout=RETRY_SECONDS_MAX)) as connection:
        for body in bodies:
            deadline = time.monotonic() + RETRY_SECONDS_MAX
            while True:
                connection.request("POST", "/api/v1/write", body, HEADERS)
                response = connection.getresponse()
                text = response.read()
                if response.status == 204:
                    break
                if response.status != 503 or time.monotonic() > deadline:
                    raise BenchmarkError(f"cannot load {server.label}: {response.status}: {text[:300]}")
                time.sleep(0.2)


def replay(server, bodies, concurrency):
    with ThreadPoolExecutor(concurrency) as pool:
        list(pool.map(lambda first: send(server, bodies[first::concurrency]), range(concurrency)))


def migrate(server, source, start_ms, options):
    arguments = ["migrate", "prometheus", source.address, "--start", str(start_ms // 1000), "--output", "json"]
    report = json.loads(server.ctl(*arguments, "--state-dir", server.directory, f"--concurrency={options.concurrency}"))
    if report["oteld_rows"] != options.series * options.scrapes:
        raise BenchmarkError(f"the migration copied {report['oteld_rows']} samples")


def measure(label, load, source, options):
    def cpu_seconds():
        client = sum(sum(resource.getrusage(who)[:2]) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
        return server.cpu_seconds(), client, source.cpu_seconds()

    with Oteld(label, options, ["statistics.interval=0s"], options.nodes) as server:
        before = cpu_seconds()
        begun = time.perf_counter()
        load(server)
        elapsed = time.perf_counter() - begun
        used = [end - start for start, end in zip(before, cpu_seconds())]
    return {
        "method": label,
        "samples/s": f"{options.series * options.scrapes / elapsed:,.0f}",
        "time, s": elapsed,
        **dict(zip(("oteld CPU, s", "sender CPU, s", "Prometheus CPU, s"), used)),
    }


def run(options):
    start_ms = (int(time.time()) - 60) * 1000 - options.scrapes * INTERVAL_MS
    bodies = generate(options, start_ms)
    with Prometheus("prometheus", options, options.prometheus) as source:
        send(source, bodies)
        source.settle(2)
        loads = {
            "replay": lambda server: replay(server, bodies, options.concurrency),
            "migrate": lambda server: migrate(server, source, start_ms, options),
        }
        print_rows(measure(label, load, source, options) for label, load in loads.items())
