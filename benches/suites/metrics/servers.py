"""Configures the servers of the metrics benchmark."""

import json

from harness.server import FULL_COMPACTION_SECONDS, OPENER, SETTLE_SECONDS_MAX, BenchmarkError, Server, free_address


class MetricsServer(Server):
    """A server whose `configure` also sets `ingest_urls`, a list of URLs by protocol."""

    def wait_for_background_work(self, quiet_seconds):
        if not self.wait_until_idle(quiet_seconds, SETTLE_SECONDS_MAX):
            raise BenchmarkError(f"cannot load {self.label}: compaction does not finish")


class Oteld(MetricsServer):
    """An oteld cluster in which every node has all roles and a replica of every shard."""

    def __init__(self, label, binary, options):
        super().__init__(label, binary, options.data / f"{label}-rf{options.replicas}", options)
        self.nodes, self.extra_settings = {}, []

    def configure(self):
        # The meta group stores the node addresses, so they must not change on a restart.
        file = self.directory / "addresses.json"
        if not file.exists():
            names = [f"node-{number + 1}" for number in range(self.options.replicas)]
            nodes = {name: {key: free_address() for key in ("otlp_http", "query", "node")} for name in names}
            file.write_text(json.dumps(nodes))
        self.nodes = json.loads(file.read_text())
        self.address = self.nodes["node-1"]["query"]
        self.ingest_urls = {
            "remote-write": [f"http://{node['query']}/api/v1/write" for node in self.nodes.values()],
            "otlp": [f"http://{node['otlp_http']}/v1/metrics" for node in self.nodes.values()],
        }
        return [self.command(name) for name in self.nodes]

    def command(self, name):
        settings = [
            f"node.name={name}",
            f"node.data_dir={self.data / name}",
            "meta.members=" + ",".join(f"{member}={node['node']}" for member, node in self.nodes.items()),
            f"meta.replication_factor={len(self.nodes)}",
            "listen.otlp_grpc=",
            *(f"listen.{key}={address}" for key, address in self.nodes[name].items()),
            f"query.timeout={self.options.timeout}s",
        ]
        return [self.binary, "run", *(f"--set={text}" for text in settings + self.extra_settings + self.options.set)]

    def check_ready(self):
        for node in self.nodes.values():
            OPENER.open(f"http://{node['query']}/readyz", timeout=10).close()

    def make_searchable(self):
        """Does nothing: acknowledged samples are searchable."""

    def flush(self):
        """Compares replicas, which flushes the memtables first."""
        self.get("/api/v1/admin/shards/compare", {"before_unix_nano": 1})
        self.wait_for_background_work(2)

    def prepare_compaction(self):
        """Restarts with an early full compaction, which would otherwise overlap the queries on unflushed data."""
        self.stop()
        self.extra_settings = [f"storage.full_compaction_after={FULL_COMPACTION_SECONDS}s"]
        self.start()

    def compact(self):
        self.wait_for_background_work(2 * FULL_COMPACTION_SECONDS)

    def stored_mib(self):
        return {"stored, MiB": self.size_mib("**/segments/**/*"), "WAL, MiB": self.size_mib("**/wal/**/*")}


class VictoriaMetrics(MetricsServer):
    """Single-node VictoriaMetrics, regardless of --replicas."""

    ready_path = "/health"

    def __init__(self, label, binary, options):
        super().__init__(label, binary, options.data / label, options)

    def configure(self):
        self.address = free_address()
        self.ingest_urls = {
            "remote-write": [f"http://{self.address}/api/v1/write"],
            "otlp": [f"http://{self.address}/opentelemetry/v1/metrics"],
        }
        flags = [
            f"-storageDataPath={self.data}",
            f"-httpListenAddr={self.address}",
            "-retentionPeriod=1y",
            "-opentelemetry.usePrometheusNaming",
            f"-search.maxQueryDuration={self.options.timeout}s",
            "-search.maxUniqueTimeseries=10000000",
            # Like Prometheus, return the latest samples and look back five minutes.
            "-search.latencyOffset=1ms",
            "-search.minStalenessInterval=5m",
        ]
        return [[self.binary, *flags]]

    def make_searchable(self):
        """Converts buffered rows to in-memory parts. Queries would otherwise miss them for several seconds."""
        self.get("/internal/force_flush")

    def flush(self):
        """Does nothing: in-memory parts are written to disk after five seconds."""

    def prepare_compaction(self):
        """Does nothing: merges run continuously."""

    def compact(self):
        self.wait_for_background_work(10)

    def stored_mib(self):
        """Counts samples and the index, but not the caches that are saved at shutdown."""
        return {"stored, MiB": self.size_mib("data/**/*") + self.size_mib("indexdb/**/*")}
