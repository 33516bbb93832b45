"""Measures the latency of a tenant's requests and rules while another tenant floods."""

import contextlib
import dataclasses
import datetime
import itertools
import multiprocessing
import random
import statistics
import threading
import time
import urllib.parse

from harness.report import print_rows
from harness.server import BenchmarkError, wait_until
from suites.tenants.clients import Client, Cluster, recent_end, writes

DEFAULTS = {"items": 1_000_000, "nodes": 1}
FLOOD_CONNECTIONS = 64
ROUNDS = 3
HEAVY_QUERY = 'topk(5, sum by (user_id) (count_over_time({service_name=~".+"} |~ "(?i)e.*[0-9]" [5m])))'
PANEL_QUERY = 'sum by (detected_level) (count_over_time({service_name=~".+"}[5m]))'
SMALL_QUERY = '{service_name="checkout"} |= "quetzalcoatl"'
PROBES = ("panel", "small query", "write")

# The limit per tenant, and the fixed interval (docs/rules.md).
CONSOLE_ALERTS_MAX = 100
CONSOLE_INTERVAL_SECONDS = 60
# Rules run at the current time, and need a range of four hours to read all logs. The number makes each query unique.
HEAVY_RULE = 'topk(1000, sum by (user_id) (count_over_time({service_name=~".+"} |~ "(?i)e.*[0-9]|rule%d" [4h])))'
QUIET_RULES = """\
groups:
  - name: quiet
    interval: 1s
    rules:
      - alert: RareWord
        expr: sum(count_over_time({service_name=~".+"} |= "quetzalcoatl" [4h])) > 0
"""


@dataclasses.dataclass(frozen=True)
class Flood:
    title: str
    # Each kind of request has its own connections, so that waiting queries do not hold back writes.
    kinds: tuple
    concurrent_queries: int | str = "unlimited"
    ingest_rate: int | str = "unlimited"
    query_memory: str = "unlimited"
    has_alerts: bool = False


FLOODS = {
    "heavy": Flood("heavy queries", ("heavy",)),
    "heavy-limited": Flood("heavy queries, limit 1", ("heavy",), concurrent_queries=1),
    "small": Flood("small queries", ("small",)),
    "writes-limited": Flood("writes, limit 10,000/s", ("write",), ingest_rate=10_000),
    "writes": Flood("writes", ("write",)),
    # Must be last, because its alerts remain.
    "everything": Flood(
        "heavy queries + writes + alerts, with limits",
        ("heavy", "write"),
        concurrent_queries=1,
        ingest_rate=10_000,
        query_memory="256MiB",
        has_alerts=True,
    ),
}


@dataclasses.dataclass
class Samples:
    """What the quiet tenant observed."""

    latencies_ms: dict = dataclasses.field(default_factory=lambda: {name: [] for name in PROBES})
    lateness_intervals_max: float = 0

    def p99_ms(self, name):
        return statistics.quantiles(self.latencies_ms[name], n=100, method="inclusive")[98]


def query(options, text):
    parameters = {"query": text, "start": options.end - 3600, "end": options.end, "step": 300, "nocache": 1}
    return ("/loki/api/v1/query_range?" + urllib.parse.urlencode(parameters),)


def rule_groups(client):
    return client.json("/api/v1/rules?exclude_alerts=true")["data"]["groups"]


def is_healthy(group):
    return all(rule["health"] == "ok" for rule in group["rules"])


def load_quiet_rules(cluster, client):
    file = cluster.directory / "quiet.yaml"
    file.write_text(QUIET_RULES)
    cluster.ctl("rules", "load", file, "--tenant=quiet")
    wait_until("the quiet tenant's rule succeeds", lambda: any(map(is_healthy, rule_groups(client))), 60)


def save_heavy_alerts(cluster):
    client = Client(cluster, "flood")
    for number in range(CONSOLE_ALERTS_MAX):
        client.json(f"/api/v1/alert-rules/Heavy{number}", "PUT", {"language": "logql", "expr": HEAVY_RULE % number})


def check_heavy_alerts(cluster):
    """Fails unless the heavy alerts are valid work. They share one permit, so the first may finish after the flood."""
    client = Client(cluster, "flood")
    wait_until("a heavy alert succeeds; decrease --items", lambda: any(map(is_healthy, rule_groups(client))), 180)


@contextlib.contextmanager
def flooding(cluster, requests):
    """Sends requests on many connections, and ignores `Retry-After`. Yields the count of successes."""
    context = multiprocessing.get_context("fork")
    successes = context.Value("q", lock=False)
    has_failed = context.Value("b", lock=False)

    def send():
        client = Client(cluster, "flood")
        try:
            while True:
                if client.call(*random.choice(requests), may_refuse=True):
                    successes.value += 1
        finally:
            has_failed.value = True

    def run():
        for _ in range(FLOOD_CONNECTIONS):
            threading.Thread(target=send).start()

    process = context.Process(target=run)
    process.start()
    try:
        yield successes
    finally:
        process.kill()
        process.join()
    if has_failed.value:
        raise BenchmarkError("cannot sustain the flood: a request failed with the error above")


def probe(client, requests, seconds, samples):
    """Sends the quiet tenant's requests in turn, and polls its rule group after each turn."""
    deadline = time.monotonic() + seconds
    # The scheduled time of the oldest evaluation whose result the client has not seen.
    due = None
    while time.monotonic() < deadline:
        for name, request in requests.items():
            time.sleep(random.uniform(0, 0.02))
            begun = time.perf_counter()
            client.call(*request)
            samples.latencies_ms[name].append((time.perf_counter() - begun) * 1000)
        (group,) = rule_groups(client)
        if due:
            lateness = (time.time() - due) / group["interval"]
            samples.lateness_intervals_max = max(samples.lateness_intervals_max, lateness)
        # `lastEvaluation` is the scheduled time, and changes when the evaluation ends.
        if not due or is_healthy(group):
            due = datetime.datetime.fromisoformat(group["lastEvaluation"]).timestamp() + group["interval"]


def measure(cluster, flood, probes, requests):
    """Alternates quiet periods and floods, and returns a row of the table."""
    cluster.ctl(
        "tenant",
        "set",
        "flood",
        f"--concurrent-queries={flood.concurrent_queries}",
        f"--ingest-rate={flood.ingest_rate}",
        f"--query-memory={flood.query_memory}",
    )
    rounds, seconds = ROUNDS, cluster.options.seconds
    if flood.has_alerts:
        # Queued evaluations outlast the deletion of their rules, so no quiet period can follow the flood.
        rounds, seconds = 1, max(ROUNDS * seconds, CONSOLE_INTERVAL_SECONDS)
    quiet, alone, flooded = Client(cluster, "quiet"), Samples(), Samples()
    completed = [0] * len(flood.kinds)
    for _ in range(rounds):
        cluster.settle(0.5)
        probe(quiet, probes, seconds, alone)
        if flood.has_alerts:
            save_heavy_alerts(cluster)
        with contextlib.ExitStack() as stack:
            counters = [stack.enter_context(flooding(cluster, requests[kind])) for kind in flood.kinds]
            probe(quiet, probes, 1, Samples())
            completed = [count - counter.value for count, counter in zip(completed, counters)]
            probe(quiet, probes, seconds, flooded)
            completed = [count + counter.value for count, counter in zip(completed, counters)]

    rates = " + ".join(f"{count / rounds / seconds:.1f}" for count in completed)
    if flood.has_alerts:
        check_heavy_alerts(cluster)
    row = {"flood": flood.title, "its requests/s": rates}
    for name in PROBES:
        before, after = alone.p99_ms(name), flooded.p99_ms(name)
        row[f"{name} p99, ms"] = f"{before:.1f} → {after:.1f} ({after / before:.1f}×)"
    lateness = f"{alone.lateness_intervals_max:.2f} → {flooded.lateness_intervals_max:.2f}"
    return row | {"greatest rule lateness, intervals": lateness}


def run(options):
    """The quiet tenant writes spans, so the logs that it queries do not grow."""
    options.end = recent_end()
    logs, small_query = writes(options, "logs", options.items), query(options, SMALL_QUERY)
    probes = dict(zip(PROBES, (query(options, PANEL_QUERY), small_query, writes(options, "traces", 100)[0])))
    requests = {
        "heavy": [query(options, HEAVY_QUERY)],
        "small": [small_query],
        "write": writes(options, "traces", options.items // 10),
    }
    floods = [flood for name, flood in FLOODS.items() if name in (options.row or FLOODS)]
    with Cluster("shared", options.nodes, options) as cluster:
        quiet, noisy = Client(cluster, "quiet"), Client(cluster, "flood")
        for client, request in itertools.product((quiet, noisy), logs):
            client.call(*request)
        cluster.flush()
        load_quiet_rules(cluster, Client(cluster, "quiet"))
        print_rows(measure(cluster, flood, probes, requests) for flood in floods)
