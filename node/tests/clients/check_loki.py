#!/usr/bin/env python3
"""Tests Loki push with unmodified logging libraries, on three nodes.

Prints one line per check, then PASS or FAIL; exits with 0 or 1.
"""

import argparse
import json
import logging
import os
import pathlib
import subprocess
import sys
import time
import urllib.error
import urllib.request

import logging_loki
from check_otlp import Checks, start
from loki_logger_handler.loki_logger_handler import LokiLoggerHandler
from oteld import Queries, opener

PUSH = "/loki/api/v1/push"
# Many of these lines share a millisecond, and the equal ones must all be kept.
LINES = [f"line {number} \N{SNOWMAN}" for number in range(10)] + ["same"] * 10


def post(url, body, headers=None):
    headers = {"Content-Type": "application/json"} | (headers or {})
    try:
        with opener().open(urllib.request.Request(url, json.dumps(body).encode(), headers), timeout=30) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def read_lines(queries, service, stages="", **parameters):
    query = f'{{service_name="{service}"}} {stages} | keep service_name'
    body = queries.get("/loki/api/v1/query_range", query=query, **{"direction": "forward"} | parameters)
    return [line for stream in body["data"]["result"] for _, line in stream["values"]]


def count_by_level(queries, service):
    query = f'sum by (detected_level) (count_over_time({{service_name="{service}"}}[1h]))'
    result = queries.get("/loki/api/v1/query", query=query)["data"]["result"]
    return {sample["metric"]["detected_level"]: int(sample["value"][1]) for sample in result}


def check_javascript(checks, queries, script):
    for client in ("winston-protobuf", "winston-json", "pino", "pino-iso"):
        subprocess.run(["node", script, client, queries.url, *LINES], check=True, timeout=120)
        checks.equal(f"{client}: each line once, in order", read_lines(queries, client), LINES)
        checks.equal(f"{client}: levels", count_by_level(queries, client), {"warn": len(LINES)})
        series = queries.get("/loki/api/v1/series", match=f'{{app="{client}"}}')["data"]
        checks.equal(f"{client}: labels", [[one["host_name"], one["port"]] for one in series], [['a "b"', "80"]])
    sent = queries.count('oteld_receive_items_total{signal="logs",protocol="loki/protobuf"}')
    checks.equal("winston-loki sent half of its lines twice, as protobuf", sent, 1.5 * len(LINES))
    checks.equal("invalid timestamps are counted", queries.count("oteld_receive_undated_entries_total"), len(LINES))


def check_python(checks, oteld, queries, url):
    handlers = {
        "legacy": (logging_loki.LokiHandler(f"{url}/api/prom/push", tags={"app": "legacy"}, version="0"), ""),
        "current": (logging_loki.LokiHandler(url + PUSH, tags={"app": "current"}, version="1"), ""),
        "gzip": (LokiLoggerHandler(url + PUSH, labels={"app": "gzip"}, timeout=1), '| json | line_format "{{.message}}"'),
    }
    for name, (handler, stages) in handlers.items():
        logger = logging.getLogger(name)
        logger.addHandler(handler)
        for line in LINES[:10]:
            logger.warning(line)
        oteld.wait("the handler has sent its lines", lambda: len(read_lines(queries, name)) >= 10)
        checks.equal(f"Python, {name}: each line once, in order", read_lines(queries, name, stages), LINES[:10])
        checks.equal(f"Python, {name}: levels", count_by_level(queries, name), {"warn": 10})


def check_order(checks, queries):
    """Sends lines with one timestamp in consecutive requests, and then retries them in reverse."""
    now, lines = str(time.time_ns() - 10**9), LINES[:10]
    resource = {"attributes": [{"key": "service.name", "value": {"stringValue": "otlp"}}]}
    for attempt, order in enumerate([lines, lines[::-1]]):
        for line in order:
            stream = {"stream": {"job": "push"}, "values": [[now, line]], "attempt": attempt}
            post(queries.url + PUSH, {"streams": [stream]})
            record = {"timeUnixNano": now, "observedTimeUnixNano": now, "body": {"stringValue": line}}
            body = {"resourceLogs": [{"resource": resource, "scopeLogs": [{"logRecords": [record]}]}]}
            post(f"{queries.url}/otlp/v1/logs", body, {"Idempotency-Key": str(lines.index(line))})
        for service in ("push", "otlp"):
            what = f"{service}, attempt {attempt + 1}"
            checks.equal(f"{what}: equal timestamps keep their order", read_lines(queries, service), lines)
            checks.equal(f"{what}: newest", read_lines(queries, service, direction="backward", limit=2), lines[:-3:-1])
            checks.equal(f"{what}: count", count_by_level(queries, service), {"unknown": len(lines)})
        # Flushes, so that the retries meet their originals in segments.
        queries.rows()


def check_tenant(checks, oteld, queries, otelctl):
    command = [otelctl, "--endpoint", queries.address, "--tenant", "shop", "redact", "mask", "pin[0-9]+"]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    shop, tenant = Queries(queries.address), {"X-Scope-OrgID": "shop"}
    shop.opener.addheaders += tenant.items()

    def push(values, headers=None):
        return post(queries.url + PUSH, {"streams": [{"stream": {"app": "till"}, "values": values}]}, tenant | (headers or {}))

    oteld.wait("the rule applies", lambda: push([[str(time.time_ns()), "pin1"]]) and "***" in read_lines(shop, "till"))
    values = [["1", "too old"], [str(time.time_ns()), "kept"]]
    statuses = [push(values, {"Idempotency-Key": key}) for key in "aab"]
    checks.equal("a partly rejected request is reported", statuses, [400] * 3)
    checks.equal("idempotency keys keep equal entries apart", read_lines(shop, "till", '|= "kept"'), ["kept"] * 2)
    checks.equal("other tenants see nothing", read_lines(queries, "till"), [])


def replicas_agree(queries):
    shards = queries.get("/api/v1/admin/shards/compare", before_unix_nano=2**63)
    return all(len({replica["hash"] for replica in shard["replicas"]}) == 1 for shard in shards)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", required=True, type=pathlib.Path, help="the directory with oteld and otelctl")
    parser.add_argument("--data-dir", required=True, help="an empty directory for the cluster's data")
    parser.add_argument("--script", required=True, help="loki.js, next to its Node modules")
    options = parser.parse_args()
    os.environ["no_proxy"] = "127.0.0.1"
    oteld, queries, _, address = start(options.binaries / "oteld", options.data_dir)
    checks = Checks()
    try:
        oteld.wait("the cluster accepts Loki push", lambda: post(queries.url + PUSH, {"streams": []}) == 204)
        check_javascript(checks, queries, options.script)
        oteld.wait("winston-loki's rejected line is logged", lambda: "ingest.age_max" in oteld.output())
        check_python(checks, oteld, queries, f"http://{address}")
        check_order(checks, queries)
        check_tenant(checks, oteld, queries, options.binaries / "otelctl")
        oteld.wait("the replicas agree", lambda: replicas_agree(queries))
    finally:
        oteld.stop()
    return checks.report(oteld, "pushed lines are stored once and in order")


if __name__ == "__main__":
    sys.exit(main())
