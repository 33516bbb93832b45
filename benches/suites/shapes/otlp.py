"""Encodes items as OTLP requests. The field numbers are those of opentelemetry-proto 1.x."""

import json
import random
import struct

from harness.protobuf import field, varint
from suites.shapes.shape import JSON_LINE, SPANS_PER_TRACE

REQUEST_ITEMS_MAX = 2000
# A request ends with the item that reaches this size.
REQUEST_BYTES_MAX = 2_000_000
CACHE_ENTRIES_MAX = 500_000
CACHED_BYTES_MAX = 500
SPAN_NANOS_MAX = 30 * 10**9
CONTAINERS = frozenset((dict, list))
SCOPE = field(1, field(1, b"shapes"))
# `LogRecord.severity_number` and `severity_text`.
INFO = b"\x10\x09" + field(3, b"INFO")
# `Span.kind`.
INTERNAL, SERVER = b"\x30\x01", b"\x30\x02"
# `ExponentialHistogram.aggregation_temporality`.
CUMULATIVE = b"\x10\x02"

json_line = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode


class Varints(dict):
    """Caches the encodings of lengths and bucket counts."""

    def __missing__(self, number):
        if len(self) >= CACHE_ENTRIES_MAX:
            self.clear()
        encoded = self[number] = varint(number)
        return encoded


VARINTS = Varints()


def delimited(tag, content):
    """Same as `field`, but faster. `tag` is the encoded field number and wire type."""
    return tag + VARINTS[len(content)] + content


class KeyValues(dict):
    """Encodes the repeated `KeyValue` field with one field number, and caches each pair of a key and a value.

    Python considers 1, 1.0 and True equal, so one key must not have values of more than one of these types.
    """

    def __init__(self, number):
        super().__init__()
        self.tag = field(number, b"")[:-1]

    def __missing__(self, pair):
        encoded = self.encode_pair(pair)
        if len(self) >= CACHE_ENTRIES_MAX:
            self.clear()
        if len(encoded) <= CACHED_BYTES_MAX:
            self[pair] = encoded
        return encoded

    def encode_pair(self, pair):
        key, value = pair
        return delimited(self.tag, delimited(b"\x0a", key.encode()) + delimited(b"\x12", any_value(value)))

    def encode(self, values):
        if CONTAINERS.isdisjoint(map(type, values.values())):
            return b"".join(map(self.__getitem__, values.items()))
        pairs = values.items()
        return b"".join([self.encode_pair(pair) if type(pair[1]) in CONTAINERS else self[pair] for pair in pairs])


# A map, a resource and a data point all have their pairs in field 1.
PAIRS = KeyValues(1)
LOG_ATTRIBUTES = KeyValues(6)
SPAN_ATTRIBUTES = KeyValues(9)


def any_value(value):
    kind = type(value)
    if kind is str:
        return delimited(b"\x0a", value.encode())
    if kind is dict:
        return delimited(b"\x32", PAIRS.encode(value))
    if kind is bool:
        return b"\x10" + varint(value)
    if kind is int:
        return b"\x18" + varint(value % 2**64)
    if kind is float:
        return struct.pack("<Bd", 0x21, value)
    if kind in (tuple, list):
        return delimited(b"\x2a", b"".join([delimited(b"\x0a", any_value(element)) for element in value]))
    raise TypeError(f"cannot encode {value!r} as an OTLP value")


def attributes(item, key_values):
    parts = [key_values.encode(item.attributes)]
    for group in item.groups:
        group.encoded = group.encoded or key_values.encode(group.attributes)
        parts.append(group.encoded)
    return b"".join(parts)


def log_records(items, shape, rng):
    """Yields each item with its `LogRecord`."""
    for item in items:
        item.encoded_body = any_value(json_line(item.body) if shape.body_form == JSON_LINE else item.body)
        item.encoded_attributes = attributes(item, LOG_ATTRIBUTES)
        time = struct.pack("<BQ", 0x09, item.time_unix_nano)
        yield item, time + INFO + delimited(b"\x2a", item.encoded_body) + item.encoded_attributes


def spans(items, shape, rng):
    """Yields each item with its `Span`. Consecutive items form a trace of a root span and its children."""
    for index, item in enumerate(items):
        span_id = rng.randbytes(8)
        if index % SPANS_PER_TRACE == 0:
            trace_id = rng.randbytes(16)
            root_id = span_id
        item.trace_id = trace_id
        item.encoded_body = delimited(b"\x2a", item.body.encode())
        item.encoded_attributes = attributes(item, SPAN_ATTRIBUTES)
        ids = delimited(b"\x0a", trace_id) + delimited(b"\x12", span_id)
        role = SERVER if span_id == root_id else delimited(b"\x22", root_id) + INTERNAL
        end = item.time_unix_nano + min(int(rng.lognormvariate(17, 1)), SPAN_NANOS_MAX)
        times = struct.pack("<BQBQ", 0x39, item.time_unix_nano, 0x41, end)
        yield item, ids + role + item.encoded_body + times + item.encoded_attributes


def zigzag(number):
    return VARINTS[number << 1 ^ number >> 31]


def histogram_points(items, shape, rng):
    """Yields each item with its `ExponentialHistogramDataPoint`."""
    for item in items:
        point = item.body
        times = struct.pack("<BQBQ", 0x11, point.start_unix_nano, 0x19, item.time_unix_nano)
        totals = struct.pack("<BQBd", 0x21, sum(point.counts), 0x29, point.sum)
        counts = delimited(b"\x12", b"".join(map(VARINTS.__getitem__, point.counts)))
        buckets = b"\x30" + zigzag(point.scale) + delimited(b"\x42", b"\x08" + zigzag(point.offset) + counts)
        yield item, PAIRS.encode(item.attributes) + times + totals + buckets


def scope_records(entries):
    """Encodes pairs of an item and its message as the records of `ScopeLogs` or `ScopeSpans`."""
    return b"".join([delimited(b"\x12", message) for _, message in entries])


def scope_metrics(entries):
    """Same as `scope_records`, for `ScopeMetrics`."""
    points = {}
    for item, message in entries:
        points.setdefault(item.body.name, []).append(delimited(b"\x0a", message))
    return b"".join(
        field(2, field(1, name.encode()) + field(3, b"s") + field(10, b"".join(encoded) + CUMULATIVE))
        for name, encoded in points.items()
    )


ENCODERS = {
    "logs": (log_records, scope_records),
    "traces": (spans, scope_records),
    "metrics": (histogram_points, scope_metrics),
}


def request(entries_by_resource, encode_scope):
    return b"".join(
        field(1, field(1, resource) + field(2, SCOPE + encode_scope(entries)))
        for resource, entries in entries_by_resource.items()
    )


def requests(shape, items, seed):
    """Yields each encoded request with its items."""
    encode_items, encode_scope = ENCODERS[shape.signal]
    batch, entries_by_resource, size = [], {}, 0
    for item, message in encode_items(items, shape, random.Random(f"ids {seed}")):
        resource = PAIRS.encode(item.resource)
        size += len(message) + (0 if resource in entries_by_resource else len(resource))
        entries_by_resource.setdefault(resource, []).append((item, message))
        batch.append(item)
        if len(batch) == REQUEST_ITEMS_MAX or size >= REQUEST_BYTES_MAX:
            yield request(entries_by_resource, encode_scope), batch
            batch, entries_by_resource, size = [], {}, 0
    if batch:
        yield request(entries_by_resource, encode_scope), batch
