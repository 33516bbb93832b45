#!/usr/bin/env python3
"""Tests that DuckDB, Polars and chDB read the expected values from each table of a Parquet export.

Prints PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import json
import math
import pathlib
import subprocess

import chdb
import duckdb
import polars

from oteld import Oteld, Queries, free_ports

ITEMS = pathlib.Path(__file__).resolve().parents[1] / "cluster/every_field.jsonl"
START = 1767225600_000_000_000
TRACE = "0123456789abcdef0123456789abcdef"
ATTRIBUTES = {"array": '[-1,"x"]', "bytes": "AAH/", "double": "NaN", "empty": "", "map": '{"k":0.1}', "text": 'line\n"two"'}

# The values of some columns, by time and name. `time` is in nanoseconds after START.
EXPECTED = {
    "logs": {
        "time": [1, 3, 4],
        "service_name": ["shop"] * 3,
        "resource_attributes": [{"host.cores": "8", "service.name": "shop"}] * 3,
        "attributes": [ATTRIBUTES, {"twice": "1"}, {}],
        "trace_id": [TRACE, None, None],
        "severity_number": [17, 0, 0],
        "body": ["cannot load the cart", '{"items":9007199254740993}', None],
    },
    "spans": {
        "time": [0, 1],
        "duration_ns": [2000, 1500],
        "parent_span_id": [None, "00000000000000aa"],
        "kind": ["unspecified", "server"],
        "status_code": ["unset", "error"],
        "links": [[], [{"trace_id": "f" * 32, "span_id": "e" * 16, "trace_state": "b=2", "attributes": {"text": ATTRIBUTES["text"]}}]],
    },
    "samples": {
        "type": ["gauge", "counter", "gauge", "gauge", "gauge"],
        "temporality": [None, "delta", None, None, None],
        "value": [0.1, 7, "nan", "-inf", None],
        "flags": [0, 0, 0, 0, 1],
    },
    "histograms": {
        "name": ["size", "wait"],
        "count": [7, 3],
        "min": [-9, 0],
        "bounds": [[], [0.1, 0.5]],
        "counts": [[], [1, 0, 2]],
        "scale": [-1, None],
        "positive_offset": [-2, None],
        "positive_counts": [[1, 0, 2], []],
        "negative_counts": [[3], []],
    },
    "summaries": {"sum": [3], "quantiles": [[0.5, 1]], "values": [[1, 2]]},
}


def order(table):
    return ["time"] if table == "logs" else ["time", "name"]


def read_duckdb(path, table, column):
    value = f"epoch_ns(time) - {START}" if column == "time" else f'"{column}"'
    return [row[0] for row in duckdb.sql(f"SELECT {value} FROM '{path}' ORDER BY {', '.join(order(table))}").fetchall()]


def read_polars(path, table, column):
    values = polars.read_parquet(path).sort(order(table))[column]
    return (values.dt.epoch("ns") - START if column == "time" else values).to_list()


def read_chdb(path, table, column):
    value = f"toUnixTimestamp64Nano(time) - {START}" if column == "time" else f"`{column}`"
    settings = "output_format_json_quote_64bit_integers = 0, output_format_json_quote_denormals = 1"
    query = f"SELECT {value} AS found FROM file('{path}') ORDER BY {', '.join(order(table))} SETTINGS {settings}"
    return [json.loads(line)["found"] for line in str(chdb.query(query, "JSONEachRow")).splitlines()]


def normalized(value):
    """Converts the readers' forms of maps and of floats that are not finite."""
    if isinstance(value, dict):
        return {key: normalized(member) for key, member in value.items()}
    if isinstance(value, list):
        return [normalized(item) for item in value]
    return str(value) if isinstance(value, float) and not math.isfinite(value) else value


def export(options):
    query, grpc, http, node = (f"127.0.0.1:{port}" for port in free_ports(4))
    settings = [f"listen.query={query}", f"listen.otlp_grpc={grpc}", f"listen.otlp_http={http}", f"listen.node={node}"]
    settings += [f"node.data_dir={options.work / 'data'}", "meta.replication_factor=1"]
    oteld = Oteld(options.binaries / "oteld", options.work / "oteld.log")
    oteld.start(["run", *(f"--set={setting}" for setting in settings)])
    try:
        oteld.wait("oteld is ready", lambda: Queries(query).text("/readyz") is not None)
        otelctl = [options.binaries / "otelctl", "--endpoint", query]
        subprocess.run([*otelctl, "import", ITEMS, "--state-dir", options.work], check=True)
        for signal in ("metrics", "logs", "traces"):
            subprocess.run([*otelctl, "export", signal, options.work / "out", "--format", "parquet"], check=True)
    finally:
        oteld.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", required=True, type=pathlib.Path, help="directory with oteld and otelctl")
    parser.add_argument("--work", required=True, type=pathlib.Path, help="a new directory")
    options = parser.parse_args()
    options.work.mkdir(parents=True)
    export(options)
    failures = []
    for read in (read_duckdb, read_polars, read_chdb):
        for table, columns in EXPECTED.items():
            for column, expected in columns.items():
                found = normalized(read(options.work / f"out/{table}-00001.parquet", table, column))
                if found != expected:
                    failures.append(f"{read.__name__}: {table}.{column} is {found}, expected {expected}")
    if failures:
        raise SystemExit("\n".join([*failures, "FAIL"]))
    print("PASS")


if __name__ == "__main__":
    main()
