// What the console and the messages say about alerts that are new, edited, deleted, silenced or interrupted.
import type { Page } from "@playwright/test";
import { MINUTE } from "../src/model/time";
import { summaryTemplate } from "../src/pages/alerts/draft";
import { expect, test } from "./harness/fixtures";
import type { Oteld } from "./harness/oteld";
import { button, editor, expectAccessible, link, panel, rows, select } from "./harness/page";
import { Sender } from "./harness/telemetry";

/** A rule of the console is evaluated every minute, and a deleted one ends after two further intervals. */
const EVALUATED = { timeout: 200_000 };

const dialog = (page: Page) => page.getByRole("dialog");
const field = (page: Page, label: string) => dialog(page).getByLabel(label, { exact: true });

/** A new cluster rejects rules and destinations until it has raised its feature level. */
function loadRules(node: Oteld, tenant: string, interval: string, rules: object[]) {
  const load = { "a.yaml": JSON.stringify({ groups: [{ name: "g", interval, rules }] }) };
  return expect(() => node.post("query", "/api/v1/admin/rules", { tenant, load })).toPass();
}

async function addDestination(page: Page, node: Oteld, type: string, url: string) {
  const data = { channel: { type, url }, options: { group_interval: "1s", external_url: new URL(node.ui()).origin } };
  const path = `${node.url("query")}/api/v1/admin/destinations/default/${type}`;
  await expect(async () => expect(await page.request.put(path, { data })).toBeOK()).toPass();
}

test("the graph of a message shows the values around the threshold, also later", async ({
  page,
  createNode,
  receiver,
}) => {
  const node = await createNode("graphs");
  await node.run();
  const send = new Sender(node);
  await send.gauge("queue", [
    { service: "payment", value: 250 },
    { service: "cart", value: 7 },
  ]);
  await send.gauge(
    "up",
    Array.from({ length: 40 }, (_, value) => ({ value, attributes: { id: `${value}` } })),
  );
  await send.trace(
    1,
    [1, 2, 3].map((id) => ({ id, name: "charge", at: id * MINUTE, duration: 5 })),
  );
  await addDestination(page, node, "webhook", receiver.url("/"));
  await loadRules(node, "default", "2s", [
    { alert: "Full", expr: "queue > 100" },
    { alert: "Down", expr: "up == 0" },
    { alert: "Busy", expr: "{ } | count_over_time() > 2", range: "10m" },
  ]);
  await page.clock.setFixedTime(Date.now() + 180 * MINUTE);
  for (const [name, series] of Object.entries({ Full: 3, Down: 1, Busy: 1 })) {
    await expect.poll(() => receiver.find(`"alertname":"${name}"`)).toBeDefined();
    await page.goto(JSON.parse(receiver.find(`"alertname":"${name}"`) ?? "").alerts[0].generatorURL);
    await expect(panel(page, "Graph")).toContainText(`${series} series`);
    if (name === "Full") await expect(editor(page)).toHaveText(["queue", "100"]);
  }
  await expect(panel(page, "Graph")).toContainText("step 10 min");
});

test("a summary never shows a value that contradicts its threshold", async ({ page, open, sharedNode, tenant }) => {
  const cases = [
    [100.4, 100, "", "100.4, above 100"],
    [100.004, 100, "", "just above 100"],
    [999.7, 5, "/s", "999.7/s, above 5/s"],
    [1236, 1234, "jobs", "1.236k jobs, above 1.234k jobs"],
    [0.4, 0.25, "", "0.4, above 0.25"],
    [-20_000, 0, "", "-20k, below 0"],
    [0.400001, 0.4, "seconds", "just above 400ms"],
    [0.051, 0.05, "ratio", "5.1%, above 5%"],
    [2048, 1024, "bytes/s", "2kiB/s, above 1kiB/s"],
  ] as const;
  const rules = cases.map(([value, threshold, unit], index) => {
    const summary = summaryTemplate(unit, { operator: value > threshold ? ">" : "<", threshold });
    return { alert: `Case${index}`, expr: `vector(${value})`, annotations: { summary } };
  });
  await loadRules(sharedNode, tenant, "2s", rules);
  await open("alerts", { "sort.Alerts": "Alert" });
  await expect(page.getByText("The value is")).toHaveText(cases.map(([, , , text]) => `The value is ${text}`));
  await sharedNode.post("query", "/api/v1/admin/rules", { tenant, prune: true });
});

test("an alert can be made for an error that has not happened yet", async ({ page, open, send }) => {
  await send.logs([{ text: "fine" }]);
  await open("logs", { text: "panic" });
  await button(page, "Create alert").click();
  await select(dialog(page), "For").selectOption({ label: "0 min" });
  await button(dialog(page), "Create").click();
  await expect(dialog(page)).toContainText("Created Matching lines: panic");

  await open("metrics", { q: "rate(crashes_total[5m])" });
  await button(page, "Create alert").click();
  await expect(field(page, "Name")).toHaveValue("rate(crashes_total[5m])");

  await open("alerts");
  await button(page, "Add alert").click();
  await select(dialog(page), "Language").selectOption("traceql");
  await field(page, "Query").fill("{ status = }");
  await button(dialog(page), "Continue").click();
  await expect(dialog(page)).toContainText("The query was rejected");
  await expectAccessible(page);
  await field(page, "Query").fill("{ status = error }");
  await button(dialog(page), "Continue").click();
  await field(page, "Name").fill("Failures");
  await select(dialog(page), "For").selectOption({ label: "0 min" });
  await button(dialog(page), "Create").click();
  await button(dialog(page), "Done").click();

  const at = Date.now() - send.origin - MINUTE;
  await send.logs([{ text: "panic", at }]);
  await send.trace(1, [{ id: 1, name: "charge", at, duration: 5, error: "declined" }]);
  await open("alerts", { "sort.Alerts": "Alert" });
  await expect(rows(page, "Alerts")).toHaveText([/^firingFailures/, /^firingMatching lines/], EVALUATED);
});

test("an edit or a deletion of a firing alert is not called a resolution", async ({ page, createNode, receiver }) => {
  const node = await createNode("edits");
  await node.run({ "rules.interval": "2s" });
  await addDestination(page, node, "slack", receiver.url("/"));
  const data = { language: "promql", expr: "(vector(5)) > 1", labels: { severity: "warning" } };
  await expect(await page.request.put(`${node.url("query")}/api/v1/alert-rules/High`, { data })).toBeOK();
  await expect.poll(() => receiver.received.length, EVALUATED).toBe(1);

  await page.goto(node.ui("alerts?tab=rules"));
  await button(page, "Edit High").click();
  await select(dialog(page), "Severity").selectOption("critical");
  await button(dialog(page), "Save").click();
  await expect.poll(() => receiver.find("severity=critical"), EVALUATED).toMatch(/FIRING:1.*The rule was edited/s);

  // Another user deletes it while the dialog is open.
  await button(page, "Edit High").click();
  await expect(await page.request.delete(`${node.url("query")}/api/v1/alert-rules/High`)).toBeOK();
  await button(dialog(page), "Save").click();
  await expect(dialog(page)).toContainText("was changed or deleted meanwhile");
  await expect.poll(() => receiver.find("[ENDED] High")).toContain("The rule was deleted");
  expect(receiver.received).toHaveLength(3);
  expect(receiver.find("esolved")).toBeUndefined();
});

test("the usual alerts show their saved thresholds, and can be edited", async ({ page, open, send }) => {
  await send.trace(1, [{ id: 1, service: "payment", name: "charge", duration: 5 }]);
  await open("services", { service: "payment" });
  await button(page, "Add alerts").click();
  await field(page, "Above (%)").fill("7");
  await button(dialog(page), "Create").click();
  await link(dialog(page), "4 alerts").click();

  await button(page, "Edit No traffic to payment").click();
  await field(page, "For (min)").fill("42");
  await expectAccessible(page);
  await button(dialog(page), "Save").click();
  await button(page, "Edit Anomaly in payment").click();
  await select(dialog(page), "Severity").selectOption("info");
  await button(dialog(page), "Save").click();
  await expect(rows(page, "Rules").filter({ hasText: "Anomaly in" })).toContainText("severity=info");

  await open("services", { service: "payment" });
  await button(page, "Add alerts").click();
  await expect(field(page, "Above (%)")).toHaveValue("7");
  await expect(field(page, "For (min)")).toHaveValue("42");
});

test("silenced alerts and failing destinations are marked everywhere", async ({ page, createNode, receiver }) => {
  const node = await createNode("silences");
  await node.run();
  const send = new Sender(node);
  await send.gauge("disk", [{ service: "db", value: 99 }]);
  await addDestination(page, node, "slack", receiver.url("/"));
  await loadRules(node, "default", "2s", [{ alert: "Disk", expr: "disk > 90" }]);
  await expect.poll(() => receiver.find("service_name=db")).toBeDefined();
  await page.goto(node.ui("alerts"));
  await button(page, "Silence").click();
  await dialog(page).locator("button.primary").click();
  await expect(rows(page, "Alerts")).toContainText("silenced");

  receiver.status = 404;
  await send.gauge("disk", [{ service: "web", value: 95 }]);
  await expect.poll(() => receiver.find("service_name=web")).toContain("[FIRING:1, SILENCED:1] Disk");
  expect(receiver.find("service_name=web")).not.toContain("service_name=db");
  await page.goto(node.ui());
  await expect(page.getByText("2 alerts firing: Disk in web, Disk in db (silenced)")).toBeVisible();
  await expect(page.getByText("Notifications do not reach slack")).toBeVisible();
  await expectAccessible(page);
  await page.goto(node.ui("alerts?tab=history"));
  await expect(rows(page, "History")).toHaveText([/^firingDisk.*web/, /^firingsilencedDisk.*db/]);
});

test("after a restart, no page claims that nothing fires", async ({ page, createNode }) => {
  const node = await createNode("restart");
  await node.run();
  await loadRules(node, "default", "1m", [{ alert: "Always", expr: "vector(1)" }]);
  await page.goto(node.ui("alerts?tab=history"));
  await expect(rows(page, "History")).toHaveText([/^firingAlways/], EVALUATED);

  // The next evaluation can come before all pages are checked.
  await expect(async () => {
    await node.kill();
    await node.start();
    const soon = { timeout: 10_000 };
    const warning = page.getByText("The alerts of 1 rule are not known yet");
    await page.goto(node.ui());
    await expect(warning).toBeVisible(soon);
    await page.goto(node.ui("alerts?alertname=Always"));
    await expect(page.getByText("Waiting for the first evaluation")).toBeVisible(soon);
    await link(page, "Show what fired before").click(soon);
    await expect(rows(page, "History").first()).toHaveText(/^not known yetAlways/, soon);
  }).toPass();
  await link(page, "Active alerts").click();
  await expect(rows(page, "Alerts")).toHaveText([/^firingAlways/], EVALUATED);
});
