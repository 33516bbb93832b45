#!/usr/bin/env python3
"""Tests tiering to an S3 server (moto): server-side encryption, a restart, the block cache under faults, and a bucket outage.

Prints PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import json
import pathlib
import re
import shutil
import subprocess
import sys

from oteld import Oteld, Queries, free_ports, start_s3, unencrypted_objects

ITEMS = 60_000


def check_cache(oteld, start, queries, metric, cache_dir):
    """Checks the block cache across SIGKILL, corruption and a full disk. Returns the failures."""
    expected, failed = queries.rows(), []

    def check(what, is_true):
        if queries.rows() != expected or not is_true():
            failed.append(f"block cache: {what}")

    def hits(tier):
        return metric(f'oteld_object_store_cache_hits_total{{tier="{tier}"}}')

    check("a repeated read hits the memory tier", lambda: hits("memory") > 0)
    oteld.kill()
    start()
    check("the disk tier survives SIGKILL", lambda: hits("disk") > 0)
    oteld.kill()
    for file in cache_dir.glob("blocks-*/*"):
        content = bytearray(file.read_bytes())
        content[6000::4096] = bytes(byte ^ 1 for byte in content[6000::4096])
        file.write_bytes(content)
    start()
    check("corrupt blocks are fetched again", lambda: metric("oteld_object_store_fetched_bytes_total") > 500_000)
    oteld.kill()
    start("--set", "storage.min_free_bytes=1PiB")
    check("a full disk releases the disk tier", lambda: hits("memory") > 0 and not any(cache_dir.glob("blocks-*/*")))
    return failed


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", required=True, type=pathlib.Path, help="directory with oteld and otelload")
    parser.add_argument("--work", required=True, type=pathlib.Path, help="an empty directory")
    options = parser.parse_args()
    options.work.mkdir(exist_ok=True)
    moto = start_s3(options.work, "history")
    grpc, http, query, node = (f"127.0.0.1:{port}" for port in free_ports(4))
    config = options.work / "oteld.yaml"
    settings = {
        "node": {"data_dir": str(options.work / "data")},
        "listen": {"otlp_grpc": grpc, "otlp_http": http, "query": query, "node": node},
        "meta": {"replication_factor": 1, "shards": 4},
        # Tier every segment immediately.
        "storage": {"memtable_bytes_max": "1MiB", "full_compaction_after": 0},
        "object_store": {"url": "s3://history/oteld", "tier_after": 0, "cache_bytes_max": "128MiB"},
    }
    config.write_text(json.dumps(settings))
    oteld, queries = Oteld(options.binaries / "oteld", options.work / "oteld.log"), Queries(query)

    def start(*flags):
        oteld.start(["run", "--config", config, *flags])
        oteld.wait("oteld is ready", lambda: queries.text("/readyz") is not None)

    def metric(name):
        found = re.search(rf"^{name}(?:\{{.*\}})? (\d+)", queries.text("/metrics") or "", re.MULTILINE)
        return int(found.group(1)) if found else 0

    start()
    for signal in ("logs", "traces", "metrics"):
        load = [options.binaries / "otelload", signal, "--endpoint", f"http://{grpc}"]
        subprocess.run([*load, "--items", str(ITEMS)], check=True, stdout=subprocess.DEVNULL)
    oteld.wait("segments moved", lambda: metric("oteld_store_tiered_size_bytes") > 1_000_000)
    before = queries.rows()
    print(f"{metric('oteld_store_tiered_size_bytes')} bytes are in the bucket, {metric('oteld_store_segment_size_bytes')} on the disk")
    stopped = oteld.stop()
    start()
    after = queries.rows()
    failed = check_cache(oteld, start, queries, metric, options.work / "data" / "object-cache")
    if not before == after or sum(count for count, _ in after) < 3 * ITEMS:
        failed.append(f"rows changed across a restart: {before} before, {after} after")
    failed.extend(f"{key} is not encrypted" for key in unencrypted_objects("history"))
    moto.kill()
    oteld.stop()
    # Start with a cold cache.
    shutil.rmtree(options.work / "data" / "object-cache")
    start()
    subprocess.run([*load, "--items", "1000"], check=True, stdout=subprocess.DEVNULL)
    answer = queries.get("/prometheus/api/v1/query", query="count({__name__=~'.+'})", partial_response="true")
    if not (answer.get("data", {}).get("result") and "may lack rows" in json.dumps(answer.get("warnings"))):
        failed.append(f"without the bucket, a query does not show recent rows and say that old ones are missing: {answer}")
    oteld.stop()
    if stopped != 0:
        failed.append(f"oteld ended with {stopped}")
    print("\n".join(f"FAIL: {what}" for what in failed) or "PASS")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
