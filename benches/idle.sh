#!/usr/bin/env bash
# Simulates a month of an idle `oteld dev`: advances its clock one day at a time and writes a day's worth of
# self-telemetry points. Reports memory, files, disk usage and idle CPU.
# Needs libfaketime (Debian: faketime). Writes only to a temporary directory.
#
#   benches/idle.sh [DAYS [SAMPLE_INTERVAL_SECONDS]]
set -euo pipefail
cd "$(dirname "$0")/.."

days=${1:-30} interval=${2:-15}
binaries=${BINARIES:-}
if [ -z "$binaries" ]; then
  cargo build --release -p oteld -p oteld-benches
  binaries=${CARGO_TARGET_DIR:-target}/release
fi
for tool in curl jq; do command -v $tool >/dev/null || { echo "$tool is missing" >&2; exit 2; }; done
clock=$(find /usr/lib -name libfaketimeMT.so.1 | head -1)
[ -n "$clock" ] || { echo "libfaketime is missing" >&2; exit 2; }

work=$(mktemp -d)
cluster=
stop() {
  [ -z "$cluster" ] || kill "$cluster" 2>/dev/null || true
  [ -z "$cluster" ] || wait "$cluster" || true
  cluster=
}
trap 'stop; rm -rf "$work"' EXIT

query=http://127.0.0.1:28281 otlp=127.0.0.1:24518
# Fakes only the wall clock; monotonic timers run normally.
in_time() {
  LD_PRELOAD=$clock FAKETIME_TIMESTAMP_FILE=$work/time FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 \
    exec "$@"
}
ask() { # prints the single value of a PromQL query
  curl -fsS -G "$query/prometheus/api/v1/query" --data-urlencode "query=$1" | jq -r '.data.result[0].value[1]'
}
settle() { # waits for two minutes without compactions; a window becomes idle a minute after its last write
  local before= now
  while now=$(ask 'sum(oteld_store_compactions_total)') && [ "$now" != "$before" ]; do
    before=$now
    sleep 120
  done
}
ticks() { awk '{ print $14 + $15 }' "/proc/$cluster/stat"; }

echo "+0d" >"$work/time"
(in_time "$binaries/oteld" dev --data-dir "$work/data" --otlp-grpc 127.0.0.1:24517 --otlp-http "$otlp" \
  --query "${query#http://}" --node-port 27271) >"$work/log" 2>&1 &
cluster=$!
timeout 120 bash -c "until curl -fsS -m 2 $query/readyz >/dev/null 2>&1; do sleep 0.1; done" ||
  { tail -20 "$work/log" >&2; exit 1; }

sleep 35 # two self-telemetry exports
series=$(ask 'count({__name__=~"oteld.+"})')
points=$((86400 / interval))
echo "$series series, a point every $interval s"
echo
echo "| days | resident, MiB | open files | files on disk | on disk, MiB | idle CPU, of one core |"
echo "|---:|---:|---:|---:|---:|---:|"
for ((day = 0; day <= days; day++)); do
  if [ "$day" -gt 0 ]; then
    echo "+${day}d" >"$work/time"
    (in_time "$binaries/otelload" metrics --protocol http --endpoint "http://$otlp" --connections 4 --series "$series" \
      --items $((series * points)) --days-ago 1 -o json) >"$work/load.json" ||
      { cat "$work/load.json" "$work/log" | tail -20 >&2; exit 1; }
  fi
  if [ $((day % 10)) = 0 ] || [ "$day" = "$days" ]; then
    settle
    before=$(ticks)
    sleep 60
    used=$(($(ticks) - before))
    printf '| %s | %s | %s | %s | %s | %s %% |\n' "$day" "$(awk '/^VmRSS/ { print int($2 / 1024) }' "/proc/$cluster/status")" \
      "$(find "/proc/$cluster/fd" | wc -l)" "$(find "$work/data" -type f | wc -l)" "$(du -sm "$work/data" | cut -f1)" \
      "$(awk -v ticks="$used" 'BEGIN { printf "%.2f", ticks / 60 }')"
  fi
done
