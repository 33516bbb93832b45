"""Compare metrics ingest and PromQL queries between builds, and with VictoriaMetrics.

    benches/run.py metrics --data /tmp/metrics --series 1000000 --scrapes 20 --cpus 0 \\
        --oteld new=target/release/oteld --victoria-metrics victoria-metrics
    benches/run.py metrics --data /tmp/metrics --cpus 0 --oteld new=target/release/oteld --reuse --only 'p99'

The first run records the workload's parameters in the data directory. Servers run one at a time. Each is loaded as fast
as it accepts data, queried before a flush, flushed and compacted, restarted, and queried again. Ingest CPU includes
flush and compaction, and excludes the time during the queries. A query that takes 3 s is not repeated. Fails if a
query fails or servers disagree.
"""

import contextlib
import dataclasses
import json
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

from harness import report
from harness.command import UsageError, add_dataset_options, add_query_options, builds
from harness.load import open_dataset
from harness.measure import measure_all, requests_for, rounds
from harness.report import PEER, Column
from harness.server import BenchmarkError, cpu_seconds, fail_if_any, peak_mib
from suites.metrics import queries as definitions
from suites.metrics.servers import Build, Peer

PHASES = ("unflushed", "settled", "during ingest")
# Background work that the load started must finish before the queries, or its CPU time would not be counted.
QUIET_SECONDS = 3


@dataclasses.dataclass(frozen=True)
class Dataset:
    """The arguments of metricload. `end` is in seconds since the Unix epoch."""

    end: int
    series: int = 100_000
    pods: str = "large"
    scrapes: int = 20
    protocol: str = "remote-write"
    churn: float = 0.001
    connections: int = 4
    seed: int = 1


def add_options(add):
    add_query_options(add)
    add_dataset_options(add)
    add("--victoria-metrics", metavar="BINARY", help="run this server, with the label `peer`")
    add("--reuse", action="store_true", help="keep loaded data instead of deleting it, and show saved peer results")
    add("--series", type=int, help=f"keep this many series active [{Dataset.series}]")
    add("--pods", choices=("large", "small"), help=f"give a pod about 1,000 or 136 series [{Dataset.pods}]")
    add("--scrapes", type=int, help=f"load this many scrapes, 30 s apart [{Dataset.scrapes}]")
    add("--protocol", choices=("remote-write", "vmagent", "otlp"), help=f"send like this [{Dataset.protocol}]")
    add("--churn", type=float, help=f"replace this fraction of the pods per scrape [{Dataset.churn}]")
    add("--connections", type=int, help=f"send over this many connections [{Dataset.connections}]")
    add("--replicas", type=int, choices=(1, 3), default=1, help="run this many oteld nodes and replicas [%(default)s]")
    add("--during-ingest", action="store_true", help="also query a copy of the data while scrapes arrive in real time")


@contextlib.contextmanager
def sender(server, dataset, *flags):
    urls = server.ingest_urls(dataset.protocol)
    command = [server.options.bin / "metricload", *flags, *(f"--url={url}" for url in urls)]
    command += [f"--{key}={value}" for key, value in vars(dataset).items()]
    if other_cpus := os.sched_getaffinity(0) - os.sched_getaffinity(server.processes[0].pid):
        command = ["taskset", "-c", ",".join(map(str, other_cpus)), *command]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def by_node(title, values):
    """Returns table rows with the total and, for a cluster, the value of each node."""
    nodes = {f"{title}: node {index + 1}": value for index, value in enumerate(values) if len(values) > 1}
    return {title: sum(values)} | nodes


def load(server, dataset, queries):
    """Replaces the server's data. Returns the cost of ingest, and the results of the queries on unflushed data."""
    if server.directory.exists():
        shutil.rmtree(server.directory)
    steps = []

    def account(action):
        """Runs a step whose CPU time counts as ingest."""
        before = list(map(cpu_seconds, server.processes))
        action()
        steps.append([cpu_seconds(process) - start for process, start in zip(server.processes, before)])

    def send():
        with sender(server, dataset) as process:
            output = process.communicate()[0]
        if process.returncode:
            raise BenchmarkError(f"cannot load {server.label}: metricload exited with {process.returncode}")
        sent.update(json.loads(output))
        print(f"{server.label}: sent {sent}", file=sys.stderr)
        server.make_searchable()
        server.settle(QUIET_SECONDS)

    sent = {}
    with server:
        account(send)
        peaks = list(map(peak_mib, server.processes))
        results = measure_all(server, rounds(server, queries), may_restart=False)
        account(server.flush)
        server.prepare_compaction()
        account(server.compact)
    totals = list(map(sum, zip(*steps)))
    cost = by_node("ingest CPU until settled, s", totals) | {
        "ingest CPU before the final flush, s": sum(steps[0]),
        "ingest CPU per sample, ns": sum(totals) / sent["samples"] * 1e9,
        **by_node("peak RSS during ingest, MiB", peaks),
        "refused requests": sent["refused_requests"],
        "time to send, s": sent["elapsed_seconds"],
        "sender CPU, s": sent["sender_cpu_seconds"],
        **server.stored_mib(),
    }
    cost["stored bytes per sample"] = cost["stored, MiB"] * 2**20 / sent["samples"]
    return cost, results


def measure_during_ingest(server, dataset, queries):
    """Continues the workload in real time on a copy of the data. The queried range follows the new samples."""

    def requests(begun):
        for name, _ in rounds(server, queries):
            shifted = definitions.build(dataset, int(time.monotonic() - begun))
            yield name, requests_for(server.label, shifted)[name]

    with tempfile.TemporaryDirectory(dir=server.directory) as copy:
        server.data = shutil.copytree(server.data, pathlib.Path(copy, "data"))
        with server, sender(server, dataset, "--live") as process:
            begun = time.monotonic()
            # After one interval, every series has an unflushed sample.
            time.sleep(definitions.INTERVAL_SECONDS)
            results = measure_all(server, requests(begun), is_ingesting=True)
            if process.poll() is not None:
                raise BenchmarkError(f"cannot send to {server.label}: metricload exited with {process.returncode}")
    return results


def results_file(server):
    """Names the file after the CPUs, so that results under different conditions are never mixed."""
    return server.directory / f"results-cpus-{server.options.cpus or 'all'}.json"


def read_results(server):
    if not (file := results_file(server)).exists():
        raise BenchmarkError(f"cannot show saved results: {file} is missing; run {server.label} with the same --cpus")
    return json.loads(file.read_text())


def run_server(server, dataset, queries, options):
    """Measures a server and saves the results. Returns the keys of the results that are new."""
    new = {}
    if options.reuse and server.label not in options.reload and results_file(server).exists():
        saved = read_results(server)
    else:
        print(f"{server.label}: loading {server.directory}", file=sys.stderr)
        saved = {}
        new["ingest"], new["unflushed"] = load(server, dataset, queries)
        results_file(server).write_text(json.dumps(new, indent=1))
    with server:
        server.wait_until_idle(0.5, 300)
        new["settled"] = measure_all(server, rounds(server, queries))
    if options.during_ingest:
        new["during ingest"] = measure_during_ingest(server, dataset, queries)
    merged = saved | {key: saved.get(key, {}) | values for key, values in new.items()}
    results_file(server).write_text(json.dumps(merged, indent=1))
    return set(new)


def select_servers(options):
    """Returns the servers in column order, each with whether it runs or only contributes saved results."""
    servers = {Build(label, None, options): False for label in options.saved if label != PEER}
    for label, binary in builds(options, options.victoria_metrics or options.saved):
        servers[Build(label, binary, options)] = True
    peer = Peer(PEER, options, options.victoria_metrics)
    if options.reuse and PEER not in options.reload and results_file(peer).exists():
        servers[peer] = False
    elif peer.binary or PEER in options.saved:
        servers[peer] = bool(peer.binary)
    return servers


def ingest_table(columns):
    peer = next((column for column in columns if column.label == PEER), None)
    others = [column for column in columns if peer and column is not peer]
    rows = []
    for key in dict.fromkeys(key for column in columns for key in column.load):
        values = [report.number(column.load.get(key), 0 if key == "refused requests" else 1) for column in columns]
        ratios = [build.load[key] / peer.load[key] if peer.load.get(key) else None for build in others]
        rows.append([key, *values, *(report.number(ratio, 2) for ratio in ratios)])
    titles = [column.title for column in columns] + [f"{build.label} / peer" for build in others]
    return report.markdown(["ingest", *titles], rows)


def query_column(server, phase, queries, is_saved):
    """Reads the results of a phase, omitting queries whose requests have changed since they were saved."""
    current = {name: [item.path, item.parameters] for name, item in requests_for(server.label, queries).items()}
    results = {
        name: result
        for name, result in read_results(server).get(phase, {}).items()
        if name in current and (phase == "during ingest" or result["request"] == current[name])
    }
    return Column(server.label, is_saved, {}, results)


def run(options):
    dataset = open_dataset(options, Dataset(end=int(time.time()) // 60 * 60))
    queries = [query for query in definitions.build(dataset) if options.only.search(query.name)]
    if not queries:
        raise UsageError("no query matches --only; see --list")
    if options.list:
        for query in queries:
            print(f"{query.name}\n    {query.oteld.path} {query.oteld.parameters}")
        return
    servers = select_servers(options)
    new = {server: run_server(server, dataset, queries, options) if runs else () for server, runs in servers.items()}
    print(
        f"{dataset.series:,} series in {dataset.pods} pods, {dataset.scrapes} scrapes, {dataset.protocol},",
        f"churn {dataset.churn} per scrape;",
        f"replicas: {options.replicas}; CPUs: {options.cpus or 'all'}\n",
    )
    costs = [Column(item.label, "ingest" not in new[item], read_results(item)["ingest"], {}) for item in servers]
    print(ingest_table(costs), end="\n\n")
    problems = []
    for phase in PHASES:
        columns = [query_column(server, phase, queries, phase not in new[server]) for server in servers]
        # If any server ran, phases that consist only of saved results are omitted.
        is_current = not any(new.values()) or any(phase in keys for keys in new.values())
        if is_current and any(column.results for column in columns):
            print(report.table(phase, queries, columns, with_first=True), end="\n\n")
            problems += [f"{phase}: {text}" for text in report.problems(queries, columns)]
    fail_if_any(problems)
