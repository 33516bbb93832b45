"""A secured cluster of three storage nodes and two fronts, and a TCP load balancer for the fronts."""

import contextlib
import itertools
import os
import pathlib
import select
import socket
import ssl
import subprocess
import sys
import threading
import time

REPOSITORY = pathlib.Path(__file__).resolve().parents[3]
sys.path.append(str(REPOSITORY / "node/tests/clients"))
from oteld import Queries, free_ports  # noqa: E402

STORAGE = ("storage-1", "storage-2", "storage-3")
FRONTS = ("front-1", "front-2")
CA_FILE = "secrets/ca.crt"
WAIT_SECONDS = int(os.environ.get("WAIT_SECONDS", 240))

cleanup = contextlib.ExitStack()
# Reserved at once, because a port is unused while its process restarts.
PORTS = iter(free_ports(60))


def free_address():
    return f"127.0.0.1:{next(PORTS)}"


def poll(function, is_done=bool):
    """Calls `function` until its result is accepted or the time is up, and returns the last result."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_done(result := function()) and time.monotonic() < deadline:
        time.sleep(0.5)
    return result


def wait_until(what, condition):
    if not poll(condition):
        raise SystemExit(f"FAIL: {WAIT_SECONDS} s elapsed while waiting until {what}")


def is_listening(address):
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


class Process:
    """A restartable process whose output is appended to NAME.log."""

    def __init__(self, name, command, **variables):
        self.name, self.command = name, command
        inherited = {key: value for key, value in os.environ.items() if not key.startswith(("OTELD_", "OTEL_"))}
        self.environment = inherited | variables
        self.start()
        cleanup.callback(self.kill)

    def start(self):
        with open(f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen(self.command, stdout=log, stderr=subprocess.STDOUT, env=self.environment)

    def wait(self):
        return self.process.wait(WAIT_SECONDS)

    def stop(self):
        self.process.terminate()
        return self.wait()

    def kill(self):
        self.process.kill()
        self.wait()

    def output(self):
        return pathlib.Path(f"{self.name}.log").read_text(errors="replace")


class Node(Process):
    """A node with the TLS and token settings of cluster-secure.yml."""

    def __init__(self, name, addresses):
        self.grpc, self.http, self.query, self.admin = (free_address() for _ in range(4))
        settings = {
            "node.name": name,
            "node.roles": "front" if name in FRONTS else "storage,meta",
            "node.data_dir": name,
            "listen.otlp_grpc": self.grpc if name in FRONTS else "",
            "listen.otlp_http": self.http if name in FRONTS else "",
            "listen.query": self.query,
            "listen.admin": self.admin,
            "listen.node": addresses[name],
            "tls.cert_file": f"secrets/{name}/tls.crt",
            "tls.key_file": f"secrets/{name}/tls.key",
            "tls.ca_file": CA_FILE,
            "auth.admin_token_file": "secrets/admin.token",
            # Java's sampler cannot send a token. The other front requires one.
            "auth.anonymous_scopes": "sampling" if name == FRONTS[1] else "",
            "audit.file": f"{name}-audit.log",
            "meta.members": ",".join(f"{member}={addresses[member]}" for member in STORAGE),
            "meta.shards": 8,
            # The limit of the smallest nodes.
            "ingest.request_bytes_max": "8MiB",
        }
        flags = [f"--set={key}={value}" for key, value in settings.items()]
        super().__init__(name, ["oteld", "run", "--config", REPOSITORY / "docker/config/secure.yaml", *flags])

    def wait_until_ready(self):
        wait_until(f"{self.name} is ready", lambda: Queries(self.query).text("/readyz"))


class Cluster:
    def __init__(self):
        subprocess.run(["otelctl", "--secrets", "secrets", "cert", "init", *STORAGE, *FRONTS], check=True, capture_output=True)
        addresses = {name: free_address() for name in STORAGE + FRONTS}
        self.nodes = [Node(name, addresses) for name in addresses]
        self.fronts = self.nodes[len(STORAGE) :]
        self.tls = ssl.create_default_context(cafile=CA_FILE)
        self.wait_until_healthy()
        self.monitor_token = self.otelctl("token", "create", "--scope", "monitor")

    def run_otelctl(self, *arguments):
        command = ["otelctl", "--endpoint", self.fronts[0].admin, "--secrets", "secrets", *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def otelctl(self, *arguments):
        result = self.run_otelctl(*arguments)
        if result.returncode:
            raise SystemExit(f"FAIL: otelctl {' '.join(arguments)}: {result.stderr}")
        return result.stdout.strip()

    def wait_until_healthy(self):
        for node in self.nodes:
            node.wait_until_ready()
        wait_until("the cluster is healthy", lambda: self.run_otelctl("cluster", "status").returncode == 0)

    def token(self, scope, tenant):
        """Creates a token, and returns it once all fronts know it."""
        token = self.otelctl("token", "create", "--scope", scope, "--tenant", tenant)
        for front in self.fronts:
            status = lambda: Queries(front.query, self.tls, token).get("/api/v1/logs").get("status")
            wait_until(f"{front.name} knows the token", lambda: status() != 503)
        return token

    def queries(self, tenant):
        return Queries(self.fronts[0].query, self.tls, self.token("read", tenant))

    def metrics(self, front):
        """Returns a client for the /metrics of a front."""
        return Queries(front.query, self.tls, self.monitor_token)


class LoadBalancer:
    """Forwards each TCP connection to the next backend that accepts it, like a Kubernetes Service."""

    def __init__(self, backends):
        self.address = free_address()
        self.backends = [("127.0.0.1", int(address.split(":")[1])) for address in backends]
        self.discards_responses = False
        listener = cleanup.enter_context(socket.create_server(("127.0.0.1", int(self.address.split(":")[1]))))
        threading.Thread(target=self.accept, args=[listener], daemon=True).start()

    def accept(self, listener):
        with contextlib.suppress(OSError):
            for turn in itertools.count():
                client, _ = listener.accept()
                threading.Thread(target=self.forward, args=[client, turn % len(self.backends)], daemon=True).start()

    def forward(self, client, first):
        with client:
            for backend in self.backends[first:] + self.backends[:first]:
                with socket.socket() as server:
                    if server.connect_ex(backend) == 0:
                        return self.copy(client, server)

    def copy(self, client, server):
        with contextlib.suppress(OSError):
            while True:
                for source in select.select([client, server], [], [])[0]:
                    if not (data := source.recv(65536)):
                        return
                    if source is client:
                        server.sendall(data)
                    elif not self.discards_responses:
                        client.sendall(data)
