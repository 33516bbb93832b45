"""Cross-checks the results of a benchmark and formats them as Markdown."""

import dataclasses
import itertools
import math
import statistics

# The labels of servers other than oteld. `PEER` is the only peer of the metrics suite.
PEER = "peer"
VICTORIA_LOGS = "victoria-logs"
VICTORIA_TRACES = "victoria-traces"
VICTORIA_METRICS = "victoria-metrics"
CLICKHOUSE = "clickhouse"
PEERS = (PEER, VICTORIA_LOGS, VICTORIA_TRACES, VICTORIA_METRICS, CLICKHOUSE)
# Takes the place of a server's label for the true result of a query.
EXPECTED = "the generator"
# The relative difference that the order of a floating-point sum can cause.
EXACT = 1e-9
RATIO_MAX = 1.5
# A query is an outlier if it exceeds this ratio and takes at least this long.
OUTLIER_RATIO = 4
OUTLIER_MS_MIN = 25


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
    """Describes each pair of servers whose responses differ, and each response that differs from the true result."""
    by_label = [(column.label, column.get(query, "digest")) for column in columns] + [(EXPECTED, query.expected)]
    for (first, first_digest), (second, second_digest) in itertools.combinations(by_label, 2):
        tolerance = query.tolerance(first, second)
        digests = first_digest, second_digest
        if tolerance is not None and all(digests):
            is_close = all(math.isclose(a, b, rel_tol=tolerance) for a, b in zip(*digests, strict=True))
            if not is_close or (query.has_exact_count and digests[0][0] != digests[1][0]):
                yield f"{query.name}: {first} returned {digests[0]}, {second} {digests[1]}"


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


def ratios_to_peers(build, peers, queries):
    """Returns the latency of a build relative to the fastest peer of each query, by query name."""
    ratios = {}
    for query in queries:
        peer_ms = min(filter(None, (peer.get(query, "ms") for peer in peers)), default=None)
        if peer_ms and build.get(query, "ms"):
            ratios[query.name] = build.get(query, "ms") / peer_ms
    return ratios


def ratio_summary(build, ratios):
    """Summarizes the result of `ratios_to_peers`, as cells by row title."""
    values = ratios.values()
    mean = f"{statistics.geometric_mean(values):.2f} of {len(values)}" if values else "–"
    outliers = sum(
        ratio > OUTLIER_RATIO and build.results[name]["ms"] >= OUTLIER_MS_MIN for name, ratio in ratios.items()
    )
    return {
        "**geometric mean of answered queries**": mean,
        f"ratios above {RATIO_MAX}": sum(ratio > RATIO_MAX for ratio in values),
        f"ratios above {OUTLIER_RATIO}, at {OUTLIER_MS_MIN} ms or more": outliers,
    }


def server_rows(columns):
    """Yields the rows about each server as a whole: its failures, its memory and its cost of loading."""
    failures = (sum("failure" in result for result in column.results.values()) for column in columns)
    yield ["refused or timed out", *failures]
    peaks = [max((result["peak_mib"] for result in column.results.values()), default=None) for column in columns]
    yield ["peak RSS during queries, MiB", *(number(peak, 0) for peak in peaks)]
    for key in dict.fromkeys(key for column in columns for key in column.load):
        yield [key, *(number(column.load.get(key)) for column in columns)]


def table(title, queries, columns, with_first=False):
    peers = [column for column in columns if column.label in PEERS]
    builds = [column for column in columns if peers and column.label not in PEERS]
    ratios = [ratios_to_peers(build, peers, queries) for build in builds]
    header = [
        f"{title}, median{' (first)' if with_first else ''} ms",
        *(column.title for column in columns),
        *(f"{build.label} / {'faster peer' if len(peers) > 1 else 'peer'}" for build in builds),
        "results",
    ]
    rows = []
    for query in queries:
        times = [latency(query, column, with_first) for column in columns]
        count = next((digest[0] for column in columns if (digest := column.get(query, "digest"))), "–")
        check = "**differ**" if any(disagreements(query, columns)) else count
        rows.append([query.name, *times, *(number(ratio.get(query.name), 2) for ratio in ratios), check])
    summaries = list(map(ratio_summary, builds, ratios))
    for key in summaries[0] if summaries else ():
        rows.append([key, *[""] * len(columns), *(summary[key] for summary in summaries)])
    return markdown(header, [*rows, *server_rows(columns)])
