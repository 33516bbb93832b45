"""Measures the ingest CPU of TLS, tokens and redaction."""

import contextlib
import http.server
import itertools
import statistics
import threading

from harness.load import metricload
from harness.report import markdown
from suites.tenants.clients import Client, Cluster, recent_end, writes

DEFAULTS = {"items": 1_000_000}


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


def run(options):
    """Sends each request to four clusters in turn. The difference between the two plain ones shows the noise."""
    options.end = recent_end()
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
    header = ["CPU of three nodes, s", "plain", "plain again", "TLS and tokens", "also limits and redaction"]
    print(markdown(header, rows))
