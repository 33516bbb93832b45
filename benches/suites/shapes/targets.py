"""Summarizes the measurements of all shapes relative to the peers, and lists those that miss a target."""

import dataclasses
import statistics

from harness import report
from harness.report import OUTLIER_MS_MIN, PEERS, Column
from suites.shapes.servers import BYTES, CPU, LOAD_MEMORY

QUERY_RATIO_MAX = 2
COST_RATIOS_MAX = {"ingest CPU": 1.0, "bytes": 1.0, "peak RSS": 1.5}


def costs(column):
    """Returns the values in the order of `COST_RATIOS_MAX`."""
    peak_mib = max([column.load[LOAD_MEMORY], *(result["peak_mib"] for result in column.results.values())])
    return column.load[CPU], column.load[BYTES], peak_mib


@dataclasses.dataclass(frozen=True)
class Comparison:
    """A build and the peer, for one shape and phase."""

    title: str
    queries: list
    build: Column
    peer: Column

    def cost_cells(self):
        for own, other, ratio_max in zip(costs(self.build), costs(self.peer), COST_RATIOS_MAX.values()):
            ratio = report.number(own / other, 2)
            yield f"**{ratio}**" if own / other > ratio_max else ratio

    def ratios(self):
        return report.ratios_to_peers(self.build, [self.peer], self.queries)

    def slow_query_rows(self):
        ratios = self.ratios()
        for query in self.queries:
            ratio = ratios.get(query.name)
            is_slow = ratio and ratio > QUERY_RATIO_MAX and self.build.get(query, "ms") >= OUTLIER_MS_MIN
            if is_slow or self.build.get(query, "failure"):
                times = (report.latency(query, column, False) for column in (self.build, self.peer))
                yield [f"{self.title}: {query.name}", *times, report.number(ratio)]

    def row(self):
        ratios = self.ratios().values()
        mean = statistics.geometric_mean(ratios) if ratios else None
        slow = f"{len(list(self.slow_query_rows()))} of {len(self.queries)}"
        return [self.title, *self.cost_cells(), report.number(mean, 2), slow]


def comparisons(title, queries, columns):
    peers = [column for column in columns if column.label in PEERS]
    builds = [column for column in columns if column.label not in PEERS]
    return [Comparison(title, queries, build, peer) for build in builds for peer in peers]


def print_summary(all_comparisons):
    for label in dict.fromkeys(comparison.build.label for comparison in all_comparisons):
        own = [comparison for comparison in all_comparisons if comparison.build.label == label]
        limits = (f"{name}, at most {ratio}" for name, ratio in COST_RATIOS_MAX.items())
        header = [f"{label} / peer", *limits, "queries, geometric mean", "slow queries"]
        print(report.markdown(header, [comparison.row() for comparison in own]), end="\n\n")
        if rows := [row for comparison in own for row in comparison.slow_query_rows()]:
            title = f"slow queries: above {QUERY_RATIO_MAX} times the peer, at {OUTLIER_MS_MIN} ms or more"
            print(report.markdown([title, f"{label}, ms", "peer, ms", "ratio"], rows), end="\n\n")
