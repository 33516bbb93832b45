#!/usr/bin/env bash
# Prometheus rejects two `remote_write` entries as duplicates if they differ only in their inline tokens, as they do for
# two tenants of one server. `promtool check config` accepts the file.
#
# Debian package prometheus 2.42.0+ds-5. The workaround is a `name` for each entry.
#
# Output seen:
#   unnamed: SUCCESS, duplicate remote write configs are not allowed
#   named: SUCCESS, Server is ready
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
apt-get download -q prometheus='2.42.0+ds-5*' >/dev/null
dpkg -x prometheus_*.deb .
cat >named.yaml <<'YAML'
remote_write:
  - {name: a, url: "http://127.0.0.1:1/", authorization: {credentials: token-a}}
  - {name: b, url: "http://127.0.0.1:1/", authorization: {credentials: token-b}}
YAML
sed 's/name: ., //' named.yaml >unnamed.yaml
for case in unnamed named; do
  checked=$(usr/bin/promtool check config $case.yaml | grep -o SUCCESS)
  timeout 10 usr/bin/prometheus --config.file=$case.yaml --storage.tsdb.path=$case --web.listen-address=127.0.0.1:0 2>log || true
  echo "$case: $checked, $(grep -m1 -oE 'duplicate remote write configs are not allowed|Server is ready' log)"
done | tee found
diff found - <<'TEXT'
unnamed: SUCCESS, duplicate remote write configs are not allowed
named: SUCCESS, Server is ready
TEXT
