"""Measures the CPU time and traffic of an empty cluster with the default background jobs."""

from harness.report import number
from suites.cluster.comparison import print_table, ratio_cells, variants
from suites.cluster.servers import idle_cluster


def measure(variant, options):
    with idle_cluster(*variant, options, settings=()) as cluster:
        return cluster.meter.measure(options.seconds)


def rows(usages):
    cores = {variant: usage.cores / variant.nodes for variant, usage in usages.items()}
    for variant, usage in usages.items():
        node_seconds = usage.seconds * variant.nodes
        yield {
            **variant._asdict(),
            "gross CPU, % of a core": number(cores[variant] * 100, 2),
            **ratio_cells(variant, cores),
            "busiest node, % of a core": number(max(usage.node_cpu_seconds) / usage.seconds * 100, 2),
            "gross bytes/s": number(usage.bytes / node_seconds, 0),
            "gross messages/s": usage.messages / node_seconds,
        }


def run(options):
    usages = {variant: measure(variant, options) for variant in variants(options)}
    print_table("Per node:", rows(usages))
