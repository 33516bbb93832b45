#!/usr/bin/env python3
"""Tests TLS, tokens and the rate limit with unmodified SDK exporters and Prometheus, against three nodes with the
configuration of cluster-secure.yml. Also runs the `oteld dev --secrets` commands of docs/security.md.

Prints one line per check and PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import contextlib
import json
import os
import pathlib
import re
import shutil
import ssl
import subprocess
import sys
import urllib.error
import urllib.request

from check_faults import Exporter, found, sdk_commands
from check_otlp import Checks, start
from oteld import Oteld, Queries, free_ports, opener

CONFIG = pathlib.Path(__file__).resolve().parents[3] / "docker/config/secure.yaml"
NAMES = ("node-1", "node-2", "node-3")
LISTENERS = ("otlp_grpc", "otlp_http", "query", "admin", "node")
SIGNALS = {"logs", "metrics", "traces"}
ORIGIN = "https://shop.example"

checks, cleanup = Checks(), contextlib.ExitStack()


def otelctl(*arguments):
    result = subprocess.run(["otelctl", *arguments], capture_output=True, text=True, check=False)
    if result.returncode:
        raise SystemExit(f"FAIL: otelctl {' '.join(arguments)}: {result.stderr}")
    return result.stdout.strip()


class Node:
    """A node with CONFIG, whose paths and addresses are replaced by local ones. `settings` are further KEY=VALUE pairs."""

    def __init__(self, name, addresses, *settings):
        self.grpc, self.http, self.query, self.admin, _ = addresses
        self.tls = ssl.create_default_context(cafile="cluster/ca.crt")
        shutil.copy("cluster/admin.token", f"cluster/{name}")
        config = CONFIG.read_text().replace("/etc/oteld/secrets", f"cluster/{name}").replace("/var/lib/oteld", name)
        pathlib.Path(f"{name}.yaml").write_text(config)
        listen = [f"listen.{key}={address}" for key, address in zip(LISTENERS, addresses)]
        flags = [f"--set={setting}" for setting in (f"node.name={name}", *listen, *settings)]
        self.oteld = Oteld("oteld", f"{name}.log")
        self.oteld.start(["run", "--config", f"{name}.yaml", *flags])
        cleanup.callback(self.oteld.kill)

    def otelctl(self, *arguments):
        return otelctl("--endpoint", self.admin, "--secrets", "cluster", *arguments)

    def token(self, scope, tenant=None):
        return self.otelctl("token", "create", "--scope", scope, *(["--tenant", tenant] if tenant else []))

    def queries(self, scope, tenant=None):
        return Queries(self.query, self.tls, self.token(scope, tenant))


def start_cluster():
    """Starts three nodes, of which the last requires client certificates."""
    otelctl("--secrets", "cluster", "cert", "init", *NAMES)
    otelctl("--secrets", "cluster", "cert", "client", "sender")
    ports = iter(free_ports(len(NAMES) * len(LISTENERS)))
    addresses = {name: [f"127.0.0.1:{next(ports)}" for _ in LISTENERS] for name in NAMES}
    members = "meta.members=" + ",".join(f"{name}={addresses[name][-1]}" for name in NAMES)
    settings = ([f"ingest.cors_origins={ORIGIN}"], [], ["tls.client_ca_file=cluster/ca.crt"])
    nodes = [Node(name, addresses[name], members, *own) for name, own in zip(NAMES, settings)]
    for node in nodes:
        node.oteld.wait("the plaintext probe succeeds", lambda: Queries(node.query).text("/readyz"))
    return nodes


def post_logs(address, tls, token, count=1, method="POST", headers=()):
    """Sends `count` log records, and returns the response, whatever its status."""
    records = [{"body": {"stringValue": str(number)}} for number in range(count)]
    body = json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}).encode() if count else None
    headers = {"Content-Type": "application/json", **dict(headers)} | ({"Authorization": f"Bearer {token}"} if token else {})
    try:
        return opener(tls).open(urllib.request.Request(f"https://{address}/v1/logs", body, headers, method=method), timeout=30)
    except urllib.error.HTTPError as error:
        return error


def start_exporters(node, modules, token, only="", **variables):
    """Starts the exporters whose names begin with `only`. `variables` are further OTEL_EXPORTER_OTLP_* variables."""
    variables |= {"CERTIFICATE": "cluster/ca.crt", "HEADERS": f"authorization=Bearer%20{token}"}
    # Python's HTTP exporter prefers REQUESTS_CA_BUNDLE and CURL_CA_BUNDLE to its own variable.
    environment = {key: value for key, value in os.environ.items() if not key.endswith("_CA_BUNDLE")}
    environment |= {f"OTEL_EXPORTER_OTLP_{key}": value for key, value in variables.items()}
    environment |= {"OTEL_BSP_SCHEDULE_DELAY": "500", "OTEL_BLRP_SCHEDULE_DELAY": "500"}
    # JavaScript's gRPC exporter sends the host as the TLS server name, which Node.js deprecates for IP addresses.
    grpc = node.grpc.replace("127.0.0.1", "localhost")
    commands = sdk_commands(f"https://{grpc}", f"https://{node.http}", modules)
    programs = [Exporter(name, command, environment) for name, command in commands.items() if name.startswith(only)]
    for program in programs:
        cleanup.callback(program.process.kill)
    return programs


def signals(items):
    return {signal for signal, _ in list(items)}


def finish(node, programs):
    """Stops each exporter once it has exported metrics. Stopping flushes the logs and spans."""
    for program in programs:
        node.oteld.wait(f"{program.name} exports metrics", lambda: "metrics" in signals(program.sent))
        program.finish()
    for program in programs:
        program.wait()
    return programs


def check_stored(what, programs, queries):
    for program in programs:
        items = found(queries, program.name)
        got = [list(SIGNALS - signals(items)), list(program.sent - items), list(items - program.sent)]
        checks.equal(f"{program.name}, {what}: every item of all signals is stored once", got, [[], [], []])


def check_exporters(node, strict, modules):
    token, shop, default = node.token("write", "shop"), node.queries("read", "shop"), node.queries("read", "default")
    wrong = token[:-1] + ("1" if token.endswith("0") else "0")
    for program in finish(node, start_exporters(node, modules, wrong)):
        stored = program.stored + found(shop, program.name)
        checks.equal(f"{program.name}, wrong token: nothing is acknowledged or stored", list(stored), [])
    programs = finish(node, start_exporters(node, modules, token))
    check_stored("token", programs, shop)

    token = node.token("write", "bank")
    try:
        status = post_logs(strict.http, strict.tls, token).status
    except OSError:
        status = None
    checks.equal("a client without the required certificate cannot connect", status, None)
    strict.tls.load_cert_chain("cluster/sender/tls.crt", "cluster/sender/tls.key")
    # JavaScript's gRPC exporter would not retry the 503 of a node that has not received the token yet.
    strict.oteld.wait("the token is accepted", lambda: post_logs(strict.http, strict.tls, token).status == 200)
    identity = {"CLIENT_CERTIFICATE": "cluster/sender/tls.crt", "CLIENT_KEY": "cluster/sender/tls.key"}
    programs = finish(strict, start_exporters(strict, modules, token, **identity))
    check_stored("client certificate", programs, node.queries("read", "bank"))
    checks.equal("the default tenant is empty", [item for each in programs for item in found(default, each.name)], [])


def check_rate_limit(node, modules, name):
    """Exhausts a tenant's rate, and lifts the limit after the first refusal, so that the result does not depend on timing."""
    node.otelctl("tenant", "set", name, "--ingest-rate", "1")
    token, monitor = node.token("write", name), node.queries("monitor")
    checks.equal(f"{name}: a request above the rate is admitted once", post_logs(node.http, node.tls, token, 1000).status, 200)
    (program,) = start_exporters(node, modules, token, only=name, TIMEOUT="60")
    refusal = re.compile(rf'oteld_tenant_discarded_requests_total{{tenant="{name}",.*reason="rate_limit"}} [1-9]')
    node.oteld.wait(f"{name} is refused", lambda: refusal.search(monitor.text("/metrics") or ""))
    node.otelctl("tenant", "set", name, "--ingest-rate", "unlimited")
    # A shutdown would cancel the retries.
    node.oteld.wait(f"{name} retries", lambda: signals(program.sent) == SIGNALS)
    check_stored("refused by the rate limit", finish(node, [program]), node.queries("read", name))


def check_cors(node):
    summary = lambda response: [response.status, response.headers["Access-Control-Allow-Origin"]]
    headers = {"Origin": ORIGIN, "Access-Control-Request-Method": "POST", "Access-Control-Request-Headers": "authorization"}
    preflight = post_logs(node.http, node.tls, None, 0, "OPTIONS", headers)
    checks.equal("a preflight needs no credentials", summary(preflight), [200, ORIGIN])
    checks.equal("a preflight allows the token", preflight.headers["Access-Control-Allow-Headers"], "authorization")
    checks.equal("a 401 has CORS headers", summary(post_logs(node.http, node.tls, None, headers={"Origin": ORIGIN})), [401, ORIGIN])


def check_administration(node):
    token = node.token("admin")
    served = [Queries(port, node.tls, token).text("/api/v1/admin/tokens") is not None for port in (node.admin, node.query)]
    checks.equal("only the admin port serves the admin API", served, [True, False])
    events = {json.loads(line)["event"] for line in pathlib.Path("node-1/audit.log").read_text().splitlines()}
    checks.equal("the audit file has changes and denials", sorted(events), ["admin", "attempt", "denied"])


def start_prometheus(node, binary):
    """Scrapes `node` with and without a token, and writes the results to the tenants `bearer` and `basic`."""
    tls = {"tls_config": {"ca_file": "cluster/ca.crt"}}
    scrape = {"scheme": "https", "static_configs": [{"targets": [node.query]}], **tls}
    write = {"url": f"https://{node.http}/api/v1/write", "queue_config": {"batch_send_deadline": "500ms"}, **tls}
    pathlib.Path("bearer.token").write_text(node.token("write", "bearer") + "\n")
    config = {
        "global": {"scrape_interval": "2s"},
        "scrape_configs": [
            {"job_name": "monitor", "authorization": {"credentials": node.token("monitor")}, **scrape},
            {"job_name": "anonymous", **scrape},
        ],
        "remote_write": [
            {"name": "bearer", "authorization": {"credentials_file": "bearer.token"}, **write},
            {"name": "basic", "basic_auth": {"username": "any", "password": node.token("write", "basic")}, **write},
        ],
    }
    pathlib.Path("prometheus.yaml").write_text(json.dumps(config))
    prometheus = Oteld(binary, "prometheus.log")
    prometheus.start(["--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb", "--web.listen-address=127.0.0.1:0"])
    cleanup.callback(prometheus.kill)
    return prometheus


def check_prometheus(node, prometheus):
    for tenant in ("bearer", "basic"):
        queries = node.queries("read", tenant)
        up = lambda job: queries.instant(f'max_over_time(up{{job="{job}"}}[10m])')
        prometheus.wait(f"scrapes reach the tenant {tenant}", lambda: up("monitor") == ["1"] and up("anonymous"))
        checks.equal(f"Prometheus writes with {tenant} credentials, and scrapes only with a token", up("anonymous"), ["0"])


def start_dev():
    """Runs the three documented commands, and returns the process and a query client for its own telemetry."""
    otelctl("cert", "init")
    dev, plaintext, _, http = start("oteld", "dev", "--secrets", "secrets")
    cleanup.callback(dev.kill)
    create = ["--endpoint", plaintext.address, "--secrets", "secrets", "token", "create"]
    token, tls = otelctl(*create, "--tenant", "shop", "--scope", "write"), ssl.create_default_context(cafile="secrets/ca.crt")
    checks.equal("oteld dev requires the token", [post_logs(http, tls, each).status for each in (token, None)], [200, 401])
    return dev, Queries(plaintext.address, tls, otelctl(*create, "--tenant", "oteld", "--scope", "read"))


def main():
    path = lambda text: pathlib.Path(text).resolve()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", required=True, type=path, help="directory with oteld and otelctl")
    parser.add_argument("--modules", required=True, type=path, help="directory with exporter.js and node_modules")
    parser.add_argument("--work", required=True, type=path, help="an empty directory")
    parser.add_argument("--prometheus", type=lambda text: path(shutil.which(text) or text), help="default: skip Prometheus")
    options = parser.parse_args()
    options.work.mkdir(exist_ok=True)
    os.chdir(options.work)
    os.environ["PATH"] = f"{options.binaries}{os.pathsep}{os.environ['PATH']}"
    with cleanup:
        # `oteld dev` and Prometheus start first and are checked last, because their first exports take several seconds.
        dev, own = start_dev()
        node, second, strict = start_cluster()
        prometheus = options.prometheus and start_prometheus(second, options.prometheus)
        check_exporters(node, strict, options.modules)
        for name in ("python-http", "python-grpc"):
            check_rate_limit(node, options.modules, name)
        check_cors(node)
        check_administration(node)
        if prometheus:
            check_prometheus(node, prometheus)
        dev.wait("oteld dev stores its own metrics", lambda: own.instant('group({__name__=~"oteld_.+"})') == ["1"])
        print("ok    oteld dev exports its own telemetry over TLS")
        return checks.report(node.oteld, "clients work with TLS, tokens and the rate limit")


if __name__ == "__main__":
    sys.exit(main())
