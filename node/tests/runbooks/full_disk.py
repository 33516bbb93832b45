"""Fills the file system of a node, and applies the remedies of the full-disk runbook. `.ci/full-disk` runs it.

Usage: full_disk.py DIRECTORY, where DIRECTORY is an empty file system of 128 MiB.
"""

import errno
import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

RUNBOOK = (Path(__file__).parents[3] / "docs/runbooks/full-disk.md").read_text()
DAY_NANOS = 86_400 * 10**9
TIMEOUT_SECONDS = 180
# The defaults, scaled down to the size of the disk. The meta member shares that disk.
SETTINGS = {
    "meta.replication_factor": 1,
    "meta.shards": 4,
    "storage.min_free_bytes": "48MiB",
    "storage.memtable_bytes_max": "4MiB",
    "storage.wal_retention_bytes": "4MiB",
}


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def wait_until(what, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.5)
    print(what)


class Node:
    """A node with all roles, and the number of lines that it has acknowledged for each tenant."""

    def __init__(self, data_dir, log):
        self.addresses = {name: free_address() for name in ("otlp_grpc", "otlp_http", "query", "node")}
        settings = {**SETTINGS, "node.data_dir": data_dir}
        settings.update({f"listen.{name}": address for name, address in self.addresses.items()})
        options = [f"--set={key}={value}" for key, value in settings.items()]
        self.process = subprocess.Popen(["oteld", "run", *options], stdout=log, stderr=log)
        self.acknowledged = {}

    def run(self, command):
        environment = {**os.environ, "OTELCTL_ENDPOINT": self.addresses["query"]}
        return subprocess.run(shlex.split(command, comments=True), env=environment, capture_output=True, text=True)

    def is_healthy(self):
        return self.run("otelctl cluster status").returncode == 0

    def write(self, tenant, days_ago, lines):
        """Sends incompressible lines of 4 kB, and returns whether they were acknowledged."""
        time_unix_nano = time.time_ns() - days_ago * DAY_NANOS
        records = [
            {"timeUnixNano": str(time_unix_nano + line), "body": {"stringValue": os.urandom(2000).hex()}}
            for line in range(lines)
        ]
        resource = {"attributes": [{"key": "service.name", "value": {"stringValue": "shop"}}]}
        body = json.dumps({"resourceLogs": [{"resource": resource, "scopeLogs": [{"logRecords": records}]}]})
        headers = {"Content-Type": "application/json", "X-Scope-OrgID": tenant}
        request = urllib.request.Request(f"http://{self.addresses['otlp_http']}/v1/logs", body.encode(), headers)
        try:
            urllib.request.urlopen(request).close()
        except urllib.error.HTTPError as error:
            assert error.code == 503, error
            return False
        self.acknowledged[tenant] = self.acknowledged.get(tenant, 0) + lines
        return True

    def count(self, tenant):
        query = urllib.parse.urlencode({"query": 'sum(count_over_time({service_name="shop"}[25d]))'})
        url = f"http://{self.addresses['query']}/loki/api/v1/query?{query}"
        with urllib.request.urlopen(urllib.request.Request(url, headers={"X-Scope-OrgID": tenant})) as response:
            return sum(int(series["value"][1]) for series in json.load(response)["data"]["result"])


def fill_with_rows(node):
    """Writes old rows, each segment of which also gets a line of a tenant with a longer period."""
    assert node.run("otelctl --tenant audit retention set logs 1y --yes").returncode == 0
    failures = 0
    while failures < 3:
        days_ago = 10 + node.acknowledged.get("default", 0) // 2000 % 10
        is_stored = node.write("default", days_ago, 100)
        node.write("audit", days_ago, 1)
        failures = 0 if is_stored else failures + 1


def fill_with_a_file(path):
    with open(path, "wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(1 << 16))
        except OSError as error:
            assert error.errno == errno.ENOSPC, error


def check_diagnosis(node):
    status, *others = re.search(r"```sh\n(.*?)```", RUNBOOK, re.DOTALL)[1].splitlines()
    wait_until("the status reports the full disk", lambda: "the disk is full" in node.run(status).stdout)
    for command in others:
        assert node.run(command).stdout, command


def check_recovery(node):
    wait_until("writes have resumed", lambda: node.write("default", 0, 100))
    wait_until("the cluster is healthy", node.is_healthy)
    # A write that failed may have been stored too.
    for tenant, lines in node.acknowledged.items():
        assert node.count(tenant) >= lines, f"tenant {tenant} has lost rows"


def follow_runbook(node, disk):
    wait_until("the node has started", node.is_healthy)
    fill_with_rows(node)
    check_diagnosis(node)
    remedy = node.run(re.search(r"`(otelctl retention set .*?)`", RUNBOOK)[1])
    assert remedy.returncode == 0, remedy.stderr
    del node.acknowledged["default"]
    wait_until("retention has freed the disk", lambda: shutil.disk_usage(disk).free > 100 << 20)
    check_recovery(node)

    foreign = Path(disk, "foreign")
    fill_with_a_file(foreign)
    wait_until("writes fail again", lambda: not node.write("default", 0, 100))
    check_diagnosis(node)
    foreign.unlink()
    check_recovery(node)


def main(disk):
    with tempfile.TemporaryFile("w+") as log:
        node = Node(Path(disk, "data"), log)
        try:
            follow_runbook(node, disk)
        except BaseException:
            log.seek(0)
            print(node.run("otelctl cluster status").stdout, *log.readlines()[-30:], file=sys.stderr)
            raise
        finally:
            node.process.kill()
            node.process.wait()


if __name__ == "__main__":
    main(sys.argv[1])
