"""Gives a Prometheus three hours of history with every kind of sample, and compares it with a copy.

    history.py write PROMETHEUS_URL
    history.py compare PROMETHEUS_URL OTELD_URL
"""

import json
import math
import struct
import sys
import time
import urllib.parse
import urllib.request

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
STALE = struct.pack("<Q", 0x7FF0000000000002)
SCRAPES = 360
INTERVAL_MS = 30_000
# Every series ends for ten scrapes here.
GAP = range(200, 210)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def zigzag(number):
    return varint(number << 1 ^ number >> 63)


def field(tag, payload):
    return varint(tag << 3 | 2) + varint(len(payload)) + payload


def double(tag, value):
    return bytes([tag << 3 | 1]) + (value if value is STALE else struct.pack("<d", value))


def sample(time_ms, value):
    return field(2, double(1, value) + b"\x10" + varint(time_ms))


def buckets(tag, offset, counts, is_float):
    """Encodes two spans with a gap between them."""
    spans = [(offset, 1), (2, len(counts) - 1)]
    encoded = b"".join(field(tag, b"\x08" + zigzag(gap) + b"\x10" + varint(length)) for gap, length in spans)
    if is_float:
        return encoded + field(tag + 2, struct.pack(f"<{len(counts)}d", *counts))
    return encoded + field(tag + 1, b"".join(zigzag(count - before) for before, count in zip([0, *counts], counts)))


def histogram(time_ms, scrape, is_float):
    """Encodes a counter that gains a bucket, and later resets."""
    step = (scrape % 300 + 1) * (0.25 if is_float else 1)
    positive = [step, 3 * step, 1000 * step * step] + [step] * (scrape % 300 >= 50)
    negative = [2 * step, step]
    count = sum(positive + negative) + step
    if is_float:
        counts = double(2, count) + double(7, step)
    else:
        counts = b"\x08" + varint(count) + b"\x30" + varint(step)
    layout = b"\x20" + zigzag(3) + double(5, 0.001 if is_float else 2**-128)
    sides = buckets(8, 1, negative, is_float) + buckets(11, -2, positive, is_float)
    return field(4, counts + double(3, 1.1 * count) + layout + sides + b"\x78" + varint(time_ms))


def scraped(time_ms, scrape):
    """Returns the samples of a scrape by metric name."""
    if scrape in GAP:
        end = double(3, STALE) + b"\x78" + varint(time_ms)
        # The count makes the marker a float histogram. Prometheus drops those that precede an integer one in a request.
        markers = {"latency_seconds": field(4, end), "size_bytes": field(4, double(2, 1) + end)}
        markers |= dict.fromkeys(("requests_total", "temperature"), sample(time_ms, STALE))
        return markers if scrape == GAP.start else {}
    special = {10: math.nan, 11: math.inf, 12: -math.inf, 13: 0.0}
    return {
        "requests_total": sample(time_ms, scrape * scrape),
        "temperature": sample(time_ms, special.get(scrape, 20 * math.sin(scrape))),
        "latency_seconds": histogram(time_ms, scrape, is_float=False),
        "size_bytes": histogram(time_ms, scrape, is_float=True),
    }


def write(url):
    start_ms = int(time.time()) * 1000 - SCRAPES * INTERVAL_MS - 60_000
    message = b""
    for scrape in range(SCRAPES):
        jitter_ms = scrape * scrape % 7
        for name, encoded in scraped(start_ms + scrape * INTERVAL_MS + jitter_ms, scrape).items():
            labels = [(b"__name__", name.encode()), (b"job", b"shop")]
            message += field(1, b"".join(field(1, field(1, key) + field(2, text)) for key, text in labels) + encoded)
    # A Snappy block with one literal.
    body = varint(len(message)) + b"\xfc" + struct.pack("<I", len(message) - 1) + message
    OPENER.open(urllib.request.Request(f"{url}/api/v1/write", body, {"Content-Type": "application/x-protobuf"})).close()


def rounded(value):
    """Rounds the numbers in a response, because bucket bounds can differ in their last digits."""
    if isinstance(value, dict):
        return {key: item if key == "metric" else rounded(item) for key, item in value.items()}
    if isinstance(value, list):
        return list(map(rounded, value))
    return f"{float(value):.13g}"


def compare(*urls):
    """Compares the raw samples, and a range query, in which a series ends early only at a stale marker."""
    now = int(time.time())
    requests = {
        "query": {"query": '{job="shop"}[4h]', "time": now},
        "query_range": {"query": '{job="shop"}', "start": now - 4 * 3600, "end": now, "step": 20},
    }
    for path, parameters in requests.items():
        query = urllib.parse.urlencode(parameters)
        responses = (json.load(OPENER.open(f"{url}/api/v1/{path}?{query}")) for url in urls)
        source, copy = ({of["metric"]["__name__"]: rounded(of) for of in body["data"]["result"]} for body in responses)
        if different := [name for name in source | copy if source.get(name) != copy.get(name)]:
            sys.exit(f"{path} differs for {', '.join(different)}")
        print(f"{path}: {len(source)} equal series")


if __name__ == "__main__":
    {"write": write, "compare": compare}[sys.argv[1]](*sys.argv[2:])
