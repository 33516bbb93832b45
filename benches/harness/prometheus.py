"""Runs Prometheus, and sends remote write requests to any server."""

import argparse
import http.client
import json
import signal
import struct
import time
from collections.abc import Iterable, Mapping
from contextlib import closing

from harness.protobuf import field, varint
from harness.server import RETRY_SECONDS_MAX, BenchmarkError, Server, free_address

HEADERS = {"Content-Type": "application/x-protobuf", "Content-Encoding": "snappy"}
pack_double = struct.Struct("<d").pack


class Prometheus(Server):
    """The binary in --prometheus, which accepts remote write and scrapes nothing."""

    def __init__(self, label: str, options: argparse.Namespace, configuration: Mapping[str, object]) -> None:
        super().__init__(label, options, options.prometheus)
        self.configuration = configuration

    def commands(self) -> list[list[str]]:
        self.listen = {"query": free_address()}
        file = self.directory / "prometheus.yml"
        file.write_text(json.dumps(self.configuration))
        flags = [f"--config.file={file}", f"--storage.tsdb.path={self.data}"]
        return [[self.binary, *flags, f"--web.listen-address={self.address}", "--web.enable-remote-write-receiver"]]

    def check_ready(self) -> None:
        self.get("/-/ready")

    def reload(self) -> None:
        """Asks the server to read its configuration and its rule files again."""
        self.processes[0].send_signal(signal.SIGHUP)


def series_prefix(labels: Mapping[str, str], time_ms: int) -> bytes:
    """Encodes a series with one sample, up to the value. It fits any timestamp of the same length as `time_ms`."""
    pairs = (field(1, name.encode()) + field(2, value.encode()) for name, value in sorted(labels.items()))
    rest = bytes(8) + b"\x10" + varint(time_ms)
    return field(1, b"".join(field(1, pair) for pair in pairs) + field(2, b"\x09" + rest))[: -len(rest)]


def request_body(prefixes: Iterable[bytes], values: Iterable[float], time_ms: int) -> bytes:
    """Encodes one sample of each series, as a Snappy block with one literal."""
    suffix = b"\x10" + varint(time_ms)
    message = b"".join(prefix + pack_double(value) + suffix for prefix, value in zip(prefixes, values, strict=True))
    return varint(len(message)) + b"\xfc" + struct.pack("<I", len(message) - 1) + message


def send(server: Server, bodies: Iterable[bytes]) -> None:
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
