"""Measures writes, queries and the traffic between zones on the networks of jepsen-lite."""

import concurrent.futures
import dataclasses
import functools
import gzip
import itertools
import json
import math
import random
import subprocess
import time

from harness.load import Dataset, repeating
from harness.oteld import LISTENERS
from harness.report import quantile
from harness.server import BenchmarkError, free_address
from suites.cluster.comparison import print_table, ratio, variants
from suites.cluster.disturbances import join
from suites.cluster.queries import define, execute
from suites.cluster.sender import check_count, load, post_all
from suites.cluster.servers import REPLICAS, Cluster, idle_cluster
from suites.cluster.workload import prepare, prepare_all, recent_dataset

NETWORKS = ("loopback", "zones", "distant", "stalling", "narrow")
# A lookup by trace id has no time range, and would find the written spans too.
QUERY_NAMES = ("a few series", "newest 100 lines", "trace search")
JOINING_NODES = 3
WRITES_PER_SECOND = 40
REQUESTS_IN_FLIGHT_MAX = 256


class NetworkCluster(Cluster):
    """A cluster in three zones, whose nodes reach each other through `jepsen-lite proxy`."""

    def __init__(self, network, build, *arguments):
        super().__init__(f"{build}-{network}", *arguments)
        names = (f"node-{len(self.nodes) + number}" for number in range(1, JOINING_NODES + 1))
        self.spare = {name: {key: free_address() for key in LISTENERS} for name in names}
        nodes = [f"{name}={listen['node']}" for name, listen in (self.nodes | self.spare).items()]
        command = [self.options.bin / "jepsen-lite", "proxy", f"--network={network}", *nodes]
        self.proxy = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.attachments = json.loads(self.proxy.stdout.readline())

    def command(self, name):
        faults = self.directory / f"{name}.faults.json"
        faults.write_text(json.dumps(self.attachments[name]["faults"]))
        binary, run, *settings = super().command(name)
        return [binary, run, f"--faults={faults}", f"--set=node.zone={self.attachments[name]['zone']}", *settings]

    def new_addresses(self, name):
        return self.spare.pop(name)

    def bytes_between_zones(self):
        print(file=self.proxy.stdin, flush=True)
        return int(self.proxy.stdout.readline())

    def stop(self):
        super().stop()
        self.proxy.communicate()


class Stream:
    """Sends one kind of request at random times. Latency counts from the scheduled start."""

    def __init__(self, per_second, requests):
        self.per_second = per_second
        # An endless iterator of functions, each of which sends a request and checks its response.
        self.requests = requests
        self.random = random.Random(per_second)
        self.next_start = time.monotonic()
        self.futures = []

    def schedule(self, pool):
        self.next_start += self.random.expovariate(self.per_second)
        time.sleep(max(0, self.next_start - time.monotonic()))
        self.futures.append(pool.submit(elapsed_ms, next(self.requests), self.next_start))

    def latencies_ms(self):
        return [future.result() for future in self.futures]


def elapsed_ms(request, start):
    request()
    return (time.monotonic() - start) * 1000


def check_query(cluster, query, expected):
    digest = execute(cluster, query)
    if digest is None or not all(map(math.isclose, digest, expected)):
        raise BenchmarkError(f"{cluster.label} returned {digest} instead of {expected} for {query.name}")


def with_new_text(query, number):
    """Adds a filter that excludes no line. A front has not seen that query, and sends it to all replicas."""
    parameters = dict(query.oteld.parameters)
    parameters["query"] = parameters["query"].replace("}", f'}} != "absent-{number}"', 1)
    return dataclasses.replace(query, oteld=dataclasses.replace(query.oteld, parameters=parameters))


class Traffic:
    """The writes and queries of all phases of a cluster. They go to the first node, which is in zone a."""

    def __init__(self, cluster, queries, bodies):
        self.query_rate = cluster.options.query_rate
        expected = {query.name: execute(cluster, query) for query in queries}

        def asking(selected):
            return (functools.partial(check_query, cluster, query, expected[query.name]) for query in selected)

        write = functools.partial(post_all, cluster.addresses("otlp_http")[:1], "traces")
        self.writes = (functools.partial(write, [body]) for body in itertools.cycle(bodies))
        self.repeated = asking(itertools.cycle(query for query in queries if query.name in QUERY_NAMES))
        word_count = next(query for query in queries if query.name == "word count")
        self.new = asking(with_new_text(word_count, number) for number in itertools.count())

    def during(self, action):
        """Returns the latencies of each kind of request that started while `action` ran."""
        streams = {
            "write": Stream(WRITES_PER_SECOND, self.writes),
            "repeated query": Stream(self.query_rate, self.repeated),
            "new query": Stream(self.query_rate / 4, self.new),
        }
        with concurrent.futures.ThreadPoolExecutor(REQUESTS_IN_FLIGHT_MAX) as pool:
            with repeating(*(functools.partial(stream.schedule, pool) for stream in streams.values())):
                action()
        return {name: stream.latencies_ms() for name, stream in streams.items()}


@dataclasses.dataclass
class Phase:
    latencies_ms: dict
    seconds: float
    bytes_between_zones: int


def measure_phase(cluster, traffic, action):
    begun = time.monotonic()
    bytes_before = cluster.bytes_between_zones()
    latencies_ms = traffic.during(action)
    return Phase(latencies_ms, time.monotonic() - begun, cluster.bytes_between_zones() - bytes_before)


def measure_load(cluster, workloads):
    """Returns the bytes between zones per byte of uncompressed OTLP, by signal."""
    cells = {}
    for workload in workloads:
        before = cluster.bytes_between_zones()
        load(cluster, [workload])
        otlp_bytes = sum(len(gzip.decompress(body)) for body in workload.bodies)
        cells[workload.signal] = ratio(cluster.bytes_between_zones() - before, otlp_bytes)
    return cells


def latency_rows(phases):
    """Yields a row per phase and kind of request, with its ratio to the same row of the first phase."""
    first = next(iter(phases.values()))
    for kind in first.latencies_ms:
        for name, phase in phases.items():
            latencies_ms = phase.latencies_ms[kind]
            yield {
                "request": kind,
                "network": name,
                "count": len(latencies_ms),
                "median, ms": quantile(latencies_ms, 0.5),
                "p99, ms": quantile(latencies_ms, 0.99),
                "/ first": ratio(quantile(latencies_ms, 0.99), quantile(first.latencies_ms[kind], 0.99)),
                "max, ms": max(latencies_ms, default=0.0),
            }


def phase_rows(phases):
    for name, phase in phases.items():
        yield {"network": name, "duration, s": phase.seconds, "between zones, MiB": phase.bytes_between_zones / 2**20}


def measure(variant, workloads, bodies, options):
    queries = define(workloads[0].dataset)
    loads = []
    phases = {}
    joins = {}
    for network in options.network or NETWORKS:
        with idle_cluster(*variant, options, kind=functools.partial(NetworkCluster, network)) as cluster:
            loads.append({"network": network, **measure_load(cluster, workloads)})
            traffic = Traffic(cluster, queries, bodies)
            phases[network] = measure_phase(cluster, traffic, functools.partial(time.sleep, options.seconds))
            if network in ("loopback", "narrow"):
                joins[network] = measure_phase(cluster, traffic, functools.partial(join, cluster, JOINING_NODES))
            for workload in workloads:
                check_count(cluster, workload)
    title = f"{variant.build} on {variant.nodes} nodes"
    print_table(f"{title}, GB between zones per GB of uncompressed OTLP:", loads)
    print_table(f"{title}:", latency_rows(phases))
    print_table(f"{title}, the traffic of these requests:", phase_rows(phases))
    if joins:
        print_table(f"{title}, while {JOINING_NODES} more join:", latency_rows(joins))
        print_table(f"{title}, the traffic until they have joined:", phase_rows(joins))


def run(options):
    selected = [variant for variant in variants(options) if variant.nodes >= REPLICAS]
    if not selected:
        print(f"Skipped: no cluster has {REPLICAS} nodes.\n")
        return
    workloads = prepare_all(options, recent_dataset(options.items))
    # These spans are newer than the period of the queries.
    span_count = WRITES_PER_SECOND * options.write_spans * options.seconds
    spans = Dataset(span_count, int(time.time()), options.seconds, seed=2)
    bodies = prepare(options, "traces", spans, request_items=options.write_spans).bodies
    for variant in selected:
        measure(variant, workloads, bodies, options)
