"""Sends the traces, logs and metrics of two services, and queries, so that every panel has something to show."""

import contextlib
import http.client
import itertools
import json
import secrets
import time

from servers import fetch

SECOND = 10**9
SERVICES = ["checkout", "payment.v2"]  # The dot needs escaping in a regular expression.
SERVER, CLIENT = 2, 3


def resource(service):
    return {"attributes": [{"key": "service.name", "value": {"stringValue": service}}]}


def order(start, has_failed):
    """Returns the OTLP resources, by signal, of one request in which the first service calls the second."""
    trace_id, end, parent = secrets.token_hex(16), start + SECOND // 20, ""
    times = {"startTimeUnixNano": start, "timeUnixNano": end}
    signals = {"traces": [], "logs": [], "metrics": []}
    for service, kind in [(SERVICES[0], SERVER), (SERVICES[0], CLIENT), (SERVICES[1], SERVER)]:
        ids = {"traceId": trace_id, "spanId": secrets.token_hex(8)}
        span = {**ids, "parentSpanId": parent, "name": "POST /order", "kind": kind,
                "startTimeUnixNano": start, "endTimeUnixNano": end, "status": {"code": 2 if has_failed else 0}}
        signals["traces"].append({"resource": resource(service), "scopeSpans": [{"spans": [span]}]})
        parent = ids["spanId"]
        if kind == CLIENT:
            continue
        record = {**ids, "timeUnixNano": end, "severityNumber": 17 if has_failed else 9,
                  "body": {"stringValue": "order failed" if has_failed else "order placed"}}
        signals["logs"].append({"resource": resource(service), "scopeLogs": [{"logRecords": [record]}]})
        point = {**times, "count": 1, "sum": 0.05, "explicitBounds": [0.01, 0.1], "bucketCounts": [0, 1, 0],
                 "exemplars": [{**ids, "timeUnixNano": end, "asDouble": 0.05}]}
        metric = {"name": "http.server.request.duration", "unit": "s",
                  "histogram": {"aggregationTemporality": 1, "dataPoints": [point]}}
        signals["metrics"].append({"resource": resource(service), "scopeMetrics": [{"metrics": [metric]}]})
    return signals


def send(listen, orders):
    for signal, key in [("traces", "resourceSpans"), ("logs", "resourceLogs"), ("metrics", "resourceMetrics")]:
        body = json.dumps({key: [each for signals in orders for each in signals[signal]]}).encode()
        response = fetch(f"http://{listen['otlp_http']}/v1/{signal}", body, {"Content-Type": "application/json"})
        assert response == {}, response


def backfill(listen):
    """Sends ten finished minutes for the service statistics, and an order that is old enough to be tiered."""
    ages = [*range(10, 600, 10), 3 * 86400]
    send(listen, [order(time.time_ns() - age * SECOND, age % 30 == 0) for age in ages])


def run(fronts, stopped):
    """Writes to and queries each front in turn until `stopped` is set. Fronts may be down."""
    for number, listen in enumerate(itertools.cycle(fronts)):
        if stopped.wait(0.5):
            return
        with contextlib.suppress(OSError, http.client.HTTPException):
            send(listen, [order(time.time_ns() - SECOND, number % 2 == 0)])
            # This range is long enough for the result cache.
            now = int(time.time())
            fetch(f"http://{listen['query']}/prometheus/api/v1/query_range", query="sum(oteld_cluster_shards)",
                  start=now - 3 * 3600, end=now, step=3600)
