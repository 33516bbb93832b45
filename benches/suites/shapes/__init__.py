"""Compare ingest and queries of unusual shapes of data between builds, and with the Victoria stores.

    benches/run.py shapes --data /tmp/shapes --cpus 0 --oteld old=/tmp/oteld --victoria-logs victoria-logs
    benches/run.py shapes --data /tmp/shapes --cpus 0 --oteld new=target/release/oteld --saved victoria-logs
    benches/run.py shapes --data /tmp/shapes --cpus 0 --oteld new=target/release/oteld \\
        --shape audit-map --phase compacted --only 'filter and group' --repeat 100
    benches/run.py shapes --shape random --seed 7 --scale 0.2

The first run records --scale and --seed in the data directory. The requests of a shape are generated once, and each
server is loaded once per shape, so a later run only repeats the queries, unless --reload names the server. Servers run
one at a time, and restart before the queries. The label of a peer is the name of its option.

A build is measured in two phases. In `first-hour`, the data is flushed, and its full compaction is not yet due. In
`compacted`, a copy is fully compacted, and the cost of loading includes that and the service statistics. A peer merges
continuously, so both phases show the same measurements of it.

A summary compares each build with the peer, and marks the ratios that miss a target. Its peak RSS covers loading and
queries. A query that takes 3 s is not repeated. Fails if a query fails, or if a result differs from the generator's.
"""

import argparse
import time

from harness import report
from harness.command import REPEATED, UsageError, add_dataset_options, add_query_options, builds
from harness.load import open_dataset
from harness.measure import print_requests
from harness.report import PEERS, VICTORIA_LOGS, VICTORIA_METRICS, VICTORIA_TRACES
from harness.server import BenchmarkError, fail_if_any
from suites.shapes import catalog, servers, targets
from suites.shapes.corpus import MARGIN_SECONDS, Corpus, Dataset
from suites.shapes.shape import SECONDS

PEER_LABELS = {"logs": VICTORIA_LOGS, "traces": VICTORIA_TRACES, "metrics": VICTORIA_METRICS}


def fraction(text):
    if not (number := float(text)) > 0:
        raise argparse.ArgumentTypeError("must be above 0")
    return number


def add_options(add):
    add_query_options(add)
    add_dataset_options(add)
    for signal, label in PEER_LABELS.items():
        add(f"--{label}", metavar="BINARY", help=f"run this server for {signal}")
    names = [shape.name for shape in catalog.shapes(Dataset.seed)]
    add("--shape", choices=names, metavar="NAME", help="run only this shape; repeatable: %(choices)s", **REPEATED)
    add("--scale", type=fraction, help=f"multiply the number of items of each shape by this factor [{Dataset.scale}]")
    add("--phase", choices=servers.PHASES, help="run only this phase")


def select_servers(shape, options):
    """Returns the servers in column order. Their directories are in that of the shape."""
    has_other_servers = options.saved or any(peer_binary(label, options) for label in PEER_LABELS.values())
    binaries = {label: None for label in options.saved if label not in PEERS} | dict(builds(options, has_other_servers))
    shape_options = argparse.Namespace(**vars(options) | {"data": options.data / shape.name})
    selected = [servers.Build(label, binary, shape_options) for label, binary in binaries.items()]
    label = PEER_LABELS[shape.signal]
    if peer_binary(label, options) or label in options.saved:
        selected.append(servers.peer(label, peer_binary(label, options), shape_options))
    return selected


def peer_binary(label, options):
    return getattr(options, label.replace("-", "_"))


def run_shape(shape, questions, dataset, options):
    """Prints the tables of a shape. Returns its comparisons with the peer, and its problems."""
    if not (selected := select_servers(shape, options)):
        return [], []
    corpus = Corpus(shape, dataset, options.data / shape.name)
    queries = list(map(corpus.query, questions))
    phases = [options.phase] if options.phase else servers.PHASES
    measured, comparisons, problems = [], [], []
    for server in selected:
        try:
            measured.append(servers.columns(server, corpus, queries, phases))
        except (BenchmarkError, OSError) as error:
            # A server that cannot store a shape is a result, and must not end the run.
            problems.append(f"{shape.name}: {server.label}: {error}")
    size = f"{corpus.record['items']:,} items, {corpus.record['bytes'] / 2**20:,.0f} MiB of requests"
    print(f"**{shape.name}**: {shape.description}; {size}\n")
    for phase in phases:
        title = f"{shape.name}, {phase}"
        if columns := [by_phase[phase] for by_phase in measured if by_phase[phase]]:
            print(report.table(title, queries, columns), end="\n\n", flush=True)
        comparisons += targets.comparisons(title, queries, columns)
        problems += [f"{title}: {text}" for text in report.problems(queries, columns)]
    return comparisons, problems


def run(options):
    # The data fills the last complete hour, so that all servers align steps alike.
    start = (int(time.time()) - MARGIN_SECONDS) // SECONDS * SECONDS - SECONDS
    dataset = open_dataset(options, Dataset(start))
    selected = [
        (shape, questions)
        for shape in catalog.shapes(dataset.seed)
        if not options.shape or shape.name in options.shape
        if (questions := [question for question in shape.questions if options.only.search(question.name)])
    ]
    if not selected:
        raise UsageError("no query matches --only; see --list")
    if options.list:
        for shape, questions in selected:
            print(f"\n# {shape.name}: {shape.description}")
            print_requests(question.query(shape, dataset) for question in questions)
        return
    print(f"Scale {dataset.scale}, seed {dataset.seed}; CPUs: {options.cpus or 'all'}\n")
    outcomes = [run_shape(shape, questions, dataset, options) for shape, questions in selected]
    targets.print_summary([comparison for comparisons, _ in outcomes for comparison in comparisons])
    fail_if_any([problem for _, problems in outcomes for problem in problems])
