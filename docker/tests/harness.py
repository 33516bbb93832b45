"""Runs the commands, servers and guide sections of the deployment tests."""

import contextlib
import os
import re
import socket
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# oteld would reject this variable as an unknown configuration key.
BINARIES = Path(os.environ.pop("OTELD_BINARIES", "") or TARGET / "debug").resolve()
START = time.monotonic()

os.environ["PATH"] = f"{BINARIES}:{TARGET}/tools/kubernetes/bin:{TARGET}/tools/alertmanager:{TARGET}/tools/bin:{os.environ['PATH']}"
os.environ["NO_PROXY"] = os.environ["no_proxy"] = "*"


def step(text):
    print(f"{time.monotonic() - START:5.0f} s  {text}", flush=True)


def require_sandbox():
    if "TEST_SANDBOX" not in os.environ:
        raise SystemExit("this test changes system files; run it through docker/tests/sandbox.sh")


def attempt(script, stdin="", prefix=()):
    command = [*prefix, "bash", "-euo", "pipefail", "-c", script]
    return subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=1200)


def run(script, stdin="", prefix=()):
    """Runs a shell script that must succeed, and returns its output."""
    result = attempt(script, stdin, prefix)
    assert result.returncode == 0, f"{script}\nexit status {result.returncode}\n{result.stdout}{result.stderr}"
    return result.stdout


def expect_failure(script, message, stdin=""):
    result = attempt(script, stdin)
    output = result.stdout + result.stderr
    assert result.returncode != 0 and message in output, f"{script}\nshould fail with {message!r}:\n{output}"


def wait_for(what, condition, seconds=300):
    """Polls until the condition returns a true value instead of a false one or an error."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            if last := condition():
                return last
        except (AssertionError, OSError) as error:
            last = error
        assert time.monotonic() < deadline, f"timed out waiting for {what}: {last}"
        time.sleep(1)


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def guide_blocks(guide, heading):
    """Returns the shell blocks of one section of a guide."""
    section = (ROOT / f"docs/guides/{guide}.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"^```sh\n(.*?)^```", section, re.DOTALL | re.MULTILINE)


class Servers(contextlib.AbstractContextManager):
    """Owns background processes, and shows the ends of their logs if the test fails."""

    def __init__(self, logs):
        self.logs, self.processes = Path(logs), {}

    def start(self, name, command):
        with open(self.logs / f"{name}.log", "w") as log:
            self.processes[name] = subprocess.Popen(command.split(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self.processes[name]

    def __exit__(self, failure, *_):
        for name, process in reversed(self.processes.items()):
            process.kill()
            process.wait()
            if failure:
                print(f"--- {name}", *(self.logs / f"{name}.log").read_text().splitlines()[-5:], sep="\n", flush=True)
