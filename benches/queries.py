#!/usr/bin/env python3
"""Compares the query latency of oteld builds, using the same data and queries for each.

    cargo build --release --bins
    benches/queries.py target/release            # one build
    benches/queries.py /tmp/earlier target/release --items 1000000
    benches/queries.py target/release --beside http://127.0.0.1:8081   # a running server, with its existing data

Prints a Markdown table of median latencies in milliseconds and peak RSS. Absolute numbers depend on the
machine; compare the ratios.
"""

import argparse
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request

SECOND = 1_000_000_000
START_SECONDS = 60

# A metric that otelload generates.
METRIC = "http_server_requests_total"


class Server:
    """A server with the APIs of Prometheus, Loki, Tempo and Jaeger at one address."""

    def __init__(self, url):
        self.url = url.rstrip("/")

    def get(self, path, **parameters):
        url = f"{self.url}{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=300) as response:
            return response.read()

    def milliseconds(self, path, parameters, times):
        def once():
            start = time.perf_counter()
            self.get(path, **parameters)
            return (time.perf_counter() - start) * 1000

        return statistics.median(once() for _ in range(times))

    def column(self, times):
        """Returns the median latency of each query, omitting queries that fail."""
        column = {}
        for name, (path, parameters) in questions(self).items():
            try:
                column[name] = self.milliseconds(path, parameters, times)
            except urllib.error.HTTPError as error:
                print(f"{self.url}: {name}: {error}", file=sys.stderr)
        return column


class Build(Server):
    """A single-node cluster that runs the binaries in a directory."""

    def __init__(self, binaries, work, first_port):
        self.binaries = pathlib.Path(binaries)
        self.grpc, http, query = (f"127.0.0.1:{first_port + n}" for n in range(3))
        super().__init__(f"http://{query}")
        command = [self.binaries / "oteld", "dev", "--nodes", "1", "--no-self-telemetry", "--data-dir", f"{work}/data"]
        command += ["--otlp-grpc", self.grpc, "--otlp-http", http, "--query", query]
        command += ["--node-port", str(first_port + 3)]
        self.log = open(f"{work}/log", "wb")
        self.process = subprocess.Popen(command, stdout=self.log, stderr=self.log)
        deadline = time.monotonic() + START_SECONDS
        while not self.is_ready():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"{binaries}: not ready, see {work}/log")
            time.sleep(0.1)

    def is_ready(self):
        try:
            self.get("/readyz")
        except OSError:
            return False
        return True

    def load(self, otelload, items):
        for signal in ("logs", "traces", "metrics"):
            command = [otelload, signal, "--endpoint", f"http://{self.grpc}", "--items", str(items)]
            subprocess.run(command + (["--series", "33000"] if signal == "metrics" else []), check=True, capture_output=True)

    def flush(self):
        """Forces a flush by comparing replicas, because the timing of automatic flushes varies between runs."""
        self.get("/api/v1/admin/shards/compare", before_unix_nano=1)

    def peak_mib(self):
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) / 1024

    def stop(self):
        self.process.terminate()
        self.process.wait()


def questions(build):
    """Returns typical queries by name, using a log line, a trace and a series sampled from the data."""
    now = int(time.time())
    logs = {"start": (now - 3600) * SECOND, "end": (now + 60) * SECOND}
    traces = {"start": now - 3600, "end": now + 60}
    everything = '{service_name=~".+"}'
    found = json.loads(build.get("/loki/api/v1/query_range", query=everything, limit=50, **logs))["data"]["result"]
    record = next(stream for stream in found if "trace_id" in stream["stream"])
    line = record["values"][0][1]
    trace = json.loads(build.get("/tempo/api/search", q="{}", limit=1, **traces))["traces"][0]["traceID"]
    series = json.loads(build.get("/prometheus/api/v1/query", query=METRIC, time=now + 5))["data"]["result"][0]["metric"]
    one = ",".join(f'{name}="{value}"' for name, value in series.items() if name != "__name__")
    count = {"time": logs["end"]}
    lines = {"limit": 100, **logs}
    recent = {"start": now - 60, "end": now + 30, "step": 3}
    range_, instant = "/loki/api/v1/query_range", "/loki/api/v1/query"
    of_metrics, search = "/prometheus/api/v1/query", "/tempo/api/search"
    service = record["stream"]["service_name"]

    def spans(condition):
        return (search, {"q": f"{{ {condition} }}", "limit": 20, **traces})

    return {
        "metrics: rate by job": (of_metrics, {"query": f"sum by (job) (rate({METRIC}[1m]))", "time": now + 5}),
        "metrics: rate by job, 30 steps": (f"{of_metrics}_range", {"query": f"sum by (job) (rate({METRIC}[1m]))", **recent}),
        "metrics: one series, 30 steps": (f"{of_metrics}_range", {"query": f"{METRIC}{{{one}}}", **recent}),
        "metrics: names": ("/prometheus/api/v1/label/__name__/values", {}),
        "metrics: label names": ("/prometheus/api/v1/labels", {}),
        "logs: count": (instant, {"query": f"sum(count_over_time({everything}[1h]))", **count}),
        "logs: count by service": (instant, {"query": f"sum by (service_name) (count_over_time({everything}[1h]))", **count}),
        "logs: by level, each minute": (range_, {"query": f"sum by (detected_level) (count_over_time({everything}[1m]))", "step": 60, **logs}),
        "logs: count of a phrase": (instant, {"query": f'sum(count_over_time({everything} |= "answered 500" [1h]))', **count}),
        "logs: lines with a rare word": (range_, {"query": f'{everything} |= "{line.split("session ")[1].split()[0]}"', **lines}),
        "logs: absent word": (range_, {"query": f'{everything} |= "no such word"', **lines}),
        "logs: by trace id": (range_, {"query": f'{everything} | trace_id="{record["stream"]["trace_id"]}"', **lines}),
        "logs: absent attribute value": (range_, {"query": f'{everything} | http_route="/nothing"', **lines}),
        "logs: errors by service, each minute": (range_, {"query": f'sum by (service_name) (count_over_time({everything} | detected_level="error" [1m]))', "step": 60, **logs}),
        "logs: the newest 100": (range_, {"query": everything, **lines}),
        "logs: the newest 100 errors": (range_, {"query": f'{everything} | severity_text="ERROR"', **lines}),
        "logs: labels": ("/loki/api/v1/labels", logs),
        "traces: by id": (f"/tempo/api/v2/traces/{trace}", {}),
        "traces: by service and attribute": spans(f'resource.service.name="{service}" && span.http.response.status_code=500'),
        "traces: absent attribute value": spans('span.url.path="/nothing"'),
        "traces: by duration, none": spans("duration > 5h"),
        "traces: rate by service": ("/tempo/api/metrics/query_range", {"q": "{} | rate() by (resource.service.name)", "step": "60s", **traces}),
        "traces: services": ("/jaeger/api/services", {}),
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", help="directories with oteld; otelload is taken from the last one")
    parser.add_argument("--items", type=int, default=300_000, help="load this many items per signal [default: %(default)s]")
    parser.add_argument("--times", type=int, default=5, help="run each query this many times [default: %(default)s]")
    parser.add_argument("--in-memory", action="store_true", help="skip the flush before querying")
    parser.add_argument("--beside", metavar="URL", help="also query the existing data of a running server")
    options = parser.parse_args()
    otelload = pathlib.Path(options.binaries[-1]) / "otelload"
    columns = []
    for place, binaries in enumerate(options.binaries):
        with tempfile.TemporaryDirectory() as work:
            build = Build(binaries, work, 25100 + 10 * place)
            try:
                build.load(otelload, options.items)
                if not options.in_memory:
                    build.flush()
                column = build.column(options.times)
                column["peak RSS, MiB"] = build.peak_mib()
            finally:
                build.stop()
        columns.append(column)
        print(f"{binaries}: done", file=sys.stderr)
    names = list(options.binaries)
    if options.beside:
        names.append(options.beside)
        columns.append(Server(options.beside).column(options.times))
    print(f"{options.items} items of each signal, medians of {options.times} in ms\n")
    print("| | " + " | ".join(names) + " |\n|---|" + "---|" * len(columns))
    for name in columns[0]:
        print(f"| {name} | " + " | ".join(f"{column[name]:.1f}" if name in column else "–" for column in columns) + " |")


if __name__ == "__main__":
    main()
