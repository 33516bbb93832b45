#!/usr/bin/env python3
"""Tests a Prometheus HA pair that sends floats, native histograms, exemplars and metadata through two fronts. The meta
node is killed first, and later the preferred replica. oteld must return the answers of that replica, and then those of
the other one, which uses remote write 2.0 and custom buckets if it is Prometheus 3.

Prints PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import contextlib
import http.server
import json
import math
import pathlib
import struct
import subprocess
import threading
import time

from oteld import Oteld, Queries, free_ports

# Prometheus 2 has other range bounds and interpolation.
QUERIES_OF_VERSION_3 = (
    "sum(rate(shop_wait_seconds[RANGE]))",
    "histogram_quantile(0.7, rate(shop_wait_seconds[RANGE]))",
    "histogram_quantile(0.3, rate(shop_size_bytes[RANGE]))",
    "histogram_avg(avg_over_time(shop:rate[RANGE]))",
    "increase(shop_orders_total[RANGE])",
)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(*fields):
    """Encodes (field number, value) pairs as protobuf."""
    out = b""
    for number, value in fields:
        if isinstance(value, int):
            out += varint(number << 3) + varint(value)
        elif isinstance(value, float):
            out += varint(number << 3 | 1) + struct.pack("<d", value)
        else:
            out += varint(number << 3 | 2) + varint(len(value)) + value
    return out


class Target(http.server.BaseHTTPRequestHandler):
    """Serves metrics that grow with time, as `io.prometheus.client.MetricFamily` messages."""

    started = time.time()

    def do_GET(self):
        second, count = int(time.time()), int(10 * (time.time() - self.started)) + 1
        zigzag = lambda number: 2 * abs(number) - (number < 0)
        span = lambda offset, length: message((1, zigzag(offset)), (2, length))
        trace = message((1, b"trace_id"), (2, b"%032x" % second))
        counter = message((1, float(count)), (2, message((1, trace), (2, 1.0), (3, message((1, second))))))
        native = message((1, 8 * count), (2, 7.5 * count), (5, zigzag(3)), (6, 0.001), (7, count))
        native += message((9, span(2, 1)), (10, zigzag(count)), (12, span(-3, 2)), (12, span(40, 1)))
        native += message(*((13, zigzag(delta * count)) for delta in (1, 2, -1)))
        classic = message((1, 4 * count), (2, 9.0 * count), *((3, message((1, n * count), (2, 2.5 * n))) for n in (1, 3)))
        self.send_response(200)
        self.send_header(
            "Content-Type", "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"
        )
        self.end_headers()
        for name, kind, value in (
            (b"shop_orders_total", 0, (3, counter)),
            (b"shop_wait_seconds", 4, (7, native)),
            (b"shop_size_bytes", 4, (7, classic)),
        ):
            family = message((1, name), (2, b"Help of " + name), (3, kind), (4, message(value)))
            self.wfile.write(varint(len(family)) + family)

    def log_message(self, *_):
        pass


def data(server, endpoint, **parameters):
    body = server.get(f"/prometheus/api/v1/{endpoint}", **parameters)
    if body.get("status") != "success":
        raise SystemExit(f"FAIL: {endpoint} {parameters}: {body}")
    return body["data"]


def samples(server, query, at):
    """Returns the floats and histograms of an instant query by labels and time."""
    found = {}
    for series in data(server, "query", query=query, time=at)["result"]:
        single = [series[key] for key in ("value", "histogram") if key in series]
        for when, value in single + series.get("values", []) + series.get("histograms", []):
            found[json.dumps(series["metric"], sort_keys=True), when] = value
    return found


def exemplars(server, start, end):
    found = data(server, "query_exemplars", query="shop_orders_total", start=start, end=end)
    return {each["timestamp"]: [series["seriesLabels"], each] for series in found for each in series["exemplars"]}


def sent(prometheus, counter):
    return Queries(f"{prometheus.address}/prometheus").count(f"prometheus_remote_storage_{counter}")


def is_alike(one, other):
    """Compares JSON values, allowing for rounding."""
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(is_alike(one[key], other[key]) for key in one)
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(is_alike, one, other))
    with contextlib.suppress(TypeError, ValueError):
        return one == other or math.isclose(float(one), float(other), rel_tol=1e-9)
    return False


def expect(what, read, prometheus, oteld, is_exact=True):
    """Waits until `read` returns the entries of `prometheus` from `oteld`; if `is_exact`, no others."""
    deadline = time.monotonic() + 60
    while True:
        expected, found = read(prometheus), read(oteld)
        keys = expected.keys() | (found.keys() if is_exact else set())
        differ = [(key, expected.get(key), found.get(key)) for key in keys if not is_alike(expected.get(key), found.get(key))]
        if expected and not differ:
            return print(f"{what}: {len(expected)} equal")
        if time.monotonic() > deadline:
            raise SystemExit(f"FAIL: {what}: {len(differ)} of {len(expected)} differ: {differ[:3]}")
        time.sleep(0.5)


def launch(options, name, binary, config, arguments):
    """Starts a process, whose first argument after `arguments` is the path of its configuration."""
    path, process = options.work / f"{name}.yaml", Oteld(binary, options.work / f"{name}.log")
    path.write_text(json.dumps(config))
    process.start([*arguments, path])
    options.cleanup.callback(process.kill)
    return process


def start_cluster(options, addresses):
    """Starts a meta node, a storage node and two fronts. Returns the process and the client of each."""
    nodes, seed = [], None
    for number, role in enumerate(("meta", "storage", "front", "front")):
        listen = {key: next(addresses) for key in ("otlp_grpc", "otlp_http", "query", "node")}
        name, seed = f"{role}-{number}", seed or listen["node"]
        config = {
            "node": {"name": name, "roles": [role], "data_dir": str(options.work / name)},
            "listen": listen,
            "meta": {"members": [f"meta-0={seed}"], "replication_factor": 1, "shards": 4},
        }
        nodes.append((launch(options, name, options.oteld, config, ["run", "--config"]), Queries(listen["query"])))
    for process, client in nodes:
        process.wait("oteld is ready", lambda: client.text("/readyz") is not None)
    return nodes


def start_prometheus(options, replica, address, target, front, uses_version_2):
    scrape = {"job_name": "shop", "static_configs": [{"targets": [target]}]}
    write = {
        "url": f"{front.url}/api/v1/write",
        "send_exemplars": True,
        "send_native_histograms": True,
        "queue_config": {"batch_send_deadline": "200ms"},
    }
    features = "native-histograms,exemplar-storage"
    if uses_version_2:
        write["protobuf_message"], scrape["convert_classic_histograms_to_nhcb"] = "io.prometheus.write.v2.Request", True
        features += ",metadata-wal-records"
    else:
        write["metadata_config"] = {"send_interval": "1s"}
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s", "external_labels": {"__replica__": replica}},
        "rule_files": ["rules.yaml"],
        "scrape_configs": [scrape],
        "remote_write": [write],
    }
    arguments = [f"--enable-feature={features}", f"--storage.tsdb.path={options.work / replica}"]
    arguments += [f"--web.listen-address={address}", "--web.route-prefix=/prometheus", "--config.file"]
    process, client = launch(options, replica, options.prometheus, config, arguments), Queries(address)
    process.wait("Prometheus is ready", lambda: client.text("/prometheus/-/ready") is not None)
    return process, client


def start_reader(options, address, front):
    """Starts a Prometheus that has no samples of its own."""
    config = {"remote_read": [{"url": f"{front.url}/api/v1/read", "read_recent": True}]}
    arguments = [f"--storage.tsdb.path={options.work / 'reader'}", f"--web.listen-address={address}"]
    process = launch(options, "reader", options.prometheus, config, [*arguments, "--web.route-prefix=/prometheus", "--config.file"])
    client = Queries(address)
    process.wait("Prometheus is ready", lambda: client.text("/prometheus/-/ready") is not None)
    return client


def observe(process, client):
    """Waits for several scrapes and rule evaluations. Returns their start and end in Unix seconds."""
    start = int(time.time()) + 1
    count = lambda name: sum(when > start for _, when in samples(client, f"{name}[1m]", int(time.time())))
    process.wait("Prometheus has samples", lambda: min(count("shop_orders_total"), count("shop:rate")) >= 4)
    return start, int(time.time())


def check(options):
    version = subprocess.check_output([options.prometheus, "--version"], stderr=subprocess.STDOUT, text=True)
    is_version_3 = "version 2." not in version
    # Prometheus 2.42 sends native histograms correctly, but its own queries can return other counts. With version 3, the
    # rule yields float histograms.
    series = "{__name__=~'shop.*|up'}" if is_version_3 else "{__name__=~'shop.*|up', __name__!='shop_wait_seconds'}"
    rule = {"record": "shop:rate", "expr": f"rate({'shop_wait_seconds' if is_version_3 else 'shop_orders_total'}[5s])"}
    (options.work / "rules.yaml").write_text(json.dumps({"groups": [{"name": "shop", "rules": [rule]}]}))
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Target)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    addresses, target = (f"127.0.0.1:{port}" for port in free_ports(19)), f"127.0.0.1:{server.server_port}"
    (meta, _), _, (_, oteld), (_, other_front) = start_cluster(options, addresses)
    first, a = start_prometheus(options, "a", next(addresses), target, oteld, False)
    second, b = start_prometheus(options, "b", next(addresses), target, other_front, is_version_3)
    for process, client in ((first, a), (second, b)):
        process.wait("Prometheus sends histograms", lambda: sent(client, "histograms_total") > 3)
    meta.kill()

    begin, end = observe(first, a)
    raw = lambda start, end, series=series: lambda server: {
        key: value for key, value in samples(server, f"{series}[{end - start}s]", end).items() if key[1] > start
    }
    # The other replica may fill in for a slow scrape. The spacing of the samples is checked below.
    expect("samples of the preferred replica", raw(begin, end), a, oteld, is_exact=False)
    expect("exemplars", lambda server: exemplars(server, begin, end), a, oteld, is_exact=False)
    families = lambda server: {name: of for name, of in data(server, "metadata").items() if name.startswith("shop_")}
    expect("metadata", families, a, oteld)
    shown, scraped = ({when for _, when in samples(each, f"up[{end - begin}s]", end)} for each in (oteld, a))
    preferred, others = shown & scraped, shown - scraped
    if any(abs(one - other) < 0.7 for one in preferred for other in others):
        raise SystemExit(f"FAIL: samples of both replicas are visible: {preferred}, {others}")
    first.kill()

    start, end = observe(second, b)
    expect("samples after the failover", raw(start, end), b, oteld)
    reader = start_reader(options, next(addresses), oteld)
    without_rules = series.replace("shop.*", "shop_.*")
    expect("samples by remote read", raw(start, end, without_rules), b, reader)
    expect("exemplars after the failover", lambda server: exemplars(server, start, end), b, oteld)
    # The target derives the histogram from the counter. Five eighths of its observations are between -0.5 and 1.
    orders, waits = (f"last_over_time({name}[{end - start}s])" for name in ("shop_orders_total", "shop_wait_seconds"))
    short_waits = {b: f"5 * {orders}", oteld: f"histogram_count({waits}) * histogram_fraction(-0.5, 1, {waits})"}
    expect("histogram buckets", lambda server: samples(server, short_waits[server], end), b, oteld)
    queries = [query.replace("RANGE", f"{end - start}s") for query in QUERIES_OF_VERSION_3 if is_version_3]
    for query in [f"resets(shop_orders_total[{end - begin}s])", *queries]:
        expect(query, lambda server: samples(server, query, end), b, oteld)
    for kind in ("samples", "histograms", "exemplars"):
        if failed := sent(b, f"{kind}_failed_total"):
            raise SystemExit(f"FAIL: Prometheus counts {failed} {kind} as failed")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--oteld", required=True)
    parser.add_argument("--prometheus", required=True)
    parser.add_argument("--work", required=True, type=pathlib.Path, help="an empty directory")
    options = parser.parse_args()
    options.work.mkdir(exist_ok=True)
    with contextlib.ExitStack() as options.cleanup:
        check(options)
    print("PASS")


if __name__ == "__main__":
    main()
