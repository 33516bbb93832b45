"""Measures the CPU time of nodes and the traffic between them, from outside the processes."""

import dataclasses
import itertools
import re
import sys
import time

from harness.server import output_of


@dataclasses.dataclass(frozen=True)
class Usage:
    """A reading of a cluster's counters, or the difference between two readings."""

    seconds: float
    node_cpu_seconds: tuple
    bytes: float
    messages: float

    @property
    def cpu_seconds(self):
        return sum(self.node_cpu_seconds)

    @property
    def cores(self):
        return self.cpu_seconds / self.seconds

    def __sub__(self, other):
        # A node that joined after the earlier reading starts at zero.
        pairs = itertools.zip_longest(self.node_cpu_seconds, other.node_cpu_seconds, fillvalue=0)
        return Usage(
            self.seconds - other.seconds,
            tuple(own - earlier for own, earlier in pairs),
            self.bytes - other.bytes,
            self.messages - other.messages,
        )

    def net_of(self, idle):
        """Subtracts what the idle cluster would have used in the same time."""
        factor = self.seconds / idle.seconds
        node_cpu_seconds = tuple(seconds * factor for seconds in idle.node_cpu_seconds)
        return self - Usage(0, node_cpu_seconds, idle.bytes * factor, idle.messages * factor)


def accepted_connections(addresses):
    """Yields the two addresses and the counters of each open connection that one of `addresses` has accepted."""
    condition = " or ".join(f"src {address}" for address in addresses)
    output = output_of("ss", "--tcp", "--info", "--numeric", "--no-header", "--oneline", condition)
    for line in output.splitlines():
        _state, _receive_queue, _send_queue, local, peer, *_ = line.split()
        yield (local, peer), {name: int(value) for name, value in re.findall(r"(\w+):(\d+)\b", line)}


class Meter:
    """Reads the counters of a cluster."""

    def __init__(self, cluster):
        self.cluster = cluster
        # The latest counters of every connection, including those that have closed.
        self.counters = {}
        self.open_connections = set()

    def update_traffic(self):
        current = dict(accepted_connections(self.cluster.addresses("node")))
        if closed := self.open_connections - current.keys():
            print(f"{self.cluster.label}: {len(closed)} connections closed; traffic is undercounted", file=sys.stderr)
        self.open_connections = set(current)
        self.counters |= current

    def total(self, *names):
        # `ss` omits counters that are zero.
        return sum(counters.get(name, 0) for counters in self.counters.values() for name in names)

    def read(self):
        self.update_traffic()
        return Usage(
            time.monotonic(),
            self.cluster.node_cpu_seconds(),
            self.total("bytes_received", "bytes_sent") - self.total("bytes_retrans"),
            self.total("data_segs_in", "data_segs_out"),
        )

    def measure(self, seconds):
        before = self.read()
        time.sleep(seconds)
        return self.read() - before
