"""Prepares the write requests of the cluster benchmark."""

import dataclasses
import functools
import gzip
import http.server
import threading
import time

from harness import protobuf
from harness.load import DAY_SECONDS, SIGNALS, Dataset, flags
from harness.server import output_of
from suites.metrics.queries import INTERVAL_SECONDS

REQUEST_ITEMS = {"large": 1000, "small": 10}
SCRAPES = 20
# A histogram is one data point, but metricload counts each of its buckets as a series.
SERIES_PER_POINT = 1.5
# The numbers of `LogRecord.time_unix_nano` and `Span.start_time_unix_nano`.
TIME_FIELDS = {"logs": 1, "traces": 7}
WINDOW_SECONDS = 7200


@dataclasses.dataclass(frozen=True)
class Workload:
    signal: str
    dataset: Dataset
    # The exact number of items. The generators round `dataset.items` to whole traces or scrapes.
    items: int
    # Gzipped OTLP requests.
    bodies: list

    @property
    def body_bytes(self):
        return sum(map(len, self.bodies))


class Recorder(http.server.BaseHTTPRequestHandler):
    """Appends the requests of metricload, which cannot write them to a file, to the server's `bodies`."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.server.bodies.append(gzip.decompress(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response_only(200)
        self.send_header("Content-Length", "0")
        self.end_headers()


def metric_requests(options, dataset):
    series = max(1, int(dataset.items * SERIES_PER_POINT / SCRAPES))
    arguments = flags(
        protocol="otlp", series=series, scrapes=SCRAPES, end=dataset.end, seed=dataset.seed, churn=0, connections=1
    )
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Recorder) as server:
        server.bodies = []
        # The shutdown takes up to one poll interval.
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
        try:
            output_of(options.bin / "metricload", f"--url=http://127.0.0.1:{server.server_port}/", *arguments)
        finally:
            server.shutdown()
    return server.bodies


def time_unix_nano(signal, item):
    times = (content for number, content, _ in protobuf.fields(item.content) if number == TIME_FIELDS[signal])
    return int.from_bytes(next(times), "little")


def recent_dataset(items, age_days=0):
    """Returns a period in the middle of a finished storage window, so that no run has data in two windows."""
    end = int(time.time()) // WINDOW_SECONDS * WINDOW_SECONDS - WINDOW_SECONDS // 2 - age_days * DAY_SECONDS
    return Dataset(items=items, end=end, seconds=SCRAPES * INTERVAL_SECONDS)


def prepare(options, signal, dataset, size="large", request_items=None):
    """Encodes the requests of a signal. `request_items` overrides the number of items that `size` implies."""
    requests = metric_requests(options, dataset) if signal == "metrics" else dataset.requests(options, signal)
    items = [item for request in requests for item in protobuf.split(request, protobuf.ITEM_PATHS[signal])]
    # The generators group items by pod, as an SDK sends them. A Collector mixes the logs and spans of all pods.
    if size == "large" and signal in TIME_FIELDS:
        items.sort(key=functools.partial(time_unix_nano, signal))
    step = request_items or REQUEST_ITEMS[size]
    batches = (items[first : first + step] for first in range(0, len(items), step))
    bodies = [gzip.compress(protobuf.combine(batch), compresslevel=6) for batch in batches]
    return Workload(signal, dataset, len(items), bodies)


def prepare_all(options, dataset):
    """Returns large requests of every signal."""
    return [prepare(options, signal, dataset) for signal in SIGNALS]
