#!/usr/bin/env python3
"""Tests remote write: an unmodified Prometheus scrapes itself and oteld, and writes to oteld, which is killed and
restarted midway. Both servers must return the same query results.

Prints PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import json
import math
import pathlib
import sys
import time

from oteld import Oteld, Queries, free_ports

SECONDS = 8
QUESTIONS = (
    "{job=~'.+'}",
    "rate(prometheus_http_requests_total[4s])",
    "histogram_quantile(0.9, sum by (le, job) (rate(prometheus_http_request_duration_seconds_bucket[4s])))",
    "sum by (job) (up)",
)


def answer(queries, question, times):
    """Runs a range query and returns its samples by series."""
    body = queries.get("/prometheus/api/v1/query_range", query=question, step=1, **times)
    if body.get("status") != "success" or body.get("warnings"):
        raise SystemExit(f"FAIL: {question}: {str(body)[:500]}")
    series = {json.dumps(each["metric"], sort_keys=True): each["values"] for each in body["data"]["result"]}
    return {name: [(at, float(value)) for at, value in values] for name, values in series.items()}


def is_alike(one, other):
    close = lambda a, b: a == b or math.isclose(a, b, rel_tol=1e-9) or math.isnan(a) and math.isnan(b)
    return len(one) == len(other) and all(a[0] == b[0] and close(a[1], b[1]) for a, b in zip(one, other))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--oteld", required=True)
    parser.add_argument("--prometheus", required=True)
    parser.add_argument("--work", required=True, type=pathlib.Path, help="an empty directory")
    options = parser.parse_args()
    options.work.mkdir(exist_ok=True)
    grpc, http, query, node, own = (f"127.0.0.1:{port}" for port in free_ports(5))
    oteld, queries = Oteld(options.oteld, options.work / "oteld.log"), Queries(query)
    settings = {
        "node": {"data_dir": str(options.work / "data")},
        "listen": {"otlp_grpc": grpc, "otlp_http": http, "query": query, "node": node},
        "meta": {"replication_factor": 1, "shards": 4},
    }
    (options.work / "oteld.yaml").write_text(json.dumps(settings))

    def start():
        oteld.start(["run", "--config", options.work / "oteld.yaml"])
        oteld.wait("oteld is ready", lambda: queries.text("/readyz") is not None)

    start()
    prometheus, its = Oteld(options.prometheus, options.work / "prometheus.log"), Queries(own)
    targets = (("own", own, "/prometheus/metrics"), ("shop/oteld", query, "/metrics"))
    scrape = [
        {"job_name": job, "metrics_path": path, "static_configs": [{"targets": [target]}]} for job, target, path in targets
    ]
    write = {"url": f"http://{query}/api/v1/write", "queue_config": {"batch_send_deadline": "500ms"}}
    config = {"global": {"scrape_interval": "1s"}, "scrape_configs": scrape, "remote_write": [write]}
    (options.work / "prometheus.yaml").write_text(json.dumps(config))
    paths = [f"--config.file={options.work / 'prometheus.yaml'}", f"--storage.tsdb.path={options.work / 'tsdb'}"]
    prometheus.start([*paths, f"--web.listen-address={own}", "--web.route-prefix=/prometheus"])
    prometheus.wait("Prometheus is ready", lambda: its.text("/prometheus/-/ready") is not None)
    prometheus.wait("Prometheus scrapes", lambda: its.instant("sum(up)") == ["2"])
    # Remote write starts with a delay, so queries must not reach back to the first scrapes.
    begin = int(time.time()) + 6
    while time.time() < begin + SECONDS / 2:
        its.text("/prometheus/metrics")
        time.sleep(0.1)
    oteld.kill()
    start()
    prometheus.wait("Prometheus scrapes oteld again", lambda: its.instant("sum(up)") == ["2"])
    end = max(begin + SECONDS, int(time.time()) + 2)
    while time.time() < end:
        time.sleep(0.1)
    # Poll until the results match: remote write may use several queues, and preserves order only within each.
    times = {"start": begin, "end": end}
    failed = []
    for question in QUESTIONS:
        expected, deadline = answer(its, question, times), time.monotonic() + 30
        differ = lambda found: [
            name for name in expected.keys() | found if not is_alike(expected.get(name, []), found.get(name, []))
        ]
        while (found := differ(answer(queries, question, times))) and time.monotonic() < deadline:
            time.sleep(0.5)
        print(f"{question}: {len(expected)} series")
        if found or not expected:
            shown = answer(queries, question, times)
            lines = [f"  {name}\n    {expected.get(name)}\n    {shown.get(name)}" for name in found[:3]]
            failed.append("\n".join([f"{question}: {len(found)} series differ", *lines]))
    prometheus.stop()
    oteld.stop()
    print("\n".join(f"FAIL: {what}" for what in failed) or "PASS")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
