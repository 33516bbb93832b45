#!/usr/bin/env bash
# Grows a cluster from three storage nodes to five, drains one, permanently kills another and restarts the rest, under
# steady load. Reports write and query latency and errors per phase. Exits with 1 if acknowledged log records are
# missing or duplicated. Writes only to a temporary directory.
set -euo pipefail
cd "$(dirname "$0")/.."

usage() {
  cat <<'TEXT'
Usage: benches/grow.sh [--rate ITEMS_PER_SECOND] [--seconds N] [--image TAG]

--seconds  Measure a baseline for N seconds before and after the changes (default 20)
--image    Run each node in a container of this image (docker/grow.sh builds and passes one)

Environment: BINARIES  directory of oteld, otelctl and otelload, instead of building them
TEXT
}
rate=3000 seconds=20 image=
while [ $# -gt 0 ]; do
  case $1 in
    --rate) rate=$2 ;;
    --seconds) seconds=$2 ;;
    --image) image=$2 ;;
    -h | --help) usage; exit 0 ;;
    *) usage >&2; exit 2 ;;
  esac
  shift 2
done
binaries=${BINARIES:-}
if [ -z "$binaries" ]; then
  cargo build --release -p oteld -p oteld-client -p oteld-benches
  binaries=${CARGO_TARGET_DIR:-target}/release
fi
for tool in curl jq; do command -v $tool >/dev/null || { echo "$tool is missing" >&2; exit 2; }; done

work=$(mktemp -d)
loads=()
stop_all() {
  touch "$work/stop"
  [ ${#loads[@]} -eq 0 ] || kill "${loads[@]}" 2>/dev/null || true
  stop_nodes
  wait
  rm -rf "$work"
}
trap stop_all EXIT

# Node settings shared by the process and container modes; node 9 is the front.
name() { if [ "$1" = 9 ]; then echo front; else echo "storage-$1"; fi; }
roles() { case $1 in 9) echo front ;; [1235]) echo storage,meta ;; *) echo storage ;; esac }
# Node 5 joins the meta group, which would otherwise be left with two members when node 1 is removed.
members_of() { if [ "$1" = 5 ]; then echo "$members,storage-5=$fifth"; else echo "$members"; fi; }
if [ -z "$image" ]; then
  declare -A pids
  members=storage-1=127.0.0.1:27171,storage-2=127.0.0.1:27172,storage-3=127.0.0.1:27173 fifth=127.0.0.1:27175
  front=http://127.0.0.1:28189 otlp=http://127.0.0.1:24418
  start() { # number
    local number=$1 name listen=(--set listen.otlp_grpc= --set listen.otlp_http=)
    name=$(name "$number")
    [ "$number" != 9 ] || listen=(--set listen.otlp_grpc=127.0.0.1:24417 --set listen.otlp_http=127.0.0.1:24418)
    "$binaries/oteld" run --set "node.name=$name" --set "node.roles=$(roles "$number")" --set "node.data_dir=$work/$name" \
      --set "meta.members=$(members_of "$number")" --set "listen.node=127.0.0.1:2717$number" \
      --set "listen.query=127.0.0.1:2818$number" "${listen[@]}" >>"$work/$name.log" 2>&1 &
    pids[$number]=$!
  }
  stop() { kill "${pids[$1]}" && wait "${pids[$1]}" || true; unset "pids[$1]"; }
  lose() { kill -KILL "${pids[$1]}"; wait "${pids[$1]}" 2>/dev/null || true; unset "pids[$1]"; }
  stop_nodes() { [ ${#pids[@]} -eq 0 ] || kill "${pids[@]}" 2>/dev/null || true; }
else
  project=oteld-grow
  members=storage-1=storage-1:7070,storage-2=storage-2:7070,storage-3=storage-3:7070 fifth=storage-5:7070
  start() { # number; a stopped container restarts with its data
    local name
    name=$(name "$1")
    docker start "$project-$name" >/dev/null 2>&1 ||
      docker run -d --name "$project-$name" --hostname "$name" --network-alias "$name" --network $project \
        -p 127.0.0.1::8081 -p 127.0.0.1::4318 "$image" run --set "node.name=$name" --set "node.roles=$(roles "$1")" \
        --set node.data_dir=/var/lib/oteld --set "advertise=$name:7070" --set "meta.members=$(members_of "$1")" \
        --set listen.node=0.0.0.0:7070 --set listen.query=0.0.0.0:8081 --set listen.otlp_http=0.0.0.0:4318 >/dev/null
    [ "$1" != 9 ] || front=http://$(docker port $project-front 8081) otlp=http://$(docker port $project-front 4318)
  }
  stop() { docker stop -t 60 "$project-$(name "$1")" >/dev/null; }
  lose() { docker kill -s KILL "$project-$(name "$1")" >/dev/null; }
  stop_nodes() {
    docker ps -aq --filter "network=$project" | xargs -r docker rm -fv >/dev/null
    docker network rm $project >/dev/null 2>&1 || true
  }
  stop_nodes
  docker network create $project >/dev/null
fi
otelctl() { "$binaries/otelctl" --endpoint "$front" "$@"; }
until_so() { # what, command...
  local what=$1
  shift
  for _ in $(seq 600); do
    "$@" >/dev/null 2>&1 && return
    sleep 0.2
  done
  echo "timed out after 120 s waiting until $what" >&2
  otelctl cluster status >&2
  exit 1
}
holds_shards() { otelctl node list -o json | jq -e --arg name "$1" '.[] | select(.name == $name) | .shards > 0'; }
is_balanced() { otelctl shards rebalance --dry-run -o json | jq -e '.state == "idle" and all(.moves[]; .has_begun | not)'; }

# Writes and queries run continuously; each result records the phase in which it started.
phase() { echo "$1" >"$work/phase"; echo "$1 ..." >&2; }
load() { # signal
  while [ ! -e "$work/stop" ]; do
    local now
    now=$(cat "$work/phase")
    "$binaries/otelload" "$1" --protocol http --endpoint "$otlp" --batch 100 --rate $((rate / 3)) \
      --duration 2 -o json 2>/dev/null | jq -c --arg phase "$now" '. + {phase: $phase}' >>"$work/$1.json" || true
  done
}
ask() {
  while [ ! -e "$work/stop" ]; do
    local now answer
    now=$(cat "$work/phase")
    answer=$(curl -sS -m 60 -G -o "$work/answer" -w '%{http_code} %{time_total}' "$front/loki/api/v1/query" \
      --data-urlencode 'query=sum by (service_name) (count_over_time({service_name=~".+"}[1m]))' || echo "000 60")
    jq -nc --arg phase "$now" --arg answer "$answer" --argjson partial "$(grep -c 'may lack rows\|could not be reached' "$work/answer" || true)" \
      '($answer | split(" ")) as [$code, $time] | {phase: $phase, ok: ($code == "200"), ms: ($time | tonumber * 1000), partial: $partial}' \
      >>"$work/questions.json"
    sleep 0.2
  done
}

for number in 1 2 3 9; do start $number; done
echo "start" >"$work/phase"
until_so "the cluster is healthy" otelctl cluster status
phase "3 nodes, steady state"
for signal in metrics logs traces; do load $signal & loads+=($!); done
ask & loads+=($!)
sleep "$seconds"

phase "2 nodes join"
start 4
start 5
until_so "the new nodes hold shards" holds_shards storage-4
until_so "the new nodes hold shards" holds_shards storage-5
until_so "the shards are balanced" is_balanced

phase "1 node is drained"
otelctl node drain storage-1 >&2
otelctl node remove storage-1 >&2
stop 1

phase "1 node is lost (kill -9)"
lose 4
otelctl node remove storage-4 >&2

phase "rolling restart"
for number in 2 3 5; do
  stop $number
  start $number
  until_so "storage-$number is back" otelctl cluster status
done

phase "3 nodes again"
sleep "$seconds"
touch "$work/stop"
wait "${loads[@]}" || true
loads=()

jq -rs --slurpfile questions "$work/questions.json" '
  def quantile(q): sort | .[((length - 1) * q) | floor] // 0 | round;
  . as $loads
  | "| | requests | not acknowledged | median of p99, ms | max, ms | queries | failed | partial | median, ms | p99, ms |",
    "|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|",
    ("3 nodes, steady state", "2 nodes join", "1 node is drained", "1 node is lost (kill -9)", "rolling restart",
     "3 nodes again")
  | if startswith("|") then . else
      . as $phase
      | [$loads[] | select(.phase == $phase)] as $l
      | [$questions[] | select(.phase == $phase)] as $q
      | [$phase, ($l | map(.requests) | add // 0), ($l | map(.errors | add // 0) | add // 0),
         ($l | map(.p99_ms) | quantile(0.5)), ($l | map(.max_ms) | quantile(1)),
         ($q | length), ($q | map(select(.ok | not)) | length), ($q | map(select(.partial > 0)) | length),
         ($q | map(.ms) | quantile(0.5)), ($q | map(.ms) | quantile(0.99))]
      | "| " + (map(tostring) | join(" | ")) + " |"
    end
' "$work"/{metrics,logs,traces}.json

acknowledged=$(jq -s 'map(.items) | add' "$work/logs.json")
unknown=$(jq -s 'map(.errors | add // 0) | add * 100' "$work/logs.json")
stored=$(curl -sS -m 60 -G "$front/loki/api/v1/query" \
  --data-urlencode 'query=sum(count_over_time({service_name=~".+"}[1h]))' | jq -r '.data.result[0].value[1]')
echo
echo "Log records: $acknowledged acknowledged, at most $unknown of unknown outcome, $stored stored."
[ "$stored" -ge "$acknowledged" ] && [ "$stored" -le $((acknowledged + unknown)) ]
