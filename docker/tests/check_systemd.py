"""Follows docs/guides/systemd.md under a real systemd, which runs only oteld and the journal."""

import os
import re
from pathlib import Path

from harness import BINARIES, ROOT, Servers, attempt, guide_blocks, require_sandbox, run, step, wait_for
from sender import Endpoint, Sender

WORK = "/var/lib/test"

# Replaces the directories that the guide changes, and hides the host's units and console from systemd.
PRIVATE_SYSTEM = f"""
    mkdir -p etc/systemd/system units target /var/log/journal
    cp -a /etc/{{passwd,group,nsswitch.conf,login.defs,ld.so.cache,os-release,alternatives}} etc
    sed -i /^oteld:/d etc/passwd etc/group
    printf '127.0.0.1 localhost\\n10.0.2.1 node-1\\n10.0.2.2 node-2\\n10.0.3.2 node-3\\n' >etc/hosts
    mount --bind etc /etc
    mount -t tmpfs -o mode=0755 tmpfs /usr/local/bin
    touch /var/log/console
    [ ! -e /dev/console ] || mount --bind /var/log/console /dev/console
    cp /lib/systemd/system/systemd-journald.{{service,socket}} units
    printf '[Journal]\\nReadKMsg=no\\nAudit=\\n' >etc/systemd/journald.conf
    for name in sysinit basic multi-user; do printf '[Unit]\\nWants=systemd-journald.service\\n' >units/$name.target; done
    ln -s {BINARIES} target/release
    ln -s {ROOT}/docker docker
"""

BOOT = f"""
    mount --bind -o ro /proc/sys /proc/sys
    mount --make-rshared /
    exec env -i container=test SYSTEMD_GENERATOR_PATH=/none SYSTEMD_ENVIRONMENT_GENERATOR_PATH=/none \
      SYSTEMD_UNIT_PATH=/etc/systemd/system.control:/etc/systemd/system:{WORK}/units \
      setpriv --bounding-set -sys_boot,-sys_module,-sys_time,-sys_tty_config \
      /lib/systemd/systemd --unit multi-user.target
"""


class System:
    def __init__(self, servers):
        run(PRIVATE_SYSTEM)
        Path("boot.sh").write_text(BOOT)
        parent = servers.start("systemd", "unshare --pid --fork --kill-child --mount-proc bash -e boot.sh")
        pid = wait_for("process 1", lambda: run(f"pgrep --parent {parent.pid}").strip())
        self.enter = ["nsenter", "--target", pid, "--pid", "--mount", f"--wdns={WORK}"]
        wait_for("systemd", lambda: self.run("systemctl is-active multi-user.target"), 60)

    def run(self, script):
        return run(script, prefix=self.enter)

    def follow(self, heading):
        step(heading.lower())
        self.run("".join(guide_blocks("systemd", heading)))

    def property(self, name):
        return self.run(f"systemctl show oteld --value --property {name}").strip()


def start_peer(servers, number):
    """Runs another node with the guide's configuration, in its own network namespace."""
    name = f"node-{number}"
    run(f"""
        echo 1 >/proc/sys/net/ipv4/ip_forward
        ip netns add {name}
        ip link add {name} type veth peer name eth0 netns {name}
        ip address add 10.0.{number}.1/24 dev {name}
        ip link set {name} up
        ip -n {name} -batch -""", f"""
        link set lo up
        link set eth0 up
        address add 10.0.{number}.2/24 dev eth0
        route add default via 10.0.{number}.1""")
    servers.start(name, f"""nsenter --net=/run/netns/{name} oteld run --config /etc/oteld/oteld.yaml
        --set node.name={name} --set advertise={name}:7070 --set node.data_dir={name} --set audit.file={name}.audit""")


def check_sandbox(system):
    pid = system.property("MainPID")
    status = system.run(f"cat /proc/{pid}/status")
    for expected in [r"Uid:\t[1-9]", r"CapBnd:\t0+\n", r"NoNewPrivs:\t1", r"Seccomp:\t2"]:
        assert re.search(expected, status), f"{expected}: {status}"
    assert "Read-only" in attempt(f"touch /proc/{pid}/root/etc/oteld/probe", prefix=system.enter).stderr


def follow_guide(system, servers):
    system.follow("Install")
    system.follow("Configure a cluster")
    os.environ["OTELCTL_SECRETS"] = "/etc/oteld"
    for number in (2, 3):
        start_peer(servers, number)
    system.follow("Start")
    check_sandbox(system)
    run("oteld health --wait 5m; otelctl token create --tenant shop --scope write; test -s /var/log/oteld/audit.log")
    node = Endpoint("127.0.0.1", "node-1", Path("secrets/ca.crt").read_text(), Path("secrets/admin.token").read_text())
    sender = Sender(node)
    sender.send()

    system.follow("Limit memory")
    wait_for("a healthy cluster", lambda: run("otelctl cluster status"))
    system.follow("Upgrade or restart")
    limit = re.search(r"^oteld_admit_memory_limit_bytes\S* (\S+)", node.request(8081, "/metrics")[1], re.MULTILINE)[1]
    assert float(limit) == (2 << 30) / 2 / 8, f"the ingest limit of {limit} bytes ignores MemoryMax"
    sender.send()

    step("systemd restarts a killed node")
    system.run(f"kill -KILL {system.property('MainPID')}")
    wait_for("the restart", lambda: system.property("NRestarts") == "1" and run("oteld health; otelctl cluster status"))
    sender.check_stored()
    system.run("systemctl stop oteld")
    assert system.property("Result") == "success"


def main():
    require_sandbox()
    os.mkdir(WORK)
    os.chdir(WORK)
    with Servers("/var/log") as servers:
        system = System(servers)
        try:
            follow_guide(system, servers)
        except Exception:
            print(attempt("journalctl --lines 30; systemctl stop oteld", prefix=system.enter).stdout)
            raise
    step("passed")


if __name__ == "__main__":
    main()
