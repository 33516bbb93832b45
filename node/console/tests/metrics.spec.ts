// The Metrics page. The test of exemplars uses the demo.
import { expect, test } from "./harness/fixtures";
import { button, editor, expectAccessible, hoverChart, link, panel, rows, runQuery } from "./harness/page";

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
  await expect(rows(page, "Metrics")).toHaveCount(1);
  await link(page, "queue_depth").click();
  await page.reload();
  await expect(await hoverChart(page, 0.99)).toContainText(/orders\s*7\s*mail\s*3/);
  await button(page, "mail").click();
  await expect(await hoverChart(page, 0.98)).toHaveText(/\d\s*mail\s*3$/);
  await expect(page.locator(".chart-tooltip")).not.toContainText("orders");
});

test("scalars, empty results and invalid queries are distinguished", async ({ page, open }) => {
  await open("metrics", { tab: "table", q: "1 / 0" });
  await expect(rows(page, "Values")).toHaveText(["{}+Inf"]);
  await link(page, "Graph").click();
  await expect(page.getByText("infinite values appear as gaps")).toBeVisible();
  await runQuery(page, "no_such_metric");
  await expect(page.getByText("No series match")).toBeVisible();
  await runQuery(page, "rate(queue_depth)");
  await expect(page.getByRole("alert")).toHaveText([/The query was rejected/]);
  await expectAccessible(page);
});

test("cardinality narrows by click", async ({ page, open }) => {
  await open("metrics", { tab: "cardinality" });
  const metrics = panel(page, "Series by metric").getByRole("listitem");
  await expect(metrics).toHaveText([/queue_depth\s*2/, /temperature\s*1/]);
  await expectAccessible(page);
  await link(page, "topic=mail").click();
  await expect(metrics).toHaveText([/queue_depth\s*1/]);
});
