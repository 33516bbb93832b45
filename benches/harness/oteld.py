"""Configures oteld clusters, and calls their APIs."""

import json
import pathlib

from harness.server import OPENER, Server, free_address, output_of

# The default is an hour, after which stored bytes and latencies would change between two runs.
FULL_COMPACTION_SECONDS = 15
EARLY_COMPACTION = f"storage.full_compaction_after={FULL_COMPACTION_SECONDS}s"
LISTENERS = ("otlp_grpc", "otlp_http", "query", "node")


class Oteld(Server):
    """A cluster in which every node has all roles and a replica of every shard. Clients use the first node.

    `settings` are `key=value`, and apply from the next start. They override that layout, and --set overrides them.
    """

    def __init__(self, label, options, settings=(), nodes=1, binary=None, directory=None):
        super().__init__(label, options, binary or options.bin / "oteld", directory)
        self.settings = list(settings)
        # The meta group stores the node addresses, so a later run on the same data must reuse them.
        self.addresses_file = self.directory / "addresses.json"
        if self.addresses_file.exists():
            self.nodes = json.loads(self.addresses_file.read_text())
        else:
            self.nodes = {f"node-{n + 1}": {key: free_address() for key in LISTENERS} for n in range(nodes)}
        self.listen = self.nodes["node-1"]

    def commands(self):
        self.addresses_file.write_text(json.dumps(self.nodes))
        return [self.command(name) for name in self.nodes]

    def command(self, name):
        layout = [
            f"node.name={name}",
            f"node.data_dir={self.data / name}",
            "meta.members=" + ",".join(f"{member}={listen['node']}" for member, listen in self.nodes.items()),
            f"meta.replication_factor={len(self.nodes)}",
            *(f"listen.{key}={address}" for key, address in self.nodes[name].items()),
        ]
        return [self.binary, "run", *(f"--set={text}" for text in layout + self.settings + self.options.set)]

    def check_ready(self):
        for listen in self.nodes.values():
            OPENER.open(f"http://{listen['query']}/readyz", timeout=10).close()

    def ctl(self, *arguments):
        """Runs the otelctl next to the server's binary, if there is one: backups need the same format edition."""
        own = pathlib.Path(self.binary).with_name("otelctl")
        binary = own if own.exists() else self.options.bin / "otelctl"
        return output_of(binary, "--endpoint", self.address, *arguments)

    def metric(self, name, labels="", address=None):
        """Sums the series of a metric that contain the text `labels`, on the node at `address` or the first node."""
        samples = (line.rpartition(" ") for line in self.get("/metrics", address=address).decode().splitlines())
        return sum(float(value) for series, _, value in samples if series.split("{")[0] == name and labels in series)

    def flush(self):
        """Compares replicas, which flushes the memtables first. The time limit excludes all rows from the scan."""
        return self.json("/api/v1/admin/shards/compare", before_unix_nano=1)

    def stored_mib(self):
        return {"stored, MiB": self.size_mib("**/segments/**/*"), "WAL, MiB": self.size_mib("**/wal/**/*")}


class Member(Oteld):
    """One node of a cluster with three replicas per shard, which starts and stops independently of the others."""

    def __init__(self, name, roles, options):
        super().__init__(name, options, [f"node.name={name}", f"node.roles={roles}", "meta.replication_factor=3"])
        self.node_address = self.listen["node"]

    def prepare(self, stack):
        """Lets a subclass create resources for the node, and register their cleanup."""

    def join(self, meta_members, stack):
        """Launches the node, which runs until the `ExitStack` closes."""
        self.settings.append("meta.members=" + ",".join(f"{node.label}={node.node_address}" for node in meta_members))
        self.prepare(stack)
        stack.callback(self.stop)
        self.launch()


def start_members(options, stack, member=Member):
    """Starts a front and three storage nodes that form the meta group. Returns the front and the list of the others."""
    front = member("front", "front", options)
    storage = [member(f"storage-{number}", "storage,meta", options) for number in (1, 2, 3)]
    for node in (*storage, front):
        node.join(storage, stack)
    for node in (*storage, front):
        node.wait_until_ready()
    return front, storage
