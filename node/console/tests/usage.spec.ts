// The Usage page.
import { execSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { DAY } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { BINARIES, type Oteld } from "./harness/oteld";
import { button, editor, expectAccessible, link, loaded, messages, panel, rows, submit } from "./harness/page";
import { CHECKOUT, Sender } from "./harness/telemetry";

/** A comparison of the replicas flushes all stores. */
async function flush(node: Oteld, headers: HeadersInit = {}) {
  const response = await fetch(`${node.url("query")}/api/v1/admin/shards/compare`, { headers });
  expect(response.status, await response.text()).toBe(200);
}

const lookups = (at: number) =>
  Array.from({ length: 200 }, (_, index) => ({ text: `cache lookup of ${crypto.randomUUID()} done`, at: at + index }));

test("services and patterns have sizes, and lead to their rows", async ({ page, open, send, sharedNode }) => {
  await open("usage");
  await expect(page.getByText("Rows count once they are flushed, within five minutes")).toBeVisible();
  await expectAccessible(page);

  await send.logs([...lookups(0), { service: "archive", text: "closed the books", at: -3 * DAY }]);
  await send.trace(1, CHECKOUT);
  await flush(sharedNode);
  await button(page, "Refresh").click();
  const [size, lastDay] = [2, 4];
  const cells = (service: string) => rows(page, "Services").filter({ hasText: service }).getByRole("cell");
  await expect(cells("weblogs").nth(lastDay)).toHaveText(/^[1-9]/);
  await expect(cells("archive").nth(size)).toHaveText(/^[1-9]/);
  await expect(cells("archive").nth(lastDay)).toHaveText("0 B");
  await expect(page.getByText("estimated from a sample")).toBeVisible();
  await expectAccessible(page);

  await link(rows(page, "Log patterns").first(), "cache lookup of <_> done").click();
  await expect(messages(page).first()).toContainText("cache lookup of");
  await page.goBack();
  await link(rows(page, "Services"), "billing").click();
  await expect(editor(page)).toContainText('resource.service.name = "billing"');
  await expect(rows(page, "Traces")).toHaveCount(1);

  await page.setViewportSize({ width: 400, height: 800 });
  await page.goBack();
  await expect(rows(page, "Services")).toHaveCount(6);
  await expect(page.getByRole("main")).toHaveJSProperty("scrollWidth", 400);
});

test("a row's command is shown as text, and its copy runs in a shell", async ({ page, open, send, sharedNode }) => {
  const text = `<em class="injected">it's $HOME`;
  await send.logs([3, 2, 0].map((days) => ({ text, at: -days * DAY })));
  await flush(sharedNode);
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await open("usage");
  await button(rows(page, "Log patterns"), "Copy the command").click();
  const clipboard = () => page.evaluate(() => navigator.clipboard.readText());
  await expect.poll(clipboard).toMatch(/^otelctl .* --dry-run$/);
  const env = { PATH: BINARIES, OTELCTL_ENDPOINT: sharedNode.url("query") };
  expect(execSync(await clipboard(), { env, encoding: "utf8" })).toContain("2 log records");

  await button(rows(page, "Log patterns"), "Show the command").click();
  await expect(page.getByRole("dialog").locator("pre")).toHaveText(await clipboard());
  await expect(page.locator(".injected")).toHaveCount(0);
  await expectAccessible(page);
});

test("a long list is cut, and only a query marks a metric as read", async ({ page, open, send, sharedNode }) => {
  for (const letter of "abcdefghijkl") await send.gauge(`queue_${letter}`, [{ value: 1 }]);
  await flush(sharedNode);
  await open("usage");
  const unread = rows(page, "Unread metrics");
  await expect(panel(page, "Unread metrics")).toContainText("Showing the largest 10 of 12");
  await link(panel(page, "Unread metrics"), "Show more").click();
  await expect(unread).toHaveCount(12);
  await expect(button(unread, "Show the command")).toHaveCount(0);
  await expect(rows(page, "Metrics")).toHaveCount(10);

  await link(unread, "queue_a").click();
  await expect(panel(page, "Series by metric").getByRole("link")).toHaveText(["queue_a"]);
  for (const q of ["queue_b", '{job="other"}']) {
    await open("metrics", { q });
    await loaded(page);
  }
  await open("usage", { "rows.unread_metrics": "50" });
  await expect(unread).toHaveCount(11);
  await expect(link(unread, "queue_b")).toBeHidden();
  await page.getByText("This result may be incomplete").click();
  await expect(page.getByText("without naming their metric")).toBeVisible();
});

test("tenants are listed with their limits, if the token permits it", async ({ page, createNode }) => {
  const node = await createNode("secured");
  const adminToken = crypto.randomUUID();
  const asAdmin = { Authorization: `Bearer ${adminToken}` };
  const admin = (path: string, body: object) => node.post("query", `/api/v1/admin/${path}`, body, asAdmin);
  writeFileSync(`${node.directory}/admin.token`, adminToken);
  await node.run({ "auth.admin_token_file": `${node.directory}/admin.token` });
  await new Sender(node, { ...asAdmin, "X-Scope-OrgID": "shop" }).logs(lookups(0));
  await new Sender(node, { ...asAdmin, "X-Scope-OrgID": "ads" }).logs([{ text: "clicked" }]);
  await flush(node, asAdmin);
  await admin("retention/size", { tenant: "shop", bytes_max: 2 ** 30, is_confirmed: true });

  await page.goto(node.ui("usage"));
  await submit(page.getByLabel("Token"), adminToken);
  await expect(rows(page, "Tenants")).toHaveText([/^shop.*1 GiB$/, /^ads.*–$/]);
  await expect(panel(page, "Tenants")).toContainText(/in 2 tenants, and .* of WAL/);
  await link(page, "ads").click();
  await expect(rows(page, "Log patterns")).toHaveText([/^clicked/]);

  const { token } = await admin("tokens", { name: "test", all_tenants: false, tenant: "ads", scopes: ["read"] });
  await button(page, "Sign out").click();
  await submit(page.getByLabel("Token"), token);
  await expect(page.getByText("needs a token with the monitor scope")).toBeVisible();
  await expect(rows(page, "Log patterns")).toHaveText([/^clicked/]);
  await expect(page.getByRole("alert")).toHaveCount(0);
});

test("the query port lacks only the tenants if the admin port is separate", async ({ page, createNode }) => {
  const node = await createNode("node-1");
  await node.run({ "listen.admin": node.address("admin") });
  await page.goto(node.ui("usage"));
  await expect(page.getByText("open this page at the address in listen.admin")).toBeVisible();
  await expect(page.getByText("This tenant has no flushed rows yet")).toBeVisible();
});
