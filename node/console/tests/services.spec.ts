// The Services page. Most tests of anomalies use the demo.
import { encodeRange, MINUTE, SECOND } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import {
  button,
  expectAccessible,
  heading,
  hoverChart,
  link,
  loaded,
  messages,
  panel,
  rows,
  select,
  submit,
} from "./harness/page";
import { CHECKOUT, Sender, type TestSpan } from "./harness/telemetry";

const CLIENT = { kind: 3 };

/** A call from the root span of `CHECKOUT`. */
function peerCall(id: number, attributes: TestSpan["attributes"], more: Partial<TestSpan> = {}): TestSpan {
  return { id, parent: 1, name: "call", duration: 5, attributes, otlp: CLIENT, ...more };
}

test("the map leads to a service, and its operations lead to traces", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await send.trace(
    2,
    CHECKOUT.map((span) => ({ ...span, error: undefined })),
  );
  await open("services");
  await expect(page.locator(".map-edge title")).toContainText([
    "billing to bank: 2 calls, 1 failed",
    "user to web",
    "web to billing",
    "web to cart",
  ]);
  await expect(page.locator(".map-node[data-failing=true] strong")).toHaveText(["bank", "billing", "web"]);
  await expect(rows(page, "Services").filter({ hasText: "billing" })).toContainText("50%");
  await expectAccessible(page);

  await panel(page, "Service map").getByRole("link", { name: "billing" }).click();
  await expect(heading(page)).toHaveText("billing");
  await expect(page.locator(".map-node strong")).toHaveText(["bank", "billing", "web"]);
  await expect(panel(page, "Duration").getByRole("button", { name: /^p\d/ })).toHaveText(["p50", "p95", "p99"]);
  await expectAccessible(page);
  await link(page, "charge").click();
  await expect(rows(page, "Traces")).toHaveCount(2);
});

test("the latency of a service leads to its slowest operations", async ({ page, open, send }) => {
  await send.trace(1, [
    { id: 1, name: "read", duration: 5 },
    { id: 2, name: "read", duration: 5 },
    { id: 3, name: "watch", duration: 50_000 },
  ]);
  await page.setViewportSize({ width: 400, height: 800 });
  await open("services", { service: "web" });
  await loaded(page);
  await expect(rows(page, "Operations")).toHaveText([/read/, /watch/]);
  await page.getByTitle("Show the operations by p95").click();
  await expect(rows(page, "Operations")).toHaveText([/watch/, /read/]);
  await expect(link(page, "watch")).toBeInViewport();
});

test("the map shows peers and messages, and a peer leads to its calls", async ({ page, open, send }) => {
  await send.trace(1, [
    ...CHECKOUT,
    peerCall(5, { "db.system.name": "redis" }, { error: "connection reset" }),
    peerCall(6, { "db.system.name": "redis" }),
    peerCall(7, { "url.full": "https://me@api.example.com:8443/v1" }),
    peerCall(8, { "messaging.system": "kafka" }, { otlp: { kind: 4 } }),
    { id: 9, parent: 8, service: "billing", name: "process", duration: 5, otlp: { kind: 5 } },
    peerCall(10, { "server.address": "billing" }, { error: "refused" }),
    peerCall(11, { "server.address": "bank" }, { error: "refused" }),
  ]);
  await send.trace(2, [
    { id: 1, name: "other", duration: 5 },
    peerCall(2, { "url.full": "http://api.example.com.au" }),
  ]);
  const names = (kind: string) => page.locator(`.map-node[data-kind=${kind}] strong`);
  for (const params of [{}, { service: "web" }] as Record<string, string>[]) {
    await open("services", params);
    await expect(names("service")).toHaveText(["bank", "billing", "cart", "web"]);
    await expect(names("broker")).toHaveText(["kafka"]);
    await expect(names("host")).toHaveText(["api.example.com", "api.example.com.au"]);
    await expect(page.locator("[data-kind=database][data-failing=true]")).toHaveText("redis1 of 2 calls failed");
    await expect(page.locator(".map-edge", { hasText: "web to billing" }).locator("title")).toHaveText([
      "web to billing: 2 calls, 2 failed",
      "web to billing: 1 message, 0 failed",
    ]);
    await expect(page.locator("[data-message=true] path").first()).toHaveCSS("stroke-dasharray", "5px, 4px");
    await expect(rows(page, "Peers").first()).toHaveText(/redis\s*Database\s*web\s*2\s*1\s*50%/);
    await expectAccessible(page);
  }
  for (const name of ["redis", "kafka", "api.example.com"]) {
    await panel(page, "Service map").getByText(name, { exact: true }).click();
    await expect(rows(page, "Traces")).toHaveText([/checkout/]);
    await page.goBack();
  }
});

test("the map folds a thousand hosts, and keeps the one that fails", async ({ page, open, send }) => {
  const host = (index: number) =>
    peerCall(10 + index, { "server.address": `host-${index}` }, { error: index === 500 ? "refused" : undefined });
  await send.trace(1, [...CHECKOUT, ...Array.from({ length: 1000 }, (_, index) => host(index))]);
  await open("services");
  await expect(page.locator("span.map-node[data-kind=host]")).toContainText("991 other hosts");
  await expect(page.locator("a.map-node[data-kind=host]")).toHaveCount(9);
  await expect(page.locator("[data-kind=host][data-failing=true]")).toContainText("host-500");
  await expect(panel(page, "Service map")).toContainText("Rarely called peers are folded");
  await expect(page.locator(".service-map")).toBeInViewport({ ratio: 0.99 });
  await expect(panel(page, "Peers")).toContainText("Showing 10 of 1,000");
  await expectAccessible(page);
});

test("a slow database is a suspect that leads to its calls", async ({ page, open, send }) => {
  for (let trace = 1; trace <= 80; trace++) {
    const isInWindow = trace > 40;
    const at = trace * SECOND - (isInWindow ? 2 : 40) * MINUTE;
    const duration = (isInWindow ? 900 : 10) + (trace % 3);
    await send.trace(trace, [
      { id: 1, name: "home", at, duration: duration + 2 },
      peerCall(2, { "db.system.name": "mysql" }, { at: at + 1, duration }),
    ]);
  }
  await open("");
  await expect(page.getByText("The likely cause is in mysql, a database, broker or outside host")).toBeVisible();
  await link(page, "Show the evidence").click();
  await expect(panel(page, "mysql")).toContainText(/Database, broker or outside host.*Slower call.*the whole call/);
  await expect(link(panel(page, "mysql"), "Open the service")).toHaveCount(0);
  await expectAccessible(page);
  await link(page, "Find its calls").click();
  await expect(rows(page, "Traces")).toHaveCount(50);
});

test("a large map fits the window", async ({ page, open, send }) => {
  const span = (id: number) => ({
    id,
    parent: Math.floor(id / 2) || undefined,
    service: `service-${id}`,
    name: "call",
    duration: 5,
  });
  await send.trace(
    1,
    Array.from({ length: 60 }, (_, index) => span(index + 1)),
  );
  await open("services");
  await expect(page.locator("a.map-node")).toHaveCount(60);
  await expect(page.locator(".service-map")).toBeInViewport({ ratio: 0.99 });
  await button(page, "Actual size").click();
  await expect(page.locator(".service-map")).not.toBeInViewport({ ratio: 0.99 });
});

test("rate, errors and duration come from the stored statistics", async ({ page, createNode }) => {
  const node = await createNode("node-1");
  await node.run({ "statistics.interval": "1s" });
  const send = new Sender(node);
  await send.trace(
    1,
    Array.from({ length: 60 }, (_, index) => ({
      id: index + 1,
      name: "home",
      duration: 450,
      error: index < 15 ? "failed" : undefined,
      // Internal root spans are requests too.
      otlp: { kind: index % 2 === 0 ? 1 : 2 },
    })),
  );
  const names = `${node.url("query")}/api/v1/label/__name__/values`;
  await expect
    .poll(async () => (await fetch(names)).text())
    .toMatch(/root_calls_total.*root_duration.*spanmetrics_calls_total.*spanmetrics_duration/);

  const start = send.origin - 10 * SECOND;
  await page.goto(node.ui(`services?service=web&range=${encodeRange({ start, end: start + 2 * MINUTE })}`));
  await expect(await hoverChart(panel(page, "Rate"), 0.5)).toContainText(/requests\s*1\/s/);
  await expect(await hoverChart(panel(page, "Errors"), 0.5)).toContainText("0.25/s");
  await expect(await hoverChart(panel(page, "Duration"), 0.5)).toContainText(/p50\s*4\d\d ms/);
});

test("error groups can be filtered, and lead to traces and logs", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await send.logs([1, 2].map((disk) => ({ text: `disk ${disk} is full\n  at write()`, level: "ERROR" })));
  await open("services", { tab: "errors" });
  const groups = rows(page, "Errors");
  await expect(page.getByText("5 errors in 4 groups")).toBeVisible();
  await expectAccessible(page);
  await select(page, "Source").selectOption("Logs");
  await expect(groups).toHaveText([/^2.*disk <_> is full/]);
  await link(groups, "Logs").click();
  await expect(messages(page)).toHaveCount(2);

  await open("services", { tab: "errors" });
  await submit(page.getByRole("searchbox"), "declined");
  await expect(groups).toHaveText([/bank/]);
  await link(groups, "Trace").click();
  await expect(heading(page)).toHaveText("web: checkout");
});

test("an error group shows its trend and its latest stack trace", async ({ page, open, send }) => {
  const attributes = { "exception.type": "KeyError", "exception.stacktrace": "KeyError: 7\n    at find (cart.js:3:1)" };
  await send.trace(1, [{ id: 1, name: "get", at: 500, duration: 5, error: "no item (7)", attributes }]);
  await send.logs([{ text: "lost cart 9", level: "ERROR", at: 500, attributes }]);
  await open("services", { tab: "errors", range: encodeRange({ start: send.origin, end: send.origin + 10 * SECOND }) });
  for (const name of ["no item", "lost cart"]) {
    await page.getByRole("link", { name }).click();
    await expect(page.getByRole("dialog")).toContainText("at find (cart.js:3:1)");
    await expect(await hoverChart(page, 0.05)).toContainText(/(failed|error)\s*1/);
    await button(page, "Close").click();
  }
});

test("an exception record describes its span in the group and in the trace", async ({ page, open, send }) => {
  const attributes = { "exception.message": "no such cart", "error.stack": "KeyError: 7\n    at find (cart.js:3:1)" };
  await send.trace(1, [{ id: 1, name: "get", at: 500, duration: 5, attributes: { error: "true" } }]);
  await send.logs([{ text: "", at: 500, attributes, trace: 1, span: 1 }]);
  await open("services", { tab: "errors", range: encodeRange({ start: send.origin, end: send.origin + 10 * SECOND }) });
  await page.getByRole("link", { name: "no such cart" }).click();
  await expect(page.getByRole("dialog")).toContainText("at find (cart.js:3:1)");
  await expect(await hoverChart(page, 0.05)).toContainText(/[a-z]\s*1$/);
  await button(page, "Close").click();
  await link(rows(page, "Errors"), "Trace").click();
  await expect(heading(page)).toHaveText("web: get");
  await expect(page.getByText("no such cart").first()).toBeVisible();
});

test("routes come before middleware", async ({ page, open, send }) => {
  const middleware = (id: number) => ({ id, parent: 1, name: "middleware", duration: 1, otlp: { kind: 1 } });
  await send.trace(1, [{ id: 1, name: "GET /cart", duration: 5 }, middleware(2), middleware(3)]);
  await open("services", { service: "web" });
  await expect(rows(page, "Operations")).toHaveText([/GET \/cart/, /middleware/]);
});

test("error groups show exceptions and root causes, and find logs without a body", async ({ page, open, send }) => {
  const stackTrace = [
    "com.shop.OrderException: cannot save the order",
    "\tat com.shop.Orders.save(Orders.java:10)",
    "Caused by: java.net.SocketTimeoutException: Read timed out",
    "\tat java.net.Socket.read(Socket.java:20)",
  ].join("\n");
  await send.logs([
    { text: "request failed", level: "ERROR", attributes: { "exception.stacktrace": stackTrace } },
    { text: "request failed, but will be retried" },
    { text: "", level: "ERROR", attributes: { "exception.message": "the disk is full" } },
    { text: "", level: "ERROR", otlp: { eventName: "cart.lost" } },
  ]);
  await open("services", { tab: "errors" });
  await expect(rows(page, "Errors").filter({ hasText: "request failed" }).locator(".error-detail")).toHaveText([
    "Exception: cannot save the order",
    "Root cause: java.net.SocketTimeoutException: Read timed out",
  ]);
  await expectAccessible(page);
  for (const message of ["request failed", "the disk is full", "cart.lost"]) {
    await link(rows(page, "Errors").filter({ hasText: message }), "Logs").click();
    await expect(messages(page)).toHaveText([message]);
    await page.goBack();
  }
});
