#!/usr/bin/env python3
"""Loads the metrics workload of benches/aging.sh into Prometheus and VictoriaMetrics, restarts them, and reports
their startup time, memory and disk usage.

The workload has a fixed number of active series, 10 % daily churn and a point every two hours. Needs the Debian packages
`prometheus` and `victoria-metrics`. Writes only to a temporary directory.
"""

import argparse
import contextlib
import json
import os
import pathlib
import struct
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request

PORT = 29190
POINTS_A_DAY = 12
ROUTES = ("/", "/cart", "/checkout", "/items/{id}", "/search")


def labels(number):
    """Returns the label pairs of a series, sorted by name."""
    return (
        ("__name__", f"metric_{number % 100 // 10}"),
        ("http_request_method", ("GET", "POST")[number % 2]),
        ("http_route", ROUTES[number % 5]),
        ("server_address", f"backend-{number % 10}.shop.svc"),
        ("server_port", "8080"),
        ("service_instance_id", f"instance-{number // 100:06d}"),
        ("service_name", f"service-{number // 100 % 50}"),
    )


def varint(number):
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes(out) + bytes([number])


def field(number, content):
    """Encodes a length-delimited protobuf field."""
    return varint(number << 3 | 2) + varint(len(content)) + content


def remote_write_series(number):
    """Encodes the labels of a prometheus.TimeSeries."""
    return b"".join(field(1, field(1, name.encode()) + field(2, value.encode())) for name, value in labels(number))


def remote_write(series, value, millis):
    """Encodes a prometheus.WriteRequest as a single Snappy literal."""
    sample = field(2, b"\x09" + struct.pack("<d", value) + b"\x10" + varint(millis))
    body = b"".join(field(1, one + sample) for one in series)
    return varint(len(body)) + b"\xfc" + struct.pack("<I", len(body) - 1) + body


def text_series(number):
    (_, name), *rest = labels(number)
    pairs = ",".join(f'{key}="{value}"' for key, value in rest)
    return f"{name}{{{pairs}}}"


def text(series, value, millis):
    return "".join(f"{one} {value} {millis}\n" for one in series).encode()


class Peer:
    """A server under test, with its own data directory."""

    def __init__(self, name, data, command, series, request, path, headers):
        self.name, self.data, self.command = name, data, command
        # Encoders for a series' labels and for a write request.
        self.series, self.request = series, request
        self.url, self.headers = f"http://127.0.0.1:{PORT}{path}", headers
        self.process = None

    def start(self, log):
        """Starts the server and returns the seconds until its first successful query."""
        begun = time.monotonic()
        self.process = subprocess.Popen(self.command, stdout=log, stderr=log)
        query = f"http://127.0.0.1:{PORT}/api/v1/query?query=count(metric_0)"
        while True:
            try:
                urllib.request.urlopen(query, timeout=60).read()
                return time.monotonic() - begun
            except (urllib.error.URLError, ConnectionError):
                if self.process.poll() is not None:
                    sys.exit(f"{self.name} exited during startup: see {log.name}")
                time.sleep(0.01)

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def write(self, series, value, millis):
        for at in range(0, len(series), 5000):
            body = self.request(series[at : at + 5000], value, millis)
            urllib.request.urlopen(urllib.request.Request(self.url, body, self.headers), timeout=300).read()

    def series_of(self, days):
        """Counts the series of one metric, to check for data loss."""
        query = urllib.parse.quote(f"count(last_over_time(metric_0[{days + 1}d]))")
        answer = urllib.request.urlopen(f"http://127.0.0.1:{PORT}/api/v1/query?query={query}", timeout=300)
        result = json.load(answer)["data"]["result"]
        return int(result[0]["value"][1]) if result else 0

    def resident_mib(self):
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("VmRSS:")[1].split()[0]) >> 10


def peers(directory):
    config = directory / "prometheus.yml"
    config.write_text("global: {scrape_interval: 1h}\n")
    address = f"127.0.0.1:{PORT}"
    yield Peer(
        "Prometheus",
        directory / "prometheus",
        [
            os.environ.get("PROMETHEUS", "prometheus"),
            f"--config.file={config}",
            f"--storage.tsdb.path={directory}/prometheus",
            "--storage.tsdb.retention.time=10y",
            f"--web.listen-address={address}",
            "--web.enable-remote-write-receiver",
        ],
        remote_write_series,
        remote_write,
        "/api/v1/write",
        {"Content-Encoding": "snappy", "Content-Type": "application/x-protobuf"},
    )
    yield Peer(
        "VictoriaMetrics",
        directory / "victoria-metrics",
        [
            os.environ.get("VICTORIA_METRICS", "victoria-metrics"),
            f"-storageDataPath={directory}/victoria-metrics",
            "-retentionPeriod=10y",
            f"-httpListenAddr={address}",
        ],
        text_series,
        text,
        "/api/v1/import/prometheus",
        {},
    )


def files(directory):
    """Returns file sizes by path, skipping files that are deleted during the walk."""
    found = {}
    for folder, _, names in os.walk(directory):
        for file in (pathlib.Path(folder, name) for name in names):
            with contextlib.suppress(FileNotFoundError):
                found[file] = file.stat().st_size
    return found


def settle(directory):
    """Waits until compaction is idle. Prometheus checks for pending compactions once per minute."""
    known, since = None, 0.0
    while known is None or time.monotonic() - since < 70:
        now = {file for file in files(directory) if "wal" not in file.parts}
        if now != known:
            known, since = now, time.monotonic()
        time.sleep(1)


def measure(peer, log, options):
    peer.start(log)
    first = int(time.time()) - options.days * 86_400
    for point in range(options.days * POINTS_A_DAY):
        if point % POINTS_A_DAY == 0:
            oldest = point // POINTS_A_DAY * options.series // 10
            series = [peer.series(number) for number in range(oldest, oldest + options.series)]
        peer.write(series, point * 17.5, (first + point * 7200) * 1000)
    settle(peer.data)
    peer.stop()
    ready = peer.start(log)
    size = sum(files(peer.data).values()) >> 20
    print(f"| {peer.name} | {options.days} | {ready * 1000:.0f} | {peer.resident_mib()} | {size} |", flush=True)
    if peer.series_of(options.days) < options.series / 10:
        sys.exit(f"{peer.name} is missing acknowledged series")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--days", type=int, default=6)
    parser.add_argument("--series", type=int, default=100_000, help="number of active series")
    options = parser.parse_args()
    print("| | days | startup, ms | RSS at startup, MiB | on disk, MiB |\n|---|---:|---:|---:|---:|")
    with tempfile.TemporaryDirectory() as name:
        directory = pathlib.Path(name)
        for peer in peers(directory):
            with open(directory / f"{peer.name}.log", "w", encoding="utf-8") as log:
                try:
                    measure(peer, log, options)
                finally:
                    peer.stop()


if __name__ == "__main__":
    main()
