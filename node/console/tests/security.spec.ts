// Tokens, tenants, and telemetry as untrusted text.
import { POLICY } from "../scripts/proxy";
import { expect } from "./harness/fixtures";
import { button, expectAccessible, heading, link, loaded, messages, rows, submit } from "./harness/page";
import { ADMIN_TOKEN, AS_ADMIN, createToken, test } from "./harness/secured";
import { spanId, traceId } from "./harness/telemetry";

test("a read token opens its tenant, but not the cluster, until it is revoked", async ({ page, secured }) => {
  const { id, token } = await createToken(secured, { tenant: "shop", scopes: ["read"] });
  const urls: string[] = [];
  page.on("request", (request) => urls.push(request.url())).on("websocket", (socket) => urls.push(socket.url()));
  await page.goto(secured.ui("logs?tab=live"));
  await submit(page.getByLabel("Token"), "wrong");
  await expect(page.getByText("unknown token")).toBeVisible();
  await expectAccessible(page);
  await submit(page.getByLabel("Token"), token);
  await expect(messages(page)).toHaveText(["line of shop"]);
  expect(urls.join()).not.toContain(token);
  expect(await page.evaluate(() => localStorage.length)).toBe(0);

  await page.goto(secured.ui("logs?tenant=ads"));
  await expect(page.getByRole("alert")).toContainText("not valid for the requested tenant");
  await page.goto(secured.ui("cluster"));
  await expect(page.getByRole("alert")).toContainText("needs the monitor scope");

  await page.goto(secured.ui("logs?tab=live"));
  await expect(messages(page)).toHaveCount(1);
  await loaded(page);
  await secured.post("query", `/api/v1/admin/tokens/${id}/revoke`, {}, AS_ADMIN);
  await expect(heading(page)).toHaveText("Sign in to oteld");
  await expect(page.getByText("was revoked")).toBeVisible();
});

test("a token for all tenants switches between them, and signing out forgets it", async ({ page, secured }) => {
  const { token } = await createToken(secured, { all_tenants: true, scopes: ["read", "monitor"] });
  await page.goto(secured.ui("logs?tenant=shop"));
  await page.getByLabel("Stay signed in").check();
  await submit(page.getByLabel("Token"), token);
  await expect(messages(page)).toHaveText(["line of shop"]);
  await button(page, "Tenant: shop").click();
  await submit(page.getByRole("textbox", { name: "Tenant" }), "ads");
  await expect(messages(page)).toHaveText(["line of ads"]);

  const otherTab = await page.context().newPage();
  await otherTab.goto(secured.ui("cluster"));
  await expect(rows(otherTab, "Nodes")).toHaveCount(1);
  await button(otherTab, "Sign out").click();
  await expect(heading(page)).toHaveText("Sign in to oteld");
  expect(await page.evaluate(() => localStorage.length + sessionStorage.length)).toBe(0);
});

test("an administrator chooses a tenant from a list", async ({ page, secured }) => {
  await page.goto(secured.ui("logs?tenant=shop"));
  await submit(page.getByLabel("Token"), ADMIN_TOKEN);
  await button(page, "Tenant: shop").click();
  const tenants = page.getByRole("navigation", { name: "Tenants" }).getByRole("link");
  await expect(tenants).toContainText(["ads", "shop"]);
  await expectAccessible(page);
  await page.getByRole("textbox", { name: "Tenant" }).fill("ad");
  await expect(tenants).toHaveText(["ads"]);
  await tenants.click();
  await expect(messages(page)).toHaveText(["line of ads"]);
});

test("markup and quotes in telemetry remain text on every page", async ({ page, open, send }) => {
  const text = '<em class="injected">a\\b & `c`';
  const item = { service: text, attributes: { note: text } };
  await send.logs([{ ...item, text, level: "ERROR", trace: 1, span: 1 }, { text: "plain" }]);
  await send.trace(1, [{ ...item, id: 1, name: text, error: text, duration: 5, otlp: { droppedEventsCount: 1 } }]);
  await send.gauge("notes", [{ ...item, value: 1 }]);

  const views: Parameters<typeof open>[] = [
    [""],
    ["logs", { text }],
    ["logs", { tab: "patterns" }],
    ["traces", { service: text, operation: text }],
    [`traces/${traceId(1)}`, { span: spanId(1) }],
    ["metrics", {}],
    ["metrics", { metric: "notes", by: "note" }],
    ["metrics", { q: "notes", tab: "table" }],
    ["metrics", { tab: "cardinality" }],
    ["senders"],
    ["services"],
    ["services", { tab: "errors" }],
    ["services", { service: text }],
  ];
  for (const view of views) {
    await open(...view);
    await loaded(page);
    await expect(page.locator(".result", { hasText: "<em class=" }).first()).toBeVisible();
    await expect(page.locator(".injected, [role=alert]")).toHaveCount(0);
  }
  await link(page.getByRole("main"), "Logs").click();
  await expect(messages(page)).toHaveText([text]);
});

test("the root redirects to the console, which has a Content-Security-Policy", async ({ page, sharedNode }) => {
  const response = await page.goto(new URL(sharedNode.ui()).origin);
  await expect(page).toHaveURL(sharedNode.ui());
  expect(response?.headers()["content-security-policy"]).toBe(POLICY);
  expect(POLICY).not.toContain("unsafe");
});
