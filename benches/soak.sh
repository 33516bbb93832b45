#!/usr/bin/env bash
# Detects resource leaks: runs a cluster under mixed load, kills a storage node every minute, and compares resource usage
# in minutes 6 to 15 with the last ten minutes. Writes benches/results/soak-<date>.md. Exits with 1 if open files,
# threads or resident MiB grew by more than 10 % and by more than two.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
  cat <<'TEXT'
Usage: benches/soak.sh [--minutes N] [--rate ITEMS_PER_SECOND]

Runs three storage nodes and a front as separate processes. storage-2 and storage-3 are alternately killed and
restarted; storage-1 and the front run throughout and are measured.

Environment: BINARIES  directory of oteld and otelload, instead of building them
TEXT
}

minutes=90 rate=1000
while [ $# -gt 0 ]; do
  case $1 in
    --minutes) minutes=$2 ;;
    --rate) rate=$2 ;;
    -h | --help) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
  esac
  shift 2
done
if [ "$minutes" -lt 25 ]; then echo "--minutes must be at least 25: minutes 6 to 15 are compared with the last ten" >&2; exit 2; fi

binaries=${BINARIES:-}
if [ -z "$binaries" ]; then
  cargo build --release -p oteld -p oteld-benches
  binaries=${CARGO_TARGET_DIR:-target}/release
fi

work=$(mktemp -d)
declare -A pids
loads=()
stop_all() {
  [ ${#loads[@]} -eq 0 ] || kill "${loads[@]}" 2>/dev/null || true
  [ ${#pids[@]} -eq 0 ] || kill "${pids[@]}" 2>/dev/null || true
  wait
  rm -rf "$work"
}
trap stop_all EXIT

members=node-1=127.0.0.1:27071,node-2=127.0.0.1:27072,node-3=127.0.0.1:27073
start() { # number; 4 is the front
  local number=$1 name=node-$1 listen=(--set "listen.node=127.0.0.1:2707$1" --set "listen.query=127.0.0.1:2808$1")
  local roles=storage,meta
  if [ "$number" = 4 ]; then
    roles=front
    listen+=(--set listen.otlp_grpc=127.0.0.1:24317 --set listen.otlp_http=127.0.0.1:24318)
  else
    listen+=(--set listen.otlp_grpc= --set listen.otlp_http=)
  fi
  "$binaries/oteld" run --set "node.name=$name" --set "node.roles=$roles" --set "node.data_dir=$work/$name" \
    --set "meta.members=$members" "${listen[@]}" >>"$work/$name.log" 2>&1 &
  pids[$number]=$!
}
ready() { # number
  for _ in $(seq 600); do
    curl -fsS -m 2 "http://127.0.0.1:2808$1/readyz" >/dev/null 2>&1 && return
    sleep 0.2
  done
  echo "node-$1 is not ready after 120 s:" >&2
  tail -20 "$work/node-$1.log" >&2
  exit 1
}
for number in 1 2 3 4; do start $number; done
for number in 1 2 3 4; do ready $number; done

for signal in metrics logs traces; do
  "$binaries/otelload" $signal --protocol http --endpoint http://127.0.0.1:24318 --batch 100 --rate $((rate / 3)) \
    --duration $((minutes * 60)) >"$work/$signal.log" 2>&1 &
  loads+=($!)
done
queries() {
  local from=http://127.0.0.1:28084
  while sleep 2; do
    curl -sS -m 60 -G "$from/prometheus/api/v1/query" --data-urlencode 'query=count({__name__=~".+"})' || true
    curl -sS -m 60 -G "$from/loki/api/v1/query" --data-urlencode 'query=sum(count_over_time({service_name=~".+"}[1m]))' || true
    curl -sS -m 60 "$from/jaeger/api/services" || true
  done >/dev/null 2>&1
}
queries &
loads+=($!)

held() { # number: open files, threads, resident MiB
  local proc=/proc/${pids[$1]}
  echo "$(ls "$proc/fd" | wc -l) $(awk '/^Threads/ { print $2 }' "$proc/status") $(awk '/^VmRSS/ { printf "%.0f", $2 / 1024 }' "$proc/status")"
}
# Medians smooth out the spikes caused by individual flushes and queries.
median() { # reads the output of `held` from stdin
  local column lines
  lines=$(cat)
  for column in 1 2 3; do
    cut -d' ' -f$column <<<"$lines" | sort -n | awk '{ a[NR] = $1 } END { printf "%s ", a[int((NR + 1) / 2)] }'
  done
}
rows="" kills=0 looks=20
for minute in $(seq 1 "$minutes"); do
  for _ in $(seq $looks); do
    sleep 3
    held 1 >>"$work/storage"
    held 4 >>"$work/front"
  done
  victim=$((2 + minute % 2))
  if [ $((minute % 10)) = 0 ] || [ "$minute" = "$minutes" ]; then
    read -r storage <<<"$(tail -$looks "$work/storage" | median)"
    read -r front <<<"$(tail -$looks "$work/front" | median)"
    rows+="| $minute | ${storage// / | } | ${front// / | } | $(du -sm "$work/node-1" | cut -f1) |"$'\n'
    printf '%s' "$rows" | tail -1 >&2
  fi
  if [ "$minute" != "$minutes" ]; then
    kill -KILL "${pids[$victim]}"
    wait "${pids[$victim]}" 2>/dev/null || true
    kills=$((kills + 1))
    start $victim
  fi
done

compared="" grown=""
compare() { # node name, file with the output of `held`
  local names=("open files" threads "resident MiB") before after at
  read -ra before <<<"$(sed -n "$((5 * looks + 1)),$((15 * looks))p" "$2" | median)"
  read -ra after <<<"$(tail -$((10 * looks)) "$2" | median)"
  compared+="- $1: ${before[0]}, ${before[1]} and ${before[2]}, then ${after[0]}, ${after[1]} and ${after[2]}"$'\n'
  for at in 0 1 2; do
    # The absolute threshold ignores noise in small counts, such as one idle thread added to five.
    if [ $((after[at] * 10)) -gt $((before[at] * 11)) ] && [ "${after[at]}" -gt $((before[at] + 2)) ]; then
      grown+="$1: ${names[at]} from ${before[at]} to ${after[at]}. "
    fi
  done
}
compare storage-1 "$work/storage"
compare front "$work/front"
out=benches/results/soak-$(date -u +%F).md
{
  echo "# Soak, $(date -u '+%F %H:%M') UTC, $(nproc) cores"
  echo
  echo "\`benches/soak.sh --minutes $minutes --rate $rate\` at commit $(git rev-parse --short HEAD 2>/dev/null || echo unknown): $rate items per second across all signals, three queries every two seconds, $kills kills of storage nodes. storage-1 and the front were never restarted. Each value is the median of $looks samples in its minute."
  echo
  echo "| minute | storage-1: open files | threads | resident MiB | front: open files | threads | resident MiB | disk of storage-1, MiB |"
  echo "|---:|---:|---:|---:|---:|---:|---:|---:|"
  printf '%s' "$rows"
  echo
  echo "Medians of open files, threads and resident MiB in minutes 6 to 15, then in the last ten:"
  echo
  printf '%s' "$compared"
  echo
  echo "${grown:-No resource grew by more than 10 %.}"
} >"$out"
cat "$out"
[ -z "$grown" ]
