"""Runs a guide's commands in one shell, with the default ports mapped to free ones."""

import os
import random
import re
import select
import shlex
import signal
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

from steps import Failure

REPOSITORY = Path(__file__).resolve().parents[3]
# `oteld dev` needs consecutive ports for its nodes.
PORTS = [4317, 4318, 8081, 9090, *range(7070, 7074)]
# Each range is handed out once, because a guide binds its ports much later.
UNUSED_FIRST_PORTS = iter(random.sample(range(12000, 32000, len(PORTS)), 1000))

# Ends a block at its first failing command. `set -e` would end the shell too, and with it the variables and jobs.
PRELUDE = """
set -o errtrace -o pipefail
trap 'block_status=$?; [ ${#FUNCNAME[@]} = 0 ] || return $block_status' ERR
run_block() { source "$1"; }
"""

# `oteld dev` reads no variables, and the guides rely on its default ports.
WRAPPER = """#!/bin/sh
if [ "$1" = dev ]; then
  set -- "$@" --otlp-grpc 127.0.0.1:4317 --otlp-http 127.0.0.1:4318 --query 127.0.0.1:8081 --node-port {node_port}
fi
exec {oteld} "$@"
"""


def free_ports():
    """Returns consecutive ports that are free on all addresses, below the range of outgoing connections."""
    for first in UNUSED_FIRST_PORTS:
        ports = range(first, first + len(PORTS))
        with suppress(OSError), ExitStack() as sockets:
            for port in ports:
                sockets.enter_context(socket.socket()).bind(("", port))
            return ports
    raise Failure(f"cannot find {len(PORTS)} consecutive free ports")


def replace_ports(text, ports):
    return re.sub(r"(?<=:)[1-9]\d{3,4}\b", lambda port: str(ports.get(int(port[0]), port[0])), text)


class Terminal:
    """A shell in an empty directory. Closing it kills every process that its commands started."""

    def __init__(self, directory, binaries):
        self.directory = directory
        self._internal = directory / ".runner"
        self._internal.mkdir()
        self._ports = dict(zip(PORTS, free_ports()))
        self._commands = 0
        oteld = shlex.quote(str(binaries / "oteld"))
        self.write(self._internal / "oteld", WRAPPER.format(oteld=oteld, node_port=self._ports[7070])).chmod(0o755)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("OTEL")}
        environment |= {
            "PATH": f"{self._internal}:{binaries}:{os.environ['PATH']}",
            "OTELCTL_ENDPOINT": f"127.0.0.1:{self._ports[8081]}",
            "OTELD_HEALTH_ENDPOINT": f"127.0.0.1:{self._ports[8081]}",
            "REPOSITORY": str(REPOSITORY),
        }
        self._shell = subprocess.Popen(
            ["bash"], cwd=directory, env=environment, start_new_session=True, bufsize=0,
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        )
        self._shell.stdin.write(PRELUDE.encode())

    def close(self):
        if self._shell.returncode is None:
            with self._shell, suppress(ProcessLookupError):
                os.killpg(self._shell.pid, signal.SIGKILL)

    def write(self, name, text):
        path = self.directory / name
        path.write_text(replace_ports(text, self._ports), encoding="utf-8")
        return path

    def run(self, commands, timeout_seconds, background=False):
        """Returns the exit status of the first failing command, or 0."""
        self._commands += 1
        script = shlex.quote(str(self.write(self._internal / f"{self._commands}.sh", commands)))
        output = shlex.quote(str(self.write(self._internal / f"{self._commands}.out", "")))
        separator = "&" if background else ";"
        self._shell.stdin.write(f"run_block {script} </dev/null >{output} 2>&1 {separator} echo $?\n".encode())
        if not select.select([self._shell.stdout], [], [], timeout_seconds)[0]:
            raise Failure(f"the commands did not finish within {timeout_seconds} s")
        status = self._shell.stdout.readline()
        if not status:
            raise Failure("the commands ended the shell")
        return int(status)

    def output(self):
        """Returns the output of the last commands so far, with the default ports restored."""
        text = (self._internal / f"{self._commands}.out").read_text(encoding="utf-8", errors="replace")
        return replace_ports(text, {free: default for default, free in self._ports.items()})
