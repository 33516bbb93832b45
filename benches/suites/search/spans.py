"""Builds trace queries in three languages: TraceQL or Jaeger's API, VictoriaTraces' LogsQL and ClickHouse's SQL.

VictoriaTraces gets Jaeger requests or LogsQL, its native query language.
"""

import dataclasses
import json

from harness.measure import Query, Request
from harness.report import CLICKHOUSE, EXACT, VICTORIA_TRACES
from suites.search import query as q

TABLE = "otel_traces"
TRACES_MAX = 20
# Every trace has eight spans, so this many spans belong to at least `TRACES_MAX` traces.
SPANS_MAX = 8 * TRACES_MAX
# VictoriaTraces assigns a span to a step by its end time, and the other servers by its start time.
STEP_TOLERANCE = 0.01
# Quantiles are estimates, and the longest spans are the most likely to end in another step.
TAIL_TOLERANCE = 0.1


@dataclasses.dataclass(frozen=True)
class Term:
    """A condition, a field or an aggregate function in each language. `&` is the conjunction of conditions."""

    traceql: str = ""
    logsql: str = ""
    sql: str = ""

    def __and__(self, other):
        return Term(
            f"{self.traceql} && {other.traceql}", f"{self.logsql} {other.logsql}", q.sql_all(self.sql, other.sql)
        )


# Excludes the rows of VictoriaTraces' index of trace ids, which have a duration and no parent.
ALL = Term(logsql='{"resource_attr:service.name"!=""}')
UNGROUPED = Term()
SERVICE = Term("resource.service.name", "resource_attr:service.name", "ServiceName")
POD = Term("resource.k8s.pod.name", "resource_attr:k8s.pod.name", "ResourceAttributes.k8s.pod.name")
NAME = Term("name", "name", "SpanName")
# Like oteld, quantileExact does not interpolate. ClickHouse's `quantile` does, and differs in small groups.
AGGREGATES = {
    "rate": Term("rate()", "count()", "count()"),
    "count": Term("count_over_time()", "count()", "count()"),
    "avg": Term("avg_over_time(duration)", "avg(duration)", "avg(Duration)"),
    "max": Term("max_over_time(duration)", "max(duration)", "max(Duration)"),
    "p95": Term("quantile_over_time(duration, 0.95)", "quantile(0.95, duration)", "quantileExact(0.95)(Duration)"),
    "p99": Term("quantile_over_time(duration, 0.99)", "quantile(0.99, duration)", "quantileExact(0.99)(Duration)"),
}


def attribute(key, sql_type="String"):
    return Term(f"span.{key}", f"span_attr:{key}", f"SpanAttributes.{key}.:{sql_type}")


def service(name):
    return Term(f'{SERVICE.traceql}="{name}"', f'{{"{SERVICE.logsql}"="{name}"}}', f"ServiceName = '{name}'")


def equals(field, value):
    return Term(f'{field.traceql}="{value}"', f'"{field.logsql}":="{value}"', f"{field.sql} = '{value}'")


def sql_traces(body):
    """Digests spans in the same way as `jaeger_traces`."""
    ids = [json.loads(line)["TraceId"] for line in body.splitlines()]
    return [len(set(ids)), len(ids)]


def trace_count(key, limit=TRACES_MAX):
    """Returns a digest of spans that counts up to `limit` values of their trace id field `key`."""
    return lambda body: [min(limit, len({json.loads(line)[key] for line in body.splitlines()}))]


def tempo(period, endpoint, digest, **parameters):
    return Request(f"/tempo/api/{endpoint}", {"start": period.start, "end": period.end, **parameters}, digest)


def tempo_metric(period, traceql, step=300, digest=q.tempo_samples):
    return tempo(period, "metrics/query_range", digest, q=traceql, step=f"{step}s", nocache=1)


def jaeger(name, endpoint, digest, sql_request, **parameters):
    oteld, victoria = (Request(f"{prefix}/jaeger/api/{endpoint}", parameters, digest) for prefix in ("", "/select"))
    return Query(name, oteld, {VICTORIA_TRACES: victoria, CLICKHOUSE: sql_request})


def newest_spans(columns, condition):
    return f"SELECT {columns} {q.sql_rows(TABLE, condition)} ORDER BY Timestamp DESC LIMIT {SPANS_MAX}"


def jaeger_search(period, name, condition="", service="frontend", tags=None, **parameters):
    """Builds a search for whole traces. `condition` is the SQL equivalent of `tags` and `parameters`."""
    if tags:
        parameters["tags"] = json.dumps(tags)
    times = {"start": period.start * 10**6, "end": period.end * 10**6}
    matches = newest_spans("TraceId", q.sql_all(f"ServiceName = '{service}'", condition))
    sql = f"SELECT * FROM {TABLE} WHERE TraceId IN (SELECT DISTINCT TraceId FROM ({matches}) LIMIT {TRACES_MAX})"
    parameters = {"service": service, "limit": TRACES_MAX, **times, **parameters}
    return jaeger(name, "traces", q.jaeger_traces, q.sql(sql, sql_traces), **parameters)


def search(period, name, condition, pipeline=""):
    """Compares a TraceQL search with the peers' newest matching spans. The peers do not look up their root spans."""
    traceql = f"{{{condition.traceql}}}{pipeline}"
    request = tempo(period, "search", q.length_of("traces"), q=traceql, limit=TRACES_MAX, spss=3)
    logsql = f'{condition.logsql} | fields _time, trace_id, span_id, name, duration, "{SERVICE.logsql}"'
    sql = newest_spans("Timestamp, TraceId, SpanId, SpanName, Duration, ServiceName", condition.sql)
    peers = {
        VICTORIA_TRACES: q.logsql(period, logsql, trace_count("trace_id"), limit=SPANS_MAX),
        CLICKHOUSE: q.sql(sql, trace_count("TraceId")),
    }
    return Query(name, request, peers)


def metric_rows(period, condition, step):
    """Selects the spans of a TraceQL range query in SQL. Its first sample covers the step before the period."""
    steps = dataclasses.replace(period, seconds=period.seconds + step)
    return q.sql_rows(TABLE, q.sql_within(steps), condition.sql)


def metric(period, name, condition, by=UNGROUPED, aggregate="rate", step=300, top=None):
    """Builds a range query. With `top`, each step has only that many series."""
    function = AGGREGATES[aggregate]
    # Converts the peers' counts to rates, and their nanoseconds to seconds.
    divisor = {"rate": step, "count": 1}.get(aggregate, 10**9)
    traceql = f"{{{condition.traceql}}} | {function.traceql}" + (f" by ({by.traceql})" if by.traceql else "")
    # VictoriaTraces includes the whole second of its `end` parameter, which would add a step.
    source = f"{condition.logsql} _time:[{period.start}, {period.end})"
    logsql = q.logsql_stats(source, [by.logsql], function.logsql, step)
    sql = q.sql_stats(metric_rows(period, condition, step), by.sql, f"{function.sql} / {divisor}", step)
    if top:
        traceql += f" | topk({top})"
        logsql += f" | sort by (value desc) partition by (_time) limit {top}"
        sql += f" ORDER BY value DESC LIMIT {top} BY time"
    peers = {
        VICTORIA_TRACES: q.logsql(period, f"{logsql} | math value / {divisor} as value", q.row_samples),
        CLICKHOUSE: q.sql(sql, q.row_samples),
    }
    is_quantile = "quantile" in function.traceql
    tolerances = {
        VICTORIA_TRACES: TAIL_TOLERANCE if is_quantile or aggregate == "max" else STEP_TOLERANCE,
        CLICKHOUSE: TAIL_TOLERANCE if is_quantile else EXACT,
    }
    return Query(name, tempo_metric(period, traceql, step), peers, tolerances)
