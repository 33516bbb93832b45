// Destinations, silences, the history of alerts, and the alerts that must survive an outage.
import { writeFileSync } from "node:fs";
import type { Locator, Page } from "@playwright/test";
import { HOUR, MINUTE, SECOND } from "../src/model/time";
import { usualName, usualRule } from "../src/model/usual";
import { expect, test } from "./harness/fixtures";
import type { Oteld } from "./harness/oteld";
import { button, expectAccessible, link, messages, panel, rows, select, submit } from "./harness/page";
import { Sender, type TestSpan } from "./harness/telemetry";

/** The statistics and the rules of the console each run once a minute. */
const FIRST_ALERT = { timeout: 4 * MINUTE };

const dialog = (page: Page) => page.getByRole("dialog");
const field = (page: Page, label: string) => dialog(page).getByLabel(label, { exact: true });

/** Returns a request per second, of which every fourth fails. `start` is relative to the sender's origin. */
function requests(service: string, start: number, seconds: number): TestSpan[] {
  return Array.from({ length: seconds }, (_, second) => ({
    id: second + 1,
    service,
    name: "charge",
    at: start + second * SECOND,
    duration: 80,
    error: second % 4 === 0 ? "card declined" : undefined,
  }));
}

function loadRules(node: Oteld, tenant: string, rules: object[]) {
  const load = { "a.yaml": JSON.stringify({ groups: [{ name: "a", interval: "1s", rules }] }) };
  // A new cluster rejects rules until it has raised its feature level.
  return expect(() => node.post("query", "/api/v1/admin/rules", { tenant, load })).toPass();
}

test("an alert reaches a webhook within six clicks of an empty server", async ({ page, createNode, receiver }) => {
  test.slow();
  const node = await createNode("dev");
  await node.runDev();
  const send = new Sender(node);
  await send.trace(1, requests("payment", 0, 5 * 60 - 10));
  await send.logs([{ service: "payment", text: "the bank refused", level: "ERROR", trace: 1, span: 1 }]);

  let clicks = 0;
  await page.exposeFunction("countClick", () => clicks++);
  await page.addInitScript("addEventListener('click', () => countClick(), true)");
  await page.goto(node.ui());
  await link(page.getByRole("navigation", { name: "Pages" }), "Services").click();
  await link(rows(page, "Services"), "payment").click();
  await button(page, "Add alerts").click();
  await field(page, "Notify this Slack or webhook URL").click();
  await page.keyboard.insertText(receiver.url("/alerts"));
  await expectAccessible(page);
  await button(dialog(page), "Create").click();
  await expect(dialog(page)).toContainText("Saved 4 alerts for payment");
  expect(receiver.received.length).toBeGreaterThan(0);
  await expect.poll(() => receiver.find("of the requests to payment failed"), FIRST_ALERT).toBeDefined();
  expect(clicks).toBe(5);

  const [alert] = JSON.parse(receiver.find("of the requests to payment failed") ?? "").alerts;
  expect(alert.labels).toMatchObject({ alertname: "Errors of payment", service_name: "payment" });
  await page.goto(node.ui("alerts?alertname=Errors+of+payment"));
  await expect(rows(page, "Alerts")).toHaveText([/^firingErrors of payment.*% of the requests to payment failed/]);
  await button(page, "Clues").click();
  await expect(link(panel(page, "Clues"), "A failed trace")).toBeVisible();
  await expectAccessible(page);
  await link(panel(page, "Clues"), "the bank refused").click();
  await expect(messages(page)).toHaveText(["the bank refused"]);

  await page.goto(node.ui("alerts?tab=rules&label=service_name=payment"));
  await expect(rows(page, "Rules").locator(".badge")).toHaveText(["firing", "inactive", "inactive", "inactive"]);
});

test("the dialog of a service does not keep a URL that fails", async ({ page, open, send, receiver }) => {
  await send.trace(1, requests("payment", 0, 10));
  await open("services", { service: "payment" });
  await button(page, "Add alerts").click();
  await expect(dialog(page)).toContainText("no recent statistics");
  for (const name of ["Errors", "No traffic", "Anomaly"]) await dialog(page).getByRole("checkbox", { name }).uncheck();
  await field(page, "p95 above (ms)").fill("250");
  await field(page, "Notify this Slack or webhook URL").fill(receiver.url("/"));
  receiver.status = 404;
  await button(dialog(page), "Create").click();
  await expect(dialog(page)).toContainText(/The alerts are saved, but the URL is not.*404/);
  receiver.status = 200;
  await button(dialog(page), "Create").click();
  await link(dialog(page), "1 alert").click();
  await expect(rows(page, "Rules")).toHaveText([/Latency of payment.*> 0\.25PromQL/]);

  await page.goBack();
  await button(page, "Add alerts").click();
  await expect(dialog(page).getByRole("checkbox", { name: "Latency" })).not.toBeChecked();
  await expect(field(page, "Notify this Slack or webhook URL")).toHaveCount(0);
});

test("no traffic fires throughout an outage, but not for new services", async ({ page, createNode }) => {
  const node = await createNode("statistics");
  await node.run({ "statistics.interval": "1s" });
  const send = new Sender(node);
  const lastRequests = { busy: 0, idle: -6 * MINUTE, down: -HOUR, "down for days": -50 * HOUR };
  for (const [index, [service, at]] of Object.entries(lastRequests).entries())
    await send.trace(index + 1, requests(service, at, 30));
  await send.gauge("ALERTS", [{ value: 1, attributes: { alertname: usualName("traffic", "down for days") } }]);

  async function isFiring(service: string) {
    const params = { query: usualRule("traffic", service, 5).expr };
    const response = await page.request.get(`${node.url("query")}/prometheus/api/v1/query`, { params });
    return (await response.json()).data.result.length > 0;
  }
  for (const service of ["idle", "down", "down for days"]) await expect.poll(() => isFiring(service)).toBe(true);
  expect(await isFiring("busy")).toBe(false);
  expect(await isFiring("new")).toBe(false);
});

test("an alert below a rate fires without data, in every language", async ({ page, open, send }) => {
  const at = -30 * MINUTE;
  await send.logs([{ text: "last words", at }]);
  await send.trace(1, requests("web", at, 2));
  await send.metric({ name: "orders", kind: "sum" }, [{}, (seconds) => ({ asDouble: seconds })]);
  const charts = {
    // The offset moves the samples into the past.
    metrics: "rate(orders_total[5m] offset -30m)",
    logs: 'sum by (detected_level) (rate({service_name="web"} [5m]))',
    traces: "{ } | rate() by (status)",
  };
  for (const [view, q] of Object.entries(charts)) {
    await open(view, { q });
    await button(panel(page, "Graph"), "Create alert").click();
    await field(page, "Name").fill(`Few ${view}`);
    await select(dialog(page), "Fires when").selectOption("below");
    await expect(dialog(page).getByLabel("No data counts as 0")).toBeChecked();
    await select(dialog(page), "For").selectOption({ label: "0 min" });
    await button(dialog(page), "Create").click();
    await expect(dialog(page)).toContainText("Created");
  }
  await open("alerts", { "sort.Alerts": "Alert" });
  await expect(rows(page, "Alerts")).toHaveText(
    [/^firingFew logs.*is 0/, /^firingFew metrics.*is 0/, /^firingFew traces.*is 0/],
    FIRST_ALERT,
  );
  await button(page, "Edit Few logs").click();
  await expect(dialog(page).getByLabel("No data counts as 0")).toBeChecked();
});

test("the alert of a service's errors watches their percentage", async ({ page, open, send }) => {
  const healthy = requests("payment", -30 * MINUTE, 20 * 60).map((span) => ({ ...span, error: undefined }));
  await send.trace(1, healthy);
  await send.trace(2, requests("payment", -10 * MINUTE, 15 * 60 - 10));
  await open("services", { service: "payment" });
  await button(panel(page, "Errors"), "Create alert").click();
  await expect(field(page, "Name")).toHaveValue("Error percentage of payment");
  await expect(field(page, "Threshold (%)")).toHaveValue(/^1[23]$/);
  await expect(panel(page, "Preview")).toContainText("Would have fired 1 time");
});

test("a destination keeps its secrets through an edit, and reports failures", async ({
  page,
  open,
  receiver,
  sharedNode,
  tenant,
}) => {
  await loadRules(sharedNode, tenant, []);
  await open("alerts");
  await link(page, "Add a destination").click();
  await select(dialog(page), "Type").selectOption("webhook");
  await field(page, "URL").fill(receiver.url("/secret-path"));
  await field(page, "Bearer token").fill("secret-token");
  await expectAccessible(page);
  await button(dialog(page), "Add").click();
  const row = rows(page, "Destinations");
  await expect(row).toContainText(receiver.url(""));

  await button(row, "Edit webhook").click();
  await field(page, "Repeat every").fill("30m");
  await button(dialog(page), "Save").click();
  await expect(row).toContainText("repeated every 30m");
  await expect(page.locator("body")).not.toContainText(/secret-(path|token)/);
  const outcome = (tone: string): Locator => row.locator(`.notice[data-tone=${tone}]`);
  await button(row, "Test webhook").click();
  await expect(outcome("good")).toBeVisible();
  expect(receiver.received).toMatchObject([{ path: "/secret-path", authorization: "Bearer secret-token" }]);
  expect(receiver.find(new URL(page.url()).origin)).toBeDefined();

  receiver.status = 503;
  await button(row, "Test webhook").click();
  await expect(outcome("bad")).toContainText("503");
  await loadRules(sharedNode, tenant, [{ alert: "Always", expr: "vector(1)" }]);
  await expect(row).toContainText(/The latest delivery failed.*503/);
  await expectAccessible(page);
  await link(page, "Active alerts").click();
  await link(page, "Show the destinations").click();

  await button(row, "Delete webhook").click();
  await button(dialog(page), "Delete").click();
  await button(page, "Add destination").click();
  await select(dialog(page), "Type").selectOption("email");
  await field(page, "To").fill('a@example.org, "Doe, J" <b@example.org>');
  await field(page, "From").fill("oteld@example.org");
  await field(page, "SMTP server").fill("127.0.0.1");
  await field(page, "Only these alerts").fill('{team="none"}');
  await button(dialog(page), "Add").click();
  await expect(row).toHaveText([/^emailEmail.*a@example.org.*b@example.org.*team="none"/]);
  await sharedNode.post("query", "/api/v1/admin/rules", { tenant, prune: true });
});

test("a user who is not an administrator only sees the destinations", async ({ page, createNode, receiver }) => {
  const node = await createNode("secured");
  const adminToken = crypto.randomUUID();
  const headers = { Authorization: `Bearer ${adminToken}` };
  writeFileSync(`${node.directory}/admin.token`, adminToken);
  await node.run({ "auth.admin_token_file": `${node.directory}/admin.token` });
  const data = { channel: { type: "slack", url: receiver.url("/hook") } };
  const path = `${node.url("query")}/api/v1/admin/destinations/shop/team`;
  await expect(async () => expect(await page.request.put(path, { headers, data })).toBeOK()).toPass();
  const grant = { name: "test", all_tenants: false, tenant: "shop", scopes: ["edit"] };
  const { token } = await node.post("query", "/api/v1/admin/tokens", grant, headers);

  await page.goto(node.ui("alerts?tab=destinations&add=email"));
  await submit(page.getByLabel("Token"), token);
  await expect(rows(page, "Destinations")).toHaveText([/^teamSlackAll alerts/]);
  await expect(panel(page, "Destinations")).toContainText("Only administrators can change them");
  await expect(panel(page, "Destinations").getByRole("button")).toHaveCount(0);
  await expect(dialog(page)).toHaveCount(0);
});

test("an alert is silenced in two clicks, and remains in the history", async ({ page, open, sharedNode, tenant }) => {
  const disk = { alert: "Disk", expr: "vector(1)", labels: { host: 'db "1"' } };
  const diskFull = { alert: "DiskFull", expr: "vector(1)" };
  await loadRules(sharedNode, tenant, [disk, diskFull]);
  await open("alerts", { alertname: "Disk" });
  const alerts = rows(page, "Alerts");
  await expect(alerts).toHaveText([/^firingDiskhost/]);
  await button(alerts, "Silence").click();
  await expect(field(page, "Selector")).toHaveValue('{alertname="Disk", host="db \\"1\\""}');
  await button(dialog(page), "Silence").click();
  await expect(alerts).toHaveText([/^firingsilencedDisk/]);

  await open("alerts", { tab: "silences", silence: '{alertname="Other"}' });
  await field(page, "Comment").fill("maintenance");
  await expectAccessible(page);
  await button(dialog(page), "Silence").click();
  await expect(dialog(page)).toContainText("It matches no pending or firing alert");
  await button(dialog(page), "Done").click();
  const silences = rows(page, "Silences");
  await button(silences.filter({ hasText: "Disk" }), "End").click();
  await expect(silences).toHaveText([/^active.*Other.*maintenance/, /^expired.*Disk/]);
  await expectAccessible(page);

  await loadRules(sharedNode, tenant, [{ ...disk, expr: "vector(1) > 1" }, diskFull]);
  await open("alerts", { alertname: "Disk" });
  await link(page, "Show its history").click();
  await expect(rows(page, "History")).toHaveText([/^endedDiskhost=db "1"/]);
  await button(page, "Remove Disk").click();
  await expect(rows(page, "History").filter({ hasText: "DiskFull" })).toHaveText([/^firing/]);
  await expectAccessible(page);
  await page.setViewportSize({ width: 390, height: 800 });
  await expect(page.getByRole("main")).toHaveJSProperty("scrollWidth", 390);
  await sharedNode.post("query", "/api/v1/admin/rules", { tenant, prune: true });
});
