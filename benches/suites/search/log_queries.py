"""The log queries of the search benchmark, in LogQL and in VictoriaLogs' LogsQL.

The peer gets its idiomatic word or phrase filter for `|=`, unless the needle is only part of a word.
"""

import dataclasses
import itertools
import json

from harness.measure import Query, Request
from suites.search import query as q

ALL = '{service_name=~".+"}'
SYNTHETIC = '{service_name=~".+", k8s_namespace_name!="real"}'
# Selectors of services by body format, as (LogQL, LogsQL).
TEXT, JSON, LOGFMT = (
    (f'{{service_name="{name}"}}', f'{{service.name="{name}"}}') for name in ("frontend", "checkout", "cart")
)
JSON_SERVICES = "checkout|payment|inventory|recommendation|fraud|images|returns"
REAL = ('{k8s_namespace_name="real"}', '{k8s.namespace.name="real"}')
STATUS = "http.response.status_code"
# Occurs once in the samples of github.com/logpai/loghub.
REAL_WORD = "SelectChannelConnectorWithSafeStartup"
# LogQL interpolates between values and the peer does not, which matters in small groups with a long tail.
QUANTILE_TOLERANCE = 0.3

FILTERS = {
    "namespace": ('{k8s_namespace_name="shop"}', '{k8s.namespace.name="shop"}'),
    "word": (f'{ALL} |= "refreshed"', "refreshed"),
    "negated word": (f'{TEXT[0]} != "completed"', f"{TEXT[1]} -completed"),
    "status": (f"{ALL} | http_response_status_code >= 400", f"{STATUS}:>=400"),
    "slow POST": (
        f'{ALL} | duration_ms > 250 | http_request_method="POST"',
        "duration_ms:>250 http.request.method:=POST",
    ),
    "tenant": (f'{ALL} | tenant_id="tenant-017"', 'tenant.id:="tenant-017"'),
    "route regex": (f'{ALL} | http_route=~"/api/cart.*"', 'http.route:="/api/cart"*'),
    "user": (f'{ALL} | user_id="u100123"', "user.id:=u100123"),
}
GROUPS = ("", "service.name", "k8s.pod.name", "severity", "http.route", STATUS, "tenant.id", "client.region")
# The LogQL templates take a log query, a range and a grouping clause.
AGGREGATES = {
    "count": ("sum {2} (count_over_time({0} {1}))", "count()"),
    "bytes": ("sum {2} (bytes_over_time({0} {1}))", "sum_len(_msg)"),
    "sum": ("sum {2} (sum_over_time({0} | unwrap http_response_body_size {1}))", "sum(http.response.body.size)"),
    "avg": ("avg_over_time({0} | unwrap duration_ms {1}) {2}", "avg(duration_ms)"),
    "max": ("max {2} (max_over_time({0} | unwrap duration_ms {1}))", "max(duration_ms)"),
    "p95": ("quantile_over_time(0.95, {0} | unwrap duration_ms {1}) {2}", "quantile(0.95, duration_ms)"),
}


def loki(period, endpoint, digest, **parameters):
    times = {"start": period.start * 10**9, "end": period.end * 10**9}
    return Request(f"/loki/api/v1/{endpoint}", {**times, "nocache": 1, **parameters}, digest)


def search(period, name, logql, logsql, limit=1000):
    request = loki(period, "query_range", q.loki_lines, query=logql, limit=limit, direction="backward")
    return Query(name, request, q.logsql(period, logsql, q.logsql_lines, limit=limit))


def metric(period, name, logql, logsql, by="", aggregate=AGGREGATES["count"], step=300, top=None):
    """Builds a range query, or an instant query over the whole period if `step` is None."""
    label = "detected_level" if by == "severity" else by.replace(".", "_")
    logql = aggregate[0].format(logql, f"[{step or period.seconds}s]", f"by ({label})")
    logql = logql.replace("by () (", "(")
    logsql = q.logsql_stats(logsql, [by], aggregate[1], step)
    if top:
        logql, logsql = f"topk({top}, {logql})", f"{logsql} | sort by (value desc) limit {top}"
    if step:
        # A Loki sample covers the step before its timestamp.
        request = loki(
            period, "query_range", q.loki_samples, query=logql, step=step, start=(period.start + step) * 10**9
        )
    else:
        request = Request("/loki/api/v1/query", {"query": logql, "time": period.end * 10**9}, q.loki_samples)
    tolerance = QUANTILE_TOLERANCE if "quantile" in logql else Query.tolerance
    peer = q.logsql(period, logsql, q.logsql_samples)
    if by == "severity" and period.logs_dir and "unwrap" not in logql:
        # The peer does not detect the level of real lines, so only the totals agree.
        request, peer = q.total_only(request), q.total_only(peer)
    return Query(name, request, peer, tolerance)


def searches(period):
    yield search(period, "newest 1000", ALL, "*")
    yield search(period, "newest 100 of a service", *JSON, limit=100)
    yield search(period, "newest errors", f'{SYNTHETIC} | detected_level="error"', "severity:=ERROR")
    words = {
        "absent word": "xylophone",
        "rare word": q.RARE_WORD,
        "UUID in the body": q.RARE_REQUEST_ID,
        "common phrase": "connection refused",
    }
    for name, text in words.items():
        yield search(period, name, f'{ALL} |= "{text}"', f'"{text}"')
    yield search(period, "rare substring", f'{ALL} |= "{q.RARE_WORD[2:-2]}"', f'~"{q.RARE_WORD[2:-2]}"')
    yield search(period, "rare word, any case", f'{ALL} |~ "(?i){q.RARE_WORD}"', f"i({q.RARE_WORD})")
    pattern = "payment-[0-9]+.shop.svc:8080 failed: (deadlock|circuit)"
    yield search(period, "regex", f'{ALL} |~ "{pattern}"', f'~"{pattern}"', limit=100)
    for name, key, value in (
        ("trace id", "trace_id", q.RARE_TRACE_ID),
        ("absent UUID attribute", "request.id", q.ABSENT_REQUEST_ID),
        ("rare UUID attribute", "request.id", q.RARE_REQUEST_ID),
        ("user id", "user.id", "u223456"),
    ):
        yield search(period, name, f'{ALL} | {key.replace(".", "_")}="{value}"', f'{key}:="{value}"')
    yield search(period, "numeric outliers", f"{ALL} | duration_ms > 30000", "duration_ms:>30000")
    yield search(
        period,
        "json field filter",
        f"{JSON[0]} | json | status >= 500",
        f"{JSON[1]} | unpack_json | filter status:>=500",
        100,
    )
    yield search(
        period,
        "Drilldown lines",
        f"{JSON[0]} | json | logfmt | drop __error__, __error_details__",
        f"{JSON[1]} | unpack_json",
    )
    if period.logs_dir:
        yield search(period, "real lines, rare word", f'{REAL[0]} |= "{REAL_WORD}"', f"{REAL[1]} {REAL_WORD}")


def metrics(period):
    hour = dataclasses.replace(period, seconds=3600)
    volume = f"{ALL} | drop __error__"
    yield metric(period, "count", ALL, "*", step=None)
    yield metric(period, "volume by level", volume, "*", "severity", step=60)
    yield metric(hour, "volume by level, last hour", volume, "*", "severity", step=10)
    yield metric(period, "volume of a word", f'{ALL} |= "timeout" | drop __error__', "timeout", "severity", step=60)
    yield metric(
        period, "count, numeric filter", f"{ALL} | http_response_status_code >= 500", f"{STATUS}:>=500", step=None
    )
    yield metric(period, "average of an attribute", ALL, "*", aggregate=AGGREGATES["avg"], step=None)
    yield metric(period, "p95 by route", *TEXT, "http.route", AGGREGATES["p95"])
    yield metric(hour, "top 10 users, last hour", *TEXT, "user.id", step=None, top=10)
    sources = (
        f'{{service_name=~"{JSON_SERVICES}"}} | json',
        f'{{service.name=~"{JSON_SERVICES}"}} | unpack_json fields (sku)',
    )
    yield metric(period, "json, top 5 of a field", *sources, "sku", step=None, top=5)
    latency = ('avg_over_time({0} | unwrap latency | __error__="" {1}) {2}', "avg(latency)")
    yield metric(
        period,
        "json, average",
        f"{JSON[0]} | json",
        f"{JSON[1]} | unpack_json fields (latency, method)",
        "method",
        latency,
    )
    yield metric(
        period,
        "pattern",
        f'{TEXT[0]} | pattern "<_> returned <code> <_>"',
        f'{TEXT[1]} | extract " returned <code> "',
        "code",
    )
    yield metric(period, "Drilldown by pod", '{service_name="frontend", k8s_pod_name!=""}', TEXT[1], "k8s.pod.name")
    yield metric(
        period, "Drilldown by attribute", f'{TEXT[0]} | http_route!=""', f"{TEXT[1]} http.route:*", "http.route"
    )
    sources = f'{LOGFMT[0]} | logfmt | table!=""', f"{LOGFMT[1]} | unpack_logfmt fields (table) | filter table:*"
    yield metric(period, "Drilldown by logfmt field", *sources, "table")
    if period.logs_dir:
        yield metric(period, "real lines, volume by level", f"{REAL[0]} | drop __error__", REAL[1], "severity", step=60)
        yield metric(
            period, "real lines, count of a phrase", f'{REAL[0]} |= "Failed password"', f'{REAL[1]} "Failed password"'
        )


def listings(period):
    def listing(name, endpoint, key, parameters, peer_endpoint, text, tolerance=0, **peer_parameters):
        peer = q.logsql(period, text, q.length_of("values"), peer_endpoint, **peer_parameters)
        return Query(name, loki(period, endpoint, q.length_of(key), **parameters), peer, tolerance)

    service = {"query": JSON[0]}
    yield listing("label names", "labels", "data", {}, "stream_field_names", "*", None)
    yield listing(
        "label values", "label/service_name/values", "data", {}, "stream_field_values", "*", field="service.name"
    )
    yield listing("series", "series", "data", {"match[]": JSON[0]}, "streams", JSON[1])
    yield listing("detected labels", "detected_labels", "detectedLabels", service, "stream_field_names", JSON[1], None)
    # Loki detects fields in a sample of 1000 lines.
    sample = f"{JSON[1]} | limit 1000"
    fields = loki(period, "detected_fields", q.length_of("fields"), **service)
    yield Query("detected fields", fields, q.logsql(period, f"{sample} | unpack_json | facets", q.logsql_rows), None)
    yield listing(
        "detected field values",
        "detected_field/http_route/values",
        "values",
        service,
        "field_values",
        sample,
        None,
        field="http.route",
    )
    # Loki answers these two from its index, so the peer counts rows instead of reading the bodies.
    volume = loki(period, "index/volume", lambda body: q.loki_samples(body)[:1], query=ALL, limit=5000)
    yield Query("index volume", volume, q.logsql(period, "* | stats by (service.name) count()", q.logsql_rows))
    stats = loki(period, "index/stats", lambda body: [1, json.loads(body)["entries"]], **service)
    yield Query("index stats", stats, q.logsql(period, f"{JSON[1]} | stats count() value", q.logsql_samples), None)


def fixed(period):
    return [*searches(period), *metrics(period), *listings(period)]


def combinations(period):
    """Yields every combination of filter, grouping and aggregate."""
    for condition, by, aggregate in itertools.product(FILTERS, GROUPS, AGGREGATES):
        name = f"random: {condition}, {aggregate} by ({by})"
        yield metric(period, name, *FILTERS[condition], by, AGGREGATES[aggregate], step=600)
