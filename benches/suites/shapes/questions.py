"""Defines the questions about logs and spans.

A question has a name, and three methods. `observe` adds a batch of items to a counter, `answer` reduces that counter to
the true digest, and `query` builds the requests, whose responses reduce to the same digest.
"""

import calendar
import collections
import dataclasses
import functools
import json
import time

from harness.measure import Query
from harness.report import VICTORIA_LOGS, VICTORIA_TRACES
from suites.search import logs, spans
from suites.search import query as q
from suites.shapes.conditions import BODY, SERVICE, Condition, Field
from suites.shapes.shape import JSON_LINE, SPANS_PER_TRACE

LINES_MAX = 100
# Any two positive checksums are within this relative difference.
ANY_CHECKSUM = 1.0


def select(items, conditions):
    for condition in conditions:
        items = condition.select(items)
    return items


def parsed_fields(conditions, by):
    """Returns the fields of the body that a query uses."""
    fields = [condition.field for condition in conditions] + [by]
    return list(dict.fromkeys(field for field in fields if field and field.part == BODY))


def logql(conditions, by=None):
    matchers = [condition.logql() for condition in conditions if condition.is_stream_matcher]
    stages = [condition for condition in conditions if not condition.is_stream_matcher]
    parts = [f"{{{', '.join(matchers)}}}" if matchers else logs.ALL.logql]
    parts += [condition.logql() for condition in stages if not condition.needs_parser]
    if parsed_fields(conditions, by):
        parts += ["| json", *(condition.logql() for condition in stages if condition.needs_parser)]
    return " ".join(parts)


def traceql(conditions):
    return f"{{{' && '.join(condition.traceql() for condition in conditions)}}}"


def logsql(shape, conditions, by=None):
    """Returns the source of a LogsQL query, or None if the peer lacks a filter."""
    fields = parsed_fields(conditions, by) if shape.body_form == JSON_LINE else []
    stored, unpacked = [], []
    for condition in conditions:
        (unpacked if fields and condition.needs_parser else stored).append(condition.logsql(shape))
    if None in stored:
        return None
    everything = spans.ALL.logsql if shape.signal == "traces" else "*"
    parts = [" ".join(stored) or everything]
    if fields:
        parts.append(f"unpack_json fields ({', '.join(field.logsql(shape) for field in fields)})")
    if unpacked:
        parts.append(f"filter {' '.join(unpacked)}")
    return " | ".join(parts)


def numbers_checksum(numbers):
    return q.checksum(map(str, numbers))


def loki_times(body):
    streams = json.loads(body)["data"]["result"]
    return numbers_checksum(entry[0] for stream in streams for entry in stream["values"])


def unix_nano(text):
    """Parses an RFC 3339 time in UTC. `datetime` would drop the nanoseconds."""
    seconds, _, fraction = text.removesuffix("Z").partition(".")
    return calendar.timegm(time.strptime(seconds, "%Y-%m-%dT%H:%M:%S")) * 10**9 + int(fraction.ljust(9, "0"))


def logsql_times(body):
    return numbers_checksum(unix_nano(json.loads(line)["_time"]) for line in body.splitlines())


def tempo_trace_ids(body):
    return numbers_checksum(int(trace["traceID"], 16) for trace in json.loads(body).get("traces") or [])


def logsql_trace_ids(body):
    ids = dict.fromkeys(int(json.loads(line)["trace_id"], 16) for line in body.splitlines())
    return numbers_checksum(list(ids)[: spans.TRACES_MAX])


@dataclasses.dataclass(frozen=True)
class Newest:
    """Finds the newest 100 lines or 20 traces. The digest identifies them by their times or trace ids."""

    name: str
    conditions: tuple[Condition, ...] | list[Condition] = ()

    def observe(self, counter, items):
        matches = select(items, self.conditions)[-LINES_MAX:]
        counter.update(int.from_bytes(item.trace_id) or item.time_unix_nano for item in matches)

    def answer(self, counter, shape):
        return numbers_checksum(list(counter)[-(LINES_MAX if shape.signal == "logs" else spans.TRACES_MAX) :])

    def query(self, shape, period):
        source = logsql(shape, self.conditions)
        if shape.signal == "logs":
            text = logql(self.conditions)
            request = logs.loki(period, "query_range", loki_times, query=text, limit=LINES_MAX, direction="backward")
            return Query(self.name, request, {VICTORIA_LOGS: q.logsql(period, source, logsql_times, limit=LINES_MAX)})
        request = spans.tempo(period, "search", tempo_trace_ids, q=traceql(self.conditions), limit=spans.TRACES_MAX)
        if not source:
            return Query(self.name, request, {})
        text = f"{source} | fields _time, trace_id, span_id, name, duration, {SERVICE.logsql(shape)}"
        peer = q.logsql(period, text, logsql_trace_ids, limit=spans.TRACES_MAX * SPANS_PER_TRACE)
        # VictoriaTraces orders spans by their end, so only the number of traces is comparable.
        return Query(self.name, request, {VICTORIA_TRACES: peer}, {VICTORIA_TRACES: ANY_CHECKSUM}, has_exact_count=True)


def loki_counts(body):
    """Yields the label and the value of each sample. A missing label is empty."""
    for series in json.loads(body)["data"]["result"]:
        for _, value in series.get("values") or [series["value"]]:
            yield next(iter(series["metric"].values()), ""), value


def tempo_counts(body):
    """Same as `loki_counts`."""
    for series in json.loads(body).get("series") or []:
        labels = [label["value"] for label in series.get("labels") or [] if label["key"] != "__name__"]
        label = str(next(iter(labels[0].values()))) if labels else ""
        for sample in series.get("samples") or [series]:
            yield "" if label == "nil" else label, sample.get("value") or 0


def logsql_counts(body):
    """Same as `loki_counts`."""
    for row in map(json.loads, body.splitlines()):
        yield next((label for key, label in row.items() if key not in ("_time", "value")), ""), row["value"]


@dataclasses.dataclass(frozen=True)
class Count:
    """Counts items. The digest has the number of groups, the total, and a checksum of each group's count."""

    name: str
    conditions: tuple[Condition, ...] | list[Condition] = ()
    # A field with strings or integers.
    by: Field | None = None
    # Makes it a range query with this step in seconds. The digest sums the steps.
    step: int | None = None
    # Keeps only this many of the largest groups. Excludes `step`.
    top: int | None = None

    def observe(self, counter, items):
        matches = select(items, self.conditions)
        counter.update(self.by.values(matches) if self.by else [None] * len(matches))

    def answer(self, counter, shape):
        return self.digest(("" if label is None else label, count) for label, count in counter.most_common(self.top))

    def digest(self, samples):
        totals = collections.Counter()
        for label, value in samples:
            totals[label] += round(float(value))
        # Ties make the labels of the largest groups arbitrary.
        groups, checksum = q.checksum(f"{'' if self.top else label} {count}" for label, count in (+totals).items())
        return [groups, totals.total(), checksum]

    def digest_response(self, parse, body):
        return self.digest(parse(body))

    def query(self, shape, period):
        is_logs = shape.signal == "logs"
        request = self.loki_request(period) if is_logs else self.tempo_request(period)
        if not (source := logsql(shape, self.conditions, self.by)):
            return Query(self.name, request, {})
        text = q.logsql_stats(source, [self.by and self.by.victoria_name(shape)], "count()", self.step)
        if self.top:
            text += f" | sort by (value desc) limit {self.top}"
        peer = q.logsql(period, text, functools.partial(self.digest_response, logsql_counts))
        return Query(self.name, request, {VICTORIA_LOGS if is_logs else VICTORIA_TRACES: peer})

    def loki_request(self, period):
        grouping = f" by ({self.by.logql}) " if self.by else ""
        text = f"sum{grouping}(count_over_time({logql(self.conditions, self.by)} [{self.step or period.seconds}s]))"
        request = logs.loki_metric(period, f"topk({self.top}, {text})" if self.top else text, self.step)
        return dataclasses.replace(request, digest=functools.partial(self.digest_response, loki_counts))

    def tempo_request(self, period):
        text = f"{traceql(self.conditions)} | count_over_time()" + (f" by ({self.by.traceql})" if self.by else "")
        digest = functools.partial(self.digest_response, tempo_counts)
        if self.step:
            return spans.tempo_metric(period, text, self.step, digest)
        return spans.tempo(period, "metrics/query", digest, q=f"{text} | topk({self.top})" if self.top else text)
