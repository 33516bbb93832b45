"""Measures the time from a metric or a log line to the webhook of its alert."""

import datetime
import http.server
import json
import pathlib
import threading
import time
from collections.abc import Iterator
from typing import override

from harness.load import Dataset
from harness.oteld import Oteld
from harness.server import wait_until
from suites.rules.catalog import Json

INTERVAL_SECONDS = 60
PROBES = 20
BACKGROUND_SECONDS = 900
FAILED_SPANS = 20
EXPRESSIONS = {
    "metric": 'probe_failing{service_name="SERVICE"} > 0',
    "log line": 'sum by (service_name) (count_over_time({service_name="SERVICE"} |= "panic" [5m])) > 0',
}


class Webhook(http.server.ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        # The arrival time and the first alert of each service.
        self.arrivals: dict[str, tuple[float, Json]] = {}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        assert isinstance(self.server, Webhook)
        for alert in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"]:
            self.server.arrivals.setdefault(alert["labels"].get("service_name", ""), (time.time(), alert))
        self.send_response(200)
        self.end_headers()

    @override
    def log_message(self, format: str, *args: object) -> None:
        pass


def measure_latency(server: Oteld, background_items: int) -> Iterator[Json]:
    """Makes a service fail for each probe, at evenly spaced times, and yields a row per kind of alert."""
    background = Dataset(items=background_items, end=int(time.time()), seconds=BACKGROUND_SECONDS)
    for signal in ("traces", "logs"):
        background.send(server, signal)
    kinds = {f"probe-{number}-{kind[0]}": kind for number in range(PROBES) for kind in EXPRESSIONS}
    sent = {}
    with Webhook() as webhook:
        threading.Thread(target=webhook.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{webhook.server_port}/"
        server.ctl("destinations", "set", "probes", "--webhook", url, "--selector", 'probe="true"')
        server.ctl("rules", "load", write_rules(kinds, server.directory))
        for service, kind in kinds.items():
            time.sleep(INTERVAL_SECONDS / len(kinds))
            sent[service] = time.time()
            fail(server, service, kind)
        wait_until("all alerts arrive", lambda: kinds.keys() <= webhook.arrivals.keys(), 5 * INTERVAL_SECONDS)
        webhook.shutdown()
    for kind in EXPRESSIONS:
        probes = [(sent[service], *webhook.arrivals[service]) for service in kinds if kinds[service] == kind]
        yield {
            "alert on a": kind,
            "interval, s": INTERVAL_SECONDS,
            "longest time to the webhook, s": max(arrival - start for start, arrival, _ in probes),
            "longest after its evaluation was due, s": max(arrival - fired_at(alert) for _, arrival, alert in probes),
            "with clues": f"{sum('oteld_trace' in alert['annotations'] for *_, alert in probes)} of {len(probes)}",
        }


def write_rules(kinds: dict[str, str], directory: pathlib.Path) -> pathlib.Path:
    """Gives each probe its own group, and thus its own evaluation times."""
    groups = []
    for service, kind in kinds.items():
        rule = {"alert": service, "expr": EXPRESSIONS[kind].replace("SERVICE", service), "labels": {"probe": "true"}}
        groups.append({"name": service, "interval": f"{INTERVAL_SECONDS}s", "rules": [rule]})
    file = directory / "probes.yaml"
    file.write_text(json.dumps({"groups": groups}))
    return file


def fail(server: Oteld, service: str, kind: str) -> None:
    """Sends the failed spans that clues must find, and the point or the line on which the alert fires."""
    now = time.time_ns()
    resource = {"resource": {"attributes": [{"key": "service.name", "value": {"stringValue": service}}]}}
    span = {"name": "POST /orders", "kind": 2, "status": {"code": 2}}
    span |= {"startTimeUnixNano": now - 10**9, "endTimeUnixNano": now}
    spans = [span | {"traceId": f"{now + n:032x}", "spanId": f"{now + n:016x}"} for n in range(FAILED_SPANS)]
    requests = {"traces": {"resourceSpans": [resource | {"scopeSpans": [{"spans": spans}]}]}}
    if kind == "metric":
        metric = {"name": "probe_failing", "gauge": {"dataPoints": [{"timeUnixNano": now, "asInt": 1}]}}
        requests["metrics"] = {"resourceMetrics": [resource | {"scopeMetrics": [{"metrics": [metric]}]}]}
    else:
        record = {"timeUnixNano": now, "severityNumber": 17, "body": {"stringValue": "panic: out of range"}}
        requests["logs"] = {"resourceLogs": [resource | {"scopeLogs": [{"logRecords": [record]}]}]}
    for signal, request in requests.items():
        server.send(signal, json.dumps(request).encode(), "application/json")


def fired_at(alert: Json) -> float:
    return datetime.datetime.fromisoformat(alert["startsAt"]).timestamp()
