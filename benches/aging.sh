#!/usr/bin/env bash
# Writes weeks of metrics, logs and traces to one node, with 10 % daily series churn, and reports memory, open files,
# startup time and query latency as the data grows. Writes only to a temporary directory.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
  cat <<'TEXT'
Usage: benches/aging.sh [--days N] [--series N] [--object-store URL]

--days          Write N days of data (default 30); restart and measure every sixth day
--series        Write N active series, each with a point every two hours (default 100000)
--object-store  Tier data older than two days to URL, such as file:///tmp/history or s3://bucket/folder

Environment: BINARIES  directory of oteld and otelload, instead of building them
TEXT
}
days=30 series=100000 objects=
while [ $# -gt 0 ]; do
  case $1 in
    --days) days=$2 ;;
    --series) series=$2 ;;
    --object-store) objects=$2 ;;
    -h | --help) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
  esac
  shift 2
done
binaries=${BINARIES:-}
if [ -z "$binaries" ]; then
  cargo build --release -p oteld -p oteld-benches
  binaries=${CARGO_TARGET_DIR:-target}/release
fi
for tool in curl jq; do command -v $tool >/dev/null || { echo "$tool is missing" >&2; exit 2; }; done
ulimit -n 1024

work=$(mktemp -d)
node=
stop() {
  [ -z "$node" ] || kill "$node" 2>/dev/null || true
  [ -z "$node" ] || wait "$node" || true
  node=
}
trap 'stop; rm -rf "$work"' EXIT

query=http://127.0.0.1:28281 otlp=http://127.0.0.1:24518
start() { # sets $started to the time until readiness, in milliseconds
  local begun
  begun=$(date +%s%3N)
  "$binaries/oteld" run --set node.name=aging --set "node.data_dir=$work/data" --set meta.replication_factor=1 \
    --set listen.node=127.0.0.1:27271 --set listen.query=${query#http://} --set listen.otlp_grpc= \
    --set listen.otlp_http=${otlp#http://} --set "object_store.url=$objects" --set storage.full_compaction_after=5s \
    >>"$work/log" 2>&1 &
  node=$!
  for _ in $(seq 6000); do
    if curl -fsS -m 2 "$query/readyz" >/dev/null 2>&1; then
      started=$(($(date +%s%3N) - begun))
      return
    fi
    kill -0 "$node" 2>/dev/null || break
    sleep 0.02
  done
  echo "the node did not become ready:" >&2
  tail -20 "$work/log" >&2
  exit 1
}
load() { # signal, series, first series, items, days ago
  "$binaries/otelload" "$1" --protocol http --endpoint "$otlp" --connections 4 --batch 2000 --series "$2" \
    --first-series "$3" --items "$4" --days-ago "$5" -o json >"$work/load.json" ||
    { cat "$work/load.json" "$work/log" | tail -20 >&2; exit 1; }
}
resident() { awk '/^VmRSS/ { print int($2 / 1024) }' "/proc/$node/status"; }
metric() { curl -fsS "$query/metrics" | awk -v name="$1" '$1 ~ "^" name "($|{)" { sum += $2 } END { print sum }'; }
settle() { # waits until compaction and tiering are idle
  local before= now
  while now="$(metric oteld_store_compactions_total) $(metric oteld_store_segments_tiered_total)" && [ "$now" != "$before" ]; do
    before=$now
    sleep 11
  done
}
ask() { # PromQL, range in seconds; prints the latency in milliseconds
  local now answer
  now=$(date +%s)
  answer=$(curl -sS -m 300 -G -o "$work/answer" -w '%{http_code} %{time_total}' "$query/prometheus/api/v1/query_range" \
    --data-urlencode "query=$1" -d "start=$((now - $2))" -d "end=$now" -d "step=$(($2 / 100))" -d nocache=1)
  [ "${answer% *}" = 200 ] || { cat "$work/answer" >&2; exit 1; }
  jq -r --arg time "${answer#* }" '"\($time | tonumber * 1000 | round)"' "$work/answer"
}

echo "| days | startup, ms | RSS at startup, MiB | open files | segments | on disk / in objects, MiB | last day's rate, ms | one series over all days, first / second, ms | RSS after queries, MiB |"
echo "|---:|---:|---:|---:|---:|---:|---:|---:|---:|"
start
for ((day = 1; day <= days; day++)); do
  ago=$((days - day + 1))
  load metrics "$series" $((day * series / 10)) $((series * 12)) "$ago"
  load logs 100 0 20000 "$ago"
  load traces 100 0 20000 "$ago"
  if [ $((day % 6)) = 0 ] || [ "$day" = "$days" ]; then
    # Comparing replicas forces a flush.
    curl -fsS -m 300 "$query/api/v1/admin/shards/compare?shards=0" >/dev/null
    settle
    stop
    start
    first=$(resident)
    files=$(ls "/proc/$node/fd" | wc -l)
    recent=$(ask 'sum(rate(http_server_requests_total[6h]))' 86400)
    # Select one resource from the middle of the churned series range.
    instance=$(printf '%06d' $((days * series / 1000 / 2)))
    one="process_memory_usage_bytes{service_instance_id=~\".*-$instance\",http_route=\"/\"}"
    once=$(ask "$one" $((days * 86400)))
    twice=$(ask "$one" $((days * 86400)))
    echo "| $day | $started | $first | $files | $(metric oteld_store_segments) | $(($(metric oteld_store_segment_size_bytes) >> 20)) / $(($(metric oteld_store_tiered_size_bytes) >> 20)) | $recent | $once / $twice | $(resident) |"
  fi
done
