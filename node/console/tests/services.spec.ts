// The Services page. The tests of anomalies use the demo.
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
import { CHECKOUT, Sender } from "./harness/telemetry";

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
  await expect(panel(page, "Duration").getByRole("button")).toHaveText(["p50", "p95", "p99"]);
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
    })),
  );
  const names = `${node.url("query")}/api/v1/label/__name__/values`;
  await expect.poll(async () => (await fetch(names)).text()).toMatch(/calls_total.*duration_milliseconds/);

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
