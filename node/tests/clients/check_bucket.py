#!/usr/bin/env python3
"""Tests `otelctl backup` to an encrypting S3-compatible server (moto), and `otelctl restore` into another cluster.

Prints PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import pathlib
import subprocess
import sys

from oteld import Oteld, Queries, free_ports, start_s3, unencrypted_objects

ITEMS = 20_000


class Dev:
    """`oteld dev` with one node."""

    def __init__(self, binary, work, name):
        self.grpc, http, self.query, node, _ = (f"127.0.0.1:{port}" for port in free_ports(5))
        self.queries, self.oteld = Queries(self.query), Oteld(binary, work / f"{name}.log")
        listen = ["--otlp-grpc", self.grpc, "--otlp-http", http, "--query", self.query, "--node-port", node.split(":")[1]]
        self.oteld.start(["dev", "--nodes", "1", "--no-self-telemetry", "--no-statistics", "--data-dir", work / name, *listen])
        self.oteld.wait("oteld is ready", lambda: self.queries.text("/readyz") is not None)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", required=True, type=pathlib.Path, help="directory with oteld, otelctl and otelload")
    parser.add_argument("--work", required=True, type=pathlib.Path, help="an empty directory")
    options = parser.parse_args()
    options.work.mkdir(exist_ok=True)
    server = start_s3(options.work, "backups")

    def otelctl(cluster, *arguments):
        command = [options.binaries / "otelctl", "--endpoint", cluster.query, *arguments]
        subprocess.run(command, check=True)

    first = Dev(options.binaries / "oteld", options.work, "first")
    for signal in ("metrics", "logs", "traces"):
        load = [options.binaries / "otelload", signal, "--endpoint", f"http://{first.grpc}", "--items", str(ITEMS)]
        subprocess.run(load, check=True, stdout=subprocess.DEVNULL)
    otelctl(first, "backup", "s3://backups/oteld")
    otelctl(first, "backup", "s3://backups/oteld", "--keep", "1")
    otelctl(first, "backup", "s3://backups/oteld", "--verify")
    held = first.queries.rows()
    first.oteld.stop()
    second = Dev(options.binaries / "oteld", options.work, "second")
    otelctl(second, "restore", "s3://backups/oteld")
    found = second.queries.rows()
    second.oteld.stop()
    unencrypted = unencrypted_objects("backups")
    server.kill()
    passed = not unencrypted and found == held and sum(rows for rows, _ in held) >= 3 * ITEMS
    print("PASS" if passed else f"FAIL: {held} were backed up, and {found} restored; not encrypted: {unencrypted}")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
