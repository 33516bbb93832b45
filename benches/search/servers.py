"""Starts, loads and measures the servers of the search benchmark."""

import contextlib
import dataclasses
import fcntl
import json
import os
import pathlib
import shutil
import socket
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
START_SECONDS_MAX = 120
RETRY_SECONDS_MAX = 120
SETTLE_SECONDS_MAX = 1800
# The default is an hour, after which stored bytes and latencies would change between two runs.
FULL_COMPACTION_SECONDS = 15
# A server that uses less than this share of a core is idle.
IDLE_CPU_MAX = 0.15


class BenchmarkError(Exception):
    """A failure that ends the benchmark."""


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


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Server:
    """One server process that stores one signal. Subclasses supply the command line and the endpoints."""

    def __init__(self, label, binary, signal, options):
        self.label, self.binary, self.signal, self.options = label, binary, signal, options
        self.directory = options.data / f"{label}-{signal}"
        self.data = self.directory / "data"
        self.process = self.address = self.ingest_url = None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        self.address = free_address()
        pin = ["taskset", "-c", self.options.cpus] if self.options.cpus else []
        with open(self.directory / "log", "ab") as log:
            self.process = subprocess.Popen(pin + self.configure(), stdout=log, stderr=log)
        deadline = time.monotonic() + START_SECONDS_MAX
        while self.process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                self.get(self.ready_path)
                return
            time.sleep(0.1)
        self.stop()
        raise BenchmarkError(f"cannot start {self.label}: see {log.name}")

    def stop(self):
        self.process.terminate()
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def get(self, path, parameters=(), timeout=300):
        with OPENER.open(
            f"http://{self.address}{path}?{urllib.parse.urlencode(parameters)}", timeout=timeout
        ) as response:
            return response.read()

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

    def warm_page_cache(self):
        """Reads the data files, so that the first queries do not measure the disk."""
        for path in self.data.rglob("*"):
            with contextlib.suppress(IsADirectoryError, FileNotFoundError), open(path, "rb") as file:
                while file.read(1 << 20):
                    pass

    def wait_until_idle(self, quiet_seconds, seconds_max):
        """Waits for a period without CPU use, and returns whether one occurred."""
        begun = busy = time.monotonic()
        while time.monotonic() - busy < quiet_seconds:
            if time.monotonic() - begun > seconds_max:
                return False
            before = self.cpu_seconds()
            time.sleep(0.5)
            if self.cpu_seconds() - before > 0.5 * IDLE_CPU_MAX:
                busy = time.monotonic()
        return True

    def proc(self, name):
        return pathlib.Path(f"/proc/{self.process.pid}/{name}")

    def cpu_seconds(self):
        user, system = self.proc("stat").read_text().rsplit(")", 1)[1].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self):
        """Returns the peak RSS since the previous call, including mapped files. Returns 0 after a crash."""
        with contextlib.suppress(OSError, IndexError):
            peak = int(self.proc("status").read_text().split("VmHWM:")[1].split()[0]) / 1024
            self.proc("clear_refs").write_text("5")
            return peak
        return 0

    def size_mib(self, pattern):
        return sum(file.stat().st_size for file in self.data.glob(pattern) if file.is_file()) / 2**20


class Oteld(Server):
    """A single-node oteld cluster."""

    ready_path = "/readyz"
    quiet_seconds = 2 * FULL_COMPACTION_SECONDS

    def configure(self):
        otlp = free_address()
        self.ingest_url = f"http://{otlp}/v1/{self.signal}"
        settings = [
            f"node.data_dir={self.data}",
            "meta.replication_factor=1",
            "listen.otlp_grpc=",
            f"listen.otlp_http={otlp}",
            f"listen.query={self.address}",
            f"listen.node={free_address()}",
            f"storage.full_compaction_after={FULL_COMPACTION_SECONDS}s",
            f"query.timeout={self.options.timeout}s",
        ]
        return [self.binary, "run", *(f"--set={setting}" for setting in settings + self.options.set)]

    def flush(self):
        """Compares replicas, which flushes the memtables first."""
        self.get("/api/v1/admin/shards/compare", {"before_unix_nano": 1})

    def stored_mib(self):
        return {"stored, MiB": self.size_mib("**/segments/**/*"), "WAL, MiB": self.size_mib("**/wal/**/*")}


class Victoria(Server):
    """VictoriaLogs or VictoriaTraces."""

    ready_path = "/health"
    quiet_seconds = 10

    def configure(self):
        self.ingest_url = f"http://{self.address}/insert/opentelemetry/v1/{self.signal}"
        command = [self.binary, f"-storageDataPath={self.data}", f"-httpListenAddr={self.address}"]
        return command + ["-retentionPeriod=1y", f"-search.maxQueryDuration={self.options.timeout}s"]

    def flush(self):
        self.get("/internal/force_flush")

    def stored_mib(self):
        return {"stored, MiB": self.size_mib("**/*")}
