"""A secured cluster with a fake wall clock, and the resources that it uses."""

import contextlib
import json
import os
import pathlib
import shutil
import ssl
import time
import urllib.error
import urllib.parse
import urllib.request

from harness.oteld import Oteld
from harness.server import RETRY_SECONDS_MAX, START_SECONDS_MAX, BenchmarkError, output_of
from suites.year.clock import FakeClock

NODES = 3
LAST_NODE = f"node-{NODES}"
# TLS checks certificates against the real time in the nodes, and against the fake time in otelctl.
CERTIFICATE_LIFETIME = "--expires=5y"

# The delays that timers measure are shortened to a part of a simulated day.
SETTINGS = (
    "meta.shards=16",
    "storage.full_compaction_after=1s",
    "statistics.interval=1s",
    "rollups.interval=1s",
    "object_store.upload_takeover_after=6s",
    # Small caches are full long before the last two quarters.
    "object_store.cache_bytes_max=64MiB",
    "object_store.cache_memory_bytes_max=1MiB",
    "ingest.series_cache_bytes_max=1MiB",
    "storage.definition_cache_bytes_max=4MiB",
    "storage.segment_cache_bytes_max=4MiB",
    "query.cache_bytes_max=4MiB",
)


def count_files(directory):
    return sum(len(files) for _, _, files in os.walk(directory))


def copy_sparse(source, target):
    """Copies a directory without filling the holes of its preallocated files."""
    target.parent.mkdir(exist_ok=True)
    output_of("cp", "--archive", "--sparse=always", source, target)


class Cluster(Oteld):
    def __init__(self, options):
        super().__init__("oteld", options, SETTINGS, NODES)
        self.clock = FakeClock()
        self.secrets = self.directory / "secrets"
        self.bucket = self.directory / "bucket"
        self.backups = self.directory / "backups"
        self.saved = self.directory / "saved"
        self.cert("init")
        self.settings += [
            f"tls.cert_file={self.secrets}/localhost/tls.crt",
            f"tls.key_file={self.secrets}/localhost/tls.key",
            f"tls.ca_file={self.secrets}/ca.crt",
            f"auth.admin_token_file={self.secrets}/admin.token",
            f"object_store.url=file://{self.bucket}",
        ]
        self.admin_token = (self.secrets / "admin.token").read_text().strip()
        tls = ssl.create_default_context(cafile=self.secrets / "ca.crt")
        handlers = (urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
        self.opener = urllib.request.build_opener(*handlers)

    def control_socket(self, name):
        return self.directory / f"{name}.sock"

    def command(self, name):
        faults = self.directory / f"{name}.faults.json"
        faults.write_text(json.dumps({"control": str(self.control_socket(name))}))
        return [*super().command(name), f"--faults={faults}"]

    def cert(self, action):
        output_of(self.options.bin / "otelctl", "--secrets", self.secrets, "cert", action, CERTIFICATE_LIFETIME)

    def ctl(self, *arguments):
        connection = ["--secrets", self.secrets, "--endpoint", self.address]
        return output_of(*self.clock.prefix(), self.options.bin / "otelctl", *connection, *arguments)

    def ctl_with_retries(self, *arguments):
        deadline = time.monotonic() + RETRY_SECONDS_MAX
        while True:
            try:
                return self.ctl(*arguments)
            except BenchmarkError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)

    def call(self, url, tenant, token=None, document=None):
        """Sends a request, retries while the cluster is unavailable, and returns the JSON response."""
        headers = {"Authorization": f"Bearer {token or self.admin_token}", "X-Scope-OrgID": tenant}
        body = document and json.dumps(document).encode()
        request = urllib.request.Request(url, body, headers | {"Content-Type": "application/json"})
        deadline = time.monotonic() + RETRY_SECONDS_MAX
        while True:
            try:
                with self.opener.open(request, timeout=RETRY_SECONDS_MAX) as response:
                    return json.load(response)
            except urllib.error.HTTPError as error:
                if error.code != 503 or time.monotonic() > deadline:
                    raise BenchmarkError(f"cannot call {url}: {error}: {error.read(300)}") from error
                time.sleep(0.2)

    def write(self, tenant, token, signal, document):
        response = self.call(f"https://{self.listen['otlp_http']}/v1/{signal}", tenant, token, document)
        if response.get("partialSuccess"):
            raise BenchmarkError(f"cannot write {signal}: {response}")

    def query(self, tenant, path, **parameters):
        return self.call(f"https://{self.address}{path}?{urllib.parse.urlencode(parameters)}", tenant)

    def check_ready(self):
        for listen in self.nodes.values():
            self.opener.open(f"https://{listen['query']}/readyz", timeout=10).close()

    def advance_clock(self, day):
        """Returns once the nodes have the new time. Without a confirmation, retention would pause after each step."""
        self.clock.day = day
        for name in self.nodes:
            self.clock.set_node(self.control_socket(name))
        self.ctl_with_retries("retention", "confirm-time", "--yes")

    def renew_certificate(self):
        self.cert("node")

    def restart_last_node(self):
        """Saves its data for `load_saved`, and returns the seconds from its start until it is ready."""
        stopped = self.processes.pop()
        stopped.terminate()
        stopped.wait()
        copy_sparse(self.data / LAST_NODE, self.saved / str(self.clock.day))
        begun = time.monotonic()
        self.processes.append(self.spawn(self.command(LAST_NODE)))
        self.wait_until_ready()
        seconds = time.monotonic() - begun
        self.clock.set_node(self.control_socket(LAST_NODE))
        return seconds

    def load_saved(self, day):
        """Starts the last node of the stopped cluster from its data of a day. Returns the seconds until it responds."""
        copy = self.saved / "copy"
        copy_sparse(self.saved / str(day), copy)
        begun = time.monotonic()
        process = self.spawn([*self.command(LAST_NODE), f"--set=node.data_dir={copy}"])
        try:
            while process.poll() is None and time.monotonic() < begun + START_SECONDS_MAX:
                with contextlib.suppress(OSError):
                    self.opener.open(f"https://{self.nodes[LAST_NODE]['query']}/healthz", timeout=10).close()
                    return time.monotonic() - begun
                time.sleep(0.001)
            raise BenchmarkError(f"cannot start {LAST_NODE} from its data of day {day}")
        finally:
            process.kill()
            process.wait()
            shutil.rmtree(copy)

    def all_resources(self):
        """Returns the resources of the cluster, and of its first node, which never restarts."""
        resources = self.resources()
        status = pathlib.Path(f"/proc/{self.processes[0].pid}/status").read_text()
        return {
            "RSS, MiB": int(status.split("VmRSS:")[1].split()[0]) / 1024,
            "anonymous RSS, MiB": int(status.split("RssAnon:")[1].split()[0]) / 1024,
            "open files": resources["open files"],
            "cluster metadata, KiB": self.size_mib("node-1/meta/state") * 1024,
            "meta directory, KiB": self.size_mib("node-1/meta/**/*") * 1024,
            "manifest, KiB": self.size_mib("node-1/store/manifest*") * 1024,
            "local files": count_files(self.data / "node-1"),
            "objects in the bucket": count_files(self.bucket),
            "files of backups": count_files(self.backups),
        }
