// Alerts, rules and groups that a real node evaluates.
import { expect, test } from "./harness/fixtures";
import type { Oteld } from "./harness/oteld";
import { button, editor, expectAccessible, heading, link, messages, rows, select } from "./harness/page";
import { Sender } from "./harness/telemetry";

const SHOP = `groups:
  - name: queues
    interval: 2s
    rules:
      - { record: "queue:sum", expr: sum(queue) }
      - { alert: QueueEmpty, expr: queue == 0 }
      - { alert: QueueGrowing, expr: queue < 100, for: 1h, labels: { severity: critical } }
      - alert: QueueFull
        expr: queue > 100
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} orders wait in {{ $labels.service_name }}"
          runbook_url: https://wiki.example.org/queues
          script: javascript:void(0)//https://example.org
          markup: <b>bold</b>
  - name: tills
    interval: 2s
    limit: 1
    rules:
      - { alert: Declined, expr: 'sum(count_over_time({service_name=~".+"} |= "declined" [1h]))', labels: { severity: critical } }
      - { record: TooMany, expr: queue }`;

function load(node: Oteld, tenant: string, text: string) {
  // A new cluster rejects rules until it has raised its feature level.
  return expect(() => node.post("query", "/api/v1/admin/rules", { tenant, load: { "shop.yaml": text } })).toPass();
}

test.describe("with a shared node", () => {
  test.afterEach(({ sharedNode, tenant }) => sharedNode.post("query", "/api/v1/admin/rules", { tenant, prune: true }));

  test("alerts and rules are ordered by urgency, filtered, and graphed", async ({
    page,
    open,
    send,
    sharedNode,
    tenant,
  }) => {
    await send.gauge("queue", [
      { service: "payment", value: 250 },
      { service: "cart", value: 7 },
    ]);
    await send.logs([{ text: "declined" }]);
    await load(sharedNode, tenant, SHOP);
    await open("alerts");
    const alerts = rows(page, "Alerts");
    await expect(alerts).toHaveText([
      /^firingDeclined/,
      /^firingQueueFull.*250 orders wait in payment.*<b>bold<\/b>/,
      /^pendingQueueGrowing.*fires after 1 h7/,
    ]);
    await expect(alerts.locator("a:not([href^='/ui/'])")).toHaveAttribute("href", "https://wiki.example.org/queues");
    await expect(page.getByText("Alerts reach nobody")).toBeVisible();
    await expectAccessible(page);

    await link(alerts.first(), "severity=critical").click();
    await expect(alerts).toHaveText([/Declined/, /QueueGrowing/]);
    await select(page, "State").selectOption("firing");
    await page.reload();
    await expect(alerts).toHaveText([/Declined/]);
    await link(alerts, "Graph").click();
    await expect(heading(page)).toHaveText("Logs");
    await expect(page.locator(".u-over")).toBeVisible();
    await page.goBack();
    await page.getByRole("searchbox").fill("ORDERS wait");
    await expect(page.getByText("No alerts match")).toBeVisible();
    await button(page, "Remove severity=critical").click();
    await expect(alerts).toHaveText([/QueueFull/]);
    await link(page, "Rules").click();
    await link(rows(page, "Rules"), "Graph").click();
    await expect(heading(page)).toHaveText("Metrics");
    await expect(editor(page)).toHaveText(["queue", "100"]);
    await page.goBack();

    await link(page, "Show the errors").click();
    await expect(rows(page, "Rules")).toHaveText([/TooMany.*exceeded limit of 1/]);
    await select(page, "State").selectOption("any");
    await expectAccessible(page);
    await link(page, "Groups").click();
    await expect(rows(page, "Groups")).toHaveText([/^tillsshop.yaml1 failing1 firing.*shared2 s/, /^queues/]);
    await expectAccessible(page);
    await link(page, "queues").click();
    await expect(rows(page, "Rules")).toHaveText([/^firing/, /^pending/, /^inactive/, /^recording/]);
    await page.setViewportSize({ width: 400, height: 800 });
    await expect(page.getByRole("main")).toHaveJSProperty("scrollWidth", 400);
  });

  test("a firing alert appears on the overview, and leads to its service", async ({
    page,
    open,
    send,
    sharedNode,
    tenant,
  }) => {
    const item = { service: "payment", at: Date.now() - send.origin };
    await send.gauge("queue", [
      { service: "payment", value: 250 },
      { service: "cart", value: 7 },
    ]);
    await send.logs([
      { ...item, text: "queued" },
      { ...item, text: "too old", at: -600_000 },
      { ...item, service: "cart", text: "other" },
    ]);
    await send.trace(1, [{ ...item, id: 1, name: "enqueue", duration: 5 }]);
    await load(sharedNode, tenant, SHOP);
    await open("");
    await expect(page.getByText("1 alert firing: QueueFull in payment")).toBeVisible();
    await link(page, "Show the alerts").click();
    await expect(link(page, "Alerts 1 firing")).toBeVisible();
    await page.setViewportSize({ width: 390, height: 800 });
    await expect(page.getByRole("main")).toHaveJSProperty("scrollWidth", 390);
    await link(rows(page, "Alerts"), "Logs").click();
    await expect(messages(page)).toHaveText(["queued"]);
    await page.goBack();
    await link(rows(page, "Alerts"), "Traces").click();
    await expect(rows(page, "Traces")).toHaveText([/enqueue/]);
    await page.goBack();
    await link(rows(page, "Alerts"), "Service").click();
    await expect(heading(page)).toHaveText("payment");
  });

  test("the example of the empty page fires, and appears without a reload", async ({
    page,
    open,
    send,
    sharedNode,
    tenant,
  }) => {
    await send.logs([{ text: "failed", level: "ERROR", service: "cart" }]);
    await open("alerts", { tenant: "(shell)*" });
    await expect(page.getByText("--tenant NAME rules load")).toBeVisible();
    await open("alerts");
    await expect(page.getByText(`--tenant ${tenant} rules load`)).toBeVisible();
    await expectAccessible(page);
    await load(sharedNode, tenant, await page.getByText("groups:").innerText());
    await expect(rows(page, "Alerts")).toContainText("cart logged 1 errors");
  });
});

test("thousands of rules and alerts are paged, and the search covers all", async ({ page, createNode }) => {
  const node = await createNode("large");
  await node.run({ "rules.alertmanagers": node.url("admin") });
  await new Sender(node).gauge(
    "queue",
    Array.from({ length: 2000 }, (_, value) => ({ value, attributes: { id: `q${value}` } })),
  );
  const idle = Array.from({ length: 2000 }, (_, number) => ({ alert: `Idle${number}`, expr: "vector(0) > 1" }));
  const groups = [
    { name: "busy", interval: "15s", rules: [{ alert: "Busy", expr: "queue" }] },
    { name: "idle", interval: "1h", rules: idle },
  ];
  await load(node, "default", JSON.stringify({ groups }));
  await page.goto(node.ui("alerts"));
  await expect(page.getByText("Showing 50 of 2,000")).toBeVisible();
  await expect(page.getByText("Alerts reach nobody")).toHaveCount(0);
  await page.getByRole("searchbox").fill("1999");
  await expect(rows(page, "Alerts")).toHaveText([/id=q1999/]);
  await link(page, "Rules").click();
  await expect(rows(page, "Rules")).toHaveText([/Busy/, /Idle1999/]);
});
