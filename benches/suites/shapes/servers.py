"""Loads and queries the servers of the shapes benchmark.

A server keeps a copy of its data for each of its phases, so that a later run can query any phase again.
"""

import json
import shutil
import sys
import time

from harness.measure import current_results, measure_all, rounds
from harness.oteld import Oteld
from harness.report import VICTORIA_METRICS, Column
from harness.server import BenchmarkError, Victoria, output_of
from suites.metrics.servers import Peer
from suites.search.servers import VictoriaPeer

FIRST_HOUR, COMPACTED = PHASES = ("first-hour", "compacted")
CPU = "ingest CPU, s"
LOAD_MEMORY = "peak RSS during load, MiB"
BYTES = "stored bytes per item"
QUIET_SECONDS = 1
# The interval at which a store looks for due compactions. Neither its start nor a requested flush triggers one.
COMPACTION_TICK_SECONDS = 5
# Keeps the data in its first hour, however much later a run queries it. Periodic jobs would disturb the measurements.
FROZEN = ("storage.full_compaction_after=1000h", "statistics.interval=0s", "rollups.interval=0s")
COMPACTING = ("storage.full_compaction_after=1s", "statistics.interval=2s")


def cost(server):
    """Returns the resource usage of a running server since its start."""
    if not server.is_running():
        raise BenchmarkError(f"cannot load {server.label}: it has exited; see {server.directory / 'log'}")
    return {CPU: server.cpu_seconds(), LOAD_MEMORY: server.peak_mib()}


def stored_bytes(server, corpus):
    return {BYTES: server.stored_mib()["stored, MiB"] * 2**20 / corpus.record["items"]}


class Build(Oteld):
    """An oteld node."""

    def __init__(self, label, binary, options):
        super().__init__(label, options, [*FROZEN, f"query.timeout={options.timeout}s"], binary=binary)

    def stored_phase(self, phase):
        return phase

    def load(self, corpus, phase):
        """Creates the data of a phase, and returns the cost since the start of ingest."""
        return self.ingest(corpus) if phase == FIRST_HOUR else self.compact(corpus)

    def ingest(self, corpus):
        with self:
            corpus.send(self)
            self.flush()
            self.wait_for_compactions()
            usage = cost(self)
        return usage | stored_bytes(self, corpus)

    def compact(self, corpus):
        earlier = load_once(self, corpus, FIRST_HOUR)
        self.data = self.directory / COMPACTED
        # Unlike `shutil`, this keeps the WAL sparse.
        output_of("cp", "-a", self.directory / FIRST_HOUR, self.data)
        frozen = self.settings
        self.settings = [*frozen, *COMPACTING]
        with self:
            self.wait_for_compactions()
            usage = cost(self)
        self.settings = frozen
        # The inputs of the last compaction can outlive it. A start deletes them, so they do not count as stored.
        with self:
            pass
        totals = {CPU: earlier[CPU] + usage[CPU], LOAD_MEMORY: max(earlier[LOAD_MEMORY], usage[LOAD_MEMORY])}
        return totals | stored_bytes(self, corpus)

    def wait_for_compactions(self):
        time.sleep(COMPACTION_TICK_SECONDS)
        self.settle(QUIET_SECONDS)


class ShapePeer(Victoria):
    """VictoriaLogs or VictoriaTraces."""

    otlp_path = VictoriaPeer.otlp_path
    stored_mib = VictoriaPeer.stored_mib

    def stored_phase(self, phase):
        """Returns the same phase for both, because merges run continuously."""
        return FIRST_HOUR

    def load(self, corpus, phase):
        with self:
            corpus.send(self)
            self.make_searchable()
            self.settle(QUIET_SECONDS)
            usage = cost(self)
        # The shutdown has written the in-memory parts.
        return usage | stored_bytes(self, corpus)


class MetricsPeer(ShapePeer):
    """VictoriaMetrics."""

    otlp_path = "/opentelemetry/v1"
    flags = Peer.flags
    stored_mib = Peer.stored_mib


def peer(label, binary, options):
    return (MetricsPeer if label == VICTORIA_METRICS else ShapePeer)(label, options, binary)


def load_once(server, corpus, phase):
    """Selects the data of a phase, creates it unless an earlier run did, and returns the cost of loading."""
    record = server.directory / f"{phase}-load.json"
    server.data = server.directory / phase
    if not record.exists():
        print(f"{server.label}: loading {server.data}", file=sys.stderr)
        if server.data.exists():
            shutil.rmtree(server.data)
        record.write_text(json.dumps(server.load(corpus, phase)))
    return json.loads(record.read_text())


def results_file(server, phase):
    """Names the file after the CPUs, so that results under different conditions are never mixed."""
    return server.directory / f"{phase}-results-cpus-{server.options.cpus or 'all'}.json"


def measured_column(server, corpus, queries, phase):
    load = load_once(server, corpus, phase)
    with server:
        server.wait_until_idle(0.5, 300)
        results = measure_all(server, rounds(server, queries))
    file = results_file(server, phase)
    earlier = json.loads(file.read_text())["results"] if file.exists() else {}
    file.write_text(json.dumps({"load": load, "results": earlier | results}, indent=1))
    return Column(server.label, False, load, results)


def saved_column(server, queries, phase):
    """Returns None if the server has no results for the shape, which lets a run add shapes."""
    if not (file := results_file(server, phase)).exists():
        print(f"{server.label}: no saved results: {file} is missing", file=sys.stderr)
        return None
    saved = json.loads(file.read_text())
    return Column(server.label, True, saved["load"], current_results(server.label, queries, saved["results"]))


def columns(server, corpus, queries, phases):
    """Returns the column of each phase. A server in --saved does not run."""
    is_saved = server.label in server.options.saved
    if not is_saved and server.label in server.options.reload and server.directory.exists():
        shutil.rmtree(server.directory)
    stored = {}
    for phase in dict.fromkeys(map(server.stored_phase, phases)):
        if is_saved:
            stored[phase] = saved_column(server, queries, phase)
        else:
            stored[phase] = measured_column(server, corpus, queries, phase)
    return {phase: stored[server.stored_phase(phase)] for phase in phases}
