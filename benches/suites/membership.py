"""Measure write and query latency while storage nodes join, leave, fail and restart.

    benches/run.py membership --rate 3000

Grows a cluster from three storage nodes to five, drains one, kills another and restarts the rest, under steady load.
Fails if acknowledged log records are missing or duplicated. docker/grow.sh runs this suite in containers.
"""

import collections
import contextlib
import http.client
import json
import os
import sys
import time

from harness.command import UsageError, positive
from harness.load import SIGNALS, failed_requests, otelload, repeating
from harness.oteld import Member, start_members
from harness.report import print_rows, quantile
from harness.server import BenchmarkError, output_of, wait_until

BATCH = 100
CHANGE_SECONDS_MAX = 120
QUERY = 'sum by (service_name) (count_over_time({service_name=~".+"}[1m]))'
NETWORK = f"oteld-bench-{os.getpid()}"


class Container(Member):
    """A node in a Docker container. Its process is the attached Docker client."""

    def __init__(self, name, roles, options):
        super().__init__(name, roles, options)
        self.container = f"{NETWORK}-{name}"
        self.node_address = f"{name}:7070"
        self.settings += ["node.data_dir=/var/lib/oteld", "listen.node=0.0.0.0:7070", f"advertise={self.node_address}"]
        self.settings.append("listen.open=true")

    def prepare(self, stack):
        flags = [f"--name={self.container}", f"--network={NETWORK}", f"--network-alias={self.label}"]
        for key, port in (("query", 8081), ("otlp_http", 4318)):
            self.settings.append(f"listen.{key}=0.0.0.0:{port}")
            flags.append(f"--publish={self.listen[key]}:{port}")
        output_of("docker", "create", *flags, self.options.image, *self.command("node-1")[1:])
        stack.callback(output_of, "docker", "rm", "--force", "--volumes", self.container)

    def commands(self):
        return [["docker", "start", "--attach", self.container]]

    def stop(self):
        output_of("docker", "stop", "-t", "60", self.container)
        super().stop()

    def kill(self):
        output_of("docker", "kill", self.container)
        super().kill()


class Phase:
    """The writes and queries that started during one step of the scenario."""

    def __init__(self, name):
        self.name = name
        self.reports = []
        self.query_ms = []
        self.outcomes = collections.Counter()

    def write(self, front, signal):
        rate = max(1, front.options.rate // len(SIGNALS))
        self.reports.append(otelload(front, signal, may_fail=True, batch=BATCH, rate=rate, duration=2))

    def query(self, front):
        begun = time.perf_counter()
        try:
            response = front.json("/loki/api/v1/query", query=QUERY, partial_response="true")
            outcome = "partial" if response.get("warnings") else "complete"
        except (OSError, http.client.HTTPException):
            outcome = "failed"
        self.query_ms.append((time.perf_counter() - begun) * 1000)
        self.outcomes[outcome] += 1
        time.sleep(0.2)

    def row(self):
        return {
            "phase": self.name,
            "requests": sum(report["requests"] for report in self.reports),
            "not acknowledged": failed_requests(self.reports),
            "median of p99, ms": quantile([report["p99_ms"] for report in self.reports], 0.5),
            "max, ms": quantile([report["max_ms"] for report in self.reports], 1),
            "queries": len(self.query_ms),
            "failed": self.outcomes["failed"],
            "partial": self.outcomes["partial"],
            "median, ms": quantile(self.query_ms, 0.5),
            "p99, ms": quantile(self.query_ms, 0.99),
        }


def wait_until_healthy(front):
    def is_healthy():
        with contextlib.suppress(BenchmarkError):
            return front.ctl("cluster", "status")

    wait_until("the cluster is healthy", is_healthy, CHANGE_SECONDS_MAX)


def wait_until_balanced(front, storage_nodes):
    def is_balanced():
        with contextlib.suppress(BenchmarkError):
            nodes = json.loads(front.ctl("node", "list", "-o", "json"))
            plan = json.loads(front.ctl("shards", "rebalance", "--dry-run", "-o", "json"))
            is_idle = plan["state"] == "idle" and not any(move["has_begun"] for move in plan["moves"])
            return is_idle and sum(bool(node["shards"]) for node in nodes) == storage_nodes

    wait_until("the shards are balanced", is_balanced, CHANGE_SECONDS_MAX)


def scenario(front, storage, member, stack):
    """Changes the cluster, and yields the name of each phase before it begins."""
    options = front.options
    first, second, third = storage
    yield "3 nodes, steady state"
    time.sleep(options.seconds)

    yield "2 nodes join"
    fourth = member("storage-4", "storage", options)
    fourth.join(storage, stack)
    # The meta group would otherwise be left with two members when the first node is removed.
    fifth = member("storage-5", "storage,meta", options)
    fifth.join([*storage, fifth], stack)
    wait_until_balanced(front, 5)

    yield "1 node is drained"
    front.ctl("node", "drain", first.label)
    front.ctl("node", "remove", first.label)
    first.stop()

    yield "1 node is lost (kill -9)"
    fourth.kill()
    front.ctl("node", "remove", fourth.label)

    yield "rolling restart"
    for node in (second, third, fifth):
        node.restart()
        wait_until_healthy(front)

    yield "3 nodes again"
    time.sleep(options.seconds)


def check_log_count(front, phases):
    reports = [report for phase in phases for report in phase.reports if report["signal"] == "logs"]
    acknowledged = sum(report["items"] for report in reports)
    unknown = failed_requests(reports) * BATCH
    response = front.json("/loki/api/v1/query", query='sum(count_over_time({service_name=~".+"}[1d]))')
    stored = sum(int(series["value"][1]) for series in response["data"]["result"])
    print(f"\nLog records: {acknowledged} acknowledged, at most {unknown} of unknown outcome, {stored} stored.")
    if not 0 < acknowledged <= stored <= acknowledged + unknown:
        raise BenchmarkError("log records are missing or duplicated")


def add_options(add):
    add("--rate", type=positive, default=3000, help="send this many items per second [%(default)s]")
    add("--seconds", type=positive, default=20, help="measure this long before and after the changes [%(default)s]")
    add("--image", metavar="TAG", help="run each node in a Docker container of this image")


def run(options):
    if options.image and options.cpus:
        raise UsageError("--cpus is not supported with --image")
    member = Container if options.image else Member
    with contextlib.ExitStack() as stack:
        if options.image:
            output_of("docker", "network", "create", NETWORK)
            stack.callback(output_of, "docker", "network", "rm", NETWORK)
        front, storage = start_members(options, stack, member)
        wait_until_healthy(front)

        steps = scenario(front, storage, member, stack)
        phases = [Phase(next(steps))]
        writers = [lambda signal=signal: phases[-1].write(front, signal) for signal in SIGNALS]
        with repeating(*writers, lambda: phases[-1].query(front)):
            for name in steps:
                print(name, file=sys.stderr)
                phases.append(Phase(name))
        print_rows(phase.row() for phase in phases)
        check_log_count(front, phases)
