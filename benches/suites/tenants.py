"""Measure the ingest CPU of TLS, tokens and redaction, and a tenant's latency while another floods.

benches/run.py tenants cost
benches/run.py tenants isolation
"""

import contextlib
import http.client
import http.server
import itertools
import multiprocessing
import os
import random
import ssl
import statistics
import threading
import time
import urllib.parse

from harness.load import Dataset, metricload
from harness.oteld import Oteld
from harness.report import markdown
from harness.server import BenchmarkError, output_of

FLOOD_CONNECTIONS = 64
ROUNDS = 3
HEAVY_QUERY = 'topk(5, sum by (user_id) (count_over_time({service_name=~".+"} |~ "(?i)e.*[0-9]" [5m])))'
PANEL_QUERY = 'sum by (detected_level) (count_over_time({service_name=~".+"}[5m]))'
SMALL_QUERY = '{service_name="checkout"} |= "quetzalcoatl"'


class Cluster(Oteld):
    """A cluster that can require TLS and tokens."""

    def __init__(self, label, nodes, options):
        super().__init__(label, options, ["statistics.interval=0s"], nodes)
        self.tls = None

    def secure(self):
        output_of(self.options.bin / "otelctl", "cert", "init", "--secrets", self.directory)
        files = {
            "tls.cert": "localhost/tls.crt",
            "tls.key": "localhost/tls.key",
            "tls.ca": "ca.crt",
            "auth.admin_token": "admin.token",
        }
        self.settings += [f"{key}_file={self.directory / file}" for key, file in files.items()]
        self.tls = ssl.create_default_context(cafile=self.directory / "ca.crt")
        return self

    def ctl(self, *arguments):
        secrets = ["--secrets", self.directory] if self.tls else []
        return super().ctl(*secrets, *arguments)

    def flush(self):
        """Flushes through otelctl, which has the credentials, and waits for the compactions."""
        self.ctl("shards", "compare", "0", "--timeout=5m")
        self.settle(1)


class Client:
    """Persistent connections of one tenant."""

    def __init__(self, cluster, tenant):
        self.headers = {"X-Scope-OrgID": tenant, "Content-Type": "application/x-protobuf"}
        if cluster.tls:
            self.headers["Authorization"] = "Bearer " + cluster.ctl(
                "token", "create", "--tenant", tenant, "--scope=write"
            )
        self.reader, self.writer = (
            http.client.HTTPSConnection(address, context=cluster.tls)
            if cluster.tls
            else http.client.HTTPConnection(address)
            for address in (cluster.address, cluster.listen["otlp_http"])
        )

    def call(self, path, body=None, may_refuse=False):
        """Returns whether the request succeeded. Every write is new to the server."""
        connection = self.writer if body else self.reader
        connection.request(
            "POST" if body else "GET", path, body, self.headers | {"Idempotency-Key": os.urandom(8).hex()}
        )
        response = connection.getresponse()
        text = response.read()
        if response.status >= 300 and not (may_refuse and response.status == 503):
            raise BenchmarkError(f"cannot call {path}: {response.status} {text[:300]}")
        return response.status < 300


def writes(options, signal, items):
    dataset = Dataset(items=items, end=options.end, seconds=3600)
    return [(f"/v1/{signal}", body) for body in dataset.requests(options, signal)]


def remote_writes(options):
    """Records the requests of metricload, which does not speak TLS."""
    requests = []

    class Recorder(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            requests.append((self.path, self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response_only(204)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Recorder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        metricload(options, f"127.0.0.1:{server.server_port}", series=options.items // 10, scrapes=40, end=options.end)
        server.shutdown()
    return requests


def measure_cost(options):
    """Sends each request to four clusters in turn. The difference between the two plain ones shows the noise."""
    clusters = [Cluster(name, 3, options) for name in ("plain", "control")]
    clusters += [Cluster(name, 3, options).secure() for name in ("secure", "policies")]
    with contextlib.ExitStack() as stack:
        clients, rows = [Client(stack.enter_context(cluster), "shop") for cluster in clusters], []
        clusters[3].ctl("tenant", "set", "shop", "--ingest-rate=1000000000", "--active-series=100000000")
        for rule in (["drop", "*.password"], ["hash", "user.id"], ["mask", "[0-9]{4}([ -]?[0-9]{4}){3}"]):
            clusters[3].ctl("redact", *rule, "--tenant=shop")
        for name, requests in [
            ("logs", writes(options, "logs", options.items)),
            ("spans", writes(options, "traces", options.items)),
            ("remote write", remote_writes(options)),
            ("logs, 10 per request", writes(options, "logs", 10) * options.small_requests),
        ]:
            before = [cluster.cpu_seconds() for cluster in clusters]
            for request, order in zip(requests, itertools.cycle(itertools.permutations(clients))):
                for client in order:
                    client.call(*request)
            for cluster in clusters:
                cluster.flush()
            used = [cluster.cpu_seconds() - start for cluster, start in zip(clusters, before)]
            rows.append(
                [name, *(f"{seconds:.2f} ({seconds / statistics.mean(used[:2]) - 1:+.1%})" for seconds in used)]
            )
    return markdown(
        ["CPU of three nodes, s", "plain", "plain again", "TLS and tokens", "also limits and redaction"], rows
    )


@contextlib.contextmanager
def flood(cluster, requests):
    """Sends requests on many connections, and ignores `Retry-After`. Yields the count of successes."""
    context = multiprocessing.get_context("fork")
    successes = context.Value("q", lock=False)

    def send():
        client = Client(cluster, "flood")
        while True:
            if client.call(*random.choice(requests), may_refuse=True):
                successes.value += 1

    def run():
        for _ in range(FLOOD_CONNECTIONS):
            threading.Thread(target=send).start()

    process = context.Process(target=run)
    process.start()
    try:
        yield successes
    finally:
        process.kill()
        process.join()


def probe(client, requests, seconds, latencies):
    """Appends the milliseconds of each request to its list in `latencies`."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for request, of_request in zip(requests, latencies):
            time.sleep(random.uniform(0, 0.02))
            begun = time.perf_counter()
            client.call(*request)
            of_request.append((time.perf_counter() - begun) * 1000)


def measure_isolation(options):
    """Alternates quiet periods and floods. The quiet tenant writes spans, so the logs that it queries do not grow."""

    def query(text):
        parameters = {"query": text, "start": options.end - 3600, "end": options.end, "step": 300, "nocache": 1}
        return ("/loki/api/v1/query_range?" + urllib.parse.urlencode(parameters),)

    logs, rows = writes(options, "logs", options.items), []
    probes = {
        "panel": query(PANEL_QUERY),
        "small query": query(SMALL_QUERY),
        "write": writes(options, "traces", 100)[0],
    }
    with Cluster("shared", options.nodes, options) as cluster:
        quiet, noisy = Client(cluster, "quiet"), Client(cluster, "flood")
        for client, request in itertools.product((quiet, noisy), logs):
            client.call(*request)
        cluster.flush()
        spans = writes(options, "traces", options.items // 10)
        for name, requests, queries, rate in [
            ("heavy queries", [query(HEAVY_QUERY)], "unlimited", "unlimited"),
            ("heavy queries, limit 1", [query(HEAVY_QUERY)], 1, "unlimited"),
            ("small queries", [query(SMALL_QUERY)], "unlimited", "unlimited"),
            ("writes, limit 10,000/s", spans, "unlimited", 10_000),
            ("writes", spans, "unlimited", "unlimited"),
        ]:
            cluster.ctl("tenant", "set", "flood", f"--concurrent-queries={queries}", f"--ingest-rate={rate}")
            (warm_up, alone, flooded), completed = ([[] for _ in probes] for _ in range(3)), 0
            for _ in range(ROUNDS):
                cluster.settle(0.5)
                probe(quiet, probes.values(), options.seconds, alone)
                with flood(cluster, requests) as successes:
                    probe(quiet, probes.values(), 1, warm_up)
                    completed -= successes.value
                    probe(quiet, probes.values(), options.seconds, flooded)
                    completed += successes.value
            p99 = (
                [statistics.quantiles(of, n=100, method="inclusive")[98] for of in both] for both in zip(alone, flooded)
            )
            cells = [f"{before:.1f} → {after:.1f} ({after / before:.1f}×)" for before, after in p99]
            rows.append([name, f"{completed / ROUNDS / options.seconds:.1f}", *cells])
    return markdown(["flood", "its requests/s", *(f"{name} p99, ms" for name in probes)], rows)


def add_options(add):
    add("measurement", choices=["cost", "isolation"], help="select the measurement")
    add("--items", type=int, default=1_000_000, help="load this many log records [%(default)s]")
    add("--seconds", type=float, default=8, help="make each quiet period and flood this long [%(default)s]")
    add("--nodes", type=int, default=1, help="measure isolation on this many nodes [%(default)s]")
    add("--small-requests", type=int, default=3000, metavar="N", help="measure the cost of this many [%(default)s]")


def run(options):
    options.end = int(time.time()) // 7200 * 7200 - 600
    measure = measure_cost if options.measurement == "cost" else measure_isolation
    print(measure(options))
