// The Metrics page. The test of exemplars uses the demo.
import { expect, test } from "./harness/fixtures";
import { button, editor, expectAccessible, hoverChart, link, loaded, panel, rows, runQuery } from "./harness/page";

test.beforeEach(async ({ send }) => {
  await send.gauge("queue_depth", [
    { value: 7, attributes: { topic: "orders" } },
    { value: 3, attributes: { topic: "mail" } },
  ]);
  await send.gauge("temperature", [{ value: 21 }]);
});

test("the editor completes the tenant's metrics, labels and values", async ({ page, open }) => {
  await open("metrics", { tab: "table" });
  await editor(page).click();
  for (const [typed, completion] of [
    ["queue_d", "queue_depth"],
    ["{topi", "topic"],
    ['="ord', "orders"],
  ] as const) {
    await page.keyboard.type(typed);
    await expect(page.locator(".cm-tooltip-autocomplete:not(.cm-tooltip-autocomplete-disabled) li")).toHaveText([
      new RegExp(completion),
    ]);
    await page.keyboard.press("Tab");
  }
  await expect(editor(page)).toHaveText('queue_depth{topic="orders"}');
  await page.keyboard.press("Enter");
  await expect(rows(page, "Values")).toHaveText([/topic="orders"}7$/]);
});

test("a listed metric opens as a chart whose legend isolates a series", async ({ page, open }) => {
  await open("metrics");
  await page.getByRole("searchbox").fill("QUEUE");
  await expect(page.locator(".metric-card")).toHaveCount(1);
  await link(page, "queue_depth").click();
  await button(page, "topic").click();
  await page.reload();
  await expect(await hoverChart(page, 0.99)).toContainText(/orders\s*7\s*mail\s*3/);
  await button(page, "mail").click();
  await expect(await hoverChart(page, 0.98)).toHaveText(/\d\s*mail\s*3$/);
  await expect(page.locator(".chart-tooltip")).not.toContainText("orders");
});

test("scalars, empty results and invalid queries are distinguished", async ({ page, open }) => {
  await open("metrics", { tab: "table", q: "1 / 0" });
  await expect(rows(page, "Values")).toHaveText(["{}+Inf"]);
  await button(page, "Table").click();
  await expect(page.getByText("infinite values appear as gaps")).toBeVisible();
  await runQuery(page, "no_such_metric");
  await expect(page.getByText("No series match")).toBeVisible();
  await runQuery(page, "rate(queue_depth)");
  await expect(page.getByRole("alert")).toHaveText([/The query was rejected/]);
  await expectAccessible(page);
});

test("queries share a chart unless their units differ", async ({ page, open, send }) => {
  await send.gauge("heap_bytes", [{ value: 2048 }]);
  await open("metrics", { q: "heap_bytes" });
  await button(page, "Add a query").click();
  const second = page.getByRole("group", { name: "Query B" }).getByRole("textbox");
  await second.pressSequentially("4096");
  await second.press("Enter");
  await expect(page.locator(".legend button")).toHaveText(["A: heap_bytes", "B: value"]);
  await expect(await hoverChart(page, 0.99)).toContainText(/4 KiB.*2 KiB/);

  await open("metrics");
  await page.goto(`${page.url()}&q=heap_bytes&q=temperature`);
  await expect(await hoverChart(panel(page, "Graph of B"), 0.99)).toContainText(/temperature\s*21$/);
  await button(page, "Remove query A").click();
  await expect(editor(page)).toHaveText("temperature");
});

test("auto-refresh shows new data, and stays on across pages", async ({ page, open, send }) => {
  await page.clock.install();
  await open("metrics", { find: "late" });
  await button(page, "Last hour").click();
  await link(page, "30 s").click();
  await loaded(page);
  await send.gauge("late", [{ value: 1 }]);
  await page.clock.fastForward("00:30");
  await expect(link(page, "late")).toBeVisible();
  await link(page, "Logs").click();
  await expect(page.getByTitle("Time range")).toContainText("every 30 s");
});

test("cardinality narrows by click", async ({ page, open }) => {
  await open("metrics", { tab: "cardinality" });
  const metrics = panel(page, "Series by metric").getByRole("listitem");
  await expect(metrics).toHaveText([/queue_depth\s*2/, /temperature\s*1/]);
  await expectAccessible(page);
  await link(page, "topic=mail").click();
  await expect(metrics).toHaveText([/queue_depth\s*1/]);
});
