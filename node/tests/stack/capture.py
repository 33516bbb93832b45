#!/usr/bin/env python3
"""Captures the requests in node/tests/api/nodes/captured/ from the programs of the stack.

The programs serve three orders. The last request of each sender and signal is stored unchanged, apart from
decompression.
"""

import gzip
import http.server
import os
import tempfile
import threading

from cluster import REPOSITORY, cleanup, wait_until
from senders import Collector, Shop

DIRECTORY = REPOSITORY / "node/tests/api/nodes/captured"
SENDERS = {"Micrometer": "micrometer", "Java": "java", "Go": "go", "": "collector"}
HOUR_MS = "3600000"
VARIABLES = {
    **{f"OTEL_{name}": HOUR_MS for name in ("BSP_SCHEDULE_DELAY", "BLRP_SCHEDULE_DELAY", "METRIC_EXPORT_INTERVAL")},
    # These resource attributes would describe the capturing machine.
    "OTEL_RESOURCE_DISABLED_KEYS": "host.name,host.id,host.arch,container.id,os.type,os.version,os.description,process.pid,"
    "process.command_args,process.command_line,process.executable.path,process.runtime.description,process.runtime.version",
    "OTEL_INSTRUMENTATION_RUNTIME_TELEMETRY_ENABLED": "false",
}
requests = {}


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        if length := self.headers["Content-Length"]:
            body = self.rfile.read(int(length))
        else:
            body = b""
            while size := int(self.rfile.readline(), 16):
                body += self.rfile.read(size + 2)[:size]
            self.rfile.readline()
        sender = next(name for agent, name in SENDERS.items() if agent in self.headers["User-Agent"])
        name = f"{sender}-{self.path.removeprefix('/v1/')}.binpb"
        if self.headers["Content-Encoding"] == "gzip":
            body = gzip.decompress(body)
        # The idle replica sends a request without points.
        if len(body) >= len(requests.get(name, b"")):
            requests[name] = body
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


def main():
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    endpoint = f"http://127.0.0.1:{server.server_port}"
    with cleanup:
        os.chdir(cleanup.enter_context(tempfile.TemporaryDirectory()))
        Collector(endpoint)
        shop = Shop(OTEL_EXPORTER_OTLP_ENDPOINT=endpoint, **VARIABLES)
        # One order that succeeds and two that fail, with different causes. All go to the first replica.
        for order in (2, 10, 20):
            shop.orders = order - 1
            shop.order()
        shop.log(6)
        wait_until("the Collector sends the lines", lambda: "collector-logs.binpb" in requests)
        shop.stop()
    DIRECTORY.mkdir(exist_ok=True)
    for name, body in sorted(requests.items()):
        (DIRECTORY / name).write_bytes(body)
        print(f"{name}: {len(body)} bytes")


if __name__ == "__main__":
    main()
