"""Starts and stops a server, and measures its CPU time, memory and disk usage."""

import contextlib
import os
import pathlib
import socket
import subprocess
import time
import urllib.parse
import urllib.request

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
START_SECONDS_MAX = 120
SETTLE_SECONDS_MAX = 1800
# The default is an hour, after which stored bytes and latencies would change between two runs.
FULL_COMPACTION_SECONDS = 15
# A server that uses less than this share of a core is idle.
IDLE_CPU_MAX = 0.15


class BenchmarkError(Exception):
    """A failure that ends the benchmark."""


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def cpu_seconds(process):
    user, system = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def peak_mib(process):
    """Returns the peak RSS since the previous call, including mapped files. Returns 0 after a crash."""
    proc = pathlib.Path(f"/proc/{process.pid}")
    with contextlib.suppress(OSError, IndexError):
        peak = int((proc / "status").read_text().split("VmHWM:")[1].split()[0]) / 1024
        (proc / "clear_refs").write_text("5")
        return peak
    return 0


def single_node_command(binary, data, query, otlp_http, node, settings):
    """Returns the command line of a one-node oteld cluster that listens on three addresses. `settings` are `key=value`."""
    common = [
        f"node.data_dir={data}",
        "meta.replication_factor=1",
        "listen.otlp_grpc=",
        f"listen.otlp_http={otlp_http}",
        f"listen.query={query}",
        f"listen.node={node}",
    ]
    return [binary, "run", *(f"--set={setting}" for setting in common + settings)]


class Server:
    """The processes of one server.

    A subclass defines `ready_path`, and `configure`, which sets `address` and returns a command line per process.
    """

    def __init__(self, label, binary, directory, options):
        self.label, self.binary, self.directory, self.options = label, binary, directory, options
        self.data = directory / "data"
        self.processes, self.address = [], None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self):
        self.directory.mkdir(parents=True, exist_ok=True)
        pin = ["taskset", "-c", self.options.cpus] if self.options.cpus else []
        with open(self.directory / "log", "ab") as log:
            self.processes = [subprocess.Popen(pin + command, stdout=log, stderr=log) for command in self.configure()]
        deadline = time.monotonic() + START_SECONDS_MAX
        while self.is_running() and time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                self.check_ready()
                return
            time.sleep(0.1)
        self.stop()
        raise BenchmarkError(f"cannot start {self.label}: see {log.name}")

    def check_ready(self):
        self.get(self.ready_path)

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

    def get(self, path, parameters=(), timeout=300):
        with OPENER.open(
            f"http://{self.address}{path}?{urllib.parse.urlencode(parameters)}", timeout=timeout
        ) as response:
            return response.read()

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

    def cpu_seconds(self):
        return sum(map(cpu_seconds, self.processes))

    def peak_mib(self):
        return sum(map(peak_mib, self.processes))

    def size_mib(self, pattern):
        return sum(file.stat().st_size for file in self.data.glob(pattern) if file.is_file()) / 2**20
