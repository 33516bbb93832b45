"""Lists the clusters to compare, and relates their results."""

import typing

from harness.command import builds
from harness.report import number, print_rows

BASE_NODES = 3


class Variant(typing.NamedTuple):
    build: str
    nodes: int


def variants(options):
    """Returns each size of each build. Builds take turns, so that a busy machine affects all alike."""
    return [Variant(build, nodes) for nodes in options.nodes for build, _ in builds(options)]


def ratio(value, base):
    return number(value / base if base else None, 2)


def ratio_cells(variant, values):
    """Compares one of `values`, which are by variant, with three nodes and with the first build."""
    first_build = next(iter(values)).build
    return {
        f"/ {BASE_NODES} nodes": ratio(values[variant], values.get(variant._replace(nodes=BASE_NODES))),
        f"/ {first_build}": ratio(values[variant], values[variant._replace(build=first_build)]),
    }


def print_table(title, rows):
    print(f"{title}\n")
    print_rows(rows)
    print(flush=True)
