"""Measures the cost of many small tenants, by the number of shards that each of them uses."""

import concurrent.futures
import contextlib
import dataclasses
import http.client
import itertools
import json
import math
import shutil
import sys
import time
import urllib.parse

from harness.command import UsageError
from harness.load import SIGNALS
from harness.measure import Request
from harness.report import EXACT, markdown, number
from harness.server import RETRY_SECONDS_MAX, BenchmarkError, fail_if_any
from suites.cluster.comparison import ratio
from suites.cluster.sender import HEADERS, SPAN_DELAY_SECONDS_MAX, post
from suites.cluster.servers import NO_PERIODIC_JOBS, Cluster
from suites.cluster.workload import prepare, recent_dataset
from suites.metrics.queries import INTERVAL_SECONDS, samples
from suites.search.query import checksum, loki_samples

DEFAULTS = {"items": 2000, "nodes": 24}
# Short, because the error of the idle rate grows with the wait.
FULL_COMPACTION_SECONDS = 5
# A store looks for due compactions every 5 s.
COMPACTION_DELAY_SECONDS = 6
# The header of a segment has the magic, a version and then the number of the signal (docs/format/segment.md).
SIGNAL_OFFSET = 5
SIGNAL_NUMBERS = {1: "metrics", 2: "logs", 3: "traces"}
TRACES_MAX = 20


@dataclasses.dataclass(frozen=True)
class Tenant:
    name: str
    # The index of the node that gets all requests of the tenant.
    front: int
    workloads: list

    def writes(self):
        """Returns pairs of a signal and a request. Each signal is spread evenly over the list."""
        positioned = [
            (index / len(workload.bodies), workload.signal, body)
            for workload in self.workloads
            for index, body in enumerate(workload.bodies)
        ]
        return [(signal, body) for _, signal, body in sorted(positioned)]


def prepare_tenant(options, dataset, index):
    own = dataclasses.replace(dataset, seed=index + 1)
    workloads = [prepare(options, signal, own, request_items=options.request_items) for signal in SIGNALS]
    return Tenant(f"team-{index + 1}", index % options.nodes, workloads)


def traces_digest(*keys):
    """Returns a function that digests these fields of each trace in a response."""
    return lambda body: checksum(str([trace.get(key) for key in keys]) for trace in json.loads(body)["traces"])


def define_queries(dataset):
    steps = {"start": dataset.start, "end": dataset.end, "step": INTERVAL_SECONDS, "nocache": 1}
    newest = {"start": dataset.start, "end": dataset.end + SPAN_DELAY_SECONDS_MAX, "limit": TRACES_MAX}
    promql = "sum by (job) (rate(http_requests_total[5m]))"
    logql = f'sum by (detected_level) (count_over_time({{service_name=~".+"}}[{INTERVAL_SECONDS}s]))'
    traceql = '{resource.service.name="frontend" && duration>10ms}'
    return {
        "PromQL rate": Request("/api/v1/query_range", steps | {"query": promql}, samples),
        "LogQL volume": Request("/loki/api/v1/query_range", steps | {"query": logql}, loki_samples),
        "TraceQL search": Request(
            "/tempo/api/search",
            newest | {"q": traceql, "nocache": 1},
            traces_digest("traceID", "rootServiceName", "rootTraceName", "durationMs"),
        ),
        # This API has no `nocache`. It returns rows, which are never cached.
        "trace listing": Request(
            "/api/v1/traces", newest, traces_digest("trace_id", "service", "operation", "duration_ms")
        ),
    }


@contextlib.contextmanager
def connections_to(cluster, listener):
    """Yields one connection per node. Each opens on its first use."""
    with contextlib.ExitStack() as stack:
        yield [
            stack.enter_context(contextlib.closing(http.client.HTTPConnection(address, timeout=RETRY_SECONDS_MAX)))
            for address in cluster.addresses(listener)
        ]


def send_in_turns(cluster, tenants):
    """Sends the first request of each tenant, then the second of each, and so on."""
    queues = ([(tenant, *write) for write in tenant.writes()] for tenant in tenants)
    with connections_to(cluster, "otlp_http") as connections:
        for turn in itertools.zip_longest(*queues):
            for tenant, signal, body in filter(None, turn):
                post(connections[tenant.front], signal, body, HEADERS | {"X-Scope-OrgID": tenant.name})


def cpu_cells(title, usage, idle, factor=1):
    return {
        f"{title}, net": usage.net_of(idle).cpu_seconds * factor,
        f"{title}, gross": usage.cpu_seconds * factor,
    }


def measure_ingest(cluster, tenants):
    senders = cluster.options.connections
    before = cluster.meter.read()
    with concurrent.futures.ThreadPoolExecutor(senders) as pool:
        list(pool.map(lambda first: send_in_turns(cluster, tenants[first::senders]), range(senders)))
    acknowledged = cluster.meter.read() - before

    cluster.flush_and_settle()
    time.sleep(FULL_COMPACTION_SECONDS + COMPACTION_DELAY_SECONDS)
    cluster.settle_to_idle()
    compacted = cluster.meter.read() - before
    return {
        "idle before ingest, % of a core": cluster.idle.cores * 100,
        "ingest until compacted, elapsed s": compacted.seconds,
        **cpu_cells("ingest until acknowledged, CPU s", acknowledged, cluster.idle),
        **cpu_cells("ingest until compacted, CPU s", compacted, cluster.idle),
    }


def measure_storage(cluster):
    """Sums the segments of all replicas."""
    sizes = dict.fromkeys(SIGNALS, 0)
    for path in cluster.data.glob("**/segments/*.seg"):
        with open(path, "rb") as file:
            sizes[SIGNAL_NUMBERS[file.read(SIGNAL_OFFSET + 1)[SIGNAL_OFFSET]]] += path.stat().st_size
    sizes["all signals"] = sum(sizes.values())
    return {f"segments of {signal}, MiB": size / 2**20 for signal, size in sizes.items()}


def execute(connection, tenant, request):
    """Returns the digest of a complete response."""
    target = f"{request.path}?{urllib.parse.urlencode(request.parameters)}"
    connection.request("GET", target, headers={"X-Scope-OrgID": tenant.name})
    response = connection.getresponse()
    body = response.read()
    if response.status != 200 or json.loads(body).get("warnings"):
        raise BenchmarkError(f"cannot get a complete result of {target}: {response.status} {body[:300]}")
    return request.digest(body)


def measure_queries(cluster, tenants, queries):
    """Returns the cells of the table, and the digests by query and tenant."""
    cluster.measure_idle()
    cells = {"idle before queries, % of a core": cluster.idle.cores * 100}
    digests, usages = {}, []
    runs = tenants * cluster.options.repeat
    for name, request in queries.items():
        with connections_to(cluster, "query") as connections:
            # The first round fills the caches of segment metadata.
            for tenant in tenants:
                digests[name, tenant.name] = execute(connections[tenant.front], tenant, request)
            before = cluster.meter.read()
            for tenant in runs:
                execute(connections[tenant.front], tenant, request)
            usage = cluster.meter.read() - before
        usages.append(cpu_cells("mean of the queries, CPU ms", usage, cluster.idle, 1000 / len(runs)))
        cells |= cpu_cells(f"{name}, CPU ms", usage, cluster.idle, 1000 / len(runs))
    return cells | {title: sum(usage[title] for usage in usages) / len(usages) for title in usages[0]}, digests


def measure(width, tenants, queries, options):
    """Returns the cells of one column by row title, and the digests by query and tenant."""
    settings = (
        *NO_PERIODIC_JOBS,
        f"meta.tenant_width={width}",
        f"storage.full_compaction_after={FULL_COMPACTION_SECONDS}s",
    )
    begun = time.monotonic()
    with Cluster(f"width-{width}", options.bin / "oteld", options.nodes, options, settings) as cluster:
        cluster.wait_until_balanced()
        cluster.measure_idle()
        print(f"{cluster.label}: idle after {time.monotonic() - begun:.0f} s", file=sys.stderr)
        cells = measure_ingest(cluster, tenants) | measure_storage(cluster)
        print(f"{cluster.label}: compacted after {time.monotonic() - begun:.0f} s", file=sys.stderr)
        query_cells, digests = measure_queries(cluster, tenants, queries)
        print(f"{cluster.label}: queried after {time.monotonic() - begun:.0f} s", file=sys.stderr)
        # A graceful stop would only add time.
        cluster.kill()
    shutil.rmtree(cluster.directory)
    return cells | query_cells, digests


def problems(widths, digests):
    """Describes each result that is empty, or differs from that of the first width."""
    for width, results in zip(widths, digests):
        for (query, tenant), digest in results.items():
            first = digests[0][query, tenant]
            if not digest[0]:
                yield f"{query} of {tenant}: width {width} returned no results"
            elif not all(math.isclose(a, b, rel_tol=EXACT) for a, b in zip(first, digest, strict=True)):
                yield f"{query} of {tenant}: width {widths[0]} returned {first}, width {width} {digest}"


def table(widths, columns):
    header = ["all nodes", *(f"width {width}" for width in widths), *(f"{width} / {widths[0]}" for width in widths[1:])]
    rows = []
    for title in columns[0]:
        values = [column[title] for column in columns]
        ratios = [ratio(value, values[0]) for value in values[1:]]
        rows.append([title, *(number(value, 2) for value in values), *ratios])
    return markdown(header, rows)


def describe(tenants, options):
    workloads = [workload for tenant in tenants for workload in tenant.workloads]
    items = (f"{sum(of.items for of in workloads if of.signal == signal):,}" for signal in SIGNALS)
    requests = sum(len(workload.bodies) for workload in workloads)
    sent = "{} points, {} log records and {} spans".format(*items)
    return f"{len(tenants)} tenants on {options.nodes} nodes send {sent} in {requests:,} requests."


def run(options):
    if min(options.widths) < 0:
        raise UsageError("--widths must not be negative")
    dataset = recent_dataset(options.items)
    tenants = [prepare_tenant(options, dataset, index) for index in range(options.tenants)]
    print(describe(tenants, options), end="\n\n", flush=True)
    queries = define_queries(dataset)
    columns, digests = zip(*(measure(width, tenants, queries, options) for width in options.widths))
    print(table(options.widths, columns))
    fail_if_any(list(problems(options.widths, digests)))
