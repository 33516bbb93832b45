#!/usr/bin/env bash
# The JSON export of VictoriaMetrics 1.79 writes infinite samples as bare `+Inf` and `-Inf`. JSON parsers then reject the
# line, and with it all samples of the series. `otelctl migrate` therefore parses the values itself.
#
# Debian package victoria-metrics 1.79.5+ds1-2.
#
# Output seen:
#   "values":[1,+Inf,-Inf]
#   not JSON
set -euo pipefail
work=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill -KILL "$server"; rm -rf "$work"' EXIT
cd "$work"
apt-get download -q victoria-metrics='1.79.5+ds1-2*' >/dev/null
dpkg -x victoria-metrics_*.deb .
own=127.0.0.1:${PORT:-$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')}
usr/bin/victoria-metrics -storageDataPath=data -httpListenAddr="$own" 2>log &
server=$!
now=$(date +%s)
printf 'x 1 %s000\nx +Inf %s001\nx -Inf %s002\n' "$now" "$now" "$now" >samples
curl -fs --retry 30 --retry-delay 1 --retry-connrefused --data-binary @samples "http://$own/api/v1/import/prometheus"
for _ in $(seq 60); do
  curl -fsS "http://$own/api/v1/export" -d 'match[]=x' -d "end=$((now + 1))" >exported
  [ ! -s exported ] || break
  sleep 1
done
{
  grep -o '"values":[^]]*]' exported
  python3 -m json.tool exported >/dev/null 2>&1 && echo JSON || echo not JSON
} | tee found
diff found - <<'TEXT'
"values":[1,+Inf,-Inf]
not JSON
TEXT
