"""Compare log and trace queries between builds, and with VictoriaLogs, VictoriaTraces and ClickHouse.

    benches/run.py search --items 1000000 --oteld old=/tmp/oteld --oteld new=target/release/oteld
    benches/run.py search --data /tmp/search --victoria-logs victoria-logs --clickhouse venv/bin/python
    benches/run.py search --data /tmp/search --oteld new=target/release/oteld \\
        --saved victoria-logs --saved clickhouse --only 'rare|absent'
    benches/run.py search --signal logs --items 3000000 --logs-dir loghub --real-percent 100

The first run records the dataset's parameters in the data directory. Each server is loaded once per signal, and
servers run one at a time. The label of a peer is the name of its option. Ratios are relative to the faster peer of
each query. A query that takes 3 s is not repeated. Fails if a query fails or servers disagree.

ClickHouse's ingest CPU is the cost of inserting and merging rows. It excludes the conversion of OTLP to rows, which
the OpenTelemetry Collector does for ClickHouse's users. The ingest CPU of the other servers includes decoding OTLP.
"""

import concurrent.futures
import contextlib
import dataclasses
import json
import pathlib
import random
import shutil
import sys
import tempfile
import threading
import time

from harness import report
from harness.command import UsageError, add_dataset_options, add_query_options, builds, positive
from harness.load import DEFAULT_REAL_PERCENT, Dataset, open_dataset
from harness.measure import current_results, measure_all, print_requests, rounds
from harness.report import CLICKHOUSE, VICTORIA_LOGS, VICTORIA_TRACES, Column
from harness.server import BenchmarkError, fail_if_any
from suites.search import log_queries, real_queries, trace_queries
from suites.search.clickhouse import ClickHouse
from suites.search.servers import Build, VictoriaPeer, load_once

SIGNALS = {"logs": log_queries, "traces": trace_queries}
# The class and the signals of each peer.
PEER_SERVERS = {
    VICTORIA_LOGS: (VictoriaPeer, ("logs",)),
    VICTORIA_TRACES: (VictoriaPeer, ("traces",)),
    CLICKHOUSE: (ClickHouse, ("logs", "traces")),
}
# The batch size of otelgen.
ITEMS_PER_REQUEST = 4096


def add_options(add):
    add_query_options(add)
    add_dataset_options(add)
    add("--victoria-logs", metavar="BINARY", help="run this server for logs")
    add("--victoria-traces", metavar="BINARY", help="run this server for traces")
    add("--clickhouse", metavar="PYTHON", help="run ClickHouse in this Python interpreter, which has the package chdb")
    add("--items", type=positive, help="load this many items per signal [10000000]")
    add("--logs-dir", type=lambda path: str(pathlib.Path(path).resolve()), metavar="DIR", help="mix in these log files")
    add(
        "--real-percent",
        type=int,
        choices=range(101),
        metavar="PERCENT",
        help=f"take this share of the logs from --logs-dir; 100 runs queries for real lines [{DEFAULT_REAL_PERCENT}]",
    )
    add("--signal", choices=SIGNALS, help="run only this signal")
    add("--random", type=int, default=10, help="add this many random queries per signal [%(default)s]")
    add("--query-seed", type=int, default=1, help="seed the random queries [%(default)s]")
    add(
        "--during-ingest",
        type=int,
        nargs="?",
        const=10_000,
        metavar="RATE",
        help="query a copy of the data while sending RATE items/s [%(const)s]; skips the cross-check",
    )
    add("--json", type=pathlib.Path, metavar="FILE", help="write all results to this file")


def check_options(options):
    if options.real_percent is not None and not options.logs_dir:
        raise UsageError("--real-percent needs --logs-dir")
    if options.clickhouse and options.during_ingest:
        raise UsageError("--during-ingest is not supported with --clickhouse")


def select_queries(signal, dataset, options):
    if signal == "logs" and dataset.real_percent == 100:
        queries = real_queries.fixed(dataset)
    else:
        combinations = list(SIGNALS[signal].combinations(dataset))
        random.Random(options.query_seed).shuffle(combinations)
        queries = SIGNALS[signal].fixed(dataset) + combinations[: options.random]
    return [query for query in queries if options.only.search(query.name)]


def stores(label, signal):
    return label not in PEER_SERVERS or signal in PEER_SERVERS[label][1]


def select_servers(signal, options):
    """Returns the builds and the peers to run for a signal."""
    peers = {label: binary for label in PEER_SERVERS if (binary := getattr(options, label.replace("-", "_")))}
    servers = [Build(label, binary, signal, options) for label, binary in builds(options, peers or options.saved)]
    for label, binary in peers.items():
        server_class, signals = PEER_SERVERS[label]
        if signal in signals:
            servers.append(server_class(label, binary, signal, options))
    return servers


def ingest(server, dataset, options, stop):
    """Sends new items into the last five minutes of the queried range until `stop`, and returns the achieved rate."""
    live = dataclasses.replace(dataset, items=10**10, seconds=300, seed=dataset.seed + 1)
    begun, items = time.monotonic(), 0
    with contextlib.closing(live.requests(options, server.signal)) as requests:
        for body in requests:
            server.send(server.signal, body)
            items += ITEMS_PER_REQUEST
            if stop.wait(begun + items / options.during_ingest - time.monotonic()):
                break
    return items / (time.monotonic() - begun)


def measure_during_ingest(server, dataset, queries, options):
    with tempfile.TemporaryDirectory(dir=server.directory) as copy:
        server.data = shutil.copytree(server.data, pathlib.Path(copy, "data"))
        with server, concurrent.futures.ThreadPoolExecutor() as pool:
            stop = threading.Event()
            rate = pool.submit(ingest, server, dataset, options, stop)
            try:
                # Lets the memtable fill before the first query.
                time.sleep(5)
                results = measure_all(server, rounds(server, queries), is_ingesting=True)
            finally:
                stop.set()
            return results, rate.result()


def results_file(label, signal, options):
    """Names the file after the conditions, so that results under different conditions are never mixed."""
    name = f"results-cpus-{options.cpus or 'all'}-ingest-{options.during_ingest or 0}.json"
    return options.data / f"{label}-{signal}" / name


def run_server(server, dataset, queries, options):
    print(f"{server.label}: preparing {server.directory}", file=sys.stderr)
    load = load_once(server, dataset, options)
    if options.during_ingest:
        results, load["ingest during queries, items/s"] = measure_during_ingest(server, dataset, queries, options)
    else:
        with server:
            server.wait_until_idle(0.5, 300)
            results = measure_all(server, rounds(server, queries))
    file = results_file(server.label, server.signal, options)
    earlier = json.loads(file.read_text())["results"] if file.exists() else {}
    file.write_text(json.dumps({"load": load, "results": earlier | results}, indent=1))
    return Column(server.label, False, load, results)


def saved_column(label, signal, queries, options):
    file = results_file(label, signal, options)
    if not file.exists():
        raise BenchmarkError(
            f"cannot show saved results: {file} is missing; run {label} with the same --cpus and --during-ingest"
        )
    saved = json.loads(file.read_text())
    return Column(label, True, saved["load"], current_results(label, queries, saved["results"]))


def run(options):
    check_options(options)
    # The data ends at a full hour, so that all servers align steps alike.
    dataset = open_dataset(options, Dataset(items=10_000_000, end=int(time.time()) // 3600 * 3600, seconds=36_000))
    selected = {
        signal: select_queries(signal, dataset, options) for signal in SIGNALS if options.signal in (None, signal)
    }
    if not any(selected.values()):
        raise UsageError("no query matches --only; see --list")
    print(f"{dataset.items:,} items per signal over {dataset.seconds // 3600} hours; CPUs: {options.cpus or 'all'}\n")
    output, problems = {"dataset": vars(dataset)}, []
    for signal, queries in selected.items():
        if options.list or not queries:
            print_requests(queries)
            continue
        columns = [saved_column(label, signal, queries, options) for label in options.saved if stores(label, signal)]
        columns += [run_server(server, dataset, queries, options) for server in select_servers(signal, options)]
        if columns:
            print(report.table(signal, queries, columns), end="\n\n", flush=True)
        problems += [f"{signal}: {text}" for text in report.problems(queries, columns)]
        output[signal] = [vars(column) for column in columns]
    if options.json:
        options.json.write_text(json.dumps(output, indent=1))
    fail_if_any(problems)
