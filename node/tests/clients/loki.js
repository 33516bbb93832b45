// Logs lines with an unmodified Loki client, for check_loki.py.
// Usage: node loki.js CLIENT URL LINE...
const http = require("node:http");
const { once } = require("node:events");

const [client, url, ...lines] = process.argv.slice(2);
const labels = { app: client, "host.name": 'a "b"', port: 80 };

// Forwards requests to oteld, but replaces the first response with 503.
async function startLossyProxy() {
  let requests = 0;
  const proxy = http.createServer((request, response) => {
    const options = { method: "POST", headers: request.headers, agent: false };
    const forwarded = http.request(url + request.url, options, (answer) => {
      response.writeHead(requests++ === 0 ? 503 : answer.statusCode, { connection: "close" });
      answer.pipe(response);
    });
    request.pipe(forwarded);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  return proxy;
}

// The first half of the lines is stored but not acknowledged, and is sent again together with the second half.
async function logWithWinston() {
  const [winston, LokiTransport] = [require("winston"), require("winston-loki")];
  const proxy = await startLossyProxy();
  const transport = new LokiTransport({
    host: `http://127.0.0.1:${proxy.address().port}`,
    json: client === "winston-json",
    labels,
    interval: 0.1,
    replaceTimestamp: false,
    format: winston.format.printf(({ message }) => message),
    gracefulShutdown: false,
    onConnectionError: () => proxy.emit("lost"),
  });
  const logger = winston.createLogger({ transports: [transport] });
  lines.slice(0, lines.length / 2).forEach((line) => logger.warn(line));
  await once(proxy, "lost");
  lines.slice(lines.length / 2).forEach((line) => logger.warn(line));
  // If oteld answered this line with 400, the transport would never stop resending its batch.
  logger.warn({ message: "too old", timestamp: 1000 });
  transport.batcher.options.onConnectionError = () => process.exit(1);
  await new Promise(setImmediate);
  logger.close();
  await transport.flush();
  proxy.close();
}

async function logWithPino() {
  const [pino, { default: pinoLoki }] = [require("pino"), await import("pino-loki")];
  const stream = pinoLoki({ host: url, labels, logFormat: "{msg}" });
  // With ISO times, pino-loki sends "NaN" as every timestamp.
  const logger = pino(client === "pino-iso" ? { timestamp: pino.stdTimeFunctions.isoTime } : {}, stream);
  lines.forEach((line) => logger.warn(line));
  stream.end();
}

(client.startsWith("winston") ? logWithWinston : logWithPino)();
