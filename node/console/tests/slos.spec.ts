// SLOs, their budgets and their alerts.
import type { Page } from "@playwright/test";
import { SECOND } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { button, expectAccessible, heading, link, loaded, rows, select } from "./harness/page";
import { Sender, type TestSpan } from "./harness/telemetry";

const dialog = (page: Page) => page.getByRole("dialog");
const field = (page: Page, label: string) => dialog(page).getByLabel(label, { exact: true });
const budget = (page: Page) => page.locator(".stats dd").first();

/** Of 200 requests, 8 charges and 2 refunds fail, and 5 other refunds are slow. */
const REQUESTS = Array.from({ length: 200 }, (_, index): TestSpan => ({
  id: index + 1,
  service: "payment",
  name: index < 100 ? "charge" : "refund",
  at: (index * SECOND) / 2,
  duration: index >= 195 ? 2000 : 20,
  error: index < 8 || index === 100 || index === 101 ? "declined" : undefined,
}));

test("the SLOs of a service show their budgets and what burned them", async ({ page, createNode }) => {
  const node = await createNode("slos");
  await node.run({ "statistics.interval": "1s", "rules.interval": "2s" });
  const send = new Sender(node);
  await send.trace(1, REQUESTS);
  await page.goto(node.ui("services?service=payment"));
  await button(page, "Add SLO").click();
  await field(page, "Objective (%)").fill("90");
  await expectAccessible(page);
  await button(dialog(page), "Create").click();
  await expect(heading(page)).toHaveText("payment-availability");
  await link(page.getByRole("main"), "SLOs").click();
  await expect(rows(page, "SLOs")).toHaveText([/^not firing.*90% of the requests to payment succeed, over 30d50%$/]);

  await link(page, "payment-availability").click();
  await expect(budget(page)).toHaveText("50%");
  await expect(rows(page, "Causes")).toHaveText(["chargeFailed traces840%", "refundFailed traces210%"]);
  await expectAccessible(page);
  await link(page, "Show the whole period").click();
  await loaded(page);
  await expect(rows(page, "Causes")).toHaveText([/^charge.*840%$/, /^refund.*210%$/]);
  await link(rows(page, "Causes").last(), "Failed traces").click();
  await expect(rows(page, "Traces")).toHaveCount(1);
  await page.goBack();

  await button(page, "Edit payment-availability").click();
  await field(page, "Objective (%)").fill("95");
  await button(dialog(page), "Save").click();
  await expect(rows(page, "Causes")).toHaveText([/^charge.*880%$/, /^refund.*220%$/]);
  await expect(page.getByText("may be wrong")).toHaveCount(0);

  await button(page, "Edit payment-availability").click();
  await select(dialog(page), "Measure").selectOption("latency");
  await select(dialog(page), "Operation").selectOption("refund");
  await field(page, "At most").fill("1s");
  await field(page, "Objective (%)").fill("99.9");
  await button(dialog(page), "Save").click();
  await expect(rows(page, "Causes")).toHaveText(["refundSlow traces55,000%"]);
  await expect(page.getByText("fast burn")).toBeVisible();
  await link(page, "Slow traces").click();
  await expect(rows(page, "Traces")).toHaveCount(1);
  await page.goBack();
  await page.setViewportSize({ width: 390, height: 800 });
  await expect(page.getByRole("main")).toHaveJSProperty("scrollWidth", 390);

  await link(page.getByRole("main"), "Alerts").click();
  const critical = rows(page, "Alerts").filter({ hasText: "severity=critical" });
  await link(critical, "SLO").click();
  await button(page, "Delete payment-availability").click();
  await button(dialog(page), "Delete").click();
  await expect(page.getByText("This tenant has no SLOs")).toBeVisible();
});

test("an SLO of two queries reports a mistake, and then its budget", async ({ page, open, send }) => {
  await send.metric(
    { name: "jobs", kind: "sum" },
    [{ result: "failed" }, (seconds) => ({ asDouble: seconds })],
    [{ result: "done" }, (seconds) => ({ asDouble: 199 * seconds })],
  );
  await open("slos");
  await button(page, "Add SLO").click();
  await select(dialog(page), "Measure").selectOption("ratio");
  await field(page, "Bad events per second").fill('rate(jobs_total{result="failed"}[$window])');
  await field(page, "All events per second").fill("rate(jobs_total[5m])");
  await field(page, "Objective (%)").fill("98");
  await field(page, "Name").fill("jobs / night");
  await button(dialog(page), "Create").click();
  await expect(dialog(page)).toContainText("must use $window");
  await field(page, "All events per second").fill("rate(jobs_total[$window])");
  await button(dialog(page), "Create").click();
  await expect(heading(page)).toHaveText("jobs / night");
  await expect(budget(page)).toHaveText("75%");
  await expect(rows(page, "Causes")).toHaveText([/result="failed"/]);
  const warning = page.getByText("The query of bad events matches no series");
  await expect(warning).toHaveCount(0);

  await button(page, "Edit jobs / night").click();
  await field(page, "Bad events per second").fill("rate(jbos_total[$window])");
  await button(dialog(page), "Save").click();
  await expect(warning).toBeVisible();
  await link(page.getByRole("main"), "SLOs").click();
  await expect(rows(page, "SLOs")).toContainText("matches no series");
});

test("a budget says that statistics are missing", async ({ page, open, send }) => {
  // The shared node stores no statistics.
  await send.trace(1, [{ id: 1, service: "payment", name: "charge", at: -600 * SECOND, duration: 20 }]);
  await open("services", { service: "payment" });
  await button(page, "Add SLO").click();
  await button(dialog(page), "Create").click();
  await expect(page.getByText(/The statistics of \d+ minutes? are not stored yet/)).toBeVisible();
});
