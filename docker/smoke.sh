#!/usr/bin/env bash
# Smoke test of cluster.yml on Docker: writes OTLP to one front, queries the other, kills containers and repeats.
# Exit status: 0 passed, 1 failed, 77 Docker is unavailable.
#
# Needs no registry: docker/image.sh creates the image from local binaries.
#
# Environment: OTELD_BINARIES  directory with oteld and otelctl (default: built by cargo, dev profile)
#              DOCKER_INSTALL=0 use a running engine only; never install or start one
set -euo pipefail
cd "$(dirname "$0")/.."

project=oteld-smoke
work=$(mktemp -d)
started=0
say() { printf 'smoke: %s\n' "$*" >&2; }
no_engine() { say "skipped: $*"; exit 77; }
. docker/engine.sh
compose() { docker compose -p "$project" -f cluster.yml -f docker/smoke.yml "$@"; }

finish() {
  local code=$?
  trap - EXIT
  if [ "$started" = 1 ]; then
    if [ $code -ne 0 ]; then
      compose ps -a >&2 || true
      compose logs --tail 40 >&2 || true
    fi
    compose down --volumes --timeout 5 >/dev/null 2>&1 || say "could not remove the containers of project $project"
  fi
  if [ -n "$engine_pid" ]; then
    docker image rm oteld:smoke >/dev/null 2>&1 || true
    stop_engine
  fi
  rm -rf "$work"
  exit $code
}
trap finish EXIT

# --- sending and reading --------------------------------------------------------------------------------------------

address() { compose port "$1" "$2" 2>/dev/null; }
# Retries a command until it succeeds or the timeout expires.
within() { # timeout in seconds, failure message, command...
  local deadline=$((SECONDS + $1)) what=$2
  shift 2
  until "$@"; do
    if [ $SECONDS -ge $deadline ]; then say "FAILED: $what"; return 1; fi
    sleep 0.5
  done
}
# Fails immediately if a container has exited.
none_ended() {
  [ -z "$(compose ps -a -q --status exited)" ] || { say "FAILED: a container exited unexpectedly"; exit 1; }
}
ready() { none_ended; curl -fsS -m 5 -o /dev/null "http://$(address "$1" 8081)/readyz" 2>/dev/null; }

marker=$(od -An -N6 -tx1 /dev/urandom | tr -d ' \n')
# post.log holds the last error and response body. Without the idempotency key, a log record that is resent after
# its acknowledgement would be stored twice.
post() {
  curl -sS -m 15 --fail-with-body -H 'Content-Type: application/json' -H "Idempotency-Key: $marker-$2-$number" --data "$3" "http://$(address "$1" 4318)/v1/$2" >"$work/post.log" 2>&1
}

# Sends the point, log record and span numbered $2 to front $1. A resent request must be deduplicated.
send() { # front, number
  local front=$1 number=$2 now trace resource
  now=${times[$number]:=$(date +%s%N)}
  trace=$(printf '%s%020x' "$marker" "$number")
  resource='"resource":{"attributes":[{"key":"service.name","value":{"stringValue":"smoke-'$marker'"}}]}'
  post "$front" logs '{"resourceLogs":[{'"$resource"',"scopeLogs":[{"logRecords":[{"timeUnixNano":"'"$now"'","severityNumber":9,"body":{"stringValue":"record '"$number"'"}}]}]}]}' &&
    post "$front" metrics '{"resourceMetrics":[{'"$resource"',"scopeMetrics":[{"metrics":[{"name":"smoke.value","gauge":{"dataPoints":[{"timeUnixNano":"'"$now"'","asDouble":'"$number"',"attributes":[{"key":"number","value":{"stringValue":"'"$number"'"}}]}]}}]}]}]}' &&
    post "$front" traces '{"resourceSpans":[{'"$resource"',"scopeSpans":[{"spans":[{"traceId":"'"$trace"'","spanId":"'"${trace:0:12}"'0001","name":"span '"$number"'","kind":2,"startTimeUnixNano":"'"$((now - 1000000))"'","endTimeUnixNano":"'"$now"'"}]}]}]}'
}

count() { grep -o "$1" | wc -l; }
# Succeeds if front $1 returns each of the numbers 1..$2 exactly once, in all three signals.
shows() { # front, numbers
  local front=$1 expected=$2 base logs points number
  base=http://$(address "$front" 8081)
  logs=$(curl -fsS -m 15 -G "$base/loki/api/v1/query_range" --data-urlencode "query={service_name=\"smoke-$marker\"}" \
    --data-urlencode "start=$((first_time - 60000000000))" --data-urlencode "end=$(date +%s%N)" --data-urlencode limit=1000 2>"$work/read.log" |
    count '"record [0-9]*"') || return 1
  points=$(curl -fsS -m 15 -G "$base/prometheus/api/v1/query" --data-urlencode "query=count(last_over_time(smoke_value{job=\"smoke-$marker\"}[1h]))" 2>>"$work/read.log" |
    sed -n 's/.*"value":\[[^,]*,"\([0-9]*\)".*/\1/p') || return 1
  local spans=0
  for number in $(seq "$expected"); do
    [ "$(curl -fsS -m 15 "$base/jaeger/api/traces/$(printf '%s%020x' "$marker" "$number")" 2>>"$work/read.log" |
      count "\"span $number\"")" = 1 ] && spans=$((spans + 1))
  done
  seen="$logs records, ${points:-0} series, $spans spans of $expected each"
  [ "$logs" = "$expected" ] && [ "${points:-0}" = "$expected" ] && [ "$spans" = "$expected" ]
}
must_show() { # front, numbers, situation
  seen=""
  if ! within 30 "$1 did not return all items $3" shows "$1" "$2"; then
    say "$1 returned: ${seen:-nothing}; $(cat "$work/read.log")"
    return 1
  fi
  say "$1 returned all $2 items of each signal $3"
}
must_send() { # front, number
  within 30 "$1 did not acknowledge item $2" send "$1" "$2" || { say "last response: $(cat "$work/post.log")"; return 1; }
}

command -v curl >/dev/null || no_engine "curl is missing"
ensure_engine
ensure_compose
say "engine $(docker version -f '{{.Server.Version}}'), Compose $(docker compose version --short)"
docker/image.sh oteld:smoke
export OTELD_IMAGE=oteld:smoke
declare -A times
first_time=$(date +%s%N)
started=1
compose down --volumes --timeout 5 >/dev/null 2>&1 || true
compose up -d --no-build storage-1 storage-2 storage-3 front-1 front-2 >"$work/up.log" 2>&1 || { cat "$work/up.log" >&2; exit 1; }
for front in front-1 front-2; do within 120 "$front is not ready" ready $front; done
within 60 "otelctl in a container does not report a healthy cluster" compose exec -T front-1 otelctl cluster status >"$work/status.log" 2>&1 ||
  { cat "$work/status.log" >&2; exit 1; }
say "the cluster is healthy"

for number in 1 2 3; do must_send front-1 "$number"; done
must_send front-2 1 # the same request again, through the other front
must_show front-2 3 "sent to front-1"

say "killing storage-2"
compose kill -s KILL storage-2 >/dev/null 2>&1
for number in 4 5; do must_send front-1 "$number"; done
must_show front-2 5 "with storage-2 dead"

say "starting storage-2 again, killing storage-1 and front-1"
compose start storage-2 >/dev/null 2>&1
within 60 "the restarted storage-2 is not ready" compose exec -T storage-2 oteld health >"$work/health.log" 2>&1 || { cat "$work/health.log" >&2; exit 1; }
compose kill -s KILL storage-1 front-1 >/dev/null 2>&1
must_send front-2 6
must_show front-2 6 "after storage-2 restarted and storage-1 was killed"
say "passed"
