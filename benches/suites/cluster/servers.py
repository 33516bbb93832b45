"""Starts, grows and observes the clusters of the cluster benchmark."""

import contextlib
import shutil
import sys
import time

from harness.command import builds
from harness.oteld import LISTENERS, Oteld
from harness.server import BenchmarkError, cpu_seconds, free_address, wait_until
from suites.cluster.usage import Meter

REPLICAS = 3
META_MEMBERS = 3
# These jobs run once a minute, so the idle rate would not account for them.
NO_PERIODIC_JOBS = ("statistics.interval=0s", "rollups.interval=0s")
# Upper bound for the share of a core that an idle node uses. It applies until the idle rate is measured.
IDLE_CORES_PER_NODE_MAX = 0.04
IDLE_CORES_MARGIN = 0.03


class Cluster(Oteld):
    """A cluster with three replicas per shard, whose first three nodes form the meta group."""

    def __init__(self, build, binary, nodes, options, settings):
        super().__init__(f"{build}-{nodes}-nodes", options, settings, nodes, binary)
        members = [f"{name}={listen['node']}" for name, listen in self.nodes.items()][:META_MEMBERS]
        self.settings += [
            f"meta.members={','.join(members)}",
            f"meta.replication_factor={min(nodes, REPLICAS)}",
            f"meta.expected_storage_nodes={nodes}",
            f"query.timeout={options.timeout}s",
        ]
        self.meter = Meter(self)
        # The usage of the idle cluster.
        self.idle = None

    def addresses(self, listener):
        return [listen[listener] for listen in self.nodes.values()]

    def node_cpu_seconds(self):
        return tuple(map(cpu_seconds, self.processes))

    def wal_fsyncs(self):
        return sum(self.metric("oteld_store_wal_groups_total", address=address) for address in self.addresses("query"))

    def status(self):
        return self.json("/api/v1/admin/cluster/status")

    def replica_sets(self):
        """Returns the names of the nodes that hold each shard."""
        shards = self.json("/api/v1/admin/shards")
        return [frozenset(replica["node"] for replica in shard["replicas"]) for shard in shards]

    def new_addresses(self, _name):
        return {key: free_address() for key in LISTENERS}

    def add_node(self):
        """Launches another node, and returns its name."""
        name = f"node-{len(self.nodes) + 1}"
        self.nodes[name] = self.new_addresses(name)
        self.processes.append(self.spawn(self.command(name)))
        return name

    def is_balanced(self):
        if not self.is_running():
            raise BenchmarkError(f"cannot measure {self.label}: a node has exited")
        with contextlib.suppress(OSError):
            if self.json("/api/v1/admin/rebalance")["state"] != "idle":
                return False
            status = self.status()
            has_all_nodes = sum(bool(node["shards"]) for node in status["nodes"]) == len(self.nodes)
            return has_all_nodes and status["verdict"] == "healthy" and not status["shards"]["moving"]
        return False

    def wait_until_balanced(self):
        wait_until(f"the shards of {self.label} are balanced", self.is_balanced)

    def wait_until_below(self, cores):
        wait_until(f"{self.label} is idle", lambda: self.meter.measure(1).cores < cores)

    def measure_idle(self):
        """Waits for the end of background work, and records the idle usage."""
        self.wait_until_below(IDLE_CORES_PER_NODE_MAX * len(self.nodes) + IDLE_CORES_MARGIN)
        self.idle = self.meter.measure(self.options.idle_seconds)

    def settle_to_idle(self):
        """Waits until the CPU use is close to the recorded idle usage."""
        self.wait_until_below(1.5 * self.idle.cores + IDLE_CORES_MARGIN)

    def flush_and_settle(self):
        """Waits for lagging replicas, flushes all nodes, and waits for the end of compactions."""
        self.settle_to_idle()
        errors = [replica["error"] for shard in self.flush() for replica in shard["replicas"] if replica.get("error")]
        if errors:
            raise BenchmarkError(f"cannot flush {self.label}: {errors[0]}")
        self.settle_to_idle()


@contextlib.contextmanager
def idle_cluster(build, nodes, options, settings=NO_PERIODIC_JOBS, kind=Cluster):
    """Runs a new, balanced and idle cluster of the build with this label, and deletes its data afterwards."""
    begun = time.monotonic()
    with kind(build, dict(builds(options))[build], nodes, options, settings) as cluster:
        cluster.wait_until_balanced()
        cluster.measure_idle()
        print(f"{cluster.label}: idle after {time.monotonic() - begun:.0f} s", file=sys.stderr)
        yield cluster
        # A graceful stop would only add time.
        cluster.kill()
    shutil.rmtree(cluster.directory)
