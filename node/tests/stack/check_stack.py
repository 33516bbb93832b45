#!/usr/bin/env python3
"""Tests a secured cluster with the OpenTelemetry Collector and with Java and Go services, as README.md describes.

Prints one line per check and PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import os
import pathlib
import random
import re
import signal
import socket
import sys
import tempfile
import time

from cluster import CA_FILE, Cluster, LoadBalancer, Process, cleanup, free_address, is_listening, poll, wait_until
from senders import HERE, TOOLS, Collector, Shop, direct, java, span_counts, stored

from check_otlp import Checks

OUTAGE_SECONDS = 30
BACKLOG_LINES = 150_000
KILLS = 12
SAMPLED_TRACES = 10_000

checks = Checks()


def check_counts(what, shop, queries):
    expected = shop.expected()
    got = poll(lambda: stored(queries), lambda counts: counts == expected)
    checks.equal(f"{what}: {shop.orders} orders and {shop.lines} lines are stored once", got, expected)
    if got != expected:
        raise SystemExit("FAIL: the later counts would include this difference")


class Stack:
    """The shop, which sends through the Collector and a load balancer to both fronts."""

    def __init__(self, cluster):
        self.cluster, self.queries = cluster, cluster.queries("shop")
        self.balancer = LoadBalancer([front.http for front in cluster.fronts])
        token = cluster.token("write", "shop")
        self.collector = Collector(f"https://{self.balancer.address}", EXPORT_TOKEN=token, EXPORT_CA_FILE=CA_FILE)
        self.shop = Shop(OTEL_EXPORTER_OTLP_ENDPOINT=f"http://{self.collector.http}")
        # The items that earlier processes of the Collector accepted.
        self.accepted_earlier = 0

    def wait_until_queued(self):
        is_complete = lambda: self.accepted_earlier + self.collector.accepted() >= self.shop.items()
        wait_until("the Collector has all spans and log records", is_complete)

    def restart_collector(self, end):
        """Ends the process while the shop is idle, because not all SDKs retry a refused connection."""
        self.accepted_earlier = self.shop.items()
        end()
        self.balancer.discards_responses = False
        self.collector.start()

    def check(self, what):
        # A duplicate could still be queued when the counts first agree.
        self.wait_until_queued()
        wait_until("the Collector's queues are empty", self.collector.is_drained)
        check_counts(what, self.shop, self.queries)

    def rolling_restart(self):
        for node in self.cluster.nodes:
            checks.equal(f"{node.name} stops cleanly", node.stop(), 0)
            node.start()
            self.cluster.wait_until_healthy()

    def outage(self):
        for node in self.cluster.nodes:
            node.kill()
        self.shop.log(BACKLOG_LINES)
        time.sleep(OUTAGE_SECONDS)
        for node in self.cluster.nodes:
            node.start()
        self.cluster.wait_until_healthy()

    def rate_limit(self):
        self.cluster.otelctl("tenant", "set", "shop", "--ingest-rate", "10")
        refusal = re.compile(r'oteld_tenant_discarded_requests_total{tenant="shop",signal="(\w+)",reason="rate_limit"} [1-9]')
        metrics = lambda: "".join(self.cluster.metrics(front).text("/metrics") or "" for front in self.cluster.fronts)
        wait_until("all signals are refused", lambda: len(set(refusal.findall(metrics()))) == 3)
        self.cluster.otelctl("tenant", "set", "shop", "--ingest-rate", "unlimited")

    def write_unacknowledged(self):
        """Has oteld store requests whose responses do not reach the Collector."""
        before = stored(self.queries)
        self.balancer.discards_responses = True
        for _ in range(20):
            self.shop.order()
            self.shop.log(4)
        kinds = ("logs billing unknown", "spans orders GET")
        has_grown = lambda counts: all(counts.get(kind, 0) > before[kind] for kind in kinds)
        wait_until("unacknowledged requests are stored", lambda: has_grown(stored(self.queries)))
        self.wait_until_queued()


def check_collector(cluster):
    stack = Stack(cluster)
    shop, collector = stack.shop, stack.collector
    for _ in range(20):
        shop.order()
        shop.log(4)
    stack.check("healthy cluster")
    edges = stack.queries.get("/api/v1/services/stats", service="stock")["dependencies"]
    checks.equal("Java's traces continue in Go", [[edge["client"], edge["calls"]] for edge in edges], [["orders", shop.orders]])

    # The receiver reads 100 lines at a time, here 10 MB.
    shop.log(200, padding=100_000)
    stack.check("a batch above the request limit")

    for fault in (stack.rolling_restart, stack.outage, stack.rate_limit):
        shop.run_during(fault)
        stack.check(fault.__name__.replace("_", " "))

    for name, end in (("SIGTERM", collector.stop), ("SIGKILL", collector.kill)):
        stack.write_unacknowledged()
        stack.restart_collector(end)
        stack.check(f"{name} of the Collector")
    shop.stop()
    check_kills_while_reading(stack)
    collector.stop()


def check_kills_while_reading(stack):
    """The receiver saves its offset after it has queued the lines, so a kill can duplicate lines, but must lose none."""
    shop, collector = stack.shop, stack.collector
    for _ in range(KILLS):
        for _ in range(random.randint(20, 30)):
            shop.log(10)
            time.sleep(0.02)
        collector.kill()
        collector.start()
    invoices = poll(lambda: stored(stack.queries).get("distinct invoices"), lambda count: count == shop.lines // 2)
    checks.equal(f"{KILLS} kills of the Collector while it reads a file lose no line", invoices, shop.lines // 2)


def check_direct(cluster):
    shop = Shop(**direct(cluster.fronts[0], cluster.token("write", "direct")))
    for _ in range(20):
        shop.order()
    shop.stop()
    check_counts("without a Collector", shop, cluster.queries("direct"))


def check_sampler(cluster, language, tenant, command, **variables):
    cluster.otelctl("--tenant", tenant, "sampling", "remote", "0.5")
    # The programs wait for the last rule.
    for operation, probability in (("GET /health", "0"), ("GET /pay", "1"), ("GET /ready", "1")):
        cluster.otelctl("--tenant", tenant, "sampling", "remote", probability, "--service", "shop", "--operation", operation)
    variables |= direct(cluster.fronts[0], cluster.token("write", tenant)) | {"OTEL_SERVICE_NAME": "shop"}
    checks.equal(f"{language}: the sampler gets the policy", Process(f"sampler-{language}", command, **variables).wait(), 0)
    counts = span_counts(cluster.queries(tenant), "shop")
    health, pay, cart = (counts.get(f"GET /{name}", 0) for name in ("health", "pay", "cart"))
    checks.equal(f"{language}: the rules of operations apply", [health, pay], [0, SAMPLED_TRACES])
    # Six standard deviations.
    checks.equal(f"{language}: 0.5 keeps about half of {SAMPLED_TRACES} traces: {cart}", abs(cart - SAMPLED_TRACES / 2) < 300, True)


def check_go_sampler(cluster):
    url = f"https://any:{cluster.token('sampling', 'go')}@{cluster.fronts[0].http}/sampling"
    check_sampler(cluster, "Go", "go", [TOOLS / "go-services/sampler", url, str(SAMPLED_TRACES)], SSL_CERT_FILE=CA_FILE)


def check_java_sampler(cluster):
    # The queue must hold all spans, because the program is faster than the exporter.
    variables = {"FRONT": cluster.fronts[1].grpc, "OTEL_BSP_MAX_QUEUE_SIZE": str(3 * SAMPLED_TRACES)}
    check_sampler(cluster, "Java", "default", java("Sampler", str(SAMPLED_TRACES)), **variables)


def check_rsyslog(cluster):
    if "RSYSLOGD" not in os.environ:
        print("skipped: rsyslog (RSYSLOGD is not set)")
        return
    front, address, queries = cluster.fronts[1], free_address(), cluster.queries("syslog")
    host, port = address.split(":")
    output = (HERE / "rsyslog.conf").read_text().replace("4318", front.http.split(":")[1])
    output = output.replace("/etc/oteld/ca.crt", os.path.abspath(CA_FILE))
    listener = f'module(load="imtcp")\ninput(type="imtcp" address="{host}" port="{port}")\n'
    pathlib.Path("rsyslog.conf").write_text(listener + output.replace("TOKEN", cluster.token("write", "syslog")))
    Process("rsyslog", [os.environ["RSYSLOGD"], "-n", "-iNONE", "-f", os.path.abspath("rsyslog.conf")])
    wait_until("rsyslog listens", lambda: is_listening(address))

    def count():
        query = 'sum(count_over_time({service_name="sshd"} | detected_level="error" |= `"root"` [1h]))'
        return [sample["value"][1] for sample in queries.get("/loki/api/v1/query", query=query)["data"]["result"]]

    line = b'<35>Jan  1 00:00:00 web-1 sshd[7]: login of "root" failed\n'
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(line * 500)
        checks.equal("rsyslog: a burst of equal lines with quotes", poll(count, ["500"].__eq__), ["500"])
        front.kill()
        connection.sendall(line * 500)
        front.start()
        checks.equal("rsyslog: lines during a restart of the front", poll(count, ["1000"].__eq__), ["1000"])


PARTS = {
    "collector": check_collector,
    "direct": check_direct,
    "go-sampler": check_go_sampler,
    "java-sampler": check_java_sampler,
    "rsyslog": check_rsyslog,
}


def print_logs():
    for log in sorted(pathlib.Path().glob("*.log")):
        print(f"--- end of {log}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", required=True, type=pathlib.Path, help="directory with oteld and otelctl")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)} (default: all)")
    options = parser.parse_args()
    if unknown := set(options.parts) - PARTS.keys():
        parser.error(f"unknown parts: {', '.join(sorted(unknown))}")
    os.environ["PATH"] = f"{options.binaries.resolve()}{os.pathsep}{os.environ['PATH']}"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("FAIL: terminated"))
    with cleanup:
        os.chdir(cleanup.enter_context(tempfile.TemporaryDirectory()))
        try:
            cluster = Cluster()
            for part in options.parts or PARTS:
                start = time.monotonic()
                PARTS[part](cluster)
                print(f"      {part} took {time.monotonic() - start:.0f} s")
        except BaseException:
            print_logs()
            raise
        if checks.failed:
            print_logs()
        print(f"FAIL: {checks.failed} checks" if checks.failed else "PASS: nothing is lost or stored twice")
        return int(checks.failed > 0)


if __name__ == "__main__":
    sys.exit(main())
