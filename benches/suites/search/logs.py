"""Builds log queries in three languages: LogQL, VictoriaLogs' LogsQL and ClickHouse's SQL.

LogQL matches substrings, and the peers' indexes match words. A peer gets its word filter if that selects the same
lines of the dataset, which the cross-check verifies.
"""

import dataclasses
import re

from harness.measure import Query, Request
from harness.report import CLICKHOUSE, VICTORIA_LOGS
from suites.search import query as q

TABLE = "otel_logs"
# The first key lets ClickHouse read in the order of its primary key.
NEWEST_FIRST = "ORDER BY toStartOfFiveMinutes(Timestamp) DESC, Timestamp DESC"
# LogQL interpolates between values and the peers sample them, which matters in small groups with a long tail.
QUANTILE_TOLERANCE = 0.3


@dataclasses.dataclass(frozen=True)
class Term:
    """A filter, a field or an aggregate function in each language. `&` appends a filter or a parser to a filter."""

    logql: str = ""
    logsql: str = ""
    sql: str = ""

    def __and__(self, other):
        logql = f"{self.logql} {other.logql}".strip()
        logsql = f"{self.logsql} {other.logsql}".strip()
        return Term(logql, logsql, q.sql_all(self.sql, other.sql))


ALL = Term('{service_name=~".+"}', "*")
# Grafana appends this stage to its volume queries.
DROP_ERRORS = Term("| drop __error__")
UNGROUPED = Term()
SERVICE = Term("service_name", "service.name", "ServiceName")
POD = Term("k8s_pod_name", "k8s.pod.name", "ResourceAttributes.k8s.pod.name")
LEVEL = Term("detected_level", "severity_text", "SeverityText")
# The LogQL template of an aggregate takes a log query, a range and a grouping clause.
COUNT = Term("sum {2} (count_over_time({0} {1}))", "count()", "count()")
BYTES = Term("sum {2} (bytes_over_time({0} {1}))", "sum_len(_msg)", "sum(length(Body))")


def attribute(key, sql_type="String"):
    return Term(key.replace(".", "_"), key, f"LogAttributes.{key}.:{sql_type}")


def service(name):
    return Term(f'{{service_name="{name}"}}', f'{{service.name="{name}"}}', f"ServiceName = '{name}'")


def namespace(name):
    sql = f"ResourceAttributes.k8s.namespace.name = '{name}'"
    return Term(f'{{k8s_namespace_name="{name}"}}', f'{{k8s.namespace.name="{name}"}}', sql)


def within(period):
    """Selects part of the dataset in SQL. The other APIs take the period as parameters."""
    return Term(sql=q.sql_within(period))


def equals(field, value):
    return Term(f'| {field.logql}="{value}"', f'{field.logsql}:="{value}"', f"{field.sql} = '{value}'")


def compares(field, operator, number):
    return Term(
        f"| {field.logql} {operator} {number}", f"{field.logsql}:{operator}{number}", f"{field.sql} {operator} {number}"
    )


def exists(field):
    return Term(f'| {field.logql}!=""', f"{field.logsql}:*", f"{field.sql} != ''")


def parsed(parser, logsql, *filters):
    """Applies a LogQL parser or the LogsQL pipe `logsql`, and then filters. In SQL, each field parses the body."""
    stages = Term(f"| {parser}", f"| {logsql}" + (" | filter" if filters else ""))
    for condition in filters:
        stages &= condition
    return stages


def has_tokens(text):
    """Returns the SQL condition that the text index answers: the body has all words of `text`, in any case."""
    return f"hasAllTokens(lower(Body), {re.findall('[a-z0-9]+', text.lower())})"


def word(text):
    """Matches a word that the dataset has in only one case, so that ClickHouse need not read bodies."""
    return Term(f'|= "{text}"', f'"{text}"', has_tokens(text))


def without_word(text):
    """Negates `word`."""
    return Term(f'!= "{text}"', f'-"{text}"', f"NOT {has_tokens(text)}")


def word_in_any_case(text):
    return Term(f'|~ "(?i){text}"', f"i({text})", has_tokens(text))


def phrase(text):
    """Matches one or more whole words, with their case and their separators."""
    return Term(f'|= "{text}"', f'"{text}"', f"{has_tokens(text)} AND position(Body, '{text}') > 0")


def substring(text):
    """Matches part of a word. ClickHouse searches the dictionary of its text index for the LIKE pattern."""
    sql = f"lower(Body) LIKE '%{text.lower()}%' AND position(Body, '{text}') > 0"
    return Term(f'|= "{text}"', f'~"{text}"', sql)


def regex(pattern, required_words=""):
    """Matches a regular expression. `required_words` are whole words of every match, for the peers' indexes."""
    matches = Term(f'|~ "{pattern}"', f'~"{pattern}"', f"match(Body, '{pattern}')")
    if not required_words:
        return matches
    return Term(matches.logql, f"{required_words} {matches.logsql}", f"{has_tokens(required_words)} AND {matches.sql}")


def any_word(*words):
    """Matches a regular expression of alternatives, each of which is suitable for `word`."""
    sql = f"hasAnyTokens(lower(Body), {[text.lower() for text in words]})"
    return Term(f'|~ "{"|".join(words)}"', f"({' or '.join(words)})", sql)


def loki(period, endpoint, digest, **parameters):
    times = {"start": period.start * 10**9, "end": period.end * 10**9}
    return Request(f"/loki/api/v1/{endpoint}", {**times, "nocache": 1, **parameters}, digest)


def loki_metric(period, logql, step):
    """Builds a range query, or an instant query at the end of the period if `step` is None."""
    if not step:
        return Request("/loki/api/v1/query", {"query": logql, "time": period.end * 10**9}, q.loki_samples)
    # A Loki sample covers the step before its timestamp.
    return loki(period, "query_range", q.loki_samples, query=logql, step=step, start=(period.start + step) * 10**9)


def search(period, name, source, limit=1000, columns="*"):
    """Builds a query for the newest lines with their attributes. `columns` is the projection in SQL."""
    request = loki(period, "query_range", q.loki_lines, query=source.logql, limit=limit, direction="backward")
    sql = f"SELECT {columns} {q.sql_rows(TABLE, source.sql)} {NEWEST_FIRST} LIMIT {limit}"
    peers = {
        VICTORIA_LOGS: q.logsql(period, source.logsql, q.logsql_lines, limit=limit),
        CLICKHOUSE: q.sql(sql, q.sql_lines),
    }
    return Query(name, request, peers)


def sample_peers(period, logsql, sql):
    return {VICTORIA_LOGS: q.logsql(period, logsql, q.row_samples), CLICKHOUSE: q.sql(sql, q.row_samples)}


def metric(period, name, source, by=UNGROUPED, aggregate=COUNT, step=300, top=None):
    """Builds a range query, or an instant query over the whole period if `step` is None. `top` needs the latter."""
    logql = aggregate.logql.format(source.logql, f"[{step or period.seconds}s]", f"by ({by.logql})")
    logql = logql.replace("by () (", "(")
    logsql = q.logsql_stats(source.logsql, [by.logsql], aggregate.logsql, step)
    sql = q.sql_stats(q.sql_rows(TABLE, source.sql), by.sql, aggregate.sql, step)
    if top:
        logql = f"topk({top}, {logql})"
        logsql += f" | sort by (value desc) limit {top}"
        sql += f" ORDER BY value DESC LIMIT {top}"
    request = loki_metric(period, logql, step)
    peers = sample_peers(period, logsql, sql)
    if by == LEVEL and period.logs_dir and "unwrap" not in logql:
        # The peers do not detect the level of real lines, so only the totals agree.
        request = q.total_only(request)
        peers = {label: q.total_only(peer) for label, peer in peers.items()}
    return Query(name, request, peers, dict.fromkeys(peers, QUANTILE_TOLERANCE) if "quantile" in logql else {})


def count(period, name, source):
    return metric(period, name, source, step=None)


def distinct(period, name, source, field):
    """Builds a query for the exact number of non-empty values of a field."""
    source &= exists(field)
    groups = COUNT.logql.format(source.logql, f"[{period.seconds}s]", f"by ({field.logql})")
    logsql = q.logsql_stats(source.logsql, [], f"count_uniq({field.logsql})", None)
    sql = q.sql_stats(q.sql_rows(TABLE, source.sql), "", f"uniqExact({field.sql})", None)
    return Query(name, loki_metric(period, f"count({groups})", None), sample_peers(period, logsql, sql))
