"""Starts and stops a server, and measures its CPU time, memory and disk usage."""

import contextlib
import json
import os
import pathlib
import random
import socket
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
START_SECONDS_MAX = 120
SETTLE_SECONDS_MAX = 1800
RETRY_SECONDS_MAX = 120
# A server that uses less than this share of a core is idle.
IDLE_CPU_MAX = 0.15

# Below the ephemeral range, from which the kernel could give a port to another process while its server is stopped.
unassigned_ports = iter(random.sample(range(10_000, 27_000), 5000))


class BenchmarkError(Exception):
    """A failure that ends the benchmark."""


def fail_if_any(problems):
    if problems:
        raise BenchmarkError("\n- ".join(["checks failed:", *problems]))


def wait_until(description, condition, seconds_max=SETTLE_SECONDS_MAX):
    deadline = time.monotonic() + seconds_max
    while not condition():
        if time.monotonic() > deadline:
            raise BenchmarkError(f"timed out after {seconds_max} s waiting until {description}")
        time.sleep(0.5)


def output_of(*command):
    """Runs a command that must succeed, and returns its standard output."""
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        text = " ".join(map(str, command))
        raise BenchmarkError(f"`{text}` exited with {result.returncode}: {result.stdout}{result.stderr}")
    return result.stdout.strip()


def free_address():
    """Returns a loopback address that is neither in use nor assigned to a server that starts later."""
    for port in unassigned_ports:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return f"127.0.0.1:{port}"
    raise BenchmarkError("cannot find a free port")


def cpu_seconds(process):
    """Returns the CPU time of all threads, including those that have exited, with nanosecond resolution."""
    # The clock id that clock_getcpuclockid(3) returns on Linux. Python does not wrap that function.
    return time.clock_gettime(~process.pid << 3 | 2)


def peak_mib(process):
    """Returns the peak RSS since the previous call, including mapped files. Returns 0 after a crash."""
    proc = pathlib.Path(f"/proc/{process.pid}")
    with contextlib.suppress(OSError, IndexError):
        peak = int((proc / "status").read_text().split("VmHWM:")[1].split()[0]) / 1024
        (proc / "clear_refs").write_text("5")
        return peak
    return 0


class Server:
    """The processes of one server.

    A subclass sets `listen`, its addresses by the names of oteld's listeners. It defines `commands`, which returns a
    command line per process, and `check_ready`, which raises `OSError` until the server is ready.
    """

    otlp_path = "/v1"

    def __init__(self, label, options, binary, directory=None):
        self.label = label
        self.options = options
        self.binary = binary
        self.directory = options.data / (directory or label)
        self.data = self.directory / "data"
        self.listen = {}
        self.processes = []

    @property
    def address(self):
        return self.listen["query"]

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self):
        try:
            self.launch()
            self.wait_until_ready()
        except BaseException:
            self.stop()
            raise

    def launch(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        self.processes = [self.spawn(command) for command in self.commands()]

    def spawn(self, command):
        pin = ["taskset", "-c", self.options.cpus] if self.options.cpus else []
        with open(self.directory / "log", "ab") as log:
            return subprocess.Popen(pin + command, stdout=log, stderr=log)

    def wait_until_ready(self):
        deadline = time.monotonic() + START_SECONDS_MAX
        while self.is_running() and time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                self.check_ready()
                return
            time.sleep(0.02)
        log = (self.directory / "log").read_text(errors="replace").splitlines()
        raise BenchmarkError("\n".join([f"cannot start {self.label}; its log ends with:", *log[-20:]]))

    def is_running(self):
        return all(process.poll() is None for process in self.processes)

    def stop(self):
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def kill(self):
        for process in self.processes:
            process.kill()
            process.wait()

    def restart(self):
        self.stop()
        self.start()

    def open(self, path, parameters=(), timeout=300, address=None):
        url = f"http://{address or self.address}{path}?{urllib.parse.urlencode(parameters)}"
        return OPENER.open(url, timeout=timeout)

    def get(self, path, parameters=(), timeout=300, address=None):
        with self.open(path, parameters, timeout, address) as response:
            return response.read()

    def json(self, path, **parameters):
        return json.loads(self.get(path, parameters))

    def timed(self, path, **parameters):
        """Returns a JSON response and its latency in milliseconds."""
        begun = time.perf_counter()
        body = self.get(path, parameters)
        elapsed = time.perf_counter() - begun
        return json.loads(body), elapsed * 1000

    def send(self, signal, body, content_type="application/x-protobuf"):
        """Sends an OTLP request, and retries while the server applies backpressure. Returns the response."""
        url = f"http://{self.listen['otlp_http']}{self.otlp_path}/{signal}"
        request = urllib.request.Request(url, body, {"Content-Type": content_type})
        deadline = time.monotonic() + RETRY_SECONDS_MAX
        while True:
            try:
                with OPENER.open(request, timeout=RETRY_SECONDS_MAX) as response:
                    return response.read()
            except urllib.error.HTTPError as error:
                if error.code not in (429, 503) or time.monotonic() > deadline:
                    raise BenchmarkError(f"cannot load {self.label}: {error}: {error.read(300)}") from error
                time.sleep(0.2)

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

    def settle(self, quiet_seconds, seconds_max=SETTLE_SECONDS_MAX):
        """Waits for the end of background work, such as compactions."""
        if not self.wait_until_idle(quiet_seconds, seconds_max):
            raise BenchmarkError(f"cannot measure {self.label}: it is still busy after {seconds_max} s")

    def resources(self):
        """Returns the current resource usage of the first process."""
        if not self.is_running():
            raise BenchmarkError(f"cannot measure {self.label}: it has exited")
        proc = pathlib.Path(f"/proc/{self.processes[0].pid}")
        return {
            "open files": len(os.listdir(proc / "fd")),
            "threads": len(os.listdir(proc / "task")),
            "RSS, MiB": int((proc / "status").read_text().split("VmRSS:")[1].split()[0]) // 1024,
        }

    def cpu_seconds(self):
        return sum(map(cpu_seconds, self.processes))

    def peak_mib(self):
        return sum(map(peak_mib, self.processes))

    def file_stats(self, pattern):
        for file in self.data.glob(pattern):
            # A compaction can delete a listed file.
            with contextlib.suppress(FileNotFoundError):
                if file.is_file():
                    yield file.stat()

    def size_mib(self, pattern="**/*"):
        return sum(stat.st_size for stat in self.file_stats(pattern)) / 2**20

    def allocated_mib(self):
        """Returns the disk usage. It can be far below the size, because WAL files are sparse."""
        return sum(stat.st_blocks * 512 for stat in self.file_stats("**/*")) / 2**20


class Victoria(Server):
    """A single node of VictoriaMetrics, VictoriaLogs or VictoriaTraces."""

    flags = ()

    def commands(self):
        self.listen = dict.fromkeys(("query", "otlp_http"), free_address())
        common = [
            f"-storageDataPath={self.data}",
            f"-httpListenAddr={self.address}",
            "-retentionPeriod=1y",
            f"-search.maxQueryDuration={self.options.timeout}s",
        ]
        return [[self.binary, *common, *self.flags]]

    def check_ready(self):
        self.get("/health")

    def make_searchable(self):
        """Converts buffered rows to in-memory parts. Queries would otherwise miss them for several seconds."""
        OPENER.open(f"http://{self.address}/internal/force_flush", b"", timeout=300).close()
