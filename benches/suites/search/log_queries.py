"""The log queries of the search benchmark for synthetic records, which can be mixed with real lines."""

import dataclasses
import itertools
import json

from harness.measure import Query
from harness.report import CLICKHOUSE, VICTORIA_LOGS
from suites.search import logs, real_queries
from suites.search import query as q
from suites.search.logs import ALL, DROP_ERRORS, LEVEL, POD, SERVICE, Term, attribute, count, metric, search

SYNTHETIC = Term('{service_name=~".+", k8s_namespace_name!="real"}', "*")
REAL = logs.namespace("real")
# Selectors of services by body format.
TEXT, JSON, LOGFMT = map(logs.service, ("frontend", "checkout", "cart"))
JSON_NAMES = ("checkout", "payment", "inventory", "recommendation", "fraud", "images", "returns")
ALL_JSON = Term(
    f'{{service_name=~"{"|".join(JSON_NAMES)}"}}',
    f'{{service.name=~"{"|".join(JSON_NAMES)}"}}',
    f"ServiceName IN {JSON_NAMES}",
)

STATUS = attribute("http.response.status_code", "Int64")
# JSON text has no decimal point in a whole double, so ClickHouse stores it in the integer subcolumn of its key.
DURATION = Term(
    "duration_ms",
    "duration_ms",
    "ifNull(LogAttributes.duration_ms.:Float64, toFloat64(LogAttributes.duration_ms.:Int64))",
)
SIZE = attribute("http.response.body.size", "Int64")
ROUTE = attribute("http.route")
TENANT = attribute("tenant.id")
USER = attribute("user.id")
REQUEST_ID = attribute("request.id")

FILTERS = {
    "namespace": logs.namespace("shop"),
    "word": ALL & logs.word("refreshed"),
    "negated word": TEXT & logs.without_word("completed"),
    "status": ALL & logs.compares(STATUS, ">=", 400),
    "slow POST": ALL & logs.compares(DURATION, ">", 250) & logs.equals(attribute("http.request.method"), "POST"),
    "tenant": ALL & logs.equals(TENANT, "tenant-017"),
    "route regex": ALL
    & Term('| http_route=~"/api/cart.*"', 'http.route:="/api/cart"*', f"startsWith({ROUTE.sql}, '/api/cart')"),
    "user": ALL & logs.equals(USER, "u100123"),
}
GROUPS = {
    "": logs.UNGROUPED,
    "service.name": SERVICE,
    "k8s.pod.name": POD,
    "severity": LEVEL,
    **{field.logsql: field for field in (ROUTE, STATUS, TENANT, attribute("client.region"))},
}
AGGREGATES = {
    "count": logs.COUNT,
    "bytes": logs.BYTES,
    "sum": Term(
        "sum {2} (sum_over_time({0} | unwrap http_response_body_size {1}))", f"sum({SIZE.logsql})", f"sum({SIZE.sql})"
    ),
    "avg": Term("avg_over_time({0} | unwrap duration_ms {1}) {2}", "avg(duration_ms)", f"avg({DURATION.sql})"),
    "max": Term("max {2} (max_over_time({0} | unwrap duration_ms {1}))", "max(duration_ms)", f"max({DURATION.sql})"),
    "p95": Term(
        "quantile_over_time(0.95, {0} | unwrap duration_ms {1}) {2}",
        "quantile(0.95, duration_ms)",
        f"quantile(0.95)({DURATION.sql})",
    ),
}


def json_field(key, sql_type="String"):
    return Term(key, key, f"JSONExtract{sql_type}(Body, '{key}')")


def logfmt_field(key):
    # Faster than extractKeyValuePairs, which builds a map of all fields.
    return Term(key, key, f"extract(Body, ' {key}=([^ ]*)')")


def unpack(body_format, keys, *filters):
    """Parses JSON or logfmt bodies. LogsQL extracts only the fields that the query uses."""
    return logs.parsed(body_format, f"unpack_{body_format} fields ({keys})", *filters)


def line_searches(period):
    yield search(period, "newest 1000", ALL)
    yield search(period, "newest 100 of a service", JSON, limit=100)
    errors = Term('| detected_level="error"', f"{LEVEL.logsql}:=ERROR", "SeverityText = 'ERROR'")
    yield search(period, "newest errors", SYNTHETIC & errors)
    yield search(period, "absent word", ALL & logs.word("xylophone"))
    yield search(period, "rare word", ALL & logs.word(q.RARE_WORD))
    yield search(period, "UUID in the body", ALL & logs.phrase(q.RARE_REQUEST_ID))
    yield search(period, "common phrase", ALL & logs.phrase("connection refused"))
    yield search(period, "rare substring", ALL & logs.substring(q.RARE_WORD[2:-2]))
    yield search(period, "rare word, any case", ALL & logs.word_in_any_case(q.RARE_WORD))
    pattern = "payment-[0-9]+.shop.svc:8080 failed: (deadlock|circuit)"
    yield search(period, "regex", ALL & logs.regex(pattern, "failed"), limit=100)
    both = ALL & logs.word("refreshed") & logs.word("examined")
    yield search(period, "two common words that never meet", both, limit=100)
    if period.logs_dir:
        yield search(period, "real lines, rare word", REAL & logs.word(real_queries.RARE_WORD))


def field_searches(period):
    for name, field, value in (
        ("trace id", Term("trace_id", "trace_id", "TraceId"), q.RARE_TRACE_ID),
        ("absent UUID attribute", REQUEST_ID, q.ABSENT_REQUEST_ID),
        ("rare UUID attribute", REQUEST_ID, q.RARE_REQUEST_ID),
        ("user id", USER, "u223456"),
    ):
        yield search(period, name, ALL & logs.equals(field, value))
    yield search(period, "numeric outliers", ALL & logs.compares(DURATION, ">", 30000))
    fields = "*, JSONExtractKeysAndValuesRaw(Body)"
    failed = logs.parsed("json", "unpack_json", logs.compares(json_field("status", "Int"), ">=", 500))
    yield search(period, "json field filter", JSON & failed, 100, fields)
    parsers = logs.parsed("json | logfmt | drop __error__, __error_details__", "unpack_json")
    yield search(period, "Drilldown lines", JSON & parsers, columns=fields)


def line_metrics(period):
    hour = dataclasses.replace(period, seconds=3600)
    yield count(period, "count", ALL)
    yield metric(period, "volume by level", ALL & DROP_ERRORS, LEVEL, step=60)
    yield metric(hour, "volume by level, last hour", ALL & logs.within(hour) & DROP_ERRORS, LEVEL, step=10)
    yield metric(period, "volume of a word", ALL & logs.phrase("timeout") & DROP_ERRORS, LEVEL, step=60)
    yield metric(period, "volume of a word by service", ALL & logs.word("examined"), SERVICE)
    yield count(period, "count of a word, any case", ALL & logs.word_in_any_case("published"))
    yield count(period, "count without a word", ALL & logs.without_word("refreshed"))
    yield count(period, "count of a common phrase", ALL & logs.phrase("cache miss for key"))
    yield count(period, "count, regex of alternatives", ALL & logs.any_word("deadlock", "breaker", "examined"))
    if period.logs_dir:
        yield metric(period, "real lines, volume by level", REAL & DROP_ERRORS, LEVEL, step=60)
        yield metric(period, "real lines, count of a phrase", REAL & logs.phrase("Failed password"))


def attribute_metrics(period):
    hour = dataclasses.replace(period, seconds=3600)
    yield count(period, "count, numeric filter", ALL & logs.compares(STATUS, ">=", 500))
    yield metric(period, "average of an attribute", ALL, aggregate=AGGREGATES["avg"], step=None)
    yield metric(period, "p95 by route", TEXT, ROUTE, AGGREGATES["p95"])
    yield metric(hour, "top 10 users, last hour", TEXT & logs.within(hour), USER, step=None, top=10)
    yield metric(period, "top 10 users", ALL & logs.exists(USER), USER, step=None, top=10)
    yield logs.distinct(period, "number of distinct addresses", ALL, attribute("client.address"))
    pods = dataclasses.replace(TEXT, logql='{service_name="frontend", k8s_pod_name!=""}')
    yield metric(period, "Drilldown by pod", pods, POD)
    yield metric(period, "Drilldown by attribute", TEXT & logs.exists(ROUTE), ROUTE)


def parser_metrics(period):
    yield metric(
        period, "json, top 5 of a field", ALL_JSON & unpack("json", "sku"), json_field("sku"), step=None, top=5
    )
    method = json_field("method")
    latency = Term(
        'avg_over_time({0} | unwrap latency | __error__="" {1}) {2}',
        "avg(latency)",
        "avg(JSONExtractFloat(Body, 'latency'))",
    )
    yield metric(period, "json, average", JSON & unpack("json", "latency, method"), method, latency)
    filters = logs.compares(json_field("status", "Int"), ">=", 500), logs.equals(method, "POST")
    yield count(period, "json, count with two field filters", ALL_JSON & unpack("json", "status, method", *filters))
    code = logs.parsed('pattern "<_> returned <code> <_>"', 'extract " returned <code> "')
    yield metric(period, "pattern", TEXT & code, Term("code", "code", "extract(Body, ' returned ([^ ]*) ')"))
    table = logfmt_field("table")
    yield metric(period, "Drilldown by logfmt field", LOGFMT & unpack("logfmt", "table", logs.exists(table)), table)
    rows = Term("rows", "rows", f"toInt64OrZero({logfmt_field('rows').sql})")
    yield count(
        period, "logfmt, count with a numeric filter", LOGFMT & unpack("logfmt", "rows", logs.compares(rows, ">", 20))
    )


def listing(name, request, logsql, sql, is_comparable=True):
    """Compares the number of entries in a list, if the APIs list the same things."""
    peers = {VICTORIA_LOGS: logsql, CLICKHOUSE: q.sql(sql, q.row_count)}
    return Query(name, request, peers, {} if is_comparable else dict.fromkeys(peers))


def label_listings(period):
    values = q.length_of("values")
    all_rows = q.sql_rows(logs.TABLE)
    service_rows = q.sql_rows(logs.TABLE, JSON.sql)
    names = "SELECT arrayJoin(distinctJSONPaths(ResourceAttributes))"
    yield listing(
        "label names",
        logs.loki(period, "labels", q.length_of("data")),
        q.logsql(period, "*", values, "stream_field_names"),
        f"{names} {all_rows}",
        is_comparable=False,
    )
    yield listing(
        "label values",
        logs.loki(period, "label/service_name/values", q.length_of("data")),
        q.logsql(period, "*", values, "stream_field_values", field="service.name"),
        f"SELECT DISTINCT ServiceName {all_rows}",
    )
    yield listing(
        "series",
        logs.loki(period, "series", q.length_of("data"), **{"match[]": JSON.logql}),
        q.logsql(period, JSON.logsql, values, "streams"),
        f"SELECT DISTINCT ServiceName, ResourceAttributes.k8s.namespace.name, {POD.sql} {service_rows}",
    )
    yield listing(
        "detected labels",
        logs.loki(period, "detected_labels", q.length_of("detectedLabels"), query=JSON.logql),
        q.logsql(period, JSON.logsql, values, "stream_field_names"),
        f"{names} {service_rows}",
        is_comparable=False,
    )


def field_listings(period):
    # Loki detects fields in a sample of 1000 lines.
    logsql_sample = f"{JSON.logsql} | limit 1000"
    sql_sample = f"{q.sql_rows(logs.TABLE, JSON.sql)} LIMIT 1000"
    fields = "arrayConcat(JSONExtractKeysAndValuesRaw(Body), JSONExtractKeysAndValuesRaw(toJSONString(LogAttributes)))"
    yield listing(
        "detected fields",
        logs.loki(period, "detected_fields", q.length_of("fields"), query=JSON.logql),
        q.logsql(period, f"{logsql_sample} | unpack_json | facets", q.row_count),
        f"SELECT field.1, uniq(field.2) FROM (SELECT Body, LogAttributes {sql_sample}) ARRAY JOIN {fields} AS field"
        " GROUP BY ALL",
        is_comparable=False,
    )
    yield listing(
        "detected field values",
        logs.loki(period, "detected_field/http_route/values", q.length_of("values"), query=JSON.logql),
        q.logsql(period, logsql_sample, q.length_of("values"), "field_values", field="http.route"),
        f"SELECT DISTINCT route FROM (SELECT {ROUTE.sql} AS route {sql_sample})",
        is_comparable=False,
    )


def index_statistics(period):
    """Loki answers these from its index, so the peers count rows instead of reading the bodies."""
    yield listing(
        "index volume",
        logs.loki(period, "index/volume", lambda body: q.loki_samples(body)[:1], query=ALL.logql, limit=5000),
        q.logsql(period, "* | stats by (service.name) count()", q.row_count),
        q.sql_stats(q.sql_rows(logs.TABLE), SERVICE.sql, "count()", None),
    )
    stats = logs.loki(period, "index/stats", lambda body: [1, json.loads(body)["entries"]], query=JSON.logql)
    query = count(period, "index stats", JSON)
    yield dataclasses.replace(query, oteld=stats, tolerances=dict.fromkeys(query.peers))


def fixed(period):
    groups = (
        line_searches,
        field_searches,
        line_metrics,
        attribute_metrics,
        parser_metrics,
        label_listings,
        field_listings,
        index_statistics,
    )
    return [query for group in groups for query in group(period)]


def combinations(period):
    """Yields every combination of filter, grouping and aggregate."""
    for condition, by, aggregate in itertools.product(FILTERS, GROUPS, AGGREGATES):
        name = f"random: {condition}, {aggregate} by ({by})"
        yield metric(period, name, FILTERS[condition], GROUPS[by], AGGREGATES[aggregate], step=600)
