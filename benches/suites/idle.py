"""Measure the memory, files and CPU of an idle `oteld dev` over a simulated month.

    benches/run.py idle --days 30 --interval 60

Advances the clock one day at a time, and writes as many points as a day of self-telemetry has. Measures every tenth
day. Needs libfaketime.
"""

import pathlib
import time

from harness.command import UsageError, positive
from harness.load import DAY_SECONDS, flags, otelload_command
from harness.report import number, print_rows
from harness.server import BenchmarkError, Server, free_address, output_of

# Two exports of the self-telemetry.
WARM_UP_SECONDS = 35


class DevCluster(Server):
    """`oteld dev` with a fake wall clock. Monotonic timers run normally."""

    def __init__(self, options):
        super().__init__("oteld", options, options.bin / "oteld")
        self.listen = {key: free_address() for key in ("otlp_grpc", "otlp_http", "query")}
        library = next(pathlib.Path("/usr").glob("lib*/**/libfaketimeMT.so.1"), None)
        if not library:
            raise BenchmarkError("cannot fake the clock: install libfaketime")
        self.clock_file = options.data / "clock"
        self.clock_prefix = [
            "env",
            f"LD_PRELOAD={library}",
            f"FAKETIME_TIMESTAMP_FILE={self.clock_file}",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        ]
        self.set_day(0)

    def commands(self):
        arguments = flags(data_dir=self.data, node_port=self.options.node_port, **self.listen)
        return [[*self.clock_prefix, self.binary, "dev", *arguments]]

    def check_ready(self):
        self.get("/readyz")

    def set_day(self, day):
        self.clock_file.write_text(f"+{day}d\n")

    def value(self, query):
        result = self.json("/prometheus/api/v1/query", query=query)["data"]["result"]
        return sum(int(series["value"][1]) for series in result)


def measure(cluster, seconds):
    # `oteld dev` compacts a window a minute after its last write.
    before = None
    while (compactions := cluster.value("sum(oteld_store_compactions_total)")) != before:
        before = compactions
        time.sleep(2 * seconds)
    cpu_before = cluster.cpu_seconds()
    time.sleep(seconds)
    return {
        "CPU, % of a core": number((cluster.cpu_seconds() - cpu_before) / seconds * 100, 2),
        **cluster.resources(),
        "files on disk": sum(path.is_file() for path in cluster.data.rglob("*")),
        "on disk, MiB": cluster.allocated_mib(),
    }


def rows(cluster, series, options):
    items = series * DAY_SECONDS // options.interval
    load_day = otelload_command(cluster, "metrics", connections=4, series=series, items=items, days_ago=1)
    for day in range(options.days + 1):
        if day:
            cluster.set_day(day)
            output_of(*cluster.clock_prefix, *load_day)
        if day % 10 == 0 or day == options.days:
            yield {"days": day} | measure(cluster, options.seconds)


def add_options(add):
    add("--days", type=positive, default=30, help="simulate this many days [%(default)s]")
    add("--node-port", type=positive, default=27271, help="give the nodes consecutive ports from this [%(default)s]")
    add("--interval", type=positive, default=15, help="write points this many seconds apart [%(default)s]")
    add(
        "--seconds",
        type=positive,
        default=60,
        help="measure this long, after twice as long without compactions [%(default)s]",
    )


def run(options):
    if options.set:
        raise UsageError("--set is not supported by `oteld dev`")
    with DevCluster(options) as cluster:
        time.sleep(WARM_UP_SECONDS)
        series = cluster.value('count({__name__=~"oteld.+"})')
        print(f"{series} series, a point every {options.interval} s\n")
        print_rows(rows(cluster, series, options))
