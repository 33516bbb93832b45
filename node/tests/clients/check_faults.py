#!/usr/bin/env python3
"""Tests SDK exporters with default settings while oteld is killed, out of disk space, restarted and overloaded.

Every acknowledged item must be stored, and no item duplicated. Prints the items sent, unacknowledged, and stored
without acknowledgement for each exporter and signal, then PASS or FAIL. Exits with 0 or 1.
"""

import argparse
import collections
import json
import pathlib
import socket
import subprocess
import sys
import tempfile
import threading
import time

from oteld import Oteld, Queries, free_ports

HERE = pathlib.Path(__file__).resolve().parent

# Ingest memory limit: small enough for otelload to exhaust, while the exporters need about 1 % of it.
MEMORY_BYTES = 2 << 20

# Each fault is shorter than the exporters' retry period of about 6 s.
FAULT_SECONDS = 3
CALM_SECONDS = 3
END_SECONDS = 90




class Node:
    """A single-node cluster with disk fault injection."""

    def __init__(self, binary, work):
        self.grpc, self.http, query, node = (f"127.0.0.1:{port}" for port in free_ports(4))
        self.control, self.queries = work / "control", Queries(query)
        config, faults = work / "oteld.json", work / "faults.json"
        listen = {"otlp_grpc": self.grpc, "otlp_http": self.http, "query": query, "node": node}
        config.write_text(
            json.dumps(
                {
                    "node": {"name": "node-1", "data_dir": str(work / "data")},
                    "listen": listen,
                    "meta": {"replication_factor": 1, "shards": 8},
                    "ingest": {"memory_bytes_max": MEMORY_BYTES},
                }
            )
        )
        faults.write_text(json.dumps({"control": str(self.control), "power_loss": True}))
        self.arguments = ["run", "--config", config, "--faults", faults]
        self.oteld = Oteld(binary, work / "oteld.log")
        self.start()

    def start(self):
        self.oteld.start(self.arguments)
        self.oteld.wait("oteld is ready", lambda: self.queries.text("/readyz") is not None)

    def hurt(self, **command):
        """Sends a command to the `--faults` control socket (env/src/faults.rs)."""
        with socket.socket(socket.AF_UNIX) as control:
            control.connect(str(self.control))
            control.sendall(json.dumps(command).encode() + b"\n")
            answer = json.loads(control.makefile().readline())
        if not answer["ok"]:
            raise SystemExit(f"FAIL: {command}: {answer}")
        return answer


class Exporter:
    """An exporter process and the export results that it reports."""

    def __init__(self, name, command, environment=None):
        self.name = name
        # Number of exports and acknowledgements per (signal, item).
        self.sent, self.stored = collections.Counter(), collections.Counter()
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment)
        self.reader = threading.Thread(target=self.read)
        self.reader.start()

    def read(self):
        for line in self.process.stdout:
            export = json.loads(line)
            items = [(export["signal"], item) for item in export["items"]]
            self.sent.update(items)
            if export["ok"]:
                self.stored.update(items)

    def finish(self):
        """Closes stdin, which makes the exporter flush and exit."""
        self.process.stdin.close()

    def wait(self):
        self.process.wait(END_SECONDS)
        self.reader.join()


def sdk_commands(grpc, http, modules):
    """Returns the commands of the Python and JavaScript exporters for two endpoint URLs, by name."""
    python, javascript = [sys.executable, HERE / "exporter.py", "--name"], ["node", modules / "exporter.js"]
    return {
        "python-grpc": [*python, "python-grpc", "--grpc", grpc],
        "python-http": [*python, "python-http", "--http", http],
        "javascript-grpc": [*javascript, "javascript-grpc", "grpc", grpc],
        "javascript-proto": [*javascript, "javascript-proto", "proto", http],
        "javascript-json": [*javascript, "javascript-json", "http", http],
    }


def exporters(node, options):
    grpc, http = f"http://{node.grpc}", f"http://{node.http}"
    commands = sdk_commands(grpc, http, options.modules) | {"rust-grpc": [options.rust, "rust-grpc", grpc]}
    return [Exporter(name, command) for name, command in commands.items()]


def fill(node):
    """Simulates a full disk; returns whether a write failed."""
    node.hurt(do="disk", fault="no_space", on="write", count=None)
    time.sleep(FAULT_SECONDS)
    node.hurt(do="heal")
    return node.hurt(do="stats")["struck"]["no_space"] > 0


def overload(node, otelload):
    """Overloads the node while its disk is slow; returns whether it rejected requests."""
    refused = node.queries.count("oteld_receive_refused_total")
    node.hurt(do="disk", fault="slow", on="sync", ms=1000, count=None)
    load = [otelload, "logs", "--endpoint", f"http://{node.grpc}", "--connections", "8", "--in-flight", "8"]
    output = subprocess.run([*load, "--duration", str(2 * FAULT_SECONDS)], capture_output=True, text=True, check=False)
    node.hurt(do="heal")
    if node.queries.count("oteld_receive_refused_total") > refused:
        return True
    print(output.stdout, output.stderr)
    return False


def faults(node, options):
    """Injects each fault in turn, and fails if one has no effect."""
    def again(end):
        end()
        time.sleep(FAULT_SECONDS / 2)
        node.start()
        return True

    steps = {
        "killed": lambda: again(node.oteld.kill),
        "full": lambda: fill(node),
        "stopped": lambda: again(node.oteld.stop),
        "busy": lambda: overload(node, options.otelload),
    }
    for name, step in steps.items():
        time.sleep(CALM_SECONDS)
        print(f"--- {name}", flush=True)
        if not step():
            raise SystemExit(f"FAIL: the fault '{name}' had no observable effect")
    time.sleep(CALM_SECONDS)


def found(queries, name):
    """Counts the items of an exporter that the query APIs return."""
    items = collections.Counter()
    last = {"start": int(time.time()) - 1800, "end": int(time.time()) + 60, "limit": 5000}
    body = queries.get("/loki/api/v1/query_range", query=f'{{service_name="{name}"}}', **last)
    for stream in body["data"]["result"]:
        items.update(("logs", line) for _, line, *_ in stream["values"])
    traces = queries.get("/jaeger/api/traces", service=name, lookback="30m", limit=5000)
    items.update(("traces", span["operationName"]) for trace in traces["data"] for span in trace["spans"])
    body = queries.get("/prometheus/api/v1/query", query=f'items_total{{job="{name}"}}[30m]')
    for series in body["data"]["result"]:
        items.update(("metrics", round(seconds * 1000)) for seconds, _ in series["values"])
    return items


def check(exporter, items):
    """Prints one line per signal and returns the number of missing or duplicated items."""
    wrong = 0
    for signal in ("logs", "traces", "metrics"):
        of = lambda counter: {item: count for (kind, item), count in counter.items() if kind == signal}
        sent, stored, there = of(exporter.sent), of(exporter.stored), of(items)
        missing = [item for item, count in stored.items() if there.get(item, 0) < count]
        twice = [item for item, count in there.items() if count > sent.get(item, 0)]
        total, given_up = sum(sent.values()), sum(sent.values()) - sum(stored.values())
        late = sum(there.values()) - sum(stored.values())
        text = f"{exporter.name:17} {signal:8} {total:5} sent, {given_up:4} unacknowledged, {late:4} of them stored"
        print(text + (f"; MISSING {missing[:5]}" if missing else "") + (f"; DUPLICATED {twice[:5]}" if twice else ""))
        wrong += len(missing) + len(twice) + (total == 0)
    return wrong


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--oteld", required=True, help="a dev build of oteld")
    parser.add_argument("--otelload", required=True, help="the otelload binary")
    parser.add_argument("--rust", required=True, help="the example `exporter`")
    parser.add_argument("--modules", required=True, type=pathlib.Path, help="directory with exporter.js and node_modules")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        node = Node(options.oteld, pathlib.Path(work))
        programs = []
        try:
            programs = exporters(node, options)
            faults(node, options)
            for program in programs:
                program.finish()
            for program in programs:
                program.wait()
            wrong = sum(check(program, found(node.queries, program.name)) for program in programs)
        finally:
            for program in programs:
                program.process.kill()
            status = node.oteld.stop()
        if wrong or status != 0:
            print(f"FAIL: {wrong} items are missing or duplicated, oteld exited with {status}\n{node.oteld.output()[-20000:]}")
            return 1
    print("PASS: every acknowledged item is stored exactly once")
    return 0


if __name__ == "__main__":
    sys.exit(main())
