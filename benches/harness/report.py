"""Cross-checks the results of a benchmark and formats them as Markdown."""

import dataclasses
import itertools
import math
import statistics

PEER = "peer"
RATIO_MAX = 1.5


@dataclasses.dataclass
class Column:
    """The measurements of one server for one table."""

    label: str
    is_saved: bool
    load: dict
    # By query name. A result has either `ms` and `digest`, or `failure` and `error`.
    results: dict

    @property
    def title(self):
        return f"{self.label} (saved)" if self.is_saved else self.label

    def get(self, query, key):
        return self.results.get(query.name, {}).get(key)


def disagreements(query, columns):
    """Describes each pair of servers whose responses differ."""
    for first, second in itertools.combinations(columns, 2):
        tolerance = query.tolerance if PEER in (first.label, second.label) else 1e-9
        digests = first.get(query, "digest"), second.get(query, "digest")
        if tolerance is not None and all(digests):
            is_close = all(math.isclose(a, b, rel_tol=tolerance) for a, b in zip(*digests, strict=True))
            if not is_close or (query.has_exact_count and digests[0][0] != digests[1][0]):
                yield f"{query.name}: {first.label} returned {digests[0]}, {second.label} {digests[1]}"


def problems(queries, columns):
    """Lists all disagreements, and the failed queries of the servers that ran."""
    found = [text for query in queries for text in disagreements(query, columns)]
    for column, query in itertools.product(columns, queries):
        if not column.is_saved and column.get(query, "failure"):
            found.append(f"{query.name}: {column.label}: {column.get(query, 'error')}")
    return found


def number(value, digits=1):
    return "–" if value is None else f"{value:z,.{digits}f}"


def quantile(values, rank):
    return sorted(values)[int((len(values) - 1) * rank)] if values else "–"


def latency(query, column, with_first):
    if failure := column.get(query, "failure"):
        return failure
    median, times = number(column.get(query, "ms")), column.get(query, "times_ms")
    return f"{median} ({number(times[0])})" if with_first and times else median


def markdown(header, rows):
    rows = [header, ["---"] + ["---:"] * (len(header) - 1), *rows]
    return "\n".join(f"| {' | '.join(map(str, row + [''] * (len(header) - len(row))))} |" for row in rows)


def print_rows(rows):
    """Prints dictionaries with equal keys as a table, each as soon as it is measured."""
    for index, row in enumerate(rows):
        cells = [number(value) if isinstance(value, float) else value for value in row.values()]
        text = markdown(list(row), [cells])
        print(text.splitlines()[-1] if index else text, flush=True)


def table(title, queries, columns, with_first=False):
    peer = next((column for column in columns if column.label == PEER), None)
    builds = [column for column in columns if peer and column is not peer]
    ratios = [
        {
            query.name: build.get(query, "ms") / peer.get(query, "ms")
            for query in queries
            if build.get(query, "ms") and peer.get(query, "ms")
        }
        for build in builds
    ]
    header = [
        f"{title}, median{' (first)' if with_first else ''} ms",
        *(column.title for column in columns),
        *(f"{build.label} / peer" for build in builds),
        "results",
    ]
    rows = []
    for query in queries:
        times = [latency(query, column, with_first) for column in columns]
        count = next((digest[0] for column in columns if (digest := column.get(query, "digest"))), "–")
        check = "**differ**" if any(disagreements(query, columns)) else count
        rows.append([query.name, *times, *(number(ratio.get(query.name), 2) for ratio in ratios), check])
    blank = [""] * len(columns)
    means = [f"{statistics.geometric_mean(ratio.values()):.2f} of {len(ratio)}" if ratio else "–" for ratio in ratios]
    if builds:
        rows.append(["**geometric mean of answered queries**", *blank, *means])
        rows.append(
            [
                f"ratios above {RATIO_MAX}",
                *blank,
                *(sum(value > RATIO_MAX for value in ratio.values()) for ratio in ratios),
            ]
        )
    rows.append(
        [
            "refused or timed out",
            *(sum("failure" in result for result in column.results.values()) for column in columns),
        ]
    )
    peaks = [max((result["peak_mib"] for result in column.results.values()), default=None) for column in columns]
    rows.append(["peak RSS during queries, MiB", *(number(peak, 0) for peak in peaks)])
    for key in dict.fromkeys(key for column in columns for key in column.load):
        rows.append([key, *(number(column.load.get(key)) for column in columns)])
    return markdown(header, rows)
