"""Runs ClickHouse, embedded in the Python package chdb, as a peer of the search benchmark.

ClickHouse does not accept OTLP: its users run the OpenTelemetry Collector, which converts requests to rows. A second,
unmeasured ClickHouse process does that here. The measured process parses the attributes of the rows, and inserts, indexes and
merges them.
"""

import itertools
import pathlib
import shutil
import urllib.error

from harness.server import BenchmarkError, Server, free_address
from suites.search.clickhouse import conversion, tables

SCRIPT = pathlib.Path(__file__).with_name("chdb_server.py")
# About 100,000 rows, the largest insert that ClickHouse's documentation recommends.
REQUESTS_PER_INSERT = 25
SETTINGS = (
    # The benchmark repeats queries, and also bypasses oteld's result cache.
    "use_query_cache=0",
    "use_query_condition_cache=0",
    # The inserts are already batched.
    "async_insert=0",
)


class Session(Server):
    """A ClickHouse process. `binary` is a Python interpreter that has chdb."""

    def commands(self):
        self.listen = {"query": free_address()}
        return [[self.binary, SCRIPT, self.data, self.address, *SETTINGS, f"max_execution_time={self.options.timeout}"]]

    def check_ready(self):
        self.get("/", {"query": "SELECT 1"})

    def execute(self, statement):
        """Runs a statement of the load. Disables --timeout until the next start."""
        try:
            self.get("/", {"query": f"SET max_execution_time = 0; {statement}"})
        except urllib.error.HTTPError as error:
            raise BenchmarkError(f"cannot load {self.label}: {error.read(1000).decode(errors='replace')}") from error


class ClickHouse(Session):
    """A ClickHouse process that stores one signal."""

    quiet_seconds = 10

    def __init__(self, label, binary, signal, options):
        super().__init__(label, options, binary, f"{label}-{signal}")
        self.signal = signal

    def load(self, dataset):
        self.execute(tables.CREATE[self.signal])
        converter = Session(f"{self.label}-converter", self.options, self.binary)
        requests_file = converter.directory.resolve() / "requests"
        rows_file = requests_file.with_name("rows")
        requests = dataset.requests(self.options, self.signal)
        with converter:
            while batch := list(itertools.islice(requests, REQUESTS_PER_INSERT)):
                with open(requests_file, "wb") as file:
                    for body in batch:
                        file.writelines((conversion.length_prefix(len(body)), body))
                converter.execute(conversion.statement(self.signal, requests_file, rows_file))
                self.execute(f"INSERT INTO otel_{self.signal} FROM INFILE '{rows_file}' FORMAT Native")
        shutil.rmtree(converter.directory)

    def stored_mib(self):
        """Counts the active parts, including their indexes. The inputs of a merge stay on disk for minutes."""
        with self:
            row = self.json("/", query="SELECT sum(bytes_on_disk) / 1048576 AS mib FROM system.parts WHERE active")
        return {"stored, MiB": row["mib"]}
