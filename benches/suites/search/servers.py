"""Starts, loads and measures the servers of the search benchmark."""

import dataclasses
import fcntl
import json
import shutil
import subprocess
import time
import urllib.error
import urllib.request

from harness.server import (
    FULL_COMPACTION_SECONDS,
    OPENER,
    SETTLE_SECONDS_MAX,
    BenchmarkError,
    Server,
    free_address,
    single_node_command,
)

RETRY_SECONDS_MAX = 120


@dataclasses.dataclass(frozen=True)
class Dataset:
    """The arguments of otelgen. Times are in seconds since the Unix epoch."""

    items: int
    end: int
    seconds: int
    seed: int
    logs_dir: str | None

    @property
    def start(self):
        return self.end - self.seconds

    def requests(self, otelgen, signal):
        """Yields the encoded OTLP requests."""
        flags = [f"--{key.replace('_', '-')}={value}" for key, value in vars(self).items() if value is not None]
        with subprocess.Popen([otelgen, signal, *flags], stdout=subprocess.PIPE) as process:
            fcntl.fcntl(process.stdout, fcntl.F_SETPIPE_SZ, 1 << 20)
            try:
                while length := process.stdout.read(4):
                    yield process.stdout.read(int.from_bytes(length, "big"))
            except GeneratorExit:
                process.kill()
                raise
        if process.returncode:
            raise BenchmarkError(f"cannot generate {signal}: otelgen exited with {process.returncode}")


class SignalServer(Server):
    """One server process that stores one signal."""

    def __init__(self, label, binary, signal, options):
        super().__init__(label, binary, options.data / f"{label}-{signal}", options)
        self.signal, self.ingest_url = signal, None

    def send(self, body):
        """Sends an OTLP request, and retries while the server applies backpressure."""
        request = urllib.request.Request(self.ingest_url, body, {"Content-Type": "application/x-protobuf"})
        deadline = time.monotonic() + RETRY_SECONDS_MAX
        while True:
            try:
                with OPENER.open(request, timeout=RETRY_SECONDS_MAX) as response:
                    return response.read()
            except urllib.error.HTTPError as error:
                if error.code not in (429, 503) or time.monotonic() > deadline:
                    raise BenchmarkError(f"cannot load {self.label}: {error}: {error.read(300)}") from error
                time.sleep(0.2)

    def load(self, dataset, reload):
        """Loads the dataset unless an earlier run did, and returns the cost of loading."""
        record = self.directory / "load.json"
        if reload or not record.exists():
            if self.directory.exists():
                shutil.rmtree(self.directory)
            with self:
                for body in dataset.requests(self.options.otelgen, self.signal):
                    self.send(body)
                self.flush()
                cost = {"ingest CPU until flushed, s": self.cpu_seconds()}
                if not self.wait_until_idle(self.quiet_seconds, SETTLE_SECONDS_MAX):
                    raise BenchmarkError(f"cannot load {self.label}: compaction does not finish")
                cost["ingest CPU until compacted, s"] = self.cpu_seconds()
                cost["peak RSS during load, MiB"] = self.peak_mib()
            record.write_text(json.dumps(cost))
        return json.loads(record.read_text()) | self.stored_mib()


class Oteld(SignalServer):
    """A single-node oteld cluster."""

    ready_path = "/readyz"
    quiet_seconds = 2 * FULL_COMPACTION_SECONDS

    def configure(self):
        self.address, otlp = free_address(), free_address()
        self.ingest_url = f"http://{otlp}/v1/{self.signal}"
        settings = [
            f"storage.full_compaction_after={FULL_COMPACTION_SECONDS}s",
            f"query.timeout={self.options.timeout}s",
            *self.options.set,
        ]
        return [single_node_command(self.binary, self.data, self.address, otlp, free_address(), settings)]

    def flush(self):
        """Compares replicas, which flushes the memtables first."""
        self.get("/api/v1/admin/shards/compare", {"before_unix_nano": 1})

    def stored_mib(self):
        return {"stored, MiB": self.size_mib("**/segments/**/*"), "WAL, MiB": self.size_mib("**/wal/**/*")}


class Victoria(SignalServer):
    """VictoriaLogs or VictoriaTraces."""

    ready_path = "/health"
    quiet_seconds = 10

    def configure(self):
        self.address = free_address()
        self.ingest_url = f"http://{self.address}/insert/opentelemetry/v1/{self.signal}"
        command = [self.binary, f"-storageDataPath={self.data}", f"-httpListenAddr={self.address}"]
        return [command + ["-retentionPeriod=1y", f"-search.maxQueryDuration={self.options.timeout}s"]]

    def flush(self):
        self.get("/internal/force_flush")

    def stored_mib(self):
        return {"stored, MiB": self.size_mib("**/*")}
