"""Builds requests, and reduces the responses of each API to digests that can be compared.

A digest is a list: the number of results, and for most queries a sum over them.
"""

import dataclasses
import json
import math
import zlib

from harness.measure import Request

# Planted by benches/src/dataset/mod.rs.
RARE_WORD = "quetzalcoatl"
RARE_REQUEST_ID = "7c9e6679-7425-40de-a44b-e07fc1f90ae7"
RARE_TRACE_ID = "4bf92f3577b34da6a3ce929d0e0e4736"
ABSENT_REQUEST_ID = "3d1f0b52-88c1-4e07-a6d9-51c2be7f04aa"


def total(values):
    """Digests samples. Zeros are skipped because only some APIs fill empty steps with them."""
    numbers = [number for value in values if (number := float(value or 0)) and not math.isnan(number)]
    return [len(numbers), math.fsum(numbers)]


def total_only(request):
    """Returns a request whose digest ignores the number of samples."""
    return dataclasses.replace(request, digest=lambda body: [1, request.digest(body)[1]])


def checksum(lines):
    sums = [zlib.crc32(line.encode()) for line in lines]
    return [len(sums), sum(sums) % 1_000_000]


def length_of(key):
    return lambda body: [len(json.loads(body).get(key) or [])]


def loki_lines(body):
    return checksum(entry[1] for stream in json.loads(body)["data"]["result"] for entry in stream["values"])


def loki_samples(body):
    result = json.loads(body)["data"]["result"]
    return total(value for series in result for _, value in series.get("values") or [series["value"]])


def tempo_samples(body):
    return total(sample.get("value") for series in json.loads(body).get("series", []) for sample in series["samples"])


def jaeger_traces(body):
    traces = json.loads(body)["data"] or []
    return [len(traces), sum(len(trace["spans"]) for trace in traces)]


def logsql_lines(body):
    return checksum(json.loads(line)["_msg"] for line in body.splitlines())


def sql_lines(body):
    return checksum(json.loads(line)["Body"] for line in body.splitlines())


def row_samples(body):
    """Digests the field `value` of JSON lines, which are the response format of both LogsQL and SQL."""
    return total(json.loads(line).get("value") for line in body.splitlines())


def row_count(body):
    return [len(body.splitlines())]


def logsql(period, text, digest, endpoint="query", **parameters):
    """Builds a request for VictoriaLogs or VictoriaTraces. `period` has the attributes `start` and `end`."""
    return Request(
        f"/select/logsql/{endpoint}", {"query": text, "start": period.start, "end": period.end, **parameters}, digest
    )


def logsql_stats(source, fields, function, step):
    """Returns a LogsQL aggregation by the non-empty `fields`, and by time if `step` is set."""
    keys = ([f"_time:{step}s"] if step else []) + [f'"{field}"' for field in fields if field]
    return f"{source} | stats by ({', '.join(keys)}) {function} value"


def sql(text, digest):
    """Builds a request for ClickHouse."""
    return Request("/", {"query": text}, digest)


def sql_all(*conditions):
    """Returns the conjunction of the non-empty conditions."""
    return " AND ".join(filter(None, conditions))


def sql_within(period):
    """Returns the condition for the rows of a period.

    Log queries of the whole dataset omit it, so that ClickHouse can count words in its text index alone.
    """
    return f"Timestamp >= toDateTime({period.start}) AND Timestamp < toDateTime({period.end})"


def sql_rows(table, *conditions):
    """Returns the clauses FROM and WHERE for the rows that satisfy all conditions."""
    return f"FROM {table}" + (f" WHERE {sql_all(*conditions)}" if any(conditions) else "")


def sql_stats(rows, group, function, step):
    """Returns an SQL aggregation of the result of `sql_rows` by `group` if it is set, and by time if `step` is set."""
    keys = [f"toStartOfInterval(toDateTime(Timestamp), INTERVAL {step} SECOND) AS time"] if step else []
    keys += [f"{group} AS label"] if group else []
    return f"SELECT {', '.join([*keys, function])} AS value {rows}" + (" GROUP BY ALL" if keys else "")
