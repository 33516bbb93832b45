"""Defines the questions about exponential histograms, with the same methods as those in questions.py."""

import bisect
import dataclasses
import itertools
import math
import operator

from harness.measure import Query, Request
from harness.report import EXPECTED, VICTORIA_METRICS
from suites.metrics.queries import samples
from suites.shapes.conditions import Equals, Field
from suites.shapes.questions import select
from suites.shapes.shape import SECONDS

# The interval between the points of a series, and the step of range queries.
INTERVAL_SECONDS = 60
WINDOW_POINTS = 5
# The servers interpolate differently, and VictoriaMetrics includes the point before the window.
TOLERANCE = 0.02


def quantile(rank, earlier, later):
    """Returns a quantile of the values that a cumulative histogram gained between two points."""
    counts = list(map(operator.sub, later.counts, earlier.counts))
    cumulative = list(itertools.accumulate(counts))
    target = rank * cumulative[-1]
    bucket = bisect.bisect_left(cumulative, target)
    return later.bound(bucket + 1 - (cumulative[bucket] - target) / counts[bucket])


@dataclasses.dataclass(frozen=True)
class Quantile:
    """Computes a quantile over five minutes. The digest has the number of series and the sum of their values.

    The true answer requires that all series have the same buckets, and a point in each minute.
    """

    name: str
    # The name in PromQL.
    metric: str
    rank: float
    conditions: tuple[Equals, ...] | list[Equals] = ()
    by: Field | None = None
    # Evaluates only the end of the hour, instead of each minute.
    is_instant: bool = False

    def observe(self, counter, items):
        """Stores the merged histogram of each group and minute, instead of a count."""
        matches = select(items, self.conditions)
        batches = {}
        for item, label in zip(matches, self.by.values(matches) if self.by else itertools.repeat(None)):
            batches.setdefault((label, item.time_unix_nano // (INTERVAL_SECONDS * 10**9)), []).append(item.body)
        for key, points in batches.items():
            if key in counter:
                points.append(counter[key])
            counter[key] = points[0]._replace(counts=list(map(sum, zip(*(point.counts for point in points)))))

    def answer(self, counter, shape):
        groups = {}
        for (label, _), point in counter.items():
            groups.setdefault(label, []).append(point)
        values = []
        for points in groups.values():
            windows = list(zip(points, points[WINDOW_POINTS - 1 :]))
            values += [quantile(self.rank, *window) for window in (windows[-1:] if self.is_instant else windows[1:])]
        return [len(groups), math.fsum(values)]

    def request(self, period, suffix, labels):
        matchers = ", ".join(f'{condition.field.logql}="{condition.value}"' for condition in self.conditions)
        grouping = ", ".join(labels + ([self.by.logql] if self.by else []))
        rate = f"rate({self.metric}{suffix}{{{matchers}}}[{WINDOW_POINTS * INTERVAL_SECONDS}s])"
        parameters = {"query": f"histogram_quantile({self.rank}, sum by ({grouping}) ({rate}))", "nocache": 1}
        end = period.start + SECONDS
        if self.is_instant:
            return Request("/api/v1/query", parameters | {"time": end}, samples)
        # The range starts after the first complete window, because the servers treat partial windows differently.
        times = {"start": period.start + (WINDOW_POINTS + 1) * INTERVAL_SECONDS, "end": end, "step": INTERVAL_SECONDS}
        return Request("/api/v1/query_range", parameters | times, samples)

    def query(self, shape, period):
        # VictoriaMetrics stores each bucket as a series.
        peers = {VICTORIA_METRICS: self.request(period, "_bucket", ["vmrange"])}
        tolerances = dict.fromkeys((VICTORIA_METRICS, EXPECTED), TOLERANCE)
        return Query(self.name, self.request(period, "", []), peers, tolerances, has_exact_count=True)
