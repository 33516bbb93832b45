#!/usr/bin/env python3
"""Tests CORS: a page in headless Chromium exports with the OpenTelemetry SDK from an allowed and a disallowed origin.

Prints one line per check, then PASS or FAIL; exits with 0 or 1.
"""

import argparse
import http.server
import os
import pathlib
import queue
import subprocess
import sys
import tempfile
import threading
import urllib.parse

from check_otlp import Checks, start

PAGE = b'<!doctype html><meta charset="utf-8"><title>page</title><script src="/page.js"></script>'

# Must exceed the exporters' 10 s timeout.
ANSWER_SECONDS = 60

# Disable Chromium's background traffic, such as updates and telemetry.
QUIET = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]
QUIET += ["--disable-background-networking", "--disable-component-update"]


def site(script):
    """Serves the page; returns its origin and a queue of the export results that it reports."""
    told = queue.Queue()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            url = urllib.parse.urlsplit(self.path)
            if url.path == "/told":
                told.put(dict(urllib.parse.parse_qsl(url.query)))
            is_script = url.path == "/page.js"
            self.send_response(200)
            self.send_header("Content-Type", "text/javascript" if is_script else "text/html")
            self.end_headers()
            self.wfile.write(script if is_script else PAGE)

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://localhost:{server.server_port}", told


def visit(browser, url, told):
    """Opens `url` in the browser and returns the export results that the page reports."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        command = [browser, *QUIET, f"--user-data-dir={profile}", url]
        if os.geteuid() == 0:
            # Chromium does not start as root with its sandbox.
            command.insert(1, "--no-sandbox")
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            return told.get(timeout=ANSWER_SECONDS)
        except queue.Empty:
            return f"no result within {ANSWER_SECONDS} s"
        finally:
            process.kill()
            process.wait()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--oteld", required=True, help="the oteld binary")
    parser.add_argument("--data-dir", required=True, help="an empty directory for the cluster's data")
    parser.add_argument("--browser", required=True, help="the Chromium binary")
    parser.add_argument("--script", required=True, type=pathlib.Path, help="page.js, bundled with its dependencies")
    options = parser.parse_args()
    script = options.script.read_bytes()
    (allowed, told_allowed), (other, told_other) = site(script), site(script)
    oteld, queries, _, address = start(options.oteld, options.data_dir, "--cors-origin", allowed)
    checks = Checks()
    try:
        for name, origin, told, is_allowed in (("allowed", allowed, told_allowed, True), ("other", other, told_other, False)):
            url = f"{origin}/?{urllib.parse.urlencode({'oteld': f'http://{address}', 'name': name})}"
            said = str(is_allowed).lower()
            checks.equal(f"{name}: the exporters succeed", visit(options.browser, url, told), {"logs": said, "traces": said})
            body = queries.get("/loki/api/v1/query_range", query=f'{{service_name="{name}"}}')
            lines = [value[1] for stream in body["data"]["result"] for value in stream["values"]]
            checks.equal(f"{name}: log records", lines, [name] if is_allowed else [])
            traces = queries.get("/jaeger/api/traces", service=name)["data"]
            checks.equal(f"{name}: traces", len(traces), int(is_allowed))
    finally:
        oteld.stop()
    return checks.report(oteld, "only pages from allowed origins can export")


if __name__ == "__main__":
    sys.exit(main())
