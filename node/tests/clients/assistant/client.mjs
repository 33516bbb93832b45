// Same as client.py, with an official TypeScript client. Usage: client.mjs URL sdk|legacy|auto
// `sdk` is version 1 of the client, and the others are negotiation modes of version 2.
import { createInterface } from "node:readline";

const [url, mode] = process.argv.slice(2);
const modules = mode === "sdk" ? ["sdk/client/index.js", "sdk/client/streamableHttp.js"] : ["client"];
const loaded = await Promise.all(modules.map((name) => import(`@modelcontextprotocol/${name}`)));
const { Client, StreamableHTTPClientTransport } = Object.assign({}, ...loaded);
const print = (value) => console.log(JSON.stringify(value));

const headers = JSON.parse(process.env.MCP_HEADERS);
const transport = new StreamableHTTPClientTransport(new URL(url), { requestInit: { headers } });
const client = new Client({ name: "check", version: "1" }, mode === "sdk" ? {} : { versionNegotiation: { mode } });
try {
  await client.connect(transport);
  const { tools } = await client.listTools();
  print({ version: transport.protocolVersion, tools: tools.map((tool) => tool.name) });
  for await (const line of createInterface({ input: process.stdin })) {
    const { isError, content } = await client.callTool(JSON.parse(line));
    print({ is_error: isError === true, text: content.map((block) => block.text).join("") });
  }
} catch (error) {
  print({ error: `${error.constructor.name}: ${error.message}` });
}
await client.close();
