"""Declares the command-line options that suites share."""

import argparse
import os
import pathlib
import re

from harness.report import PEERS

TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR") or pathlib.Path(__file__).resolve().parents[2] / "target")
REPEATED = {"action": "append", "default": []}


class UsageError(Exception):
    """An invalid combination of options."""


def labelled_binary(text):
    match = re.fullmatch(r"([\w-]+)=(.+)", text)
    if not match or match[1] in PEERS:
        raise argparse.ArgumentTypeError(f"expected LABEL=BINARY with a label other than {', '.join(PEERS)}")
    return match.groups()


def positive(text):
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def add_common_options(add):
    """Declares the options of every suite."""
    add(
        "--bin",
        type=pathlib.Path,
        default=TARGET / "release",
        metavar="DIR",
        help="run the binaries in this directory [target/release]",
    )
    add("--set", metavar="KEY=VALUE", help="pass a configuration key to oteld; repeatable", **REPEATED)
    add("--cpus", metavar="LIST", help="pin the servers to these CPUs with taskset")


def add_query_options(add):
    """Declares the options of the suites that compare the query latency of builds."""
    add(
        "--oteld",
        type=labelled_binary,
        metavar="LABEL=BINARY",
        help="run this build; repeatable [the build in --bin, if no server is named]",
        **REPEATED,
    )
    add("--only", type=re.compile, default="", metavar="REGEX", help="run only queries whose names match")
    add("--repeat", type=positive, default=5, help="run each query up to this often [%(default)s]")
    add("--timeout", type=positive, default=60, help="cancel a query after this many seconds [%(default)s]")


def add_dataset_options(add):
    """Declares the options of the suites that can keep their data and results for later runs."""
    add("--data", type=pathlib.Path, metavar="DIR", help="keep data and results in this directory")
    add("--saved", metavar="LABEL", help="show the latest results of a server without running it", **REPEATED)
    add("--reload", metavar="LABEL", help="delete the data and results of a server, and load it again", **REPEATED)
    add("--seed", type=int, help="seed the data [1]")
    add("--list", action="store_true", help="print the requests instead of running them")


def builds(options, has_other_servers=False):
    """Returns the label and the binary of each oteld build to measure."""
    if options.oteld or has_other_servers:
        return options.oteld
    return [("oteld", options.bin / "oteld")]
