#!/usr/bin/env bash
# OpenTelemetry's JavaScript HTTP exporter ignores OTEL_EXPORTER_OTLP_CERTIFICATE if the code passes `keepAlive: true`,
# which is the default, or an unrelated agent option. Every export to a server with a private authority then fails.
#
# @opentelemetry/exporter-trace-otlp-proto 0.223.2. The workaround is `httpAgentOptions.ca`.
#
# Output seen:
#   no options: exported
#   keepAlive: DEPTH_ZERO_SELF_SIGNED_CERT
#   maxSockets: DEPTH_ZERO_SELF_SIGNED_CERT
#   keepAlive and ca: exported
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm init -y >/dev/null
npm install --silent --no-fund --no-audit @opentelemetry/exporter-trace-otlp-proto@0.223.2
openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=test -addext subjectAltName=IP:127.0.0.1 2>/dev/null
cat >try.cjs <<'JS'
const { OTLPTraceExporter } = require("@opentelemetry/exporter-trace-otlp-proto");
const [key, cert] = ["key", "cert"].map((name) => require("node:fs").readFileSync(name));
const cases = {
  "no options": {},
  keepAlive: { keepAlive: true },
  maxSockets: { httpAgentOptions: { maxSockets: 4 } },
  "keepAlive and ca": { keepAlive: true, httpAgentOptions: { ca: cert } },
};
const server = require("node:https").createServer({ key, cert }, (request, response) => {
  request.resume().on("end", () => response.end());
});
server.listen(0, "127.0.0.1", async () => {
  const url = `https://127.0.0.1:${server.address().port}/v1/traces`;
  for (const [name, options] of Object.entries(cases)) {
    const result = await new Promise((done) => new OTLPTraceExporter({ url, ...options }).export([], done));
    console.log(`${name}: ${result.code === 0 ? "exported" : result.error.code}`);
  }
  server.close();
});
JS
OTEL_EXPORTER_OTLP_CERTIFICATE=cert node try.cjs | tee found
diff found - <<'TEXT'
no options: exported
keepAlive: DEPTH_ZERO_SELF_SIGNED_CERT
maxSockets: DEPTH_ZERO_SELF_SIGNED_CERT
keepAlive and ca: exported
TEXT
