#!/usr/bin/env python3
"""Starts `oteld dev`, writes to it with send_otlp.py, and verifies every item through the query APIs.

Prints one line per check and PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import base64
import json
import pathlib
import subprocess
import sys

from oteld import Oteld, Queries, free_ports

HERE = pathlib.Path(__file__).resolve().parent

# OTLP metric names and their Prometheus translations, which add unit and type suffixes.
SCALARS = {
    "send.counter": "send_counter_total",
    "send.up_down_counter": "send_up_down_counter",
    "send.gauge": "send_gauge_celsius",
    "send.observable_counter": "send_observable_counter_total",
    "send.observable_up_down_counter": "send_observable_up_down_counter",
    "send.observable_gauge": "send_observable_gauge",
}


class Checks:
    def __init__(self):
        self.failed = 0

    def equal(self, what, got, expected):
        if got == expected:
            print(f"ok    {what}")
        else:
            self.failed += 1
            print(f"FAIL  {what}\n      got      {json.dumps(got)}\n      expected {json.dumps(expected)}")

    def report(self, oteld, summary):
        """Prints PASS with `summary`, or FAIL with the server's output. Returns the exit status."""
        if self.failed:
            print(f"FAIL: {self.failed} checks\n--- output of oteld\n{oteld.output()}")
            return 1
        print(f"PASS: {summary}")
        return 0


def start(binary, data_dir, *more):
    """Starts `oteld dev` with extra arguments `more`; returns the process, a query client and the OTLP addresses."""
    ports = free_ports(7)
    grpc, http, query = (f"127.0.0.1:{port}" for port in ports[:3])
    oteld = Oteld(binary, f"{data_dir}.log")
    listen = ["--otlp-grpc", grpc, "--otlp-http", http, "--query", query, "--node-port", str(ports[3])]
    oteld.start(["dev", "--data-dir", data_dir, *listen, *more])
    oteld.wait("oteld dev is ready", lambda: "oteld is ready" in oteld.output())
    return oteld, Queries(query), grpc, http


def check_metrics(checks, queries, sent):
    service, metrics = sent["service"], sent["metrics"]
    labels = f'job="{service}",route="/cart",code="200"'
    for name, value in metrics["values"].items():
        got = queries.instant(f"{SCALARS[name]}{{{labels}}}")
        checks.equal(f"{service}: {name}", [float(v) for v in got] if isinstance(got, list) else got, [float(value)])
    expected = metrics["histograms"]["send.histogram"]
    base = "send_histogram_milliseconds"
    for suffix in ("count", "sum"):
        checks.equal(f"{service}: send.histogram {suffix}", queries.instant(f"{base}_{suffix}{{{labels}}}"), [f"{expected[suffix]:g}"])
    for le, count in (("0", 1), ("5", 3), ("10", 4), ("250", 4), ("500", 5), ("+Inf", 5)):
        got = queries.instant(f'{base}_bucket{{{labels},le=~"{le.replace("+", "[+]")}([.]0)?"}}')
        checks.equal(f"{service}: send.histogram le={le}", got, [str(count)])
    expected = metrics["histograms"]["send.exponential"]
    for suffix in ("count", "sum"):
        got = queries.instant(f"send_exponential_milliseconds_{suffix}{{{labels}}}")
        checks.equal(f"{service}: send.exponential {suffix}", got, [f"{expected[suffix]:g}"])
    got = queries.get("/prometheus/api/v1/metadata", metric="send_gauge_celsius")
    checks.equal(f"{service}: type of send.gauge", got["data"]["send_gauge_celsius"][0]["type"], "gauge")


def check_logs(checks, queries, sent):
    service = sent["service"]
    body = queries.get("/loki/api/v1/query_range", query=f'{{service_name="{service}"}}', direction="forward")
    streams = body["data"]["result"] if body.get("status") == "success" else []
    checks.equal(f"{service}: log query has no warnings", body.get("warnings"), None)
    records = sorted((value[0], value[1], stream["stream"]) for stream in streams for value in stream["values"])
    checks.equal(f"{service}: number of log records", len(records), len(sent["logs"]))
    for (_, line, labels), record in zip(records, sent["logs"]):
        text = record["body"]
        checks.equal(f"{service}: log body", line if isinstance(text, str) else json.loads(line), text)
        checks.equal(f"{service}: log severity", labels.get("severity_text"), record["severity"])
        checks.equal(f"{service}: log attribute", labels.get("n"), str(record["attributes"]["n"]))


def check_traces(checks, queries, sent):
    service, trace = sent["service"], sent["traces"]
    parent, child = trace["spans"]
    body = queries.get(f"/jaeger/api/traces/{trace['trace_id']}")
    spans = {span["operationName"]: span for span in body["data"][0]["spans"]} if body.get("data") else {}
    checks.equal(f"{service}: span names", sorted(spans), ["child", "parent"])
    if len(spans) != 2:
        return
    tags = {name: {tag["key"]: tag["value"] for tag in span["tags"]} for name, span in spans.items()}
    for span in (parent, child):
        checks.equal(f"{service}: id of {span['name']}", spans[span["name"]]["spanID"], span["span_id"])
    references = [(r["refType"], r["spanID"]) for r in spans["child"]["references"]]
    checks.equal(f"{service}: parent and link", references, [("CHILD_OF", parent["span_id"]), ("FOLLOWS_FROM", parent["span_id"])])
    checks.equal(f"{service}: kinds", [tags["parent"].get("span.kind"), tags["child"].get("span.kind")], ["server", "client"])
    checks.equal(f"{service}: attribute", tags["parent"].get("http.route"), "/cart")
    status = [tags["child"].get(key) for key in ("otel.status_code", "otel.status_description", "error")]
    checks.equal(f"{service}: status", status, ["ERROR", "refused", True])
    events = [{field["key"]: field["value"] for field in log["fields"]} for log in spans["parent"]["logs"]]
    checks.equal(f"{service}: event", events, [{"event": "cache miss", "key": "k"}])

    body = queries.get(f"/tempo/api/v2/traces/{trace['trace_id']}")
    resources = body.get("trace", {}).get("resourceSpans", [])
    scopes = [scope for resource in resources for scope in resource["scopeSpans"]]
    checks.equal(f"{service}: scope", [(s["scope"]["name"], s["scope"]["version"]) for s in scopes], [tuple(sent["scope"])])
    spans = {span["name"]: span for scope in scopes for span in scope["spans"]}
    links = [base64.b64decode(link["spanId"]).hex() for link in spans["child"].get("links", [])]
    checks.equal(f"{service}: link in Tempo", links, [parent["span_id"]])
    checks.equal(f"{service}: event in Tempo", [e["name"] for e in spans["parent"].get("events", [])], ["cache miss"])
    found = queries.get("/tempo/api/search", tags=f"service.name={service}")
    checks.equal(f"{service}: found by search", [t["traceID"].zfill(32) for t in found["traces"]], [trace["trace_id"]])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--oteld", required=True, help="the oteld binary")
    parser.add_argument("--data-dir", required=True, help="an empty directory for the cluster's data")
    options = parser.parse_args()
    checks = Checks()
    oteld, queries, grpc, http = start(options.oteld, options.data_dir)
    try:
        command = [sys.executable, HERE / "send_otlp.py"]
        command += ["--grpc", f"http://{grpc}", "--http", f"http://{http}"]
        output = subprocess.run(command, stdout=subprocess.PIPE, check=False, timeout=120)
        checks.equal("the SDK reports no failed export", output.returncode, 0)
        sent = json.loads(output.stdout)
        for protocol in ("grpc", "http"):
            check_metrics(checks, queries, sent[protocol])
            check_logs(checks, queries, sent[protocol])
            check_traces(checks, queries, sent[protocol])
    finally:
        status = oteld.stop()
    checks.equal("oteld dev exits cleanly on SIGTERM", status, 0)
    return checks.report(oteld, "all items sent by the Python SDK over gRPC and HTTP are stored")


if __name__ == "__main__":
    sys.exit(main())
