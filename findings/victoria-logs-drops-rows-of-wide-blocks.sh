#!/usr/bin/env bash
# VictoriaLogs 1.52.2, /insert/jsonline. Expected: records with three fields each are all stored, far below the limit on the
# fields of a record. Seen: if the records of one stream have more than 2,000 field names between them, the request gets 200,
# but only 1,996 of 6,000 records are stored. `vl_rows_dropped_total` stays 0; only the server's log has a warning.
set -euo pipefail
work=$(mktemp -d)
trap 'kill "${server:-}" 2>/dev/null || true; wait; rm -rf "$work"' EXIT
GOBIN=$work go install github.com/VictoriaMetrics/VictoriaLogs/app/victoria-logs@v1.52.2
url=http://127.0.0.1:29428
"$work/victoria-logs" -storageDataPath="$work/data" -httpListenAddr="${url#http://}" 2>"$work/log" &
server=$!
curl -fs --retry 30 --retry-connrefused --retry-delay 1 "$url/health" >/dev/null

seen=
for count in 1500 6000; do
  seq "$count" | sed "s/.*/{\"_msg\":\"done\",\"app\":\"app$count\",\"key&\":\"&\"}/" >"$work/records"
  status=$(curl -s -w '%{http_code}' -H 'Content-Type: application/stream+json' --data-binary "@$work/records" \
    "$url/insert/jsonline?_stream_fields=app")
  curl -fs "$url/internal/force_flush"
  stored=$(curl -fs "$url/select/logsql/query" --data-urlencode "query=app:=app$count | count() stored")
  seen+="$count sent: $status $stored; "
done
seen+="counted as dropped: $(curl -fs "$url/metrics" | awk '/^vl_rows_dropped_total/ { sum += $2 } END { print sum }')"
echo "$seen"
[ "$seen" = '1500 sent: 200 {"stored":"1500"}; 6000 sent: 200 {"stored":"1996"}; counted as dropped: 0' ]
grep -q 'more than 2000 unique field names' "$work/log"
