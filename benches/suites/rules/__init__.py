"""Compare the CPU of rules under ingest with Prometheus, and measure the latency of alerts.

    benches/run.py rules --rules-dir DIRECTORY

DIRECTORY has real rule files, such as dist/rules of github.com/samber/awesome-prometheus-alerts, or the PrometheusRule
manifests of kube-prometheus. They are copied under other metric names until there are enough rules. Every selector gets
a series per target, with a sample every 15 s. A late request is delayed by one to five minutes.

Five single nodes run at the same time, and get the same requests. The CPU of rules is that of a server with rules minus
that of one without. A third oteld gets every request on time, which shows the cost of late data. Prometheus stores the
late samples, but evaluates no step again. Neither sends notifications during that measurement.
oteld's rules cost more while they read two memtables, so the measurement must be long enough to have a flush.

Finally, services start to fail while the rules and the ingest continue. An alert arrives at worst one interval plus the
time after its evaluation. Fails if a server skips evaluations, or the servers disagree about the number of alerts.
"""

import argparse
import collections
import contextlib
import itertools
import pathlib
import time
from collections.abc import Callable

from harness.command import positive
from harness.load import repeating
from harness.oteld import Oteld
from harness.prometheus import Prometheus
from harness.report import print_rows
from harness.server import Server, fail_if_any
from suites.rules.catalog import Json, list_groups, read_groups, repeat_groups, write_files
from suites.rules.latency import measure_latency
from suites.rules.scrapes import Sender, derive_series

# The size of one `otelctl rules load` is limited.
FILES_PER_LOAD = 20
# The servers evaluate at different times, and late samples can change a result.
ALERTS_TOLERANCE = 0.1
OUT_OF_ORDER = {"storage": {"tsdb": {"out_of_order_time_window": "2h"}}}


def add_options(add: Callable[..., object]) -> None:
    add("--rules-dir", type=pathlib.Path, required=True, metavar="DIR", help="read the rule files below this directory")
    add("--prometheus", default="prometheus", metavar="BINARY", help="compare with this server [%(default)s]")
    add("--rules", type=positive, default=3000, help="evaluate this many rules [%(default)s]")
    add("--targets", type=positive, default=10, help="generate the series of this many targets [%(default)s]")
    add("--late-percent", type=float, default=1, help="delay this share of the requests [%(default)s]")
    add("--history", type=positive, default=60, help="first load this many minutes of samples [%(default)s]")
    add("--warm-up", type=positive, default=6, help="evaluate for this many minutes before measuring [%(default)s]")
    add("--minutes", type=positive, default=60, help="measure the CPU for this many minutes [%(default)s]")
    add("--items", type=positive, default=200_000, help="search clues in this many spans and logs [%(default)s]")


def measure_cpu(servers: list[Server], minutes: int) -> dict[Server, float]:
    """Returns the CPU seconds per minute."""
    before = {server: server.cpu_seconds() for server in servers}
    time.sleep(60 * minutes)
    return {server: (server.cpu_seconds() - before[server]) / minutes for server in servers}


def count_outcomes(server: Server) -> collections.Counter[str]:
    counts = collections.Counter()
    for group in list_groups(server):
        for rule in group["rules"]:
            counts["rules"] += 1
            counts["failing"] += rule["health"] != "ok"
            counts["alerts"] += len(rule.get("alerts", []))
    for line in server.get("/metrics").decode().splitlines():
        if line.startswith("oteld_store_flushes_total"):
            counts["flushes"] += int(float(line.split()[-1]))
        if line.startswith(("oteld_rules_missed_iterations_total", "prometheus_rule_group_iterations_missed_total")):
            counts["skipped"] += int(float(line.split()[-1]))
    return counts


def compare(baselines: dict[Server, Server], options: argparse.Namespace) -> list[str]:
    """Prints a row for each server with rules, the first of which is Prometheus. Returns the failed checks."""
    time.sleep(60 * options.warm_up)
    before = {server: count_outcomes(server) for server in baselines}
    # Prometheus only logs an invalid file, and then loads none.
    incomplete = [server for server in baselines if before[server]["rules"] != options.rules]
    fail_if_any([f"{server.label} has loaded {before[server]['rules']} rules" for server in incomplete])
    cpu = measure_cpu([*baselines, *baselines.values()], options.minutes)
    outcomes = {server: count_outcomes(server) for server in baselines}
    peer = next(iter(baselines))
    rows: list[Json] = []
    problems = []
    for server, baseline in baselines.items():
        counts = outcomes[server]
        rows.append({
            "server": server.label,
            "CPU without rules, s/min": f"{cpu[baseline]:.2f}",
            "CPU of rules, s/min": f"{cpu[server] - cpu[baseline]:.2f}",
            "relative to Prometheus": f"{(cpu[server] - cpu[baseline]) / (cpu[peer] - cpu[baselines[peer]]):.2f}",
            "flushes": counts["flushes"] - before[server]["flushes"],
            "active alerts": counts["alerts"],
            "failing rules": counts["failing"],
        })
        if skipped := counts["skipped"] - before[server]["skipped"]:
            problems.append(f"{server.label} skipped {skipped} evaluations")
        if abs(counts["alerts"] - outcomes[peer]["alerts"]) > ALERTS_TOLERANCE * outcomes[peer]["alerts"]:
            problems.append(f"{server.label} has {counts['alerts']} alerts, and Prometheus {outcomes[peer]['alerts']}")
    print_rows(rows)
    return problems


def run(options: argparse.Namespace) -> None:
    groups = repeat_groups(read_groups(options), options.rules)
    directory = options.data / "rules"
    series = derive_series(groups, options.targets)
    print(f"{options.rules:,} rules in {len(groups)} groups, and {len(series):,} series\n", flush=True)

    peer = Prometheus("prometheus", options, OUT_OF_ORDER | {"rule_files": [str(directory / "*.yaml")]})
    peer_baseline = Prometheus("prometheus-without-rules", options, OUT_OF_ORDER)
    late = Oteld("oteld", options)
    punctual = Oteld("oteld-without-late-data", options)
    baseline = Oteld("oteld-without-rules", options)
    delayed: list[Server] = [peer, peer_baseline, late, baseline]
    start_ms = int(time.time() - 60 * options.history) * 1000
    sender = Sender(series, start_ms, [punctual], delayed, options.late_percent / 100)
    with contextlib.ExitStack() as stack:
        for server in [punctual, *delayed]:
            stack.enter_context(server)
        sender.send_history()
        stack.enter_context(repeating(sender.send_next))
        files = write_files(groups, directory)
        peer.reload()
        for server, batch in itertools.product([late, punctual], itertools.batched(files, FILES_PER_LOAD)):
            server.ctl("rules", "load", *batch)
        problems = compare({peer: peer_baseline, late: baseline, punctual: baseline}, options)
        print()
        print_rows(measure_latency(late, options.items))
    fail_if_any(problems)
