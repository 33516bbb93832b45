#!/usr/bin/env bash
# When a server denies a request with a JSON-RPC error, the official TypeScript client shows its message only in the
# legacy mode. With automatic version negotiation, the user sees the HTTP status and not the reason.
#
# @modelcontextprotocol/client 2.6.0.
#
# Output seen:
#   legacy: the error has the reason: true
#   auto: the error has the reason: false
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm install --silent --no-audit --no-fund --ignore-scripts @modelcontextprotocol/client@2.6.0
cat >main.mjs <<'JS'
import { once } from "node:events";
import { createServer } from "node:http";
import { Client, StreamableHTTPClientTransport } from "@modelcontextprotocol/client";

const reason = "this request needs the read scope";
const server = createServer((request, response) => {
  request.resume();
  response.writeHead(403, { "content-type": "application/json", connection: "close" });
  response.end(JSON.stringify({ jsonrpc: "2.0", id: null, error: { code: -32000, message: reason } }));
}).listen(0, "127.0.0.1");
await once(server, "listening");
for (const mode of ["legacy", "auto"]) {
  const client = new Client({ name: "finding", version: "1" }, { versionNegotiation: { mode } });
  const transport = new StreamableHTTPClientTransport(new URL(`http://127.0.0.1:${server.address().port}/mcp`));
  const error = await client.connect(transport).catch((error) => error);
  console.log(`${mode}: the error has the reason: ${error.message.includes(reason)}`);
}
server.close();
JS
node main.mjs | tee output
[ "$(sed 's/.* //' output | xargs)" = "true false" ]
