// Serves the current sources in front of a running oteld; reloading the page rebuilds them.
import { bundle } from "./bundle.ts";
import { startProxy } from "./proxy.ts";

const upstream = new URL(process.env.OTELD_URL ?? "http://127.0.0.1:8081");
const port = Number(process.env.PORT ?? 8090);
await startProxy(upstream, port, bundle);
console.log(`http://127.0.0.1:${port}/ui/ shows the data of ${upstream.origin}`);
