"""Writes numbered log records without retries, and checks that each is stored exactly once."""

import collections
import contextlib
import http.client
import json
import socket
import ssl
import threading
import time
from urllib.parse import urlencode

RECORDS_PER_REQUEST = 10
REQUEST_INTERVAL_SECONDS = 0.1
RECORDS_PER_QUERY = 2000


class Endpoint:
    """An address that must present a certificate for `name`. Every request uses a new connection."""

    def __init__(self, address, name, authority, token):
        self.address, self.name, self.token = address, name, token.strip()
        self.tls = ssl.create_default_context(cadata=authority)

    def connect(self, port):
        return self.tls.wrap_socket(socket.create_connection((self.address, port), 60), server_hostname=self.name)

    def request(self, port, path, body=None):
        headers = {"Content-Type": "application/json"}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        with contextlib.closing(http.client.HTTPConnection(self.name, port)) as connection:
            connection.sock = self.connect(port)
            connection.request("POST" if body else "GET", path, body, headers)
            response = connection.getresponse()
            return response.status, response.read().decode()


class Sender(threading.Thread):
    def __init__(self, endpoint):
        super().__init__(daemon=True)
        self.endpoint, self.stopping = endpoint, threading.Event()
        self.start_unix_nano = time.time_ns()
        self.records, self.slowest_seconds, self.failures = 0, 0, []

    def timestamp(self, number):
        return self.start_unix_nano + number * 1_000_000

    def resource_logs(self, number):
        # Many services, so that every shard receives records.
        service = {"key": "service.name", "value": {"stringValue": f"sender-{number % 500}"}}
        record = {"timeUnixNano": str(self.timestamp(number)), "body": {"stringValue": str(number)}}
        return {"resource": {"attributes": [service]}, "scopeLogs": [{"logRecords": [record]}]}

    def send(self):
        logs = [self.resource_logs(self.records + offset) for offset in range(RECORDS_PER_REQUEST)]
        start = time.monotonic()
        try:
            outcome = self.endpoint.request(4318, "/v1/logs", json.dumps({"resourceLogs": logs}))
        except (OSError, http.client.HTTPException) as error:
            outcome = error
        if outcome != (200, "{}"):
            self.failures.append(f"{time.strftime('%T')} {outcome!r}")
        self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - start)
        self.records += RECORDS_PER_REQUEST

    def run(self):
        while not self.stopping.wait(REQUEST_INTERVAL_SECONDS):
            self.send()

    def stop(self):
        assert self.is_alive(), "the sender has crashed"
        self.stopping.set()
        self.join()

    def check_accepted(self):
        assert not self.failures, f"{len(self.failures)} writes failed: {self.failures[:10]}"

    def check_stored(self):
        self.check_accepted()
        stored = collections.Counter()
        for first in range(0, self.records, RECORDS_PER_QUERY):
            start, end = self.timestamp(first), self.timestamp(first + RECORDS_PER_QUERY) - 1
            query = urlencode({"query": '{service_name=~"sender-.+"}', "start": start, "end": end, "limit": 5000})
            status, body = self.endpoint.request(8081, f"/loki/api/v1/query_range?{query}")
            assert status == 200, body
            stored.update(int(entry[1]) for stream in json.loads(body)["data"]["result"] for entry in stream["values"])
        sent = collections.Counter(range(self.records))
        assert sent and stored == sent, f"{len(sent)} sent, {len(sent - stored)} lost, {len(stored - sent)} duplicated"
