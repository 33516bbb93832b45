"""Starts, loads and measures the servers of the search benchmark."""

import json
import shutil

from harness.oteld import EARLY_COMPACTION, FULL_COMPACTION_SECONDS, Oteld
from harness.server import Victoria


class Build(Oteld):
    """An oteld node that stores one signal."""

    quiet_seconds = 2 * FULL_COMPACTION_SECONDS

    def __init__(self, label, binary, signal, options):
        settings = [EARLY_COMPACTION, f"query.timeout={options.timeout}s"]
        super().__init__(label, options, settings, binary=binary, directory=f"{label}-{signal}")
        self.signal = signal

    def load(self, dataset):
        dataset.send(self, self.signal)
        self.flush()


class VictoriaPeer(Victoria):
    """VictoriaLogs or VictoriaTraces."""

    otlp_path = "/insert/opentelemetry/v1"
    # VictoriaTraces indexes a trace 20 s after its last span.
    quiet_seconds = 25

    def __init__(self, label, binary, signal, options):
        super().__init__(label, options, binary, f"{label}-{signal}")
        self.signal = signal

    def load(self, dataset):
        dataset.send(self, self.signal)
        self.make_searchable()

    def stored_mib(self):
        return {"stored, MiB": self.size_mib()}


def load_once(server, dataset, options):
    """Loads the dataset unless an earlier run did, and returns the cost of loading."""
    record = server.directory / "load.json"
    if server.label in options.reload or not record.exists():
        if server.directory.exists():
            shutil.rmtree(server.directory)
        with server:
            server.load(dataset)
            cost = {"ingest CPU until flushed, s": server.cpu_seconds()}
            server.settle(server.quiet_seconds)
            cost["ingest CPU until compacted, s"] = server.cpu_seconds()
            cost["peak RSS during load, MiB"] = server.peak_mib()
        record.write_text(json.dumps(cost))
    return json.loads(record.read_text()) | server.stored_mib()
