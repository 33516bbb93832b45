#!/usr/bin/env bash
# If one remote write request has float histograms and then an integer histogram of the same series, in time order,
# Prometheus responds with 204 but stores only the integer histogram. A stale marker without counts is such an integer
# histogram. In separate requests, all samples are stored.
#
# Debian package prometheus 2.42.0+ds-5. Version 3.5.3 lost float histograms before a stale marker in the same way.
#
# Output seen:
#   one request: status 204, 1 of 3 samples stored
#   separate requests: status 204, 3 of 3 samples stored
set -euo pipefail
work=$(mktemp -d)
prometheus=
trap '[ -z "$prometheus" ] || kill -KILL "$prometheus"; rm -rf "$work"' EXIT
cd "$work"
apt-get download -q prometheus='2.42.0+ds-5*' >/dev/null
dpkg -x prometheus_*.deb .
echo '{}' >prometheus.yaml
own=127.0.0.1:${PORT:-$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')}
usr/bin/prometheus --config.file=prometheus.yaml --storage.tsdb.path=data --web.listen-address="$own" \
  --web.enable-remote-write-receiver --enable-feature=native-histograms 2>log &
prometheus=$!
curl -fs --retry 30 --retry-delay 1 --retry-connrefused "http://$own/-/ready" >/dev/null
python3 - "http://$own/api/v1" <<'PYTHON' | tee found
import json, struct, sys, time, urllib.request


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(tag, payload):
    return bytes([tag << 3 | 2]) + varint(len(payload)) + payload


def write(name, histograms):
    message = field(1, field(1, field(1, b"__name__") + field(2, name.encode())) + b"".join(histograms))
    snappy = varint(len(message)) + b"\xfc" + struct.pack("<I", len(message) - 1) + message
    return urllib.request.urlopen(f"{sys.argv[1]}/write", snappy).status


# One observation in the zero bucket, as `count` and `zero_count`.
FLOAT = b"\x11" + struct.pack("<d", 1) + b"\x39" + struct.pack("<d", 1)
INTEGER = b"\x08\x01\x30\x01"
start_ms = int(time.time() - 60) * 1000
samples = [field(4, counts + b"\x78" + varint(start_ms + 1000 * n)) for n, counts in enumerate([FLOAT, FLOAT, INTEGER])]
for name, requests in {"one_request": [samples], "separate_requests": [[sample] for sample in samples]}.items():
    status = max(write(name, request) for request in requests)
    result = json.load(urllib.request.urlopen(f"{sys.argv[1]}/query?query=count_over_time({name}[5m])"))["data"]["result"]
    print(f"{name.replace('_', ' ')}: status {status}, {result[0]['value'][1]} of 3 samples stored")
PYTHON
diff found - <<'TEXT'
one request: status 204, 1 of 3 samples stored
separate requests: status 204, 3 of 3 samples stored
TEXT
