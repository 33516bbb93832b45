// Measures how long each page takes to show its first useful content, relative to its slowest single request.
// The server is at OTELD_URL, and RANGE is the time range. An argument selects views by regular expression.
import { chromium, type Browser } from "@playwright/test";
import config from "../playwright.config";

const SERVER = process.env.OTELD_URL ?? "http://127.0.0.1:8081";
const RANGE = process.env.RANGE ?? "12h";
const TIMEOUT = 90_000;
const IDLE_TIMEOUT = 8000;

const rows = (table: string) => `table[aria-label="${table}"] tbody tr`;
const CHART = ".chart-canvas canvas";

/** The address of each view, and the element that shows its first useful content. */
const VIEWS: Record<string, string> = {
  "": ".headline",
  logs: ".log-row",
  "logs?text=timeout": ".log-row",
  "logs?tab=patterns": rows("Patterns"),
  [`logs?q=${encodeURIComponent('{service_name=~".+"} | trace_id in traces(`{ status = error }`)')}`]: ".log-row",
  traces: `${rows("Spans")}, ${rows("Traces")}`,
  "traces?text=status:error": `${rows("Spans")}, ${rows("Traces")}`,
  metrics: CHART,
  services: rows("Services"),
  "services?tab=errors": rows("Errors"),
  senders: ".result",
  usage: "table tbody tr",
};

/** Returns the milliseconds until the content appears, and the requests that the page makes until soon after. */
async function open(browser: Browser, view: string, content: string) {
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 } });
  page.setDefaultTimeout(TIMEOUT);
  const requests = new Set<string>();
  page.on("request", (request) => request.resourceType() === "fetch" && requests.add(request.url()));
  const started = performance.now();
  await page.goto(`${SERVER}/ui/${view}${view.includes("?") ? "&" : "?"}range=${RANGE}`, { waitUntil: "commit" });
  await page.locator(content).first().waitFor();
  const contentMs = performance.now() - started;
  // The overview polls, and may never be idle.
  await page.waitForLoadState("networkidle", { timeout: IDLE_TIMEOUT }).catch(() => {});
  await page.close();
  return { contentMs, requests };
}

/** Repeats each request alone, without the result cache. */
async function slowest(requests: Set<string>) {
  let found = { path: "", elapsedMs: 0 };
  for (const url of [...requests].map((text) => new URL(text))) {
    if (url.pathname.endsWith("/v1/query_range")) url.searchParams.set("nocache", "1");
    const started = performance.now();
    const response = await fetch(url);
    await response.arrayBuffer();
    const elapsedMs = performance.now() - started;
    const path = response.ok ? url.pathname : `${url.pathname} (status ${response.status})`;
    if (elapsedMs > found.elapsedMs) found = { path, elapsedMs };
  }
  return found;
}

const browser = await chromium.launch(config.projects?.find(({ name }) => name === "browser")?.use?.launchOptions);
const only = new RegExp(process.argv[2] ?? "");
console.log("| view | first content, ms | slowest request, ms | ratio | that request |\n|---|---:|---:|---:|---|");
for (const [view, content] of Object.entries(VIEWS).filter(([view]) => only.test(view))) {
  const { contentMs, requests } = await open(browser, view, content);
  const { path, elapsedMs } = await slowest(requests);
  const name = decodeURIComponent(view).replaceAll("|", "\\|");
  const figures = [contentMs.toFixed(0), elapsedMs.toFixed(0), (contentMs / elapsedMs).toFixed(2)];
  console.log(`| \`\`/ui/${name}\`\` | ${figures.join(" | ")} | \`${path}\` |`);
}
await browser.close();
