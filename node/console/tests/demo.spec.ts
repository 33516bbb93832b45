// The investigation of the incident in `oteld dev --demo`.
import { expect, test } from "./harness/fixtures";
import { Oteld } from "./harness/oteld";
import { button, expectAccessible, heading, link, loaded, messages, panel, rows, select } from "./harness/page";

let demo: Oteld;

test.beforeAll(async () => {
  demo = await Oteld.create("demo");
  await demo.runDemo();
});

test.afterAll(() => demo.dispose());

test("the cause of the incident is three clicks from the overview", async ({ page }) => {
  await page.goto(demo.ui());
  await expect(page.getByText("The likely cause is in payment")).toBeVisible();

  await link(page, "Show the evidence").click();
  await expect(panel(page, "payment")).toContainText("Likely cause");
  await expect(panel(page, "payment")).toContainText("connection pool exhausted");
  await expect(panel(page, "payment")).toContainText(/failed spans: all on version 1\.5\.0/);
  await expect(panel(page, "payment")).toContainText(/More failures\s*since .*\d\d:\d\d/);
  await expectAccessible(page);

  await link(rows(page, "Evidence for payment").filter({ hasText: "More failures" }).first(), "Trace").click();
  await expect(panel(page, "Summary")).toContainText("connection pool exhausted: all 5 connections");

  await link(page, "payment: acquire connection").click();
  await expect(panel(page, "Span")).toContainText("PoolTimeoutError");
  await expect(panel(page, "Span")).toContainText(/service.version\s*1\.5\.0/);
});

test("every panel of the demo's board has data", async ({ page }) => {
  await page.goto(demo.ui("boards"));
  await link(page, "Shop").click();
  const panels = page.locator(".board .panel");
  await expect(panels).toHaveCount(6);
  for (const one of await panels.all()) await expect(one.locator(".numbers, .u-over, tbody tr").first()).toBeVisible();
  await expect(panel(page, "Failed checkouts").locator("strong")).toHaveText(/^[1-9]/);
  await expectAccessible(page);
});

test("the errors of the incident are one row, which names the exception", async ({ page }) => {
  await page.goto(demo.ui("services?tab=errors"));
  await expect(rows(page, "Errors").first()).toContainText(/PoolTimeoutError.*6 more groups in the same traces/);
});

test("the map shows the databases, which lead to the traces that call them", async ({ page }) => {
  await page.goto(demo.ui("services?range=15m"));
  await expect(page.locator(".map-node[data-kind=database] strong")).toHaveText(["postgresql", "redis"]);
  await link(rows(page, "Peers"), "redis").click();
  await expect(rows(page, "Traces").first()).toContainText("frontend");
});

test("only the services that the incident affects have alerts", async ({ page }) => {
  for (const name of ["ErrorLogs", "SlowRequests"]) {
    await page.goto(demo.ui(`alerts?find=${name}`));
    const services = async () => (await rows(page, "Alerts").getByText("service_name=").allInnerTexts()).sort();
    await expect
      .poll(services)
      .toEqual(["checkout", "frontend", "payment"].map((service) => `service_name=${service}`));
  }
});

test("evidence depends on the baseline, and leads to logs", async ({ page }) => {
  await page.goto(demo.ui("services?tab=anomalies&baseline=7d&range=15m"));
  await expect(page.getByText("The baseline has no traces to compare")).toBeVisible();
  await select(page, "Baseline").selectOption("The hour before any incident");
  await expect(page.getByText("Anomaly detected")).toBeVisible();
  await link(panel(page, "payment"), "Logs").first().click();
  await expect(messages(page).first()).toContainText("connection pool exhausted");
});

test("a service shows its deployment, and its exemplars lead to traces", async ({ page }) => {
  await page.goto(demo.ui("services?service=payment&range=30m"));
  await expect(panel(page, "Versions").locator(".legend button")).toHaveText(["1.4.2", "1.5.0"]);
  await link(page.getByRole("main"), "Metrics").click();
  await link(page, "http_server_request_duration_seconds").click();
  await expect(page.getByRole("group", { name: "PromQL" })).toContainText('_bucket{service_name="payment"}');
  await expect(rows(page, "Exemplars")).toHaveCount(5);
  await expectAccessible(page);

  // Markers can overlap, and the last one is on top.
  await page.locator(".exemplar").last().click();
  await expect(heading(page)).toHaveText("frontend: POST /checkout");
  await page.goBack();
  await expect(page.locator(".exemplar").first()).toBeVisible();
  await loaded(page);
  await button(page, "Exemplars").click();
  await expect(page.locator(".exemplar")).toHaveCount(0);
});

test("a metric of the service is four clicks from an error log", async ({ page }) => {
  await page.goto(demo.ui(`logs?${new URLSearchParams({ q: '{service_name="payment"} |= "pool exhausted"' })}`));
  await messages(page).first().click();
  await link(page, "Open the trace").click();
  await link(panel(page, "Span"), "payment").click();
  await link(page, "Requests waiting for a connection").click();
  await expect(rows(page, "Series")).toHaveText([/[1-9]/]);
});

test("a restart keeps the changes to the demo's board", async ({ page }) => {
  await page.goto(demo.ui("boards?board=Shop"));
  await button(page, "Edit panels").click();
  await button(panel(page, "Checkouts"), "Remove the panel").click();
  await button(page.getByRole("dialog"), "Remove").click();
  await expect(page.locator(".board .panel")).toHaveCount(5);
  await demo.kill();
  demo.output = "";
  await demo.runDemo();
  await page.reload();
  await expect(page.locator(".board .panel")).toHaveCount(5);
  expect(demo.output).not.toContain("cannot create the demo's board");
});
