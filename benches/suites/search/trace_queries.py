"""The trace queries of the search benchmark. VictoriaTraces has no TraceQL, so it gets Jaeger requests or LogsQL."""

import dataclasses
import itertools
import json

from harness.measure import Query, Request
from suites.search import query as q

# The peer assigns a span to a step by its end time, and oteld by its start time.
STEP_TOLERANCE = 0.01
# Quantiles are estimates, and the longest spans are the most likely to end in another step.
TAIL_TOLERANCE = 0.1
SERVICE = "resource.service.name"
STATUS = "span.http.response.status_code"
# Conditions are (TraceQL, LogsQL).
ROOT = ("nestedSetParent<0", 'parent_span_id:""')
FILTERS = {
    "service": (f'{SERVICE}="cart"', '{"resource_attr:service.name"="cart"}'),
    "errors": ("status=error", "status_code:=2"),
    "servers": ("kind=server", "kind:=2"),
    "slow": ("duration>500ms", "duration:>500000000"),
    "status": (f"{STATUS}>=400", '"span_attr:http.response.status_code":>=400'),
    "tenant": ('span.tenant.id="tenant-017"', '"span_attr:tenant.id":="tenant-017"'),
    "route regex": ('span.http.route=~"/api/cart.*"', '"span_attr:http.route":="/api/cart"*'),
}
GROUPS = ("", SERVICE, "resource.k8s.pod.name", "name", "span.client.region", "span.tenant.id")
# TraceQL, LogsQL, and the divisor that converts the peer's result to the same unit. None divides by the step.
AGGREGATES = {
    "rate": ("rate()", "count()", None),
    "count": ("count_over_time()", "count()", 1),
    "avg": ("avg_over_time(duration)", "avg(duration)", 10**9),
    "max": ("max_over_time(duration)", "max(duration)", 10**9),
    "p99": ("quantile_over_time(duration, 0.99)", "quantile(0.99, duration)", 10**9),
}


def peer_field(attribute):
    return attribute.replace("resource.", "resource_attr:").replace("span.", "span_attr:")


def tempo(period, endpoint, digest, **parameters):
    return Request(f"/tempo/api/{endpoint}", {"start": period.start, "end": period.end, **parameters}, digest)


def jaeger(name, endpoint, digest, **parameters):
    return Query(name, *(Request(f"{prefix}/jaeger/api/{endpoint}", parameters, digest) for prefix in ("", "/select")))


def jaeger_search(period, name, service="frontend", tags=None, **parameters):
    if tags:
        parameters["tags"] = json.dumps(tags)
    times = {"start": period.start * 10**6, "end": period.end * 10**6}
    return jaeger(name, "traces", q.jaeger_traces, service=service, limit=20, **times, **parameters)


def search(period, name, traceql, logsql):
    """Compares a TraceQL search with the peer's newest matching spans. The peer does not look up their root spans."""
    request = tempo(period, "search", q.length_of("traces"), q=traceql, limit=20, spss=3)

    def traces(body):
        return [min(20, len({json.loads(line)["trace_id"] for line in body.splitlines()}))]

    # 160 spans belong to at least 20 traces.
    logsql += ' | fields _time, trace_id, span_id, name, duration, "resource_attr:service.name"'
    return Query(name, request, q.logsql(period, logsql, traces, limit=160))


def metric(period, name, traceql, logsql, by="", aggregate="rate", step=300):
    function, peer_function, divisor = AGGREGATES[aggregate]
    # The peer includes the whole second of its `end` parameter, which would add a step.
    logsql += f" _time:[{period.start}, {period.end})"
    traceql = f"{{{traceql}}} | {function}" + (f" by ({by})" if by else "")
    logsql = (
        f"{q.logsql_stats(logsql, [peer_field(by)], peer_function, step)} | math value / {divisor or step} as value"
    )
    request = tempo(period, "metrics/query_range", q.tempo_samples, q=traceql, step=f"{step}s")
    tolerance = TAIL_TOLERANCE if aggregate in ("p99", "max") else STEP_TOLERANCE
    return Query(name, request, q.logsql(period, logsql, q.logsql_samples), tolerance)


def jaeger_ui(period):
    yield jaeger("trace by id", f"traces/{q.RARE_TRACE_ID}", q.jaeger_traces)
    yield jaeger("Jaeger services", "services", q.length_of("data"))
    yield jaeger("Jaeger operations", "services/frontend/operations", q.length_of("data"))
    yield jaeger_search(period, "Jaeger service")
    yield jaeger_search(period, "Jaeger operation", "payment", operation="POST /api/checkout")
    yield jaeger_search(period, "Jaeger common tag", tags={"http.request.method": "POST"})
    yield jaeger_search(period, "Jaeger errors", "cart", tags={"error": "true"})
    yield jaeger_search(period, "Jaeger rare tag", tags={"debug.tag": q.RARE_WORD})
    yield jaeger_search(period, "Jaeger rare UUID", tags={"request.id": q.RARE_REQUEST_ID})
    yield jaeger_search(period, "Jaeger minimum duration", minDuration="20s")
    times = {"endTs": period.end * 1000, "lookback": period.seconds * 1000}
    yield Query("Jaeger dependencies", Request("/jaeger/api/dependencies", times, q.length_of("data")), None)


def searches(period):
    yield search(period, "newest 20", "{}", "*")
    for name, attribute, value in (
        ("absent UUID", "span.request.id", q.ABSENT_REQUEST_ID),
        ("rare UUID", "span.request.id", q.RARE_REQUEST_ID),
        ("user id", "span.user.id", "u223456"),
    ):
        yield search(period, name, f'{{{attribute}="{value}"}}', f'"{peer_field(attribute)}":="{value}"')
    either = " or ".join(f'"{scope}_attr:debug.tag":={q.RARE_WORD}' for scope in ("span", "resource"))
    yield search(period, "unscoped rare tag", f'{{.debug.tag="{q.RARE_WORD}"}}', either)
    traceql, logsql = zip(*(FILTERS[name] for name in ("service", "status", "slow")), strict=True)
    yield search(period, "service, status and duration", f"{{{' && '.join(traceql)}}}", " ".join(logsql))
    yield search(
        period,
        "exception event",
        '{event.exception.type="SQLException"}',
        '"event:0:event_attr:exception.type":=SQLException',
    )
    errors = f"{{{ROOT[0]} && status=error}}"
    yield search(
        period,
        "Drilldown error traces",
        f"{errors} | select({SERVICE}, event.exception.message)",
        f"{ROOT[1]} status_code:=2",
    )
    for name, traceql in (
        (
            "Drilldown structure",
            f"({errors} &>> {{status=error}})"
            f" | select(status, {SERVICE}, name, nestedSetParent, nestedSetLeft, nestedSetRight)",
        ),
        ("traces with many errors", "{status=error} | count() > 4"),
    ):
        yield Query(name, tempo(period, "search", q.length_of("traces"), q=traceql, limit=200, spss=20), None)


def metrics(period):
    yield metric(period, "rate of root spans", *ROOT)
    yield metric(dataclasses.replace(period, seconds=3600), "rate of root spans, last hour", *ROOT, step=30)
    yield metric(period, "rate by service", "", "*", SERVICE)
    yield metric(
        period, "p99 by attribute", "span.http.route != nil", '"span_attr:http.route":*', "span.http.route", "p99"
    )
    yield metric(
        period,
        "Drilldown errors by service",
        f"{ROOT[0]} && status=error && {SERVICE} != nil",
        f"{ROOT[1]} status_code:=2",
        SERVICE,
    )
    histogram = tempo(
        period, "metrics/query_range", q.tempo_samples, q=f"{{{ROOT[0]}}} | histogram_over_time(duration)", step="300s"
    )
    peer = q.logsql(period, q.logsql_stats(ROOT[1], [], "histogram(duration)", 300), q.logsql_rows)
    yield Query("Drilldown duration histogram", histogram, peer, None)


def listings(period):
    values = q.length_of("values")
    yield Query(
        "attribute names",
        tempo(period, "v2/search/tags", q.length_of("scopes")),
        q.logsql(period, "*", values, "field_names"),
        None,
    )
    for name, attribute, (traceql, logsql) in (
        ("attribute values", "span.http.route", ("", "")),
        ("attribute values of a service", "span.tenant.id", FILTERS["service"]),
    ):
        request = tempo(
            period, f"v2/search/tag/{attribute}/values", q.length_of("tagValues"), q=f"{{{traceql}}}", limit=5000
        )
        peer = q.logsql(
            period, logsql or "*", non_empty_values, "field_values", field=peer_field(attribute), limit=5000
        )
        yield Query(name, request, peer)


def non_empty_values(body):
    return [sum(1 for entry in json.loads(body)["values"] if entry["value"])]


def fixed(period):
    return [*jaeger_ui(period), *searches(period), *metrics(period), *listings(period)]


def combinations(period):
    """Yields every combination of filter, grouping and aggregate."""
    for condition, by, aggregate in itertools.product(FILTERS, GROUPS, AGGREGATES):
        yield metric(
            period, f"random: {condition}, {aggregate} by ({by})", *FILTERS[condition], by, aggregate, step=600
        )
