"""Parses shared command-line arguments, and runs a benchmark's main function."""

import argparse
import pathlib
import re
import signal
import sys

from harness.report import PEER
from harness.server import BenchmarkError

REPEATED = {"action": "append", "default": []}


def labelled_binary(text):
    match = re.fullmatch(r"([\w-]+)=(.+)", text)
    if not match or match[1] == PEER:
        raise argparse.ArgumentTypeError(f"expected LABEL=BINARY with a label other than {PEER}")
    return match.groups()


def positive(text):
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def option_parser(description):
    """Returns a parser with the options that all benchmarks have."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--data", type=pathlib.Path, required=True, metavar="DIR", help="keep data and results in this directory")
    add("--oteld", type=labelled_binary, metavar="LABEL=BINARY", help="run this build; repeatable", **REPEATED)
    add("--saved", metavar="LABEL", help="show the latest results of a server without running it", **REPEATED)
    add("--reload", metavar="LABEL", help="delete the data and results of a server, and load it again", **REPEATED)
    add("--set", metavar="KEY=VALUE", help="pass a configuration key to oteld", **REPEATED)
    add("--seed", type=int, help="seed the data [1]")
    add("--cpus", metavar="LIST", help="pin the servers to these CPUs with taskset")
    add("--only", type=re.compile, default="", metavar="REGEX", help="run only queries whose names match")
    add("--repeat", type=positive, default=5, help="run each query this often, or once if it takes 3 s [%(default)s]")
    add("--timeout", type=int, default=60, help="cancel a query after this many seconds [%(default)s]")
    add("--list", action="store_true", help="print the requests instead of running them")
    return parser


def run_main(name, main):
    # Unwinding stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        sys.exit(main())
    except (BenchmarkError, OSError) as failure:
        sys.exit(f"{name} benchmark: {failure}")
