"""Runs three oteld processes that store their own telemetry, and a Prometheus that scrapes them."""

import json
import os
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request

import yaml
from oteld import Oteld, free_ports, opener  # node/tests/clients

from files import PROMETHEUS

NODES = ["node-1", "node-2", "node-3"]
LISTENERS = ["otlp_grpc", "otlp_http", "query", "node"]
WAIT_SECONDS = 360  # A killed node's last samples remain current for five minutes.
OPENER = opener()


def fetch(url, body=None, headers=None, **parameters):
    """Returns the parsed JSON response. Sends a POST request if there is a body."""
    request = urllib.request.Request(f"{url}?{urllib.parse.urlencode(parameters)}", body, headers or {})
    try:
        with OPENER.open(request, timeout=60) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        raise OSError(f"{url}: {error.code} {error.read().decode(errors='replace')}") from None


def eventually(what, check, *arguments):
    """Repeats `check` until its requests and assertions succeed, and returns its result."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            return check(*arguments)
        except (AssertionError, OSError) as error:
            if time.monotonic() > deadline:
                raise SystemExit(f"FAIL: {what}: {error}") from None
            time.sleep(0.5)


class Servers:
    def __init__(self, binaries, work):
        self.binaries, self.work, self.processes = binaries, work, {}
        addresses = (f"127.0.0.1:{port}" for port in free_ports(len(NODES) * len(LISTENERS) + 1))
        self.listen = {node: {listener: next(addresses) for listener in LISTENERS} for node in NODES}
        self.prometheus = next(addresses)
        self.front = self.listen[NODES[0]]

    def start(self):
        (self.work / "bucket").mkdir()
        for node in NODES:
            config = self.write(node, self.node_config(node))
            # A flag, because `Oteld` disables the statistics with a variable, which overrides the file.
            self.spawn(node, self.binaries / "oteld", "run", "--config", config, "--set", "statistics.interval=5s")
        config = yaml.safe_load((PROMETHEUS / "prometheus.yaml").read_text())
        config["global"]["scrape_interval"] = "2s"
        config["rule_files"] = [str(PROMETHEUS / name) for name in config["rule_files"]]
        config["scrape_configs"][0]["static_configs"] = [{"targets": [self.listen[node]["query"] for node in NODES]}]
        self.spawn("prometheus", "prometheus", f"--config.file={self.write('prometheus', config)}",
                   f"--storage.tsdb.path={self.work / 'prometheus'}", f"--web.listen-address={self.prometheus}")
        eventually("the cluster becomes healthy", self.otelctl, "cluster", "status")

    def node_config(self, node):
        return {
            "node": {"name": node, "data_dir": str(self.work / node)},
            "listen": self.listen[node],
            "meta": {"members": [f"{name}={self.listen[name]['node']}" for name in NODES], "shards": 4},
            "telemetry": {"endpoint": self.front["otlp_grpc"], "interval": "2s"},
            # Flush, compact and tier within seconds.
            "storage": {"memtable_parts_max": 64, "full_compaction_after": "5s", "min_free_bytes": "1MiB"},
            "object_store": {"url": (self.work / "bucket").as_uri(), "cache_bytes_max": "32MiB"},
        }

    def write(self, name, config):
        path = self.work / f"{name}.yaml"
        path.write_text(yaml.safe_dump(config))
        return path

    def spawn(self, name, binary, *arguments):
        process = Oteld(binary, self.work / f"{name}.log")
        process.start(arguments)
        self.processes[name] = process

    def otelctl(self, *arguments):
        command = [self.binaries / "otelctl", "--endpoint", f"http://{self.front['query']}", *arguments]
        environment = {key: value for key, value in os.environ.items() if not key.startswith("OTELCTL_")}
        result = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=WAIT_SECONDS)
        assert result.returncode == 0, result.stdout + result.stderr

    def print_logs(self):
        for name, process in self.processes.items():
            print(f"--- {name}", *process.output().splitlines()[-15:], sep="\n")

    def stop(self):
        for process in self.processes.values():
            process.kill()
