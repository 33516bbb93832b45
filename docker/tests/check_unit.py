"""Checks the systemd unit without root: its syntax, its sandbox rating, and its command line."""

import os
import re
import tempfile
from pathlib import Path

from harness import BINARIES, ROOT, Servers, attempt, free_ports, run, step, wait_for


def complaints(unit):
    """Returns the findings of `systemd-analyze verify`, whose exit status ignores unknown keys."""
    Path("oteld.service").write_text(unit)
    result = attempt("systemd-analyze verify ./oteld.service")
    return [line for line in result.stderr.splitlines() if result.returncode or "oteld.service" in line]


def main():
    unit = (ROOT / "docker/systemd/oteld.service").read_text()
    with tempfile.TemporaryDirectory() as work, Servers(work) as servers:
        os.chdir(work)
        os.symlink(BINARIES, "bin")
        os.symlink(ROOT / "docker/systemd", "etc")
        unit = unit.replace("/usr/local/bin", f"{work}/bin").replace("/etc/oteld", f"{work}/etc")
        assert complaints(unit.replace("ProtectHome", "ProtectHouse")), "a misspelled key was not detected"
        assert not (found := complaints(unit)), found
        step(run("systemd-analyze security --offline=true --threshold=20 ./oteld.service").strip().splitlines()[-1])

        ports = dict(zip(["query", "node", "otlp_grpc", "otlp_http"], free_ports(4)))
        listeners = " ".join(f"--set listen.{name}=127.0.0.1:{port}" for name, port in ports.items())
        command = re.search(r"^ExecStart=(.*)", unit, re.MULTILINE)[1]
        node = servers.start("oteld", f"{command} --set node.data_dir=data {listeners}")
        wait_for("a healthy node", lambda: run(f"otelctl --endpoint 127.0.0.1:{ports['query']} cluster status"))
        node.terminate()
        assert node.wait(120) == 0, "systemd would report a failure after every stop"
    step("passed")


if __name__ == "__main__":
    main()
