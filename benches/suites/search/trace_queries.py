"""The trace queries of the search benchmark."""

import dataclasses
import itertools
import json

from harness.measure import Query, Request
from harness.report import CLICKHOUSE, VICTORIA_TRACES
from suites.search import query as q
from suites.search import spans
from suites.search.spans import ALL, NAME, SERVICE, TABLE, Term, attribute, equals, jaeger, metric, search, tempo

STATUS = attribute("http.response.status_code", "Int64")
ROUTE = attribute("http.route")
TENANT = attribute("tenant.id")
USER = attribute("user.id")
REQUEST_ID = attribute("request.id")

ROOT = Term("nestedSetParent<0", f'{ALL.logsql} parent_span_id:""', "ParentSpanId = ''")
ERRORS = Term("status=error", "status_code:=2", "StatusCode = 'Error'")
FILTERS = {
    "service": spans.service("cart"),
    "errors": ERRORS,
    "servers": Term("kind=server", "kind:=2", "SpanKind = 'Server'"),
    "slow": Term("duration>500ms", f"{ALL.logsql} duration:>500000000", "Duration > 500000000"),
    "status": Term(f"{STATUS.traceql}>=400", f'"{STATUS.logsql}":>=400', f"{STATUS.sql} >= 400"),
    "tenant": equals(TENANT, "tenant-017"),
    "route regex": Term(
        f'{ROUTE.traceql}=~"/api/cart.*"', f'"{ROUTE.logsql}":="/api/cart"*', f"startsWith({ROUTE.sql}, '/api/cart')"
    ),
}
GROUPS = (spans.UNGROUPED, SERVICE, spans.POD, NAME, attribute("client.region"), TENANT)
RANDOM_AGGREGATES = ("rate", "count", "avg", "max", "p99")


def jaeger_lookups(period):
    trace = q.sql(f"SELECT * FROM {TABLE} WHERE TraceId = '{q.RARE_TRACE_ID}'", spans.sql_traces)
    yield jaeger("trace by id", f"traces/{q.RARE_TRACE_ID}", q.jaeger_traces, trace)
    services = q.sql(f"SELECT DISTINCT ServiceName FROM {TABLE}", q.row_count)
    yield jaeger("Jaeger services", "services", q.length_of("data"), services)
    operations = q.sql(f"SELECT DISTINCT SpanName FROM {TABLE} WHERE ServiceName = 'frontend'", q.row_count)
    yield jaeger("Jaeger operations", "services/frontend/operations", q.length_of("data"), operations)
    # ClickHouse is not compared, because its users would precompute this join of all spans in a batch job.
    times = {"endTs": period.end * 1000, "lookback": period.seconds * 1000}
    yield Query("Jaeger dependencies", Request("/jaeger/api/dependencies", times, q.length_of("data")), {})


def jaeger_searches(period):
    yield spans.jaeger_search(period, "Jaeger service")
    operation = "POST /api/checkout"
    yield spans.jaeger_search(period, "Jaeger operation", equals(NAME, operation).sql, "payment", operation=operation)
    yield spans.jaeger_search(period, "Jaeger errors", ERRORS.sql, "cart", tags={"error": "true"})
    for name, key, value in (
        ("Jaeger common tag", "http.request.method", "POST"),
        ("Jaeger rare tag", "debug.tag", q.RARE_WORD),
        ("Jaeger rare UUID", "request.id", q.RARE_REQUEST_ID),
    ):
        yield spans.jaeger_search(period, name, equals(attribute(key), value).sql, tags={key: value})
    yield spans.jaeger_search(period, "Jaeger minimum duration", f"Duration >= {20 * 10**9}", minDuration="20s")


def searches(period):
    yield search(period, "newest 20", ALL)
    yield search(period, "absent UUID", equals(REQUEST_ID, q.ABSENT_REQUEST_ID))
    yield search(period, "rare UUID", equals(REQUEST_ID, q.RARE_REQUEST_ID))
    yield search(period, "user id", equals(USER, "u223456"))
    sql = " OR ".join(f"{scope}Attributes.debug.tag.:String = '{q.RARE_WORD}'" for scope in ("Span", "Resource"))
    unscoped = Term(
        f'.debug.tag="{q.RARE_WORD}"',
        " or ".join(f'"{scope}_attr:debug.tag":={q.RARE_WORD}' for scope in ("span", "resource")),
        f"({sql})",
    )
    yield search(period, "unscoped rare tag", unscoped)
    yield search(period, "errors of one service", FILTERS["service"] & ERRORS)
    yield search(period, "service, status and duration", FILTERS["service"] & FILTERS["status"] & FILTERS["slow"])
    exception = Term(
        'event.exception.type="SQLException"',
        '"event:event_attr:exception.type:0":=SQLException',
        "has(Events.Attributes.exception.type.:String, 'SQLException')",
    )
    yield search(period, "exception event", exception)
    pipeline = f" | select({SERVICE.traceql}, event.exception.message)"
    yield search(period, "Drilldown error traces", ROOT & ERRORS, pipeline)


def structural_searches(period):
    """Yields searches with conditions on several spans of a trace. SQL groups the failed spans by trace."""
    structure = (
        f"({{{(ROOT & ERRORS).traceql}}} &>> {{status=error}})"
        f" | select(status, {SERVICE.traceql}, name, nestedSetParent, nestedSetLeft, nestedSetRight)"
    )
    for name, traceql, having in (
        ("Drilldown structure", structure, f"countIf({ROOT.sql}) > 0 AND count() > 1"),
        ("traces with many errors", "{status=error} | count() > 4", "count() > 4"),
    ):
        sql = (
            f"SELECT TraceId, groupArray((SpanId, ServiceName, SpanName)) {q.sql_rows(TABLE, ERRORS.sql)}"
            f" GROUP BY TraceId HAVING {having} ORDER BY max(Timestamp) DESC LIMIT 200"
        )
        request = tempo(period, "search", q.length_of("traces"), q=traceql, limit=200, spss=20)
        yield Query(name, request, {CLICKHOUSE: q.sql(sql, q.row_count)})


def metrics(period):
    yield metric(period, "rate of root spans", ROOT)
    yield metric(dataclasses.replace(period, seconds=3600), "rate of root spans, last hour", ROOT, step=30)
    yield metric(period, "rate by service", ALL, SERVICE)
    has_route = Term(f"{ROUTE.traceql} != nil", f'"{ROUTE.logsql}":*', f"{ROUTE.sql} IS NOT NULL")
    yield metric(period, "p99 by attribute", has_route, ROUTE, "p99")
    yield metric(period, "rate of errors of one service", FILTERS["service"] & ERRORS)
    yield metric(period, "p95 by operation of one service", FILTERS["service"], NAME, "p95")
    yield metric(period, "rate of the top 5 users", ALL, USER, top=5)


def drilldown_metrics(period):
    yield metric(period, "Drilldown errors by service", ROOT & ERRORS & Term(f"{SERVICE.traceql} != nil"), SERVICE)
    histogram = spans.tempo_metric(period, f"{{{ROOT.traceql}}} | histogram_over_time(duration)")
    sql = q.sql_stats(spans.metric_rows(period, ROOT, 300), "roundToExp2(Duration - 1)", "count()", 300)
    peers = {
        VICTORIA_TRACES: q.logsql(period, q.logsql_stats(ROOT.logsql, [], "histogram(duration)", 300), q.row_count),
        CLICKHOUSE: q.sql(sql, q.row_samples),
    }
    yield Query("Drilldown duration histogram", histogram, peers, {VICTORIA_TRACES: None})
    # Grafana's Traces Drilldown requests one step for a comparison. It is an estimate.
    traceql = f"{{{FILTERS['service'].traceql}}} | compare({{{ERRORS.traceql}}})"
    request = spans.tempo_metric(period, traceql, period.seconds, digest=has_series)
    yield Query("compare() of one service's errors", request, {})


def has_series(body):
    return [int(bool(json.loads(body)["series"]))]


def listings(period):
    paths = "distinctJSONPaths(ResourceAttributes), distinctJSONPaths(SpanAttributes)"
    peers = {
        VICTORIA_TRACES: q.logsql(period, "*", q.length_of("values"), "field_names"),
        CLICKHOUSE: q.sql(f"SELECT {paths} {q.sql_rows(TABLE)}", q.row_count),
    }
    yield Query("attribute names", tempo(period, "v2/search/tags", q.length_of("scopes")), peers, dict.fromkeys(peers))
    for name, field, condition in (
        ("attribute values", ROUTE, ALL),
        ("attribute values of a service", TENANT, FILTERS["service"]),
    ):
        endpoint = f"v2/search/tag/{field.traceql}/values"
        request = tempo(period, endpoint, q.length_of("tagValues"), q=f"{{{condition.traceql}}}", limit=5000)
        logsql = q.logsql(period, condition.logsql, non_empty_values, "field_values", field=field.logsql, limit=5000)
        rows = q.sql_rows(TABLE, condition.sql, f"{field.sql} IS NOT NULL")
        sql = q.sql(f"SELECT DISTINCT {field.sql} {rows} LIMIT 5000", q.row_count)
        yield Query(name, request, {VICTORIA_TRACES: logsql, CLICKHOUSE: sql})


def non_empty_values(body):
    return [sum(1 for entry in json.loads(body)["values"] if entry["value"])]


def fixed(period):
    groups = (jaeger_lookups, jaeger_searches, searches, structural_searches, metrics, drilldown_metrics, listings)
    return [query for group in groups for query in group(period)]


def combinations(period):
    """Yields every combination of filter, grouping and aggregate."""
    for condition, by, aggregate in itertools.product(FILTERS, GROUPS, RANDOM_AGGREGATES):
        name = f"random: {condition}, {aggregate} by ({by.traceql})"
        yield metric(period, name, FILTERS[condition], by, aggregate, step=600)
