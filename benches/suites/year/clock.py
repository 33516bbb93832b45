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
        # Shortly after midnight, the service statistics of the day before are not final, and its rollups stay pending.
        self.seconds_to_noon = DAY_SECONDS // 2 - self.started % DAY_SECONDS

    def prefix(self):
        """Returns the start of a command line that runs a program on the current day."""
        offset = f"FAKETIME=+{self.offset_seconds(self.day)}"
        return ["env", f"LD_PRELOAD={self.library}", offset, "FAKETIME_DONT_FAKE_MONOTONIC=1"]

    def offset_seconds(self, day):
        """Day 0 has the real time. On the other days, the run began at noon."""
        return day * DAY_SECONDS + self.seconds_to_noon if day else 0

    def set_node(self, control_socket):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(control_socket))
            command = {"do": "clock", "offset_ms": self.offset_seconds(self.day) * 1000}
            connection.sendall(json.dumps(command).encode() + b"\n")
            if not (reply := json.loads(connection.makefile().readline()))["ok"]:
                raise BenchmarkError(f"cannot set the clock through {control_socket}: {reply}")

    def seconds_at(self, day):
        """Returns a Unix time that the clock has reached on a day."""
        return self.started + self.offset_seconds(day)
