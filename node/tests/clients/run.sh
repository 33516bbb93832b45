#!/usr/bin/env bash
# Tests oteld with the unmodified OpenTelemetry SDKs for Python, JavaScript and Rust: round trips of every item type,
# durability under faults, TLS and tokens, and exports from a browser. Also tests backup and tiering with an S3-compatible
# server, Prometheus remote write and the official MCP clients. Exit status: 0 passed, 1 failed.
#
# Environment: OTELD_BINARIES   directory with oteld, otelctl, otelload and examples/exporter (default: built by cargo, dev profile)
#              PROMETHEUS       Prometheus binary (default: skip the remote write test)
#              OTELD_TEST_VENV  virtual environment to use, created if missing (default: a temporary one)
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for program in python3 node npm; do
  command -v "$program" >/dev/null || { echo "FAIL: $program is missing" >&2; exit 1; }
done
binaries=${OTELD_BINARIES:-}
if [ -z "$binaries" ]; then
  (cd "$here/../../.." && cargo binaries)
  binaries=${CARGO_TARGET_DIR:-$here/../../../target}/debug
fi
venv=${OTELD_TEST_VENV:-$work/venv}
[ -x "$venv/bin/python" ] || python3 -m venv "$venv"
"$venv/bin/pip" install -q --disable-pip-version-check -r "$here/requirements.txt"
mkdir "$work/javascript"
cp "$here"/{package.json,package-lock.json,exporter.js,loki.js,page.js,sampler.js} "$work/javascript"
cp -r "$here/assistant" "$work"
for directory in javascript assistant; do
  npm ci --prefix "$work/$directory" --ignore-scripts --no-audit --no-fund --loglevel error
done

"$venv/bin/python" "$here/check_otlp.py" --oteld "$binaries/oteld" --data-dir "$work/data"
"$venv/bin/python" "$here/check_sampling.py" --binaries "$binaries" --data-dir "$work/sampling" \
  --script "$work/javascript/sampler.js"
"$venv/bin/python" "$here/check_loki.py" --binaries "$binaries" --data-dir "$work/loki" --script "$work/javascript/loki.js"
"$venv/bin/python" "$here/check_mcp.py" --binaries "$binaries" --clients "$work/assistant" --work "$work/mcp"
"$venv/bin/python" "$here/check_bucket.py" --binaries "$binaries" --work "$work/bucket"
"$venv/bin/python" "$here/check_export.py" --binaries "$binaries" --work "$work/export"
"$venv/bin/python" "$here/check_history.py" --binaries "$binaries" --work "$work/history"
"$venv/bin/python" "$here/check_faults.py" --oteld "$binaries/oteld" --otelload "$binaries/otelload" \
  --rust "$binaries/examples/exporter" --modules "$work/javascript"
"$venv/bin/python" "$here/check_security.py" --binaries "$binaries" --modules "$work/javascript" \
  --work "$work/security" ${PROMETHEUS:+--prometheus "$PROMETHEUS"}

if [ -n "${PROMETHEUS:-}" ]; then
  "$venv/bin/python" "$here/check_prometheus.py" --oteld "$binaries/oteld" --prometheus "$PROMETHEUS" \
    --work "$work/prometheus"
  "$venv/bin/python" "$here/check_ha_pair.py" --oteld "$binaries/oteld" --prometheus "$PROMETHEUS" --work "$work/pair"
else
  echo "skipped: Prometheus (PROMETHEUS is not set)"
fi

browser=$(command -v chromium || command -v chromium-browser || command -v google-chrome || true)
if [ -z "$browser" ]; then
  echo "skipped: browser exports (Chromium is not installed)"
  exit 0
fi
(cd "$work/javascript" && node_modules/.bin/esbuild page.js --bundle --outfile=bundle.js --log-level=warning)
"$venv/bin/python" "$here/check_browser.py" --oteld "$binaries/oteld" --data-dir "$work/web" --browser "$browser" \
  --script "$work/javascript/bundle.js"
