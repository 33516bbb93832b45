"""Generates the OTLP requests of a shop for any time. Each has the items of one pod, as an SDK sends them."""

import random
import struct

from harness.protobuf import field
from suites.shapes import otlp, values
from suites.shapes.otlp import delimited

PODS = 30
ROUTES = 40
TEMPLATES_PER_POD = 500
SCRAPE_SECONDS = 15
STATUSES = [200] * 90 + [201, 204, 302, 304, 400, 401, 404, 404, 500, 503]
# `Sum.aggregation_temporality` and `is_monotonic`.
COUNTER = otlp.CUMULATIVE + b"\x18\x01"
ERROR_STATUS = field(15, b"\x18\x02")
SPANS_PER_TRACE = 4


class Pod:
    """The resource of a pod, and its items without their times and ids."""

    def __init__(self, rng, resource):
        self.service = resource["service.name"]
        self.name = resource["k8s.pod.name"]
        self.resource = field(1, otlp.PAIRS.encode(resource | {"service.instance.id": self.name}))
        routes = values.zipf(rng, [f"/api/{word}" for word in values.vocabulary()[400 : 400 + ROUTES]])
        messages = values.messages(rng)
        calls = [(next(routes), rng.choice(STATUSES), rng.randrange(20_000)) for _ in range(TEMPLATES_PER_POD)]
        self.records = [log_record(*call, next(messages)) for call in calls]
        self.spans = [span(*call) for call in calls]

    def request(self, items):
        return field(1, self.resource + delimited(b"\x12", otlp.SCOPE + b"".join(items)))


def log_record(route, status, user, message):
    line = otlp.json_line({"route": route, "status": status, "user": f"user-{user}", "message": message})
    severity = b"\x10\x11" + field(3, b"ERROR") if status >= 500 else otlp.INFO
    return severity + field(5, otlp.any_value(line))


def span(route, status, user):
    attributes = {"http.route": route, "http.response.status_code": status, "user.id": f"user-{user}"}
    failure = ERROR_STATUS if status >= 500 else b""
    return field(5, f"GET {route}".encode()) + otlp.SERVER + otlp.SPAN_ATTRIBUTES.encode(attributes) + failure


class Traffic:
    """Encodes requests of `count` items whose times are evenly spread over `nanos` from `start_unix_nano`."""

    def __init__(self, seed, first_unix_nano):
        self.rng = random.Random(seed)
        self.pods = [Pod(self.rng, resource) for resource in values.pods(self.rng, PODS)]
        self.first_unix_nano = first_unix_nano
        self.point_attributes = otlp.KeyValues(7)
        self.series = {}

    def logs(self, start_unix_nano, nanos, count):
        pod = self.rng.choice(self.pods)
        times = (struct.pack("<BQ", 0x09, start_unix_nano + nanos * index // count) for index in range(count))
        records = self.rng.choices(pod.records, k=count)
        return pod.request(delimited(b"\x12", time + record) for time, record in zip(times, records))

    def traces(self, start_unix_nano, nanos, count):
        pod = self.rng.choice(self.pods)
        spans = []
        for index, template in enumerate(self.rng.choices(pod.spans, k=count)):
            span_id = self.rng.randbytes(8)
            if index % SPANS_PER_TRACE == 0:
                trace, parent = b"\x0a\x10" + self.rng.randbytes(16), b""
            start = start_unix_nano + nanos * index // count
            times = struct.pack("<BQBQ", 0x39, start, 0x41, start + int(self.rng.expovariate(2e-8)))
            spans.append(delimited(b"\x12", trace + b"\x12\x08" + span_id + parent + times + template))
            parent = parent or b"\x22\x08" + span_id
        return pod.request(spans)

    def metrics(self, times_unix_nano, target, count):
        """Encodes scrapes of the `count` series of a target: counters and gauges that are functions of the time."""
        pod = self.pods[target % PODS]
        if target not in self.series:
            self.series[target] = [self.labels(pod, target, index) for index in range(count)]
        counters, gauges = [], []
        for time in times_unix_nano:
            seconds = (time - self.first_unix_nano) / 1e9
            for index, labels in enumerate(self.series[target]):
                is_gauge = index % 4 == 0
                value = 1000 + (seconds * 7 + index) % 500 if is_gauge else int(seconds * (1 + index % 9))
                point = struct.pack("<BQBQBd", 0x11, self.first_unix_nano, 0x19, time, 0x21, value) + labels
                (gauges if is_gauge else counters).append(delimited(b"\x0a", point))
        counter = field(1, b"requests_total") + delimited(b"\x3a", b"".join(counters) + COUNTER)
        gauge = field(1, b"queue_length") + delimited(b"\x2a", b"".join(gauges))
        return pod.request([delimited(b"\x12", counter), delimited(b"\x12", gauge)])

    def labels(self, pod, target, index):
        status = STATUSES[-1 - index % len(STATUSES)]
        labels = {"service": pod.service, "route": f"/{index % ROUTES}", "status": str(status)}
        return self.point_attributes.encode(labels | {"worker": f"{target}-{index}"})
