"""Starts the clusters of the measurements `cost` and `isolation`, and sends the requests of a tenant."""

import http.client
import json
import os
import ssl
import time

from harness.load import Dataset
from harness.oteld import Oteld
from harness.server import BenchmarkError, output_of


class Cluster(Oteld):
    """A cluster that can require TLS and tokens."""

    def __init__(self, label, nodes, options):
        super().__init__(label, options, ["statistics.interval=0s"], nodes)
        self.tls = None

    def secure(self):
        output_of(self.options.bin / "otelctl", "cert", "init", "--secrets", self.directory)
        files = {
            "tls.cert": "localhost/tls.crt",
            "tls.key": "localhost/tls.key",
            "tls.ca": "ca.crt",
            "auth.admin_token": "admin.token",
        }
        self.settings += [f"{key}_file={self.directory / file}" for key, file in files.items()]
        self.tls = ssl.create_default_context(cafile=self.directory / "ca.crt")
        return self

    def ctl(self, *arguments):
        secrets = ["--secrets", self.directory] if self.tls else []
        return super().ctl(*secrets, *arguments)

    def flush(self):
        """Flushes through otelctl, which has the credentials, and waits for the compactions."""
        self.ctl("shards", "compare", "0", "--timeout=5m")
        self.settle(1)


class Client:
    """Persistent connections of one tenant."""

    def __init__(self, cluster, tenant):
        self.headers = {"X-Scope-OrgID": tenant, "Content-Type": "application/x-protobuf"}
        if cluster.tls:
            self.headers["Authorization"] = "Bearer " + cluster.ctl(
                "token", "create", "--tenant", tenant, "--scope=write"
            )
        self.reader, self.writer = (
            http.client.HTTPSConnection(address, context=cluster.tls)
            if cluster.tls
            else http.client.HTTPConnection(address)
            for address in (cluster.address, cluster.listen["otlp_http"])
        )

    def call(self, path, body=None, may_refuse=False):
        """Returns whether the request succeeded. Every write is new to the server."""
        connection = self.writer if body else self.reader
        connection.request(
            "POST" if body else "GET", path, body, self.headers | {"Idempotency-Key": os.urandom(8).hex()}
        )
        response = connection.getresponse()
        text = response.read()
        # A query that exceeds the tenant's memory limit by itself gets 400.
        is_refused = response.status == 503 or (response.status == 400 and b"--query-memory" in text)
        if response.status >= 300 and not (may_refuse and is_refused):
            raise BenchmarkError(f"cannot call {path}: {response.status} {text[:300]}")
        return response.status < 300

    def json(self, path, method="GET", document=None):
        """Calls the query port, and returns the JSON response if there is one."""
        body = document and json.dumps(document)
        self.reader.request(method, path, body, self.headers | {"Content-Type": "application/json"})
        response = self.reader.getresponse()
        text = response.read()
        if response.status >= 300:
            raise BenchmarkError(f"cannot call {path}: {response.status} {text[:300]}")
        return json.loads(text) if text else None


def writes(options, signal, items):
    dataset = Dataset(items=items, end=options.end, seconds=3600)
    return [(f"/v1/{signal}", body) for body in dataset.requests(options, signal)]


def recent_end():
    """Returns a time shortly before the end of the latest finished storage window."""
    return int(time.time()) // 7200 * 7200 - 600
