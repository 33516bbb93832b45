"""Compare `otelctl migrate` from Prometheus with a remote write replay of the same samples.

    benches/run.py migration --prometheus /usr/bin/prometheus

The samples are counters and gauges, scraped every 15 s. The replay sends them as Prometheus does, in scrape order and
2,000 per request. Its requests are encoded in advance and not compressed, so it measures only oteld. The same requests
load Prometheus. The time of the migration includes reading, decoding and the final count. Each has an empty cluster.
"""

import json
import random
import resource
import time
from concurrent.futures import ThreadPoolExecutor

from harness.command import positive
from harness.oteld import Oteld
from harness.prometheus import Prometheus, request_body, send, series_prefix
from harness.report import print_rows
from harness.server import BenchmarkError

INTERVAL_MS = 15_000
REQUEST_SAMPLES = 2000
METRICS = 200


def add_options(add):
    add("--prometheus", default="prometheus", metavar="BINARY", help="migrate from this server [%(default)s]")
    add("--series", type=positive, default=20_000, help="generate this many series [%(default)s]")
    add("--scrapes", type=positive, default=480, help="give each series this many samples [%(default)s]")
    add("--nodes", type=positive, default=3, help="run this many nodes, each with all shards [%(default)s]")
    add("--concurrency", type=positive, default=16, help="send this many requests at a time [%(default)s]")


def labels_of(number):
    target = number // METRICS
    return {
        "__name__": f"shop_metric_{number % METRICS}",
        "instance": f"10.0.{target // 250}.{target % 250}:9100",
        "job": f"service-{target % 20}",
        "pod": f"service-{target % 20}-{target:08x}",
    }


def generate(options, start_ms):
    """Returns the request bodies in scrape order."""
    prefixes = [series_prefix(labels_of(number), start_ms) for number in range(options.series)]
    generator = random.Random(1)
    values = [0.0] * options.series
    bodies = []
    for scrape in range(options.scrapes):
        values = [generator.random() if n % 4 == 0 else old + generator.getrandbits(4) for n, old in enumerate(values)]
        for first in range(0, options.series, REQUEST_SAMPLES):
            part = slice(first, first + REQUEST_SAMPLES)
            bodies.append(request_body(prefixes[part], values[part], start_ms + scrape * INTERVAL_MS))
    return bodies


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
    with Prometheus("prometheus", options, {}) as source:
        send(source, bodies)
        source.settle(2)
        loads = {
            "replay": lambda server: replay(server, bodies, options.concurrency),
            "migrate": lambda server: migrate(server, source, start_ms, options),
        }
        print_rows(measure(label, load, source, options) for label, load in loads.items())
