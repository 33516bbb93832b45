#!/usr/bin/env python3
"""Compares builds of oteld on tiered data: the first query, and repeated queries through the block cache.

    benches/cold_queries.py /tmp/earlier target/release

The first build writes the data, and each build then serves a copy of it. The object store is a local directory, so
the times include no network latency. Prints a Markdown table of medians in milliseconds.
"""

import argparse
import pathlib
import re
import shutil
import statistics
import subprocess
import tempfile
import time

from queries import START_SECONDS, Build, questions

QUERIES = ["logs: absent word", "logs: count of a phrase", "logs: by trace id", "traces: by id", "traces: absent attribute value"]


class Node(Build):
    """A single node that tiers every segment immediately."""

    def __init__(self, binaries, data, bucket):
        self.grpc, self.url = "127.0.0.1:25200", "http://127.0.0.1:25201"
        settings = [f"node.data_dir={data}", f"object_store.url=file://{bucket}", "meta.replication_factor=1"]
        settings += [f"listen.otlp_grpc={self.grpc}", "listen.otlp_http=", "listen.query=127.0.0.1:25201", "listen.node=127.0.0.1:25202"]
        # The old key names, which earlier builds accept too.
        settings += ["storage.settled_after_ms=0", "object_store.after_ms=0"]
        command = [f"{binaries}/oteld", "run", *(f"--set={setting}" for setting in settings)]
        self.process = subprocess.Popen(command, env={"OTELD_LOG": "oteld=error"})

    def __enter__(self):
        self.wait("ready", self.is_ready)
        return self

    def __exit__(self, *_):
        self.stop()

    def wait(self, what, condition):
        deadline = time.monotonic() + 5 * START_SECONDS
        while not condition():
            if self.process.poll() is not None or time.monotonic() > deadline:
                self.stop()
                raise SystemExit(f"oteld exited or timed out before it was {what}")
            time.sleep(0.05)

    def metric(self, name):
        return float(re.search(rf"^{name} (\S+)", self.get("/metrics").decode(), re.MULTILINE)[1])

    def is_tiered(self):
        return self.metric("oteld_store_tiered_size_bytes") > 10 * self.metric("oteld_store_segment_size_bytes")


def measure(binaries, data, bucket, query):
    """Returns the latency with an empty cache, when repeated, and after a restart, which leaves only the disk tier."""
    shutil.rmtree(data / "object-cache")
    with Node(binaries, data, bucket) as node:
        first, repeated = node.milliseconds(*query, 1), node.milliseconds(*query, 7)
    with Node(binaries, data, bucket) as node:
        return first, repeated, node.milliseconds(*query, 1)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+", help="directories with oteld; otelload is taken from the last one")
    parser.add_argument("--items", type=int, default=1_000_000, help="load this many items per signal [default: %(default)s]")
    parser.add_argument("--rounds", type=int, default=5, help="alternate between the builds this often [default: %(default)s]")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        seed, bucket = pathlib.Path(work, "seed"), pathlib.Path(work, "bucket")
        with Node(options.binaries[0], seed, bucket) as node:
            node.load(f"{options.binaries[-1]}/otelload", options.items)
            queries = questions(node)
            node.flush()
            node.wait("done tiering", node.is_tiered)
            print(f"{node.metric('oteld_store_tiered_size_bytes') / 2**20:.0f} MiB tiered; first / repeated / after a restart\n")
        copies = [shutil.copytree(seed, pathlib.Path(work, str(index))) for index in range(len(options.binaries))]
        print("| | " + " | ".join(options.binaries) + " |\n|---|" + "---|" * len(copies))
        for name in QUERIES:
            rounds = [[measure(*build, bucket, queries[name]) for build in zip(options.binaries, copies)] for _ in range(options.rounds)]
            cells = [" / ".join(f"{statistics.median(times):.1f}" for times in zip(*build)) for build in zip(*rounds)]
            print(f"| {name} | " + " | ".join(cells) + " |", flush=True)


if __name__ == "__main__":
    main()
