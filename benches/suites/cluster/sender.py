"""Sends a workload to a cluster, and checks that the cluster has stored it."""

import concurrent.futures
import contextlib
import http.client
import itertools
import time

from harness.server import RETRY_SECONDS_MAX, BenchmarkError
from suites.metrics.queries import INTERVAL_SECONDS
from suites.search import query as digests

HEADERS = {"Content-Type": "application/x-protobuf", "Content-Encoding": "gzip"}
BACKOFF_SECONDS = 0.2
# A child span can start this long after the end of the dataset.
SPAN_DELAY_SECONDS_MAX = 30


def post(connection, signal, body, headers=HEADERS):
    """Sends a request until it is acknowledged, and returns the number of retries."""
    deadline = time.monotonic() + RETRY_SECONDS_MAX
    for retries in itertools.count():
        connection.request("POST", f"/v1/{signal}", body, headers)
        response = connection.getresponse()
        text = response.read()
        if response.status == 200:
            return retries
        if response.status not in (429, 503) or time.monotonic() > deadline:
            raise BenchmarkError(f"cannot send {signal} to port {connection.port}: {response.status} {text[:300]}")
        time.sleep(BACKOFF_SECONDS)


def post_all(addresses, signal, bodies):
    """Sends one request at a time, to each address in turn. Returns the number of retries."""
    with contextlib.ExitStack() as stack:
        connections = [http.client.HTTPConnection(address, timeout=RETRY_SECONDS_MAX) for address in addresses]
        for connection in connections:
            stack.callback(connection.close)
        return sum(post(connection, signal, body) for connection, body in zip(itertools.cycle(connections), bodies))


def send(cluster, workload, fronts="one"):
    """Keeps --connections requests in flight, regardless of the number of fronts. Returns the number of retries."""
    addresses = cluster.addresses("otlp_http")
    if fronts == "one":
        addresses = addresses[:1]
    senders = cluster.options.connections

    def send_share(index):
        first = index * len(addresses) // senders
        return post_all(addresses[first:] + addresses[:first], workload.signal, workload.bodies[index::senders])

    with concurrent.futures.ThreadPoolExecutor(senders) as pool:
        return sum(pool.map(send_share, range(senders)))


def count_points(cluster, dataset):
    # Each series has one point per step. Unlike `count_over_time`, `last_over_time` keeps the metric names distinct.
    selector = '{__name__=~".+", __name__!~"target_info|.+_bucket|.+_sum"}'
    parameters = {
        "query": f"count(last_over_time({selector}[{INTERVAL_SECONDS}s]))",
        "start": dataset.start + INTERVAL_SECONDS,
        "end": dataset.end,
        "step": INTERVAL_SECONDS,
    }
    return digests.loki_samples(cluster.get("/api/v1/query_range", parameters))[1]


def count_log_records(cluster, dataset):
    query = f'sum(count_over_time({{service_name=~".+"}}[{dataset.seconds + 1}s]))'
    return digests.loki_samples(cluster.get("/loki/api/v1/query", {"query": query, "time": dataset.end * 10**9}))[1]


def count_spans(cluster, dataset):
    end = dataset.end + SPAN_DELAY_SECONDS_MAX
    parameters = {"q": "{} | count_over_time()", "start": dataset.start, "end": end, "step": "30s"}
    return digests.tempo_samples(cluster.get("/tempo/api/metrics/query_range", parameters))[1]


def check_count(cluster, workload):
    count = {"metrics": count_points, "logs": count_log_records, "traces": count_spans}[workload.signal]
    if (stored := count(cluster, workload.dataset)) != workload.items:
        raise BenchmarkError(f"{cluster.label} acknowledged {workload.items} {workload.signal}, but has {stored:.0f}")


def load(cluster, workloads):
    """Sends workloads to the first front, flushes them, and waits for the end of compactions."""
    for workload in workloads:
        send(cluster, workload)
    cluster.flush_and_settle()
