#!/usr/bin/env bash
# With the response type SAMPLES, Prometheus 3.5.3's remote read returns an integer histogram with custom buckets, but
# without their bounds. A streamed response has them.
#
# Debian package prometheus 3.5.3+ds1, from unstable.
#
# Output seen:
#   SAMPLES: has the series, lacks the bound
#   streamed: has the series, has the bound
set -euo pipefail
work=$(mktemp -d)
prometheus=
trap '[ -z "$prometheus" ] || kill -KILL "$prometheus"; rm -rf "$work"' EXIT
cd "$work"
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
echo "deb [trusted=yes] $mirror sid main" >sid.list
mkdir -p lists/partial
apt=(apt-get -q -o Dir::Etc::sourcelist="$work/sid.list" -o Dir::Etc::sourceparts=- -o Dir::State::lists="$work/lists"
  -o Dir::Cache="$work")
"${apt[@]}" update >/dev/null
"${apt[@]}" download prometheus='3.5.3+ds1*' >/dev/null
dpkg -x prometheus_*.deb .
echo '{}' >prometheus.yaml
own=127.0.0.1:${PORT:-$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')}
usr/bin/prometheus --config.file=prometheus.yaml --storage.tsdb.path=data --web.listen-address="$own" \
  --web.enable-remote-write-receiver --enable-feature=native-histograms 2>log &
prometheus=$!
curl -fs --retry 30 --retry-delay 1 --retry-connrefused "http://$own/-/ready" >/dev/null
python3 - "http://$own/api/v1" <<'PYTHON' | tee found
import math, struct, sys, time, urllib.request


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(tag, payload):
    return varint(tag << 3 | 2) + varint(len(payload)) + payload


def post(path, message):
    snappy = varint(len(message)) + b"\xfc" + struct.pack("<I", len(message) - 1) + message
    request = urllib.request.Request(f"{sys.argv[1]}/{path}", snappy, {"Content-Type": "application/x-protobuf"})
    return urllib.request.urlopen(request).read()


now_ms = int(time.time()) * 1000
# A count of 1, the schema -53, and one bucket whose bound is pi.
buckets = field(11, b"\x10\x01") + field(12, b"\x02") + field(16, struct.pack("<d", math.pi))
histogram = b"\x08\x01\x20\x69" + buckets + b"\x78" + varint(now_ms)
post("write", field(1, field(1, field(1, b"__name__") + field(2, b"custom")) + field(4, histogram)))

query = field(1, b"\x10" + varint(now_ms) + field(3, field(2, b"__name__") + field(3, b"custom")))
# Snappy leaves unique bytes as they are. A chunk has the bound in big-endian order, at any bit offset.
samples, streamed = post("read", query), post("read", query + b"\x10\x01")
bits = lambda data: "".join(f"{byte:08b}" for byte in data)
for name, response, order in [("SAMPLES", samples, "<d"), ("streamed", streamed, ">d")]:
    has = lambda data: "has" if bits(data) in bits(response) else "lacks"
    print(f"{name}: {has(b'custom')} the series, {has(struct.pack(order, math.pi))} the bound")
PYTHON
diff found - <<'TEXT'
SAMPLES: has the series, lacks the bound
streamed: has the series, has the bound
TEXT
