"""Measure the quality and the speed of similar traces, anomalies, error groups and log patterns.

    benches/run.py analysis --incidents DIR --loghub DIR --spans 1000000

--incidents takes traces with labelled faults, such as those of the Nezha data set (Yu et al., 2023): OTLP/JSON requests
in `*.traces.jsonl.zst` and `*logs.jsonl.zst`, and `labels.jsonl` with one time window per line: `id`, `kind` (baseline,
healthy or fault), `start` and `end` in Unix seconds, `system`, `baseline`, `service`, `fault`, and the ids of its
`slowed` traces.
--loghub takes a checkout of github.com/logpai/loghub. Needs the `zstd` command.
"""

import calendar
import collections
import csv
import itertools
import json
import pathlib
import re
import statistics
import subprocess
import sys
import time

from harness.command import UsageError
from harness.load import Dataset
from harness.oteld import Oteld
from harness.report import markdown

LATENCY_FAULTS = {"cpu_contention", "cpu_consumed", "network_delay"}
REQUESTS_PER_BATCH = 50


def send_json(server, signal, request):
    response = server.send(signal, json.dumps(request).encode(), "application/json")
    if b"rejected" in response:
        print(f"warning: {response.decode(errors='replace')}", file=sys.stderr)


def load_incidents(server, directory):
    for signal, key, pattern in [("traces", "resourceSpans", "*.traces"), ("logs", "resourceLogs", "*logs")]:
        for path in directory.glob(f"{pattern}.jsonl.zst"):
            lines = subprocess.run(["zstd", "-dc", path], capture_output=True, check=True).stdout.splitlines()
            for first in range(0, len(lines), REQUESTS_PER_BATCH):
                items = [item for line in lines[first : first + REQUESTS_PER_BATCH] for item in json.loads(line)[key]]
                send_json(server, signal, {key: items})


def precision_at_five(server, windows, everything):
    """Searches with slowed traces. A result is correct if its window had a fault in the same service."""

    def is_correct(trace, service):
        start = calendar.timegm(time.strptime(trace["start"][:19], "%Y-%m-%dT%H:%M:%S"))
        return any(of["start"] <= start < of["end"] and of.get("service") == service for of in windows)

    def precision(trace_id, service):
        found = server.json(f"/api/v1/traces/{trace_id}/similar", limit=5, **everything)["similar"]
        return sum(is_correct(trace, service) for trace in found) / 5

    slowed = [window for window in windows if len(window.get("slowed", [])) > 5]
    return statistics.mean(statistics.mean(precision(id, of["service"]) for id in of["slowed"][:10]) for of in slowed)


def compare(server, window, baseline):
    times = {"start": window["start"], "end": window["end"], "traits": "false"}
    return server.json("/api/v1/anomalies", baseline_start=baseline["start"], baseline_end=baseline["end"], **times)


def compare_healthy_pairs(server, windows):
    """Compares every window without a labelled fault with every other one of its system, for more healthy samples."""
    healthy = [window for window in windows if window["kind"] != "fault"]
    pairs = [(a, b) for a, b in itertools.permutations(healthy, 2) if a.get("system") == b.get("system")]
    reports = collections.Counter(a["id"] for a, b in pairs if compare(server, a, b)["is_anomalous"])
    yield "pairs of healthy windows: anomaly reported", f"{reports.total()} of {len(pairs)}"
    yield from ((f"of these, with the window {name}", count) for name, count in sorted(reports.items()))


def measure_incidents(server, directory):
    windows = [json.loads(line) for line in (directory / "labels.jsonl").read_text().splitlines()]
    by_id = {window["id"]: window for window in windows}
    everything = {"start": min(of["start"] for of in windows) - 600, "end": max(of["end"] for of in windows) + 600}
    load_incidents(server, directory)
    yield "similar traces: precision@5", f"{precision_at_five(server, windows, everything):.2f}"
    outcomes = collections.defaultdict(list)
    for window in (of for of in windows if of["kind"] != "baseline"):
        found = compare(server, window, by_id[window["baseline"]])
        kind = "healthy windows" if window["kind"] == "healthy" else "code faults"
        kind = "latency faults" if window.get("fault") in LATENCY_FAULTS else kind
        outcomes[f"{kind}: anomaly reported"].append(found["is_anomalous"])
        for top in [1, 3] if "service" in window else []:
            ranked = [suspect["service"] for suspect in found["services"][:top]]
            outcomes[f"{kind}: service in top {top}"].append(window["service"] in ranked)
    yield from ((name, f"{sum(values)} of {len(values)}") for name, values in sorted(outcomes.items()))
    yield from compare_healthy_pairs(server, windows)
    errors = server.json("/api/v1/errors", **everything)
    yield "error groups", f"{errors['total_groups']} of {errors['total']} errors"


def grouping_accuracy(server, path):
    """Returns the share of messages whose pattern has exactly the messages of one labelled template."""
    with open(path, newline="") as file:
        rows = list(csv.DictReader(file))
    # The API has only counts per step, so each message gets a step of its own.
    start = int(time.time()) - len(rows) - 60
    records = [
        {"timeUnixNano": str((start + index) * 10**9), "severityNumber": 9, "body": {"stringValue": row["Content"]}}
        for index, row in enumerate(rows)
    ]
    name = re.sub(r"\W", "", path.parent.name)
    resource = {"attributes": [{"key": "service.name", "value": {"stringValue": name}}]}
    send_json(server, "logs", {"resourceLogs": [{"resource": resource, "scopeLogs": [{"logRecords": records}]}]})
    found = server.json(
        "/loki/api/v1/patterns", query=f'{{service_name="{name}"}}', start=start, step=1, limit=len(rows)
    )
    sizes = collections.Counter(row["EventId"] for row in rows)
    groups = [[rows[second - start]["EventId"] for second, _ in pattern["samples"]] for pattern in found["data"]]
    return sum(len(group) for group in groups if len(set(group)) == 1 and len(group) == sizes[group[0]]) / len(rows)


def measure_patterns(server, directory):
    accuracies = [grouping_accuracy(server, path) for path in sorted(directory.glob("*/*_2k.log_structured.csv"))]
    name = f"log patterns: mean (least) grouping accuracy of {len(accuracies)} sets"
    yield name, f"{statistics.mean(accuracies):.2f} ({min(accuracies):.2f})"


def measure_latency(server, spans):
    Dataset(items=spans, end=int(time.time()), seconds=3000).send(server, "traces")
    server.wait_until_idle(2, 120)

    def milliseconds(path, **parameters):
        return server.timed(path, **parameters)[1]

    ids = [trace["trace_id"] for trace in server.json("/api/v1/traces", limit=201)["traces"]]
    first, *times = [milliseconds(f"/api/v1/traces/{id}/similar") for id in ids]
    count = server.json("/api/v1/anomalies", start="2h")["window"]["traces"]
    cuts = statistics.quantiles(times, n=20)
    yield f"similar traces among {count:,}: first, p50, p95 in ms", f"{first:.0f}, {cuts[9]:.1f}, {cuts[18]:.1f}"
    yield f"anomalies in {spans:,} spans, ms", f"{milliseconds('/api/v1/anomalies', traits='false'):.0f}"
    yield f"error groups of {spans:,} spans, ms", f"{milliseconds('/api/v1/errors'):.0f}"


def add_options(add):
    add("--incidents", type=pathlib.Path, metavar="DIR", help="score similar traces and anomalies")
    add("--loghub", type=pathlib.Path, metavar="DIR", help="score log patterns")
    add("--spans", type=int, metavar="N", help="time the analyses on this many generated spans")


def run(options):
    inputs = {measure_incidents: options.incidents, measure_patterns: options.loghub, measure_latency: options.spans}
    parts = [(measure, argument) for measure, argument in inputs.items() if argument]
    if not parts:
        raise UsageError("pass at least one of --incidents, --loghub and --spans")
    rows = []
    for measure, argument in parts:
        with Oteld(measure.__name__, options) as server:
            rows.extend(map(list, measure(server, argument)))
    print(markdown(["measure", "result"], rows))
