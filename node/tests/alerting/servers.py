"""Runs two fronts, two storage nodes and Alertmanager. Shards have one replica, so a node's loss affects half of them."""

import json
import os
import subprocess
import time
import urllib.request

from oteld import Oteld, Queries, free_ports, opener  # node/tests/clients

ROLES = {"storage-1": ["storage", "meta"], "storage-2": ["storage"], "front-1": ["front"], "front-2": ["front"]}
LISTENERS = ["otlp_grpc", "otlp_http", "query", "node"]
EXTERNAL_URL = "https://oteld.example.org"
RESEND_SECONDS = 10
OPENER = opener()


class Servers:
    def __init__(self, binaries, work, receiver_url):
        self.binaries, self.work, self.receiver_url, self.processes = binaries, work, receiver_url, {}
        addresses = (f"127.0.0.1:{port}" for port in free_ports(len(ROLES) * len(LISTENERS) + 1))
        self.listen = {node: {listener: next(addresses) for listener in LISTENERS} for node in ROLES}
        self.queries = {node: Queries(listen["query"]) for node, listen in self.listen.items()}
        self.alertmanager = next(addresses)

    def start_node(self, node):
        config = {
            "node": {"name": node, "roles": ROLES[node], "data_dir": str(self.work / node)},
            "listen": self.listen[node],
            "meta": {"members": [f"storage-1={self.listen['storage-1']['node']}"], "shards": 4,
                     "replication_factor": 1, "expected_storage_nodes": 2},
            "storage": {"min_free_bytes": "1MiB"},
            "rules": {"alertmanagers": [f"http://{self.alertmanager}", self.receiver_url],
                      "external_url": EXTERNAL_URL, "external_labels": ["region=north"],
                      "resend_interval": f"{RESEND_SECONDS}s"},
        }
        self.spawn(node, config, self.binaries / "oteld", "run", "--config")

    def start_alertmanager(self):
        """Starts Alertmanager, which keeps nothing across a kill."""
        config = {
            "route": {"receiver": "test", "group_by": ["oteld_tenant"], "group_wait": "0s", "group_interval": "1s"},
            "receivers": [{"name": "test", "webhook_configs": [{"url": self.receiver_url, "send_resolved": True}]}],
        }
        self.spawn("alertmanager", config, "alertmanager", f"--web.listen-address={self.alertmanager}",
                   "--cluster.listen-address=", f"--storage.path={self.work / 'alertmanager'}", "--config.file")
        self.processes["alertmanager"].wait("it is ready", lambda: Queries(self.alertmanager).text("/-/ready"))

    def spawn(self, name, config, binary, *arguments):
        """Starts a process, with the path of its configuration as the last argument."""
        path = self.work / f"{name}.json"
        path.write_text(json.dumps(config))
        process = Oteld(binary, self.work / f"{name}.log")
        process.start([*arguments, path])
        self.processes[name] = process

    def otelctl(self, front, *arguments):
        command = [self.binaries / "otelctl", "--endpoint", self.listen[front]["query"], *arguments]
        environment = {key: value for key, value in os.environ.items() if not key.startswith("OTELCTL_")}
        result = subprocess.run(command, capture_output=True, text=True, env=environment)
        assert result.returncode == 0, result.stdout + result.stderr

    def send(self, front, tenant, service, value):
        """Sends a point of the gauge `failing`, and a log line with the same value."""
        resource = {"attributes": [{"key": "service.name", "value": {"stringValue": service}}]}
        metric = {"name": "failing", "gauge": {"dataPoints": [{"timeUnixNano": time.time_ns(), "asInt": value}]}}
        record = {"timeUnixNano": time.time_ns(), "body": {"stringValue": f"failing={value}"}}
        for signal, body in [
            ("metrics", {"resourceMetrics": [{"resource": resource, "scopeMetrics": [{"metrics": [metric]}]}]}),
            ("logs", {"resourceLogs": [{"resource": resource, "scopeLogs": [{"logRecords": [record]}]}]}),
        ]:
            url = f"http://{self.listen[front]['otlp_http']}/v1/{signal}"
            headers = {"Content-Type": "application/json", "X-Scope-OrgID": tenant}
            OPENER.open(urllib.request.Request(url, json.dumps(body).encode(), headers), timeout=60).close()

    def print_logs(self):
        for name, process in self.processes.items():
            print(f"--- {name}", *process.output().splitlines()[-15:], sep="\n")

    def stop(self):
        for process in self.processes.values():
            process.kill()
