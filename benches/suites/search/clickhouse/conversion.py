"""Converts OTLP requests to table rows with ClickHouse's Protobuf input format, because Python would be too slow.

The rows are Native blocks in which attributes are JSON text, as the Collector's ClickHouse exporter sends them.
"""

import pathlib

from suites.search.clickhouse.tables import RESOURCE_TYPE

SCHEMA = pathlib.Path(__file__).resolve().with_name("otlp.proto")

# The ClickHouse types of the messages in `SCHEMA`.
VALUE = "Tuple(string_value String, int_value Int64, double_value Float64)"
ATTRIBUTES = f"attributes Array(Tuple(key String, value {VALUE}))"
ITEM_TYPES = {
    "logs": f"""Tuple(
        time_unix_nano Int64, severity_number UInt8, severity_text String, body Tuple(string_value String),
        {ATTRIBUTES}, trace_id String, span_id String
    )""",
    "traces": f"""Tuple(
        trace_id String, span_id String, parent_span_id String, name String, kind UInt8,
        start_time_unix_nano Int64, end_time_unix_nano Int64, {ATTRIBUTES},
        events Array(Tuple(time_unix_nano Int64, name String, {ATTRIBUTES})), status Tuple(message String, code UInt8)
    )""",
}


def to_json(attributes, json_type="JSON"):
    """Returns SQL that converts attributes to a JSON type. otelgen writes no empty string and no double of zero."""
    value = f"""multiIf(
        pair.value.string_value != '', toJSONString(pair.value.string_value),
        pair.value.double_value != 0, toString(pair.value.double_value),
        toString(pair.value.int_value)
    )"""
    members = f"""arrayMap(pair -> concat('"', pair.key, '":', {value}), {attributes})"""
    return f"CAST(concat('{{', arrayStringConcat({members}, ','), '}}') AS {json_type})"


COLUMNS = {
    "logs": f"""
        fromUnixTimestamp64Nano(item.time_unix_nano) AS Timestamp,
        toLowCardinality(item.severity_text) AS SeverityText,
        item.severity_number AS SeverityNumber,
        item.body.string_value AS Body,
        {to_json("item.attributes")} AS LogAttributes
    """,
    "traces": f"""
        fromUnixTimestamp64Nano(item.start_time_unix_nano) AS Timestamp,
        lower(hex(item.parent_span_id)) AS ParentSpanId,
        toLowCardinality(item.name) AS SpanName,
        toLowCardinality(['Internal', 'Server', 'Client', 'Producer', 'Consumer'][item.kind]) AS SpanKind,
        {to_json("item.attributes")} AS SpanAttributes,
        toUInt64(item.end_time_unix_nano - item.start_time_unix_nano) AS Duration,
        toLowCardinality(['Unset', 'Ok', 'Error'][item.status.code + 1]) AS StatusCode,
        item.status.message AS StatusMessage,
        arrayMap(event -> fromUnixTimestamp64Nano(event.time_unix_nano), item.events) AS `Events.Timestamp`,
        arrayMap(event -> event.name, item.events) AS `Events.Name`,
        arrayMap(event -> {to_json("event.attributes")}, item.events) AS `Events.Attributes`
    """,
}


def length_prefix(length):
    """Encodes the varint that precedes each message of the Protobuf input format."""
    prefix = bytearray()
    while length >= 0x80:
        prefix.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*prefix, length])


def statement(signal, requests_file, rows_file):
    """Returns SQL that converts a file of length-prefixed OTLP requests to a file of rows in the Native format."""
    scopes = f"scopes Array(Tuple(scope Tuple(name String), items Array({ITEM_TYPES[signal]})))"
    structure = f"resources Array(Tuple(resource Tuple({ATTRIBUTES}), {scopes}))"
    # The subquery converts each resource once instead of once per item.
    return f"""
        INSERT INTO FUNCTION file('{rows_file}', Native)
        SELECT
            lower(hex(item.trace_id)) AS TraceId,
            lower(hex(item.span_id)) AS SpanId,
            ServiceName,
            ResourceAttributes,
            ScopeName,
            {COLUMNS[signal]}
        FROM (
            SELECT
                {to_json("entry.resource.attributes", RESOURCE_TYPE)} AS ResourceAttributes,
                toLowCardinality(toString(ResourceAttributes.service.name)) AS ServiceName,
                toLowCardinality(scoped.scope.name) AS ScopeName,
                scoped.items AS items
            FROM file('{requests_file}', Protobuf, '{structure}')
            ARRAY JOIN resources AS entry
            ARRAY JOIN entry.scopes AS scoped
        )
        ARRAY JOIN items AS item
        SETTINGS format_schema = '{SCHEMA}:{signal.title()}', engine_file_truncate_on_insert = 1,
            output_format_native_write_json_as_string = 1
    """
