"""Runs the load generators: otelgen, metricload and otelload."""

import concurrent.futures
import contextlib
import dataclasses
import fcntl
import json
import subprocess
import threading

from harness.server import BenchmarkError, output_of

SIGNALS = ("metrics", "logs", "traces")
DAY_SECONDS = 86_400
# The default of otelgen's --real-percent.
DEFAULT_REAL_PERCENT = 20


def flags(**values):
    return [f"--{key.replace('_', '-')}={value}" for key, value in values.items() if value is not None]


@dataclasses.dataclass(frozen=True)
class Dataset:
    """The arguments of otelgen. Times are in seconds since the Unix epoch."""

    items: int
    end: int
    seconds: int
    seed: int = 1
    logs_dir: str | None = None
    real_percent: int = DEFAULT_REAL_PERCENT

    @property
    def start(self):
        return self.end - self.seconds

    def requests(self, options, signal, skip=0):
        """Yields the encoded OTLP requests, except for the first `skip`."""
        real_percent = None if self.real_percent == DEFAULT_REAL_PERCENT else self.real_percent
        arguments = flags(**vars(self) | {"real_percent": real_percent, "skip": skip or None})
        with subprocess.Popen([options.bin / "otelgen", signal, *arguments], stdout=subprocess.PIPE) as process:
            fcntl.fcntl(process.stdout, fcntl.F_SETPIPE_SZ, 1 << 20)
            try:
                while length := process.stdout.read(4):
                    yield process.stdout.read(int.from_bytes(length, "big"))
            except GeneratorExit:
                process.kill()
                raise
        if process.returncode:
            raise BenchmarkError(f"cannot generate {signal}: otelgen exited with {process.returncode}")

    def send(self, server, signal):
        for body in self.requests(server.options, signal):
            server.send(signal, body)


def open_dataset(options, default):
    """Returns the dataset recorded in the data directory. A new one is `default`, overridden by the options."""
    file = options.data / "dataset.json"
    given = {key: value for key in vars(default) if (value := getattr(options, key, None)) is not None}
    if not file.exists():
        options.data.mkdir(parents=True, exist_ok=True)
        file.write_text(json.dumps(vars(default) | given))
    recorded = json.loads(file.read_text())
    if recorded.keys() != vars(default).keys() or recorded != recorded | given:
        raise BenchmarkError(f"cannot reuse {options.data}: it contains {recorded}; use another directory")
    return dataclasses.replace(default, **recorded)


def metricload(options, address, *switches, **values):
    """Sends scrapes by remote write."""
    output_of(options.bin / "metricload", f"--url=http://{address}/api/v1/write", *switches, *flags(**values))


def otelload_command(server, signal, protocol="http", **values):
    endpoint = "http://" + server.listen[f"otlp_{protocol}"]
    arguments = flags(protocol=protocol, endpoint=endpoint, output="json", **values)
    return [server.options.bin / "otelload", signal, *arguments]


def otelload(server, signal, may_fail=False, **values):
    """Sends OTLP requests, and returns the report. All must be acknowledged unless `may_fail` is set."""
    result = subprocess.run(otelload_command(server, signal, **values), capture_output=True, text=True, check=False)
    if not result.stdout or (result.returncode and not may_fail):
        raise BenchmarkError(f"cannot send {signal} to {server.label}: {result.stdout}{result.stderr}")
    return json.loads(result.stdout)


def failed_requests(reports):
    """Counts the unacknowledged requests in reports of otelload."""
    return sum(sum(report["errors"].values()) for report in reports)


@contextlib.contextmanager
def repeating(*actions):
    """Calls each action in a loop on its own thread until the block ends, and then raises any error of an action."""
    stop = threading.Event()

    def repeat(action):
        while not stop.is_set():
            action()

    with concurrent.futures.ThreadPoolExecutor(len(actions)) as pool:
        loops = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            stop.set()
    for loop in loops:
        loop.result()
