// Serves a bundle with the production Content-Security-Policy, and forwards all other requests to an oteld.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import { connect } from "node:net";
import { extname, join } from "node:path";
import { pipeline, type Duplex } from "node:stream";
import { ROOT, type Bundle } from "./bundle.ts";

export const POLICY = readFileSync(join(ROOT, "csp.txt"), "utf8").trim();

const CONTENT_TYPES: Record<string, string> = {
  ".html": "text/html",
  ".js": "text/javascript",
  ".css": "text/css",
  ".svg": "image/svg+xml",
};

/** Listens on loopback. `load` runs whenever the browser loads the page. */
export async function startProxy(upstream: URL, port: number, load: () => Promise<Bundle>): Promise<Server> {
  let files = await load();

  async function serve(path: string, response: ServerResponse) {
    const name = path.startsWith("/ui/assets/") ? path.slice("/ui/".length) : "index.html";
    if (name === "index.html") files = await load();
    response.writeHead(files.has(name) ? 200 : 404, {
      "Content-Type": `${CONTENT_TYPES[extname(name)] ?? "text/plain"}; charset=utf-8`,
      "Content-Security-Policy": POLICY,
    });
    response.end(files.get(name));
  }

  const server = createServer((incoming, response) => {
    const path = incoming.url ?? "/";
    if (path === "/") response.writeHead(302, { Location: "/ui/" }).end();
    else if (path.startsWith("/ui/")) serve(path, response).catch((error) => response.writeHead(500).end(`${error}`));
    else forward(upstream, incoming, response);
  });
  server.on("upgrade", (incoming, socket) => tunnel(upstream, incoming, socket));
  await once(server.listen(port, "127.0.0.1"), "listening");
  return server;
}

function forward(upstream: URL, incoming: IncomingMessage, response: ServerResponse) {
  const { url: path, method, headers } = incoming;
  const outgoing = request(upstream, { path, method, headers }, (reply) => {
    reply.pipe(response.writeHead(reply.statusCode ?? 502, reply.headers));
  });
  outgoing.on("error", () => response.destroy());
  response.on("close", () => outgoing.destroy());
  incoming.pipe(outgoing);
}

function tunnel(upstream: URL, incoming: IncomingMessage, socket: Duplex) {
  const peer = connect(Number(upstream.port || 80), upstream.hostname);
  const headers = Object.entries(incoming.headers).map(([name, value]) => `${name}: ${value}\r\n`);
  peer.write(`GET ${incoming.url} HTTP/1.1\r\n${headers.join("")}\r\n`);
  pipeline(socket, peer, socket, () => peer.destroy());
}
