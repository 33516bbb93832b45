#!/usr/bin/env python3
"""Compares log and trace queries of oteld builds with VictoriaLogs and VictoriaTraces. Needs Linux.

    cargo build --release && cargo build --release -p oteld-benches
    benches/search/run.py --data /tmp/search --oteld new=target/release/oteld \\
        --victoria-logs victoria-logs --victoria-traces victoria-traces
    benches/search/run.py --data /tmp/search --oteld new=target/release/oteld --saved peer --only 'rare|absent'

The first run records the dataset's parameters in the data directory. Each server is loaded once per signal, and
servers run one at a time. Prints Markdown tables, and exits with 1 if a query fails or servers disagree.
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

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))

import log_queries
import trace_queries
from harness import report
from harness.command import option_parser, run_main
from harness.measure import measure_all, requests_for
from harness.report import PEER, Column
from harness.server import BenchmarkError
from servers import Dataset, Oteld, Victoria

SIGNALS = {"logs": log_queries, "traces": trace_queries}
# The batch size of otelgen.
ITEMS_PER_REQUEST = 4096


def parse_options():
    parser = option_parser(__doc__)
    add = parser.add_argument
    add("--victoria-logs", metavar="BINARY", help="run this server for logs, with the label `peer`")
    add("--victoria-traces", metavar="BINARY", help="run this server for traces, with the label `peer`")
    add(
        "--otelgen",
        default="target/release/otelgen",
        metavar="BINARY",
        help="use this generator [default: %(default)s]",
    )
    add("--items", type=int, help="load this many items per signal [default: 10000000]")
    add("--logs-dir", type=lambda path: str(pathlib.Path(path).resolve()), metavar="DIR", help="mix in these log files")
    add("--signal", choices=SIGNALS, help="run only this signal")
    add("--random", type=int, default=10, help="add this many random queries per signal [default: %(default)s]")
    add("--query-seed", type=int, default=1, help="seed the random queries [default: %(default)s]")
    add(
        "--during-ingest",
        type=int,
        nargs="?",
        const=10_000,
        metavar="RATE",
        help="query a copy of the data while sending RATE items/s [%(const)s]; skips the cross-check",
    )
    add("--json", type=pathlib.Path, metavar="FILE", help="write all results to this file")
    options = parser.parse_args()
    if not (options.oteld or options.victoria_logs or options.victoria_traces or options.saved or options.list):
        parser.error("name at least one server")
    return options


def open_dataset(options):
    """Returns the dataset of the data directory. A new one ends at a full hour, so that all servers align steps alike."""
    file = options.data / "dataset.json"
    given = {key: value for key in ("items", "seed", "logs_dir") if (value := getattr(options, key)) is not None}
    if not file.exists():
        options.data.mkdir(parents=True, exist_ok=True)
        default = Dataset(items=10_000_000, end=int(time.time()) // 3600 * 3600, seconds=36_000, seed=1, logs_dir=None)
        file.write_text(json.dumps(vars(default) | given))
    dataset = Dataset(**json.loads(file.read_text()))
    if dataset != dataclasses.replace(dataset, **given):
        raise BenchmarkError(f"cannot reuse {options.data}: it contains {dataset}; use another directory")
    return dataset


def select_queries(signal, dataset, options):
    combinations = list(SIGNALS[signal].combinations(dataset))
    random.Random(options.query_seed).shuffle(combinations)
    queries = SIGNALS[signal].fixed(dataset) + combinations[: options.random]
    return [query for query in queries if options.only.search(query.name)]


def rounds(server, queries, options):
    return list(requests_for(server.label, queries).items()) * options.repeat


def ingest(server, dataset, options, stop):
    """Sends new items into the last five minutes of the queried range until `stop`, and returns the achieved rate."""
    live = dataclasses.replace(dataset, items=10**10, seconds=300, seed=dataset.seed + 1)
    begun, items = time.monotonic(), 0
    with contextlib.closing(live.requests(options.otelgen, server.signal)) as requests:
        for body in requests:
            server.send(body)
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
                results = measure_all(server, rounds(server, queries, options), is_ingesting=True)
            finally:
                stop.set()
            return results, rate.result()


def results_file(label, signal, options):
    """Names the file after the conditions, so that results under different conditions are never mixed."""
    name = f"results-cpus-{options.cpus or 'all'}-ingest-{options.during_ingest or 0}.json"
    return options.data / f"{label}-{signal}" / name


def run_server(server, dataset, queries, options):
    print(f"{server.label}: preparing {server.directory}", file=sys.stderr)
    load = server.load(dataset, server.label in options.reload)
    if options.during_ingest:
        results, load["ingest during queries, items/s"] = measure_during_ingest(server, dataset, queries, options)
    else:
        with server:
            server.wait_until_idle(0.5, 300)
            results = measure_all(server, rounds(server, queries, options))
    file = results_file(server.label, server.signal, options)
    earlier = json.loads(file.read_text())["results"] if file.exists() else {}
    file.write_text(json.dumps({"load": load, "results": earlier | results}, indent=1))
    return Column(server.label, False, load, results)


def saved_column(label, signal, queries, options):
    """Reads earlier results, omitting queries whose requests have changed since."""
    file = results_file(label, signal, options)
    if not file.exists():
        raise BenchmarkError(
            f"cannot show saved results: {file} is missing; run {label} with the same --cpus and --during-ingest"
        )
    saved = json.loads(file.read_text())
    current = {name: [request.path, request.parameters] for name, request in requests_for(label, queries).items()}
    results = {name: result for name, result in saved["results"].items() if result["request"] == current.get(name)}
    return Column(label, True, saved["load"], results)


def print_requests(queries):
    for query in queries:
        print(query.name)
        for request in filter(None, (query.oteld, query.peer)):
            print(f"    {request.path}", *(f"{key}={value!r}" for key, value in request.parameters.items()))


def main():
    options = parse_options()
    dataset = open_dataset(options)
    selected = {
        signal: select_queries(signal, dataset, options) for signal in SIGNALS if options.signal in (None, signal)
    }
    if not any(selected.values()):
        raise BenchmarkError("no query matches --only; see --list")
    print(f"{dataset.items:,} items per signal over {dataset.seconds // 3600} hours; CPUs: {options.cpus or 'all'}\n")
    output, problems = {"dataset": vars(dataset)}, []
    for signal, queries in selected.items():
        if options.list or not queries:
            print_requests(queries)
            continue
        servers = [Oteld(label, binary, signal, options) for label, binary in options.oteld]
        if peer := getattr(options, f"victoria_{signal}"):
            servers.append(Victoria(PEER, peer, signal, options))
        columns = [saved_column(label, signal, queries, options) for label in options.saved]
        columns += [run_server(server, dataset, queries, options) for server in servers]
        if columns:
            print(report.table(signal, queries, columns), end="\n\n", flush=True)
        problems += [f"- {signal}: {text}" for text in report.problems(queries, columns)]
        output[signal] = [vars(column) for column in columns]
    if options.json:
        options.json.write_text(json.dumps(output, indent=1))
    print(*problems, sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    run_main("search", main)
