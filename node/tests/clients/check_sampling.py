#!/usr/bin/env python3
"""Tests that the Jaeger remote sampler of OpenTelemetry's JavaScript SDK follows `otelctl sampling remote`.

Prints one line per check, then PASS or FAIL; exits with 0 or 1.
"""

import argparse
import json
import pathlib
import subprocess
import sys

from check_otlp import Checks, start

TRACES = 400
OPERATIONS = ["GET /health", "POST /pay", "GET /cart"]
# The sampler does not escape this name.
SERVICE = "c++ shop"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", required=True, type=pathlib.Path, help="the directory with oteld and otelctl")
    parser.add_argument("--data-dir", required=True, help="an empty directory for the cluster's data")
    parser.add_argument("--script", required=True, help="sampler.js, next to its Node modules")
    options = parser.parse_args()
    oteld, queries, _, address = start(options.binaries / "oteld", options.data_dir)
    checks = Checks()

    def otelctl(tenant, *arguments):
        command = [options.binaries / "otelctl", "--endpoint", queries.address, "--tenant", tenant, "-o", "json", *arguments]
        return json.loads(subprocess.check_output(command))

    def sampled(tenant):
        """Runs the SDK, and returns the stored spans of each operation and then the child spans."""
        command = ["node", options.script, f"http://{address}", tenant, SERVICE, str(TRACES), *OPERATIONS]
        subprocess.run(command, check=True, timeout=120)
        counts = {of["name"]: of["count"] for of in otelctl(tenant, "services", SERVICE)["services"][0]["operations"]}
        return [counts.get(name, 0) for name in [*OPERATIONS, "child"]]

    try:
        otelctl("rules", "sampling", "remote", "0.25", "--service", SERVICE)
        for operation, probability in zip(OPERATIONS, "01"):
            otelctl("rules", "sampling", "remote", probability, "--service", SERVICE, "--operation", operation)
        health, pay, cart, children = sampled("rules")
        checks.equal("the rules of operations apply", [health, pay], [0, TRACES])
        # Six standard deviations.
        checks.equal(f"the service's rule keeps about 100 traces: {cart}", abs(cart - 100) < 52, True)
        checks.equal("traces are whole", children, pay + cart)
        checks.equal("a tenant without a policy keeps all traces", sampled("other"), [TRACES] * 3 + [3 * TRACES])
    finally:
        oteld.stop()
    return checks.report(oteld, "the SDK applies the served probabilities")


if __name__ == "__main__":
    sys.exit(main())
