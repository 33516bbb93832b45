"""Defines the queries of the metrics benchmark. Names and values come from benches/src/dataset/metrics/."""

import json
import math
import time

from harness.measure import Query, Request
from harness.report import PEER

INTERVAL_SECONDS = 30
WINDOW_SECONDS = 300
STEPS_MAX = 240
EXACT = 1e-9
# VictoriaMetrics does not extrapolate `rate` to the ends of the window, and includes the sample before the window.
RATE = 0.05

# `$service` and `$instance` stand for label names, which depend on the protocol and the server.
ONE_SERVICE = '$service="checkout-api"'
ONE_SERIES = 'process_resident_memory_bytes{$instance="10.64.0.1:8080"}'
ONE_SERVICE_RATE = f"sum by (route) (rate(http_requests_total{{{ONE_SERVICE}}}[5m]))"
# Each is run as an instant query and as a range query.
EXPRESSIONS = [
    ("one series", ONE_SERIES, EXACT),
    ("one service", ONE_SERVICE_RATE, RATE),
    ("sum of rates, all pods", "sum by ($service) (rate(http_requests_total[5m]))", RATE),
    (
        "p99, all pods",
        "histogram_quantile(0.99, sum by ($service, le) (rate(http_request_duration_seconds_bucket[5m])))",
        RATE,
    ),
    ("quantile of rates, all pods", "quantile by ($service) (0.9, rate(http_requests_total[5m]))", RATE),
    (
        "regex matchers",
        'sum by (status) (rate(http_requests_total{$service=~"c.*-api", route=~"/api/(cart|users).*"}[5m]))',
        RATE,
    ),
    (
        "negative matchers",
        'sum by (route) (http_requests_total{$service!~".*-worker", status!="200", method!="GET"})',
        EXACT,
    ),
    ("join", "process_resident_memory_bytes / on ($instance) process_memory_limit_bytes", EXACT),
]
INSTANT_EXPRESSIONS = [
    ("topk", 'topk(10, sum by ($instance) (rate(http_requests_total{status="200"}[5m])))', RATE),
    ("count of one service's series", f'count({{{ONE_SERVICE}, __name__=~".+", __name__!="target_info"}})', EXACT),
]


def samples(body):
    """Returns the number of series and the sum of their values."""
    result = json.loads(body)["data"]["result"]
    values = (float(value) for series in result for _, value in series.get("values") or [series["value"]])
    return [len(result), math.fsum(value for value in values if not math.isnan(value))]


def listing(body):
    # Only oteld derives `target_info` from OTLP resources.
    return [sum(item != "target_info" for item in json.loads(body)["data"])]


def cardinality(body):
    return [len(json.loads(body)["data"]["seriesCountByMetricName"])]


def build(dataset, shift_seconds=0):
    """Returns all queries, for the dataset's time range shifted by `shift_seconds`."""
    end = dataset.end + shift_seconds
    start = end - dataset.scrapes * INTERVAL_SECONDS
    is_otlp = dataset.protocol == "otlp"

    def query(name, path, parameters, digest, tolerance=EXACT):
        if tolerance == RATE:
            # The servers differ most for pods that start or end within the window.
            tolerance += dataset.churn * WINDOW_SECONDS / INTERVAL_SECONDS

        def request(service, instance, **extra):
            def expand(text):
                return str(text).replace("$service", service).replace("$instance", instance)

            expanded = {key: expand(value) for key, value in parameters.items()}
            return Request(f"/api/v1/{expand(path)}", expanded | extra, digest)

        oteld_labels = ("job" if is_otlp else "service", "instance")
        peer_labels = ("service_name", "service_instance_id") if is_otlp else oteld_labels
        extra = {"date": time.strftime("%F", time.gmtime(end))} if digest is cardinality else {}
        peers = {PEER: request(*peer_labels, nocache="1", **extra)}
        return Query(name, request(*oteld_labels, nocache="1"), peers, {PEER: tolerance}, has_exact_count=True)

    period = {"start": start, "end": end}
    matching = period | {"match[]": f"http_requests_total{{{ONE_SERVICE}}}"}
    # The servers promote different resource attributes to labels.
    names_tolerance = None if is_otlp else EXACT
    queries = [
        query("metric names", "label/__name__/values", period, listing),
        query("label names", "labels", period, listing, names_tolerance),
        query("label names, match[]", "labels", matching, listing, names_tolerance),
        query("label values", "label/$instance/values", period, listing),
        query("label values, match[]", "label/$instance/values", matching, listing),
        query("series", "series", matching, listing),
        query("status/tsdb", "status/tsdb", period, cardinality),
    ]
    for name, text, tolerance in EXPRESSIONS + INSTANT_EXPRESSIONS:
        queries.append(query(f"instant: {name}", "query", {"query": text, "time": end}, samples, tolerance))
    # The range starts with the first complete window, because the servers treat partial windows differently.
    first = min(start + WINDOW_SECONDS, end)
    step = INTERVAL_SECONDS * max(1, math.ceil((end - first) / INTERVAL_SECONDS / STEPS_MAX))
    for name, text, tolerance in EXPRESSIONS:
        parameters = {"query": text, "start": first, "end": end, "step": step}
        queries.append(query(f"range: {name}", "query_range", parameters, samples, tolerance))
    return queries
