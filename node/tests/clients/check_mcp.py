#!/usr/bin/env python3
"""Tests the MCP server with the official Python and TypeScript clients, over TLS against `oteld dev --demo --secrets`.

Prints one line per check and PASS or FAIL at the end; exits with 0 or 1.
"""

import argparse
import json
import os
import pathlib
import re
import subprocess
import sys

from check_otlp import Checks, start

TOOLS = "services diagnose errors fields query_metrics search_logs search_traces get_trace similar_traces".split()
# The protocol versions with and without the `initialize` handshake.
HANDSHAKE, STATELESS = "2025-11-25", "2026-07-28"
INVESTIGATION_CALLS_MAX, INVESTIGATION_BYTES_MAX = 4, 12_000
CAUSE = "connection pool exhausted"

checks = Checks()


class Client:
    """A process of `assistant/client.py` or `assistant/client.mjs`. `hello` is its first line."""

    def __init__(self, command, token, tenant=None):
        headers = ({"Authorization": f"Bearer {token}"} if token else {}) | ({"X-Scope-OrgID": tenant} if tenant else {})
        environment = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")}
        environment |= {"MCP_HEADERS": json.dumps(headers), "SSL_CERT_FILE": "secrets/ca.crt", "NODE_EXTRA_CA_CERTS": "secrets/ca.crt"}
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment)
        self.hello = json.loads(self.process.stdout.readline())
        self.results = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.communicate(timeout=60)

    def call(self, tool, **arguments):
        """Returns the text of the result. That of a tool's error starts with `error: `."""
        print(json.dumps({"name": tool, "arguments": arguments}), file=self.process.stdin, flush=True)
        result = json.loads(self.process.stdout.readline())
        if "error" in result:
            raise SystemExit(f"FAIL: {self.process.args} cannot call {tool}: {result['error']}")
        self.results.append(result["text"])
        return ("error: " if result["is_error"] else "") + result["text"]


def check_contains(what, text, part):
    checks.equal(what, part if part in text else text, part)


def check_investigation(name, client):
    """Follows the server's instructions, using only what earlier results say. Returns the id of the failed trace."""
    diagnosis = client.call("diagnose")
    check_contains(f"{name}: diagnose ranks the cause first", diagnosis, "\n1. payment ")
    example = re.search(r"failed spans .*\(trace (\w{32})\)", diagnosis)
    if not example:
        raise SystemExit(f"FAIL: the diagnosis has no failed trace\n{diagnosis}")
    outline, logs = (client.call(tool, trace_id=example[1]) for tool in ("get_trace", "search_logs"))
    check_contains(f"{name}: get_trace shows the failed span", outline, f"FAILED PoolTimeoutError: {CAUSE}")
    check_contains(f"{name}: search_logs shows the trace's error", logs, f"payment error POST /charges failed: {CAUSE}")
    calls, size = len(client.results), sum(len(text.encode()) for text in client.results)
    is_within_target = calls <= INVESTIGATION_CALLS_MAX and size <= INVESTIGATION_BYTES_MAX
    checks.equal(f"{name}: the cause, a failed trace and its logs take {calls} calls and {size} bytes", is_within_target, True)
    return example[1]


def calls(trace_id):
    """Returns the arguments of each tool, a part of its result on the demo, and a part of that for an empty tenant."""
    empty, missing = "No results.", "error: "
    return {
        "services": ({}, "checkout -> payment", empty),
        "diagnose": ({}, "\n1. payment ", "\n0 traces"),
        "errors": ({"service": "payment"}, CAUSE, empty),
        "fields": ({"signal": "logs", "name": "service_name"}, "\npayment", empty),
        "query_metrics": ({"query": 'count by (job) ({job=~".*payment"})'}, 'payment"} first', empty),
        "search_logs": ({"query": '{service_name="payment"} |= "exhausted"', "limit": 1}, CAUSE, empty),
        "search_traces": ({"query": '{name = "acquire connection" && status = error}'}, "POST /checkout", empty),
        "get_trace": ({"trace_id": trace_id}, CAUSE, missing),
        "similar_traces": ({"trace_id": trace_id}, "similarity (1 is the same)", missing),
    }


def check_tools(name, command, version, tokens):
    with Client(command, tokens["read"]) as client:
        checks.equal(f"{name}: connects with {version} and lists the tools", client.hello, {"version": version, "tools": TOOLS})
        cases = calls(check_investigation(name, client))
        for tool, (arguments, part, _) in cases.items():
            check_contains(f"{name}: {tool} answers", client.call(tool, **arguments), part)
        check_contains(f"{name}: a bad query gets an example", client.call("search_traces", query="{"), "A valid call")
    with Client(command, tokens["bank"]) as client:
        results = {tool: client.call(tool, **arguments) for tool, (arguments, *_) in cases.items()}
        unexpected = {tool: text for tool, text in results.items() if cases[tool][2] not in text or "payment" in text}
        checks.equal(f"{name}: another tenant sees nothing", unexpected, {})


def check_refusals(name, command, tokens, shows_reason):
    wrong = tokens["read"][:-1] + ("1" if tokens["read"].endswith("0") else "0")
    for what, credentials, status, reason in [
        ("no token", [None], 401, "missing credentials"),
        ("a wrong token", [wrong], 401, "unknown token"),
        ("a write token", [tokens["write"]], 403, "needs the read scope"),
        ("another tenant's token", [tokens["bank"], "shop"], 403, "not valid for the requested tenant"),
    ]:
        with Client(command, *credentials) as client:
            error = client.hello.get("error", "connected")
        check_contains(f"{name}: {what} is refused", error, reason if shows_reason else f"HTTP {status}")


def main():
    path = lambda text: pathlib.Path(text).resolve()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binaries", required=True, type=path, help="directory with oteld and otelctl")
    parser.add_argument("--clients", required=True, type=path, help="a copy of assistant/ with node_modules")
    parser.add_argument("--work", required=True, type=path, help="an empty directory")
    options = parser.parse_args()
    options.work.mkdir(exist_ok=True)
    os.chdir(options.work)
    otelctl = lambda *arguments: subprocess.check_output([options.binaries / "otelctl", *arguments], text=True).strip()
    otelctl("cert", "init")
    oteld, queries, _, _ = start(options.binaries / "oteld", "data", "--demo", "--secrets", "secrets")
    try:
        create = ["--endpoint", queries.address, "--secrets", "secrets", "token", "create"]
        grants = {"read": ("shop", "read"), "write": ("shop", "write"), "bank": ("bank", "read")}
        tokens = {key: otelctl(*create, "--tenant", tenant, "--scope", scope) for key, (tenant, scope) in grants.items()}
        python, node = [sys.executable, options.clients / "client.py"], ["node", options.clients / "client.mjs"]
        for name, program, mode, version in [
            ("Python", python, "auto", STATELESS),
            ("Python, legacy", python, "legacy", HANDSHAKE),
            ("TypeScript 1", node, "sdk", HANDSHAKE),
            ("TypeScript 2", node, "auto", STATELESS),
            ("TypeScript 2, legacy", node, "legacy", HANDSHAKE),
        ]:
            command = [*program, f"https://{queries.address}/mcp", mode]
            check_tools(name, command, version, tokens)
            # findings/mcp-client-hides-denial-reason.sh
            check_refusals(name, command, tokens, shows_reason=name != "TypeScript 2")
        return checks.report(oteld, "the official MCP clients work with TLS and tokens")
    finally:
        oteld.kill()


if __name__ == "__main__":
    sys.exit(main())
