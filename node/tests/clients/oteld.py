"""Runs oteld as a subprocess on free ports and queries it."""

import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request

START_SECONDS = 60
STOP_SECONDS = 20


class Oteld:
    """A restartable process of `binary` whose output is appended to `log`."""

    def __init__(self, binary, log):
        self.binary, self.log = binary, pathlib.Path(log)
        self.log.touch()
        self.process = None

    def start(self, arguments):
        self.log_start = self.log.stat().st_size
        environment = {key: value for key, value in os.environ.items() if not key.startswith("OTELD_")}
        # The checks compare row counts, which the metrics that `oteld run` derives from spans would change.
        environment["OTELD_STATISTICS_INTERVAL"] = "0s"
        with open(self.log, "ab") as log:
            command = [self.binary, *arguments]
            self.process = subprocess.Popen(command, stdout=log, stderr=subprocess.STDOUT, env=environment)

    def output(self):
        """Returns the output since the latest start."""
        return self.log.read_bytes()[self.log_start :].decode(errors="replace")

    def wait(self, what, is_there):
        """Polls until `is_there` returns true; fails on a timeout or if the process exits."""
        deadline = time.monotonic() + START_SECONDS
        while not is_there():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise SystemExit(f"FAIL: process exited or {START_SECONDS} s elapsed while waiting until {what}\n{self.output()}")
            time.sleep(0.1)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        """Sends SIGTERM and returns the exit status."""
        self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.kill()
            return f"did not exit within {STOP_SECONDS} s"


KMS_KEY = "alias/oteld"


def start_s3(work, bucket):
    """Starts an S3-compatible server (moto), creates `bucket`, and sets the AWS_* variables for later subprocesses."""
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    server = Oteld(pathlib.Path(sys.executable).with_name("moto_server"), work / "moto.log")
    server.start(["-H", "127.0.0.1", "-p", str(port)])
    server.wait("moto responds", lambda: Queries(address).text("/moto-api/") is not None)
    opener().open(urllib.request.Request(f"http://{address}/{bucket}", method="PUT")).close()
    os.environ |= {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "us-east-1"}
    os.environ["AWS_ENDPOINT_URL"] = f"http://{address}"
    os.environ |= {"AWS_SERVER_SIDE_ENCRYPTION": "aws:kms", "AWS_SSE_KMS_KEY_ID": KMS_KEY}
    return server


def unencrypted_objects(bucket):
    """Returns the keys of the objects that the server of `start_s3` was not asked to encrypt with `KMS_KEY`."""
    import boto3  # A dependency of moto.

    client = boto3.client("s3", region_name="us-east-1")
    keys = [item["Key"] for item in client.list_objects_v2(Bucket=bucket)["Contents"]]
    return [key for key in keys if client.head_object(Bucket=bucket, Key=key).get("SSEKMSKeyId") != KMS_KEY]


class Queries:
    """A client for the query APIs. `tls` is an `ssl.SSLContext`."""

    def __init__(self, address, tls=None, token=None):
        self.address, self.url = address, f"{'https' if tls else 'http'}://{address}"
        self.opener = opener(tls)
        if token:
            self.opener.addheaders.append(("Authorization", f"Bearer {token}"))

    def text(self, path):
        """Returns the response body of a GET request, or `None` if the request fails."""
        try:
            with self.opener.open(f"{self.url}{path}", timeout=30) as response:
                return response.read().decode()
        except OSError:
            return None

    def count(self, metric):
        """Sums all series of a metric on /metrics."""
        lines = (self.text("/metrics") or "").splitlines()
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith((f"{metric} ", f"{metric}{{")))

    def rows(self):
        """Returns the row count and hash of each shard of a single-node cluster."""
        shards = self.get("/api/v1/admin/shards/compare", before_unix_nano=2**63)
        return [(shard["replicas"][0]["rows"], shard["replicas"][0]["hash"]) for shard in shards]

    def get(self, path, **parameters):
        url = f"{self.url}{path}?{urllib.parse.urlencode(parameters)}"
        request = urllib.request.Request(url, headers={"Accept": "application/json"})
        try:
            with self.opener.open(request, timeout=30) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            return {"status": error.code, "body": error.read().decode(errors="replace")}

    def instant(self, query):
        """Returns the sample values of an instant PromQL query, or the error response."""
        body = self.get("/prometheus/api/v1/query", query=query)
        if body.get("status") != "success":
            return body
        return [sample["value"][1] for sample in body["data"]["result"]]


def opener(tls=None):
    """Returns a URL opener that bypasses proxies, because all servers are local."""
    return urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))


def free_ports(count):
    """Returns `count` consecutive free ports, as `oteld dev` needs for its nodes."""
    for first in range(20000 + os.getpid() % 5000, 32000, 10):
        sockets = []
        try:
            for port in range(first, first + count):
                sockets.append(socket.create_server(("127.0.0.1", port)))
            return list(range(first, first + count))
        except OSError:
            pass
        finally:
            for each in sockets:
                each.close()
    raise SystemExit("FAIL: no free ports")
