// The metrics explorer, and the metrics on a service's page.
import type { Route } from "@playwright/test";
import { MINUTE, SECOND } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { button, editor, expectAccessible, hoverChart, link, loaded, panel, rows, select } from "./harness/page";
import type { Sender } from "./harness/telemetry";

const growing = (perSecond: number) => (seconds: number) => ({ asDouble: perSecond * seconds });
const constant = (value: number) => () => ({ asDouble: value });

/** A sum of requests, one a second, that all fall into the bucket below `bound`. */
const requests = (bound: number) => (count: number) => ({
  count,
  sum: count * bound,
  explicitBounds: [0.99 * bound, bound],
  bucketCounts: [0, count, 0],
});

function sendHostCpu(send: Sender) {
  return send.metric(
    { name: "system.cpu.time", unit: "s", kind: "sum", resource: { "host.name": "box" } },
    [{ cpu: "0", state: "idle" }, growing(0.75)],
    [{ cpu: "0", state: "user" }, growing(0.25)],
    [{ cpu: "1", state: "idle" }, growing(0.25)],
    [{ cpu: "1", state: "user" }, growing(0.75)],
  );
}

test("each type of metric has its function and unit", async ({ page, open, send }) => {
  const two = (value: (seconds: number) => object) =>
    [{ n: "1" }, { n: "2" }].map((attributes): [{ n: string }, typeof value] => [attributes, value]);
  await send.metric({ name: "sent", unit: "By", kind: "sum" }, ...two(growing(1024)));
  await send.metric({ name: "jobs", kind: "sum", isMonotonic: false }, ...two(constant(3)));
  await send.metric({ name: "fill", unit: "1", kind: "gauge" }, ...two(constant(0.4)));
  await send.metric({ name: "wait", unit: "ms", kind: "histogram" }, ...two(requests(2000)));
  await send.metric({ name: "size", unit: "By", kind: "exponentialHistogram" }, [
    {},
    (count) => ({ count, sum: count * 4000, scale: 0, positive: { offset: 11, bucketCounts: [count] } }),
  ]);
  await open("metrics");
  const values = {
    sent_bytes_total: /web\s*[12](\.\d+)? KiB\/s$/,
    jobs: /web\s*6$/,
    fill_ratio: /web\s*40%$/,
    wait_milliseconds: /web\s*2 s$/,
    size_bytes: /web\s*3\.\d+ KiB$/,
  };
  for (const [name, value] of Object.entries(values))
    await expect(await hoverChart(panel(page, name), 0.995)).toHaveText(value);
  await expectAccessible(page);
});

test("clicks choose the function, breakdown and filters, and lead to the editor", async ({ page, open, send }) => {
  await sendHostCpu(send);
  await open("metrics");
  await expect(page.locator(".legend").getByText("idle")).toBeVisible();
  await link(page, "system_cpu_time_seconds_total").click();
  await button(page, "Average rate").click();
  await button(page, "cpu").click();
  await expect(rows(page, "Series")).toHaveCount(4);
  await button(page.getByRole("group", { name: "Break down by" }), "state").click();
  await expect(page.getByText("The chart combines the values of state")).toBeVisible();

  await select(page, "Label").selectOption("state");
  await select(page, "Value").selectOption("user");
  await button(page, "Include").click();
  await expect(page.getByText("The chart combines")).toBeHidden();
  // The new result reorders the rows.
  await loaded(page);
  await button(page, "Exclude cpu=0").click();
  // Until then, the samples cover only four of the rate's five minutes.
  await expect.poll(() => Date.now()).toBeGreaterThan(send.origin + 5 * MINUTE + SECOND);
  await page.reload();
  await expect(rows(page, "Series")).toHaveText([/^1(75|7\d\.\d+)%/]);
  await expectAccessible(page);

  await link(page, "Edit the query").click();
  await expect(editor(page)).toHaveText(
    'avg by (cpu) (rate(system_cpu_time_seconds_total{state="user", cpu!="0"}[5m] anchored))',
  );
  await expect(await hoverChart(page, 0.995)).toContainText("%");
});

test("the grid loads only the charts in view, four at a time, without marking them as read", async ({
  page,
  open,
  send,
}) => {
  const names = Array.from({ length: 40 }, (_, index) => `m${index + 10}`);
  await Promise.all(names.map((name) => send.gauge(name, [{ value: 1 }])));
  const held: Route[] = [];
  await page.route(/query_range/, (route) => void held.push(route));
  await open("metrics");
  await expect.poll(() => held.length).toBe(4);
  await expect(panel(page, "m17").getByRole("status")).toBeVisible();
  expect(held).toHaveLength(4);

  const queries: string[] = [];
  page.on("request", (request) => request.url().includes("query_range") && queries.push(request.url()));
  await page.unroute(/query_range/);
  await Promise.allSettled(held.map((route) => route.continue()));
  await loaded(page);
  expect(queries.join()).toContain("m17");
  expect(queries.join()).not.toContain("m49");
  await panel(page, "m49").scrollIntoViewIfNeeded();
  await expect(panel(page, "m49").getByRole("img")).toBeVisible();
  for (const url of queries) expect(url).toMatch(/usage=false/);
});

test("a service shows the metrics of the conventions that it and its host send", async ({ page, open, send }) => {
  const resource = { "service.name": "web", "service.instance.id": "a", "host.name": "box" };
  await send.metric({ name: "http.server.duration", unit: "ms", kind: "histogram", resource }, [
    { "http.route": "/cart", "http.status_code": 200n },
    requests(300),
  ]);
  await send.gauge("go.goroutine.count", [{ value: 9, service: "other" }]);
  await sendHostCpu(send);
  await open("services", { service: "web" });
  await expect(page.locator(".metric-card h2")).toHaveText(["Requests by status", "Request duration", "Host CPU"]);
  await panel(page, "Host CPU").scrollIntoViewIfNeeded();
  await expect(panel(page, "Host CPU").locator(".legend button")).toHaveText(["idle", "user"]);
  await expectAccessible(page);
  await link(page, "Request duration").click();
  await expect(rows(page, "Series")).toHaveText([/^\/cart300 ms/]);
});
