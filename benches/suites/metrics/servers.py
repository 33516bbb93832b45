"""Configures the servers of the metrics benchmark."""

from harness.oteld import EARLY_COMPACTION, FULL_COMPACTION_SECONDS, Oteld
from harness.server import Victoria


class Build(Oteld):
    """An oteld cluster of --replicas nodes, which all receive writes."""

    def __init__(self, label, binary, options):
        settings = [f"query.timeout={options.timeout}s"]
        super().__init__(label, options, settings, options.replicas, binary, f"{label}-rf{options.replicas}")

    def ingest_urls(self, protocol):
        url = "http://{otlp_http}/v1/metrics" if protocol == "otlp" else "http://{query}/api/v1/write"
        return [url.format(**listen) for listen in self.nodes.values()]

    def make_searchable(self):
        """Does nothing: acknowledged samples are searchable."""

    def flush(self):
        super().flush()
        self.settle(2)

    def prepare_compaction(self):
        """Restarts with an early full compaction, which would otherwise overlap the queries on unflushed data."""
        self.settings.append(EARLY_COMPACTION)
        self.restart()

    def compact(self):
        self.settle(2 * FULL_COMPACTION_SECONDS)


class Peer(Victoria):
    """Single-node VictoriaMetrics, regardless of --replicas."""

    flags = (
        "-opentelemetry.usePrometheusNaming",
        "-search.maxUniqueTimeseries=10000000",
        # Like Prometheus, return the latest samples and look back five minutes.
        "-search.latencyOffset=1ms",
        "-search.minStalenessInterval=5m",
    )

    def ingest_urls(self, protocol):
        path = "/opentelemetry/v1/metrics" if protocol == "otlp" else "/api/v1/write"
        return [f"http://{self.address}{path}"]

    def flush(self):
        """Does nothing: in-memory parts are written to disk after five seconds."""

    def prepare_compaction(self):
        """Does nothing: merges run continuously."""

    def compact(self):
        self.settle(10)

    def stored_mib(self):
        """Counts samples and the index, but not the caches that are saved at shutdown."""
        return {"stored, MiB": self.size_mib("data/**/*") + self.size_mib("indexdb/**/*")}
