"""Serves a ClickHouse session over HTTP. Runs in its own process, in an interpreter that has the package chdb.

`GET /?query=SQL` returns the result as JSON lines, or the error with status 400. Queries run one at a time.
"""

import argparse
import http.server
import os
import signal
import sys
import urllib.parse

from chdb.session import Session


class Handler(http.server.BaseHTTPRequestHandler):
    disable_nagle_algorithm = True

    def do_GET(self):
        parameters = dict(urllib.parse.parse_qsl(urllib.parse.urlsplit(self.path).query))
        try:
            self.respond(200, self.server.session.query(parameters["query"], "JSONEachRow").bytes())
        except RuntimeError as error:
            self.respond(400, str(error).encode())

    def respond(self, status, body):
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", help="store tables in this directory")
    parser.add_argument("address", help="listen on this HOST:PORT")
    parser.add_argument("settings", nargs="*", help="apply each NAME=VALUE to the session")
    options = parser.parse_args()
    host, port = options.address.split(":")
    with Session(options.data) as session, http.server.HTTPServer((host, int(port)), Handler) as server:
        # Unwinding closes the session.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        for setting in (f"max_threads={len(os.sched_getaffinity(0))}", *options.settings):
            session.query(f"SET {setting}")
        server.session = session
        server.serve_forever()


if __name__ == "__main__":
    main()
