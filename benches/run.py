#!/usr/bin/env python3
"""Run a benchmark suite, and print its results as Markdown. Needs Linux and Python 3.15.

    cargo build --release && cargo build --release -p oteld-benches
    benches/run.py ingest
    benches/run.py search --help

Servers listen on loopback ports, and store their data under $TMPDIR.
Exit status: 0 success, 1 a server, request or check failed, 2 wrong usage.
"""

import argparse
import http.client
import importlib
import pathlib
import signal
import subprocess
import sys
import tempfile

from harness.command import UsageError, add_common_options
from harness.server import BenchmarkError

SUITES = (
    "ingest",
    "cost",
    "protocols",
    "search",
    "metrics",
    "shapes",
    "tiering",
    "aggregates",
    "dashboards",
    "rules",
    "analysis",
    "deletion",
    "migration",
    "tenants",
    "tuning",
    "membership",
    "cluster",
    "aging",
    "scale",
    "month",
    "year",
    "build",
)


def parse_options():
    layout = argparse.RawDescriptionHelpFormatter
    root = argparse.ArgumentParser(description=__doc__, formatter_class=layout)
    parsers = root.add_subparsers(title="suites", metavar="SUITE", required=True)
    for name in SUITES:
        suite = importlib.import_module(f"suites.{name}")
        summary = suite.__doc__.splitlines()[0]
        parser = parsers.add_parser(name, help=summary, description=suite.__doc__, formatter_class=layout)
        parser.set_defaults(suite=suite, parser=parser, data=None)
        suite.add_options(parser.add_argument)
        add_common_options(parser.add_argument_group("common options").add_argument)
    return root.parse_args()


def main():
    options = parse_options()
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        with tempfile.TemporaryDirectory(prefix="oteld-bench-") as temporary:
            options.data = options.data or pathlib.Path(temporary)
            options.suite.run(options)
    except UsageError as error:
        options.parser.error(str(error))
    except (BenchmarkError, OSError, http.client.HTTPException, subprocess.SubprocessError) as error:
        sys.exit(f"{options.parser.prog}: {error}")
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
