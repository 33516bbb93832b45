"""Derives series from the selectors of rules, and sends their samples in real time, some of them late."""

import collections
import dataclasses
import heapq
import random
import re
import time

from harness.prometheus import request_body, send, series_prefix
from harness.server import Server
from suites.rules.catalog import ALERT_METRICS, Group, Json

INTERVAL_MS = 15_000
REQUEST_SAMPLES = 500
DELAY_MS_MIN = 60_000
DELAY_MS_MAX = 300_000
BOUNDS = ("0.01", "0.1", "1", "10", "+Inf")
COUNTER = re.compile(r"_(total|count|sum|bucket)$")
# Series that match stay at zero, as in a healthy system.
FAULT = re.compile(r"(?i)err|fail|drop|reject|timeout|miss|evict|restart|kill|throttl|dead|lag|pending|=[45]")


@dataclasses.dataclass
class Source:
    """A series, and its current value."""

    prefix: bytes
    is_counter: bool
    # The average of a gauge, or of a counter's increase per scrape.
    level: float
    value: float = 0.0


def derive_series(groups: list[Group], targets: int) -> list[dict[str, str]]:
    """Returns for each target a series per selector, which also has the labels by which the rules group and join."""
    rules = [rule for group in groups for rule in group.rules]
    written = ALERT_METRICS | {rule.definition.get("record") for rule in rules}
    variants = collections.defaultdict(list)
    grouping = collections.defaultdict(set)
    for rule in rules:
        names = {name for node in rule.nodes for key in ("grouping", "labels", "include") for name in node.get(key, [])}
        for selector in rule.selectors():
            if selector["name"] not in written:
                variants[selector["name"]].append(required_labels(selector))
                grouping[selector["name"]] |= names - {"le", "__name__"}
    series = []
    for target in range(targets):
        for metric, required in variants.items():
            common = {name: f"{name}-{target}" for name in ["instance", *grouping[metric]]} | {"job": "exporter"}
            buckets = [{"le": bound} for bound in BOUNDS] if metric.endswith("_bucket") else [{}]
            for labels in most_specific(required):
                series += [common | bucket | labels | {"__name__": metric} for bucket in buckets]
    return list({frozenset(labels.items()): labels for labels in series}.values())


def required_labels(selector: Json) -> dict[str, str]:
    """Returns labels that satisfy the selector, unless it has an intricate regular expression."""
    labels = {}
    for matcher in selector["matchers"]:
        name = matcher["name"]
        value = matcher["value"]
        if matcher["type"] == "=" and value:
            labels[name] = value
        elif matcher["type"] == "=~":
            first = re.sub(r"\(\?\w*[:)]|[()^$*+?]", "", value).split("|")[0]
            labels[name] = re.sub(r"\\d|\[.*?\]|(?<!\\)\.", "0", first).replace("\\", "") or "0"
        elif matcher["type"] == "!=" and not value:
            labels.setdefault(name, "present")
    labels.pop("__name__", None)
    return labels


def most_specific(variants: list[dict[str, str]]) -> list[dict[str, str]]:
    """Omits the variants that another one satisfies too. They would make joins ambiguous."""
    return [labels for labels in variants if not any(labels.items() < other.items() for other in variants)]


def source_of(labels: dict[str, str], time_ms: int) -> Source:
    text = " ".join(f"={value}" for value in labels.values())
    level = 0.0 if FAULT.search(text) else 1.0
    return Source(series_prefix(labels, time_ms), COUNTER.search(labels["__name__"]) is not None, level)


class Sender:
    """Sends the same requests to all servers, spread over the scrape interval. `delayed` get a share of them late."""

    def __init__(
        self, series: list[dict[str, str]], start_ms: int, punctual: list[Server], delayed: list[Server], share: float
    ) -> None:
        sources = [source_of(labels, start_ms) for labels in series]
        self.batches = [sources[first : first + REQUEST_SAMPLES] for first in range(0, len(sources), REQUEST_SAMPLES)]
        self.start_ms = start_ms
        self.punctual = punctual
        self.delayed = delayed
        self.share = share
        self.random = random.Random(1)
        self.sent = 0
        # A heap of the late requests, by the time at which they are due.
        self.held: list[tuple[int, bytes]] = []

    @property
    def next_ms(self) -> int:
        return self.start_ms + self.sent * INTERVAL_MS // len(self.batches)

    def send_history(self) -> None:
        while self.next_ms < time.time() * 1000:
            self.send_next()

    def send_next(self) -> None:
        """Waits until the next request is due, and sends it and the late ones that are due."""
        time_ms = self.next_ms
        time.sleep(max(0, time_ms / 1000 - time.time()))
        body = self.scrape(self.batches[self.sent % len(self.batches)], time_ms)
        self.sent += 1
        delay_ms = self.random.randint(DELAY_MS_MIN, DELAY_MS_MAX) if self.random.random() < self.share else 0
        heapq.heappush(self.held, (time_ms + delay_ms, body))
        due = []
        while self.held and self.held[0][0] <= time_ms:
            due.append(heapq.heappop(self.held)[1])
        for server in self.punctual:
            send(server, [body])
        for server in self.delayed:
            send(server, due)

    def scrape(self, batch: list[Source], time_ms: int) -> bytes:
        increase = self.random.randint(10, 20)
        for source in batch:
            source.value = source.value + increase * source.level if source.is_counter else source.level
        return request_body((source.prefix for source in batch), (source.value for source in batch), time_ms)
