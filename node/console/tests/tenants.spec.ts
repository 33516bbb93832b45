// Callers who read several tenants, or a restricted view of one.
import type { Page } from "@playwright/test";
import { expect } from "./harness/fixtures";
import { button, expectAccessible, heading, link, loaded, messages, panel, rows, submit } from "./harness/page";
import { AS_ADMIN, createToken, test } from "./harness/secured";
import { CHECKOUT, Sender, traceId } from "./harness/telemetry";

const pageLinks = (page: Page) => page.getByRole("navigation", { name: "Pages" }).getByRole("link");

/** Visits the pages without reloading, and requires that none sends a request that the server refuses. */
async function expectNoRefusals(page: Page, titles: string[]) {
  await expect(pageLinks(page)).toHaveText([...titles, "Cluster"]);
  await loaded(page);
  const refused: string[] = [];
  page.on("response", (response) => response.status() === 400 && refused.push(response.url()));
  for (const title of titles) {
    await pageLinks(page).filter({ hasText: title }).click();
    await expect(heading(page)).toHaveText(title);
    await loaded(page);
    await expect(page.getByRole("alert")).toHaveCount(0);
    await expect(page.getByRole("button", { name: /Save this view|Pin to board|Create alert|Import/ })).toHaveCount(0);
  }
  expect(refused).toEqual([]);
}

test("several tenants show and filter by tenant, without the pages of one tenant", async ({ page, secured }) => {
  for (const [tenant, spans] of Object.entries({ shop: CHECKOUT.slice(0, 1), ads: CHECKOUT.slice(1, 3) })) {
    const send = new Sender(secured, { ...AS_ADMIN, "X-Scope-OrgID": tenant });
    await send.trace(1, spans);
    await send.gauge("load", [{ value: 1 }]);
  }
  const { token } = await createToken(secured, { tenant: "ads|shop", scopes: ["read"] });
  await page.goto(secured.ui("alerts"));
  await submit(page.getByLabel("Token"), token);
  await expect(page.getByText("This page shows one tenant at a time")).toBeVisible();
  await expectNoRefusals(page, ["Overview", "Logs", "Traces", "Metrics", "Services"]);

  await button(page, "Tenant: several").click();
  await submit(page.getByRole("textbox", { name: "Tenant" }), "shop");
  await expect(link(page, "Alerts")).toBeVisible();
  await link(page, "Logs").click();
  await button(page, "Tenant: shop").click();
  await submit(page.getByRole("textbox", { name: "Tenant" }), "shop|ads");
  await expect(messages(page)).toHaveCount(2);
  await expectAccessible(page);
  await panel(page, "Fields")
    .getByRole("button", { name: /^Include .*ads/ })
    .click();
  await expect(rows(page, "Log lines")).toHaveText([/adswebline of ads/]);

  await page.goto(secured.ui("logs?tab=live&tenant=shop|ads"));
  await expect(messages(page)).toHaveCount(2);
  await expect(page.getByRole("columnheader", { name: "Tenant" })).toBeVisible();

  await page.goto(secured.ui("metrics?metric=load"));
  await expect(page.locator(".legend button")).toHaveText(["ads", "shop"]);

  await page.goto(secured.ui("traces"));
  await expect(page.getByRole("cell", { name: /^(ads, shop|shop, ads)$/ })).toBeVisible();
  await panel(page, "Attributes")
    .getByRole("button", { name: /^Include .*shop/ })
    .click();
  await expect(page.getByRole("cell", { name: "shop", exact: true })).toBeVisible();
  await page.goto(secured.ui(`traces/${traceId(1)}`));
  await expect(page.getByRole("treeitem")).toHaveCount(3);
  await expect(page.getByRole("treeitem").locator(".badge")).toHaveText(["shop", "ads"]);
});

test("a restricted view has no boards, and charts a service without its statistics", async ({ page, secured }) => {
  const headers = { ...AS_ADMIN, "X-Scope-OrgID": "shop" };
  await new Sender(secured, headers).trace(1, CHECKOUT);
  const panels = [{ title: "Calls", language: "promql", query: "traces_spanmetrics_calls_total", display: "lines" }];
  const saved = await page.request.put(`${secured.url("query")}/api/v1/saved/Shop`, {
    headers,
    data: { version: null, document: { kind: "board", panels } },
  });
  expect(saved.ok(), await saved.text()).toBe(true);
  const { token } = await createToken(secured, {
    tenant: "shop",
    scopes: ["read"],
    selectors: ['{service_name="web"}'],
  });
  await page.goto(secured.ui("senders"));
  await submit(page.getByLabel("Token"), token);
  await expect(page.getByText("you may read only a part of it")).toBeVisible();
  await expectNoRefusals(page, ["Overview", "Logs", "Traces", "Metrics", "Services", "Boards"]);

  await expect(page.getByText("a selector hides the saved views and boards")).toBeAttached();
  await expect(link(page, "Shop")).toHaveCount(0);
  await page.goto(secured.ui("metrics?q=traces_spanmetrics_calls_total"));
  await expect(page.getByText("The service statistics are hidden").first()).toBeAttached();

  await link(page, "Services").click();
  await link(rows(page, "Services"), "web").click();
  await expect(panel(page, "Duration").locator(".legend button")).toHaveText(["p50", "p95", "p99"]);
  await expect(page.getByText(/statistics are hidden|Add alerts|Add SLO/)).toHaveCount(0);
});
