// Measures how long each page takes to show its first useful content, relative to its slowest single request.
// The server is at OTELD_URL, and RANGE is the time range. An argument selects views by regular expression.
import { chromium, type Browser } from "@playwright/test";
import config from "../playwright.config.ts";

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
  // Few generated lines belong to a stored trace, so the search reads all of them.
  [`logs?q=${encodeURIComponent('{service_name=~".+"} | trace_id in traces(`{ status = error }`)')}`]:
    ".log-row, .state",
  traces: `${rows("Spans")}, ${rows("Traces")}`,
  "traces?text=status:error": `${rows("Spans")}, ${rows("Traces")}`,
  metrics: CHART,
  services: rows("Services"),
  "services?tab=errors": rows("Errors"),
  senders: '.result[aria-busy="false"]',
  usage: "table tbody tr",
};

/** Returns the milliseconds until the page sends its first request and until it shows the content, and its requests. */
async function open(browser: Browser, view: string, content: string) {
  const page = await browser.newPage({ viewport: { width: 1440, height: 900 } });
  page.setDefaultTimeout(TIMEOUT);
  const requests = new Set<string>();
  page.on("request", (request) => request.resourceType() === "fetch" && requests.add(request.url()));
  // The page takes the time, because Playwright polls only twice a second. A timer after a frame runs after its painting.
  await page.addInitScript(`new MutationObserver((_, observer) => {
    if (!document.querySelector(${JSON.stringify(content)})) return;
    observer.disconnect();
    requestAnimationFrame(() => setTimeout(() => (document.body.dataset.contentMs = performance.now())));
  }).observe(document, { subtree: true, childList: true, attributes: true })`);
  await page.goto(`${SERVER}/ui/${view}${view.includes("?") ? "&" : "?"}range=${RANGE}`, { waitUntil: "commit" });
  const contentMs = Number(await page.locator("[data-content-ms]").getAttribute("data-content-ms"));
  const startupMs = await page.evaluate<number>(
    'performance.getEntriesByType("resource").find((entry) => entry.initiatorType === "fetch").startTime',
  );
  // The overview polls, and may never be idle.
  await page.waitForLoadState("networkidle", { timeout: IDLE_TIMEOUT }).catch(() => {});
  await page.close();
  return { startupMs, contentMs, requests };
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
console.log("| view | startup | first content | slowest request | ratio | without startup | that request |");
console.log("|---|---:|---:|---:|---:|---:|---|");
for (const [view, content] of Object.entries(VIEWS).filter(([view]) => only.test(view))) {
  const { startupMs, contentMs, requests } = await open(browser, view, content);
  const { path, elapsedMs } = await slowest(requests);
  const name = decodeURIComponent(view).replaceAll("|", "\\|");
  const ratios = [contentMs, contentMs - startupMs].map((ms) => (ms / elapsedMs).toFixed(2));
  const figures = [...[startupMs, contentMs, elapsedMs].map((ms) => `${ms.toFixed(0)} ms`), ...ratios];
  console.log(`| \`\`/ui/${name}\`\` | ${figures.join(" | ")} | \`${path}\` |`);
}
await browser.close();
