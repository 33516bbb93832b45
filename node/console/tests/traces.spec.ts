// Trace search and the page of one trace.
import { DAY, encodeRange, SECOND } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import {
  button,
  editor,
  expectAccessible,
  hoverChart,
  link,
  messages,
  panel,
  rows,
  select,
  runQuery,
  searchBox,
} from "./harness/page";
import { CHECKOUT, spanId, traceId } from "./harness/telemetry";

test.beforeEach(async ({ send }) => {
  await send.trace(1, CHECKOUT);
  await send.trace(2, [{ id: 1, name: "home", at: 5500, duration: 20 }]);
});

test("traces are found by service and by TraceQL", async ({ page, open, send }) => {
  await open("traces", { range: encodeRange({ start: send.origin, end: send.origin + 10 * SECOND }) });
  const hits = rows(page, "Traces");
  await expect(hits).toHaveText([/home/, /checkout\s*error/]);
  await expect(await hoverChart(page, 0.55)).toContainText(/unset\s*1\s*error\s*0/);
  await link(page, "Slowest").click();
  await page.reload();
  await expect(hits).toHaveText([/checkout/, /home/]);
  await expectAccessible(page);

  await select(page, "Service").selectOption("bank");
  await expect(hits).toHaveText([/checkout/]);
  await button(page, "Edit as TraceQL").click();
  await expect(editor(page)).toHaveText('{ resource.service.name = "bank" }');

  await runQuery(page, "{ } | count() < 2");
  await expect(hits).toHaveText([/home/]);
  await runQuery(page, '{ name = "home" } | rate()');
  await expect(panel(page, "Graph")).toContainText("1 series");
});

test("the waterfall places, filters and zooms spans, and marks the critical path", async ({ page, open }) => {
  await open(`traces/${traceId(1)}`);
  const spans = page.getByRole("treeitem");
  await expect(spans).toHaveText([/checkout/, /charge/, /authorize/, /read cart/]);
  await expect(spans.nth(2).locator(".span-bar")).toHaveAttribute("style", /left: 25%; width: 50%/);
  await expect(page.locator("[data-critical=true]")).toHaveCount(3);
  await expect(panel(page, "Summary").getByRole("listitem")).toHaveText([
    /authorize500 ms/,
    /charge300 ms/,
    /checkout200 ms/,
  ]);
  await expectAccessible(page);

  await button(page, "Critical path only").click();
  await expect(spans).toHaveText([/checkout/, /charge/, /authorize/]);
  await page.getByRole("searchbox").fill("BILL");
  await expect(spans).toHaveText([/checkout/, /charge/]);
  await spans.last().click();
  await link(page, "Zoom").click();
  await page.reload();
  await expect(page.getByText("1 of 4 spans")).toBeVisible();
  await expect(page.locator("mark")).toHaveText("bill");
  await expect(spans.last().locator(".span-bar")).toHaveAttribute("style", /left: 0%; width: 100%/);
});

test("a span shows its own logs, and the trace shows all", async ({ page, open, send }) => {
  await send.logs([
    { service: "bank", text: "asking the bank", trace: 1, span: 3 },
    { text: "giving up", trace: 1, span: 1 },
    { text: "another trace", trace: 2, span: 3 },
  ]);
  await open(`traces/${traceId(1)}`, { span: spanId(3) });
  await expect(panel(page, "Span").locator("pre")).toHaveText(["asking the bank"]);
  await expectAccessible(page);
  await link(page.getByRole("main"), "Logs").click();
  await expect(page.locator("pre")).toHaveText(["asking the bank", "giving up"]);
  await expect(rows(page, "Log lines").locator("td:nth-child(3)")).toHaveText(["bank", "web"]);
  await expect(page.getByText("service_name").first()).toBeHidden();
  await page.getByText("asking the bank").click();
  await expect(page.getByText("service_name").first()).toBeVisible();
  await expectAccessible(page);
  await link(page, "Open in Logs").click();
  await expect(messages(page)).toHaveText(["giving up", "asking the bank"]);
});

test("a 64-bit attribute is exact, and finds its traces", async ({ page, open }) => {
  await open(`traces/${traceId(1)}`, { span: spanId(4) });
  await button(page, "Find traces with this cart.id").click();
  await expect(searchBox(page)).toHaveValue("cart.id:9007199254740993");
  await expect(rows(page, "Traces")).toHaveText([/checkout/]);
});

test("a status code finds its traces, whether it is an integer or a string", async ({ page, open, send }) => {
  for (const [index, code] of [500n, "500", 200n].entries()) {
    const attributes = { "http.response.status_code": code };
    await send.trace(3 + index, [{ id: 1, name: `${typeof code} ${code}`, at: index, duration: 5, attributes }]);
  }
  await open(`traces/${traceId(3)}`, { span: spanId(1) });
  await button(page, "Find traces with this http.response.status_code").click();
  await expect(rows(page, "Traces")).toHaveText([/string 500/, /bigint 500/]);
});

test("a span shows what its sender dropped", async ({ page, open, send }) => {
  const otlp = { droppedAttributesCount: 91, droppedEventsCount: 1, droppedLinksCount: 2 };
  await send.trace(3, [
    { id: 0xf00a, name: "chat", duration: 5, otlp },
    { id: 2, parent: 0xf00a, name: "complete", duration: 5 },
  ]);
  await open(`traces/${traceId(3)}`, { span: spanId(0xf00a) });
  await expect(panel(page, "Span")).toContainText("dropped 91 attributes, 1 event and 2 links");
  await page.getByRole("treeitem").last().click();
  await expect(panel(page, "Span")).not.toContainText("dropped");
});

test("a link leads to its span in another trace", async ({ page, open, send }) => {
  const otlp = { links: [{ traceId: traceId(4), spanId: spanId(7) }] };
  await send.trace(3, [{ id: 1, name: "process", duration: 5, otlp }]);
  await send.trace(4, [{ id: 7, name: "publish", duration: 5 }]);
  await open(`traces/${traceId(3)}`, { span: spanId(1) });
  await page.getByRole("link", { name: `span ${spanId(7)}` }).click();
  await expect(panel(page, "Span")).toContainText("publish");
});

test("similar traces have the same shape", async ({ page, open, send }) => {
  await send.trace(3, CHECKOUT);
  await open(`traces/${traceId(1)}`, { tab: "similar" });
  await expect(rows(page, "Similar")).toHaveText([/checkout.*100%/]);
  await link(page, "checkout").click();
  await expect(page).toHaveURL(new RegExp(traceId(3)));
});

test("the keyboard moves through the tree and collapses it", async ({ page, open }) => {
  await open(`traces/${traceId(1)}`);
  const steps = [
    ["ArrowDown", "checkout", 4],
    ["ArrowRight", "charge", 4],
    ["ArrowLeft", "charge", 3],
    ["ArrowDown", "read cart", 3],
    ["ArrowLeft", "checkout", 3],
  ] as const;
  for (const [key, selected, count] of steps) {
    await page.getByRole("tree").press(key);
    await expect(page.getByRole("treeitem", { selected: true })).toContainText(selected);
    await expect(page.getByRole("treeitem")).toHaveCount(count);
  }
});

test("a trace of 10,000 spans renders only the rows in view", async ({ page, open, send }) => {
  const span = (id: number) => ({
    id,
    parent: Math.floor((id + 8) / 10) || undefined,
    name: `step-${id}.`,
    at: id,
    duration: 50,
  });
  await send.trace(
    9,
    Array.from({ length: 10_000 }, (_, index) => span(index + 1)),
  );
  await open(`traces/${traceId(9)}`, { span: spanId(5000) });
  const spans = page.getByRole("treeitem");
  await expect(page.getByText("10,000 spans")).toBeVisible();
  await expect(spans.filter({ hasText: "step-5000." })).toBeInViewport();
  expect(await spans.count()).toBeLessThan(70);

  await page.getByRole("tree").press("End");
  await expect(spans.filter({ hasText: "step-1111." })).toBeInViewport();
  expect(await page.locator("*").count()).toBeLessThan(1500);
  await page.getByRole("searchbox").fill("step-9999.");
  await expect(spans).toHaveText([/step-1\./, /step-10\./, /step-100\./, /step-1000\./, /step-9999\./]);
});

test("a missing trace and a missing parent are explained", async ({ page, open, send }) => {
  await open(`traces/${traceId(7)}`);
  await expect(page.getByRole("alert")).toContainText("Not found");
  await send.trace(7, CHECKOUT.slice(1));
  await button(page, "Retry").click();
  await expect(page.getByText("The parent of 2 spans is missing")).toBeVisible();
});

test("compare() ranks the values that distinguish the selection", async ({ page, open }) => {
  await open("traces", { q: "{ } | compare({ duration > 100ms })" });
  await expect(panel(page, "Comparison")).toContainText("3 spans in the selection, 2 in the baseline");
  await expect(rows(page, "Comparison").first().getByRole("cell")).toHaveText(["status error", "100%", "0%"]);
});

test("the fields of select() become columns", async ({ page, open }) => {
  await open("traces", { q: "{ duration = 50ms || duration = 500ms } | select(span.cart.id, name)" });
  await expect(page.getByRole("columnheader", { name: "span.cart.id" })).toBeVisible();
  await expect(rows(page, "Traces").getByRole("cell")).toContainText(["9007199254740993", "read cart, authorize"]);
});

test("the links of an old trace cover its time", async ({ page, open, send }) => {
  await send.trace(3, [{ id: 1, name: "backup", at: -DAY, duration: 5, attributes: { disk: "a" } }]);
  await open(`traces/${traceId(3)}`, { span: spanId(1) });
  for (const control of [link(page, "Same operation"), button(page, "Find traces with this disk")]) {
    await control.click();
    await expect(rows(page, "Traces")).toHaveText([/backup/]);
    await page.goBack();
  }
  await link(panel(page, "Span"), "web").click();
  await expect(rows(page, "Operations")).toHaveText([/backup/]);
});
