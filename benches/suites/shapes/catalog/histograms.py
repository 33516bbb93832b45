"""Exponential histograms of request durations, one for each pod and route."""

import math
import operator

from suites.shapes import values
from suites.shapes.conditions import SERVICE, Equals, attribute
from suites.shapes.quantiles import INTERVAL_SECONDS, Quantile
from suites.shapes.shape import SECONDS, Histogram, Item, Shape

SERIES = 5000
ROUTES = 50
POINTS_PER_SERIES = SECONDS // INTERVAL_SECONDS
BUCKETS = 80
# The buckets cover about 2 ms to 2 s. No bucket is empty, as in a process that has run for long.
INITIAL = Histogram("http.server.request.duration", 0, scale=3, offset=-72, counts=[1] * BUCKETS, sum=0.0)
MIDPOINTS = [INITIAL.bound(bucket + 0.5) for bucket in range(BUCKETS)]
METRIC = "http_server_request_duration_seconds"
ROUTE = attribute("http.route")


def increments(rng):
    """Returns an endless iterator of the bucket counts that a route gains in one interval."""
    center, width, height = rng.uniform(25, 50), rng.uniform(7, 12), rng.uniform(5, 50)
    means = [height * math.exp(-(((bucket - center) / width) ** 2) / 2) for bucket in range(BUCKETS)]
    # Approximates a Poisson distribution.
    tables = [[max(0, round(rng.gauss(mean, math.sqrt(mean)))) for _ in range(100)] for mean in means]
    return zip(*(values.uniform(rng, table) for table in tables))


def points(rng, timeline):
    pods = values.pods(rng, max(1, timeline.count // (ROUTES * POINTS_PER_SERIES)))
    resources = [pod | {"service.instance.id": pod["k8s.pod.name"]} for pod in pods]
    routes = {f"/api/route-{number}": increments(rng) for number in range(ROUTES)}
    initial = INITIAL._replace(start_unix_nano=timeline.start_unix_nano - SECONDS * 10**9)
    latest = {}
    for interval in range(POINTS_PER_SERIES):
        for number, resource in enumerate(resources):
            # The pods export at different times of the interval.
            seconds = INTERVAL_SECONDS * (interval + (number + 0.5) / len(resources))
            time = timeline.start_unix_nano + int(seconds * 10**9)
            for route, gains in routes.items():
                counts = list(map(operator.add, latest.get((number, route), initial.counts), next(gains)))
                latest[number, route] = counts
                point = initial._replace(counts=counts, sum=sum(map(operator.mul, counts, MIDPOINTS)))
                yield Item(time, resource, point, {ROUTE.key: route})


QUESTIONS = [
    Quantile("p95 of one route", METRIC, 0.95, [Equals(ROUTE, "/api/route-7")]),
    Quantile("p95 of all", METRIC, 0.95),
    Quantile("p99 of one service, by route", METRIC, 0.99, [Equals(SERVICE, "frontend")], by=ROUTE),
    Quantile("instant median by service", METRIC, 0.5, by=SERVICE, is_instant=True),
]
DESCRIPTION = "exponential histograms of 80 buckets, with a point per minute"
SHAPES = [Shape("histograms", DESCRIPTION, "metrics", SERIES * POINTS_PER_SERIES, points, QUESTIONS)]
