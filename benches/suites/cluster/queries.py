"""Measures the CPU time and traffic per query."""

import dataclasses
import json
import statistics

from harness import report
from harness.command import UsageError
from harness.server import BenchmarkError, fail_if_any
from suites import metrics
from suites.cluster.comparison import print_table, ratio, ratio_cells, variants
from suites.cluster.sender import check_count, load
from suites.cluster.servers import idle_cluster
from suites.cluster.usage import Usage
from suites.cluster.workload import SCRAPES, prepare_all, recent_dataset
from suites.search import log_queries, logs, trace_queries
from suites.search.query import checksum

# The names in this suite, and in the metrics and search suites.
NAMES = {
    "a few series": "range: one series",
    "aggregation of all pods": "range: sum of rates, all pods",
    "newest 100 lines": "newest 100",
    "word count": "volume of a word",
    "log volume": "volume by level",
    "trace by id": "trace by id",
    "trace search": "service, status and duration",
    "span rate": "rate by service",
}


@dataclasses.dataclass(frozen=True)
class Cost:
    """The net usage of all runs of a query, and its result."""

    usage: Usage
    runs: int
    digest: list

    @property
    def cpu_ms(self):
        return self.usage.cpu_seconds / self.runs * 1000


def trace_ids(body):
    return checksum(trace["traceID"] for trace in json.loads(body)["traces"])


def define(dataset):
    """Returns the queries of `NAMES`."""
    scrapes = metrics.Dataset(end=dataset.end, scrapes=SCRAPES, protocol="otlp")
    candidates = [
        *metrics.definitions.build(scrapes),
        logs.search(dataset, "newest 100", logs.ALL, limit=100),
        *log_queries.fixed(dataset),
        *trace_queries.fixed(dataset),
    ]
    by_name = {query.name: query for query in candidates}
    # The search suite compares only the number of traces, because its peers find other ones.
    search = by_name[NAMES["trace search"]]
    by_name[search.name] = dataclasses.replace(search, oteld=dataclasses.replace(search.oteld, digest=trace_ids))
    return [dataclasses.replace(by_name[source], name=name) for name, source in NAMES.items()]


def execute(cluster, query, address=None):
    """Returns the digest of the response, or None if the response is marked as partial."""
    request = query.oteld
    parameters = dict(request.parameters, partial_response="true")
    with cluster.open(request.path, parameters, cluster.options.timeout + 1, address) as response:
        body = response.read()
    if response.status == 206 or json.loads(body).get("warnings"):
        return None
    return request.digest(body)


def measure_query(cluster, query):
    fronts = cluster.addresses("query")
    # The first round fills the caches of segment metadata.
    digests = [execute(cluster, query, address) for address in fronts]
    runs = fronts * cluster.options.repeat
    before = cluster.meter.read()
    digests += [execute(cluster, query, address) for address in runs]
    usage = cluster.meter.read() - before
    if None in digests:
        raise BenchmarkError(f"cannot measure {query.name}: {cluster.label} returned a partial result")
    if not digests[-1][0]:
        raise BenchmarkError(f"cannot measure {query.name}: {cluster.label} returned no results; increase --items")
    return Cost(usage.net_of(cluster.idle), len(runs), digests[-1])


def measure(variant, workloads, queries, options):
    """Returns the cost of each query by name."""
    with idle_cluster(*variant, options) as cluster:
        load(cluster, workloads)
        for workload in workloads:
            check_count(cluster, workload)
        cluster.measure_idle()
        return {query.name: measure_query(cluster, query) for query in queries}


def query_rows(queries, costs):
    for query in queries:
        cpu_ms = {variant: by_name[query.name].cpu_ms for variant, by_name in costs.items()}
        for variant, by_name in costs.items():
            cost = by_name[query.name]
            yield {
                "query": query.name,
                **variant._asdict(),
                "CPU, ms": report.number(cost.cpu_ms, 2),
                **ratio_cells(variant, cpu_ms),
                "kB between nodes": cost.usage.bytes / cost.runs / 1000,
                "messages": cost.usage.messages / cost.runs,
                "results": cost.digest[0],
            }


def mean_cpu_ms(costs):
    values = [cost.cpu_ms for cost in costs]
    if min(values) <= 0:
        raise BenchmarkError("cannot separate the CPU time of a query from the idle rate; increase --repeat")
    return statistics.geometric_mean(values)


def summary_rows(costs):
    means = {variant: mean_cpu_ms(by_name.values()) for variant, by_name in costs.items()}
    for variant, by_name in costs.items():
        by_node = [sum(seconds) for seconds in zip(*(cost.usage.node_cpu_seconds for cost in by_name.values()))]
        yield {
            **variant._asdict(),
            "geometric mean of CPU, ms": report.number(means[variant], 2),
            **ratio_cells(variant, means),
            "busiest node / mean": ratio(max(by_node), statistics.mean(by_node)),
        }


def disagreements(queries, costs):
    columns = []
    for variant, by_name in costs.items():
        results = {name: {"digest": cost.digest} for name, cost in by_name.items()}
        columns.append(report.Column(f"{variant.build} on {variant.nodes} nodes", False, {}, results))
    return report.problems(queries, columns)


def run(options):
    dataset = recent_dataset(options.items)
    queries = [query for query in define(dataset) if options.only.search(query.name)]
    if not queries:
        raise UsageError(f"no query matches --only; the names are: {', '.join(NAMES)}")
    workloads = prepare_all(options, dataset)
    costs = {variant: measure(variant, workloads, queries, options) for variant in variants(options)}
    print_table(f"Cost per query, with about {options.items:,} items per signal:", query_rows(queries, costs))
    print_table("All queries:", summary_rows(costs))
    fail_if_any(disagreements(queries, costs))
