"""Splits encoded OTLP requests into items, and combines items into requests of another size."""

import collections
import typing

VARINT, FIXED64, LENGTH_DELIMITED, FIXED32 = 0, 1, 2, 5
FIXED_BYTES = {FIXED64: 8, FIXED32: 4}
# The field numbers that lead from a request to its items: resource, scope, and then log record, span or metric.
# A metric contains a gauge, a sum or a histogram, which contains the data points.
ITEM_PATHS = {
    "logs": ({1}, {2}, {2}),
    "traces": ({1}, {2}, {2}),
    "metrics": ({1}, {2}, {2}, {5, 7, 9}, {1}),
}


class Item(typing.NamedTuple):
    # The enclosing messages, outermost first: the field number of each, and its encoded fields other than children.
    envelopes: tuple
    number: int
    content: bytes


def read_varint(data, offset):
    """Returns a number and the offset after it."""
    value = shift = 0
    while data[offset] & 0x80:
        value |= (data[offset] & 0x7F) << shift
        shift += 7
        offset += 1
    return value | data[offset] << shift, offset + 1


def fields(message):
    """Yields the number, the content and the complete encoding of each field."""
    end = 0
    while end < len(message):
        start = end
        key, offset = read_varint(message, start)
        wire_type = key & 7
        if wire_type == LENGTH_DELIMITED:
            length, offset = read_varint(message, offset)
            end = offset + length
        elif wire_type == VARINT:
            _, end = read_varint(message, offset)
        else:
            end = offset + FIXED_BYTES[wire_type]
        yield key >> 3, message[offset:end], message[start:end]


def split(message, path, envelopes=()):
    """Yields the items of a message. `path` is a value of `ITEM_PATHS`."""
    for number, content, _ in fields(message):
        if number not in path[0]:
            continue
        if len(path) == 1:
            yield Item(envelopes, number, content)
        else:
            header = b"".join(encoded for child, _, encoded in fields(content) if child not in path[1])
            yield from split(content, path[1:], (*envelopes, (number, header)))


def varint(value):
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def field(number, content):
    return varint(number << 3 | LENGTH_DELIMITED) + varint(len(content)) + content


def combine(items, depth=0):
    """Encodes a request. Items with equal envelopes share them."""
    if depth == len(items[0].envelopes):
        return b"".join(field(item.number, item.content) for item in items)
    groups = collections.defaultdict(list)
    for item in items:
        groups[item.envelopes[depth]].append(item)
    return b"".join(field(number, header + combine(group, depth + 1)) for (number, header), group in groups.items())
