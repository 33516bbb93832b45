// The Overview page.
import { execSync } from "node:child_process";
import { expect, test } from "./harness/fixtures";
import { button, expectAccessible, link, messages, panel, rows } from "./harness/page";
import { CHECKOUT } from "./harness/telemetry";

test("the overview shows each signal as it arrives", async ({ page, open, send }) => {
  await page.clock.install();
  await open("");
  for (const text of ["No recent spans", "No recent log records", "No recent metrics", "No services yet"]) {
    await expect(page.getByText(text)).toBeVisible();
  }
  await send.trace(1, CHECKOUT);
  await send.logs([{ text: "one" }, { service: "bank", text: "two", level: "ERROR" }]);
  await send.gauge("queue_depth", [{ value: 1 }]);
  await page.clock.fastForward("00:10");
  await expect(page.locator(".headline strong")).toHaveText(["4", "2", "1"]);
  await expect(rows(page, "Services")).toHaveCount(4);
  await expectAccessible(page);
  await expect(page.locator(".notice")).toHaveCount(0);
  await rows(page, "Services").getByRole("link", { name: "1", exact: true }).click();
  await expect(page.locator(".log-row")).toHaveText([/two/]);
});

test("the copied curl snippet sends a line to the selected tenant", async ({ page, open, sharedNode, tenant }) => {
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await open("");
  await expect(panel(page, "Send telemetry")).toContainText(sharedNode.url("otlp"));
  await button(page, "Copy the snippet").click();
  const clipboard = () => page.evaluate(() => navigator.clipboard.readText());
  await expect.poll(clipboard).toContain(tenant);
  execSync(await clipboard(), {
    stdio: "pipe",
    env: { PATH: process.env.PATH },
  });

  await link(page, "SDKs").click();
  await expect(panel(page, "Send telemetry")).toContainText(`OTEL_EXPORTER_OTLP_HEADERS=X-Scope-OrgID=${tenant}`);
  await link(page, "Search logs").click();
  await expect(messages(page)).toHaveText(["hello from curl"]);
});
