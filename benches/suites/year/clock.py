"""A wall clock for nodes and otelctl that advances by days. Their monotonic timers run normally."""

import json
import pathlib
import socket
import time

from harness.load import DAY_SECONDS
from harness.server import BenchmarkError


class FakeClock:
    """Nodes get the time through their fault injection, and otelctl through libfaketime, with which oteld hangs."""

    def __init__(self):
        self.library = next(pathlib.Path("/usr").glob("lib*/**/libfaketimeMT.so.1"), None)
        if not self.library:
            raise BenchmarkError("cannot fake the clock: install libfaketime")
        self.started = int(time.time())
        self.day = 0

    def prefix(self):
        """Returns the start of a command line that runs a program on the current day."""
        return ["env", f"LD_PRELOAD={self.library}", f"FAKETIME=+{self.day}d", "FAKETIME_DONT_FAKE_MONOTONIC=1"]

    @property
    def offset_ms(self):
        return self.day * DAY_SECONDS * 1000

    def set_node(self, control_socket):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(control_socket))
            connection.sendall(json.dumps({"do": "clock", "offset_ms": self.offset_ms}).encode() + b"\n")
            if not (reply := json.loads(connection.makefile().readline()))["ok"]:
                raise BenchmarkError(f"cannot set the clock through {control_socket}: {reply}")

    def seconds_at(self, day):
        """Returns a Unix time that the clock has reached on a day."""
        return self.started + day * DAY_SECONDS
