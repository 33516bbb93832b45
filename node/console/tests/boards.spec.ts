// Saved views, boards and the alerts that are created from charts.
import type { Page } from "@playwright/test";
import { MINUTE } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import {
  button,
  downloaded,
  expectAccessible,
  heading,
  legendColor,
  link,
  messages,
  panel,
  rows,
  searchBox,
  select,
} from "./harness/page";
import { CHECKOUT } from "./harness/telemetry";

const LOGS = [
  { service: "cart", text: "cart is empty" },
  { service: "bank", text: "card declined", level: "ERROR" },
];

const dialog = (page: Page) => page.getByRole("dialog");
const titles = (page: Page) => page.locator(".board h2");
const chartPanel = (title: string) => ({ title, language: "promql", query: "vector(1)", display: "lines" });

test("a saved view restores its search and range, and can be renamed and deleted", async ({ page, open, send }) => {
  await send.logs(LOGS);
  await open("logs", { text: "declined", range: "6h" });
  await button(page, "Save this view").click();
  await page.getByLabel("Name", { exact: true }).fill("declined / 100% ?");
  await button(dialog(page), "Save").click();
  await expect(dialog(page)).toContainText("Saved");

  await open("boards");
  await link(page, "declined / 100% ?").click();
  await expect(messages(page)).toHaveText(["card declined"]);
  await expect(button(page, "Last 6 hours")).toBeVisible();
  await page.goBack();
  await button(page, "Rename declined / 100% ?").click();
  await dialog(page).getByLabel("Name").fill("cards");
  await button(dialog(page), "Rename").click();
  await expect(rows(page, "Saved views")).toHaveText([/^cards/]);
  await expectAccessible(page);
  await button(page, "Delete cards").click();
  await button(dialog(page), "Delete").click();
  await expect(page.getByText("No saved views yet")).toBeVisible();
});

test("pinned panels follow the board's service, and survive export and import", async ({ page, open, send }) => {
  await send.logs(LOGS);
  await send.gauge("queue", [{ value: 7 }]);
  await open("logs", { text: "service:cart" });
  await button(page, "Pin to board").click();
  await expect(page.getByLabel("Follow the board’s service")).not.toBeChecked();
  await page.getByLabel("Title").fill("Lines");
  await select(dialog(page), "Show").selectOption("list");
  await expectAccessible(page);
  await button(dialog(page), "Pin").click();
  await link(dialog(page), "My board").click();
  await expect(rows(page, "Lines")).toHaveText([/cart is empty/]);

  await open("metrics", { q: "queue" });
  await button(page, "Pin to board").click();
  await expect(select(dialog(page), "Board")).toHaveValue("My board");
  await button(dialog(page), "Pin").click();
  await link(dialog(page), "My board").click();
  await expect(rows(page, "Lines")).toHaveText([/cart is empty/]);
  await select(page, "Service").selectOption("All");
  await page.reload();
  await expect(rows(page, "Lines")).toHaveCount(2);
  await select(page, "Service").selectOption("bank");
  await expect(rows(page, "Lines")).toHaveText([/card declined/]);
  await expect(panel(page, "queue")).toContainText("ignores the service");
  await button(page, "Edit panels").click();
  await button(panel(page, "queue"), "Move earlier").click();
  await expect(titles(page)).toHaveText(["queue", "Lines"]);
  await expectAccessible(page);
  await page.setViewportSize({ width: 390, height: 800 });
  await expect(page.getByRole("main")).toHaveJSProperty("scrollWidth", 390);

  const exported = await downloaded(button(page, "Export My board"));
  const upload = async (name: string, text: string) => {
    await page.getByLabel("JSON file").setInputFiles({ name, mimeType: "application/json", buffer: Buffer.from(text) });
    await button(dialog(page), "Import").click();
  };
  await open("boards");
  await button(page, "Import").click();
  await upload("Copy.json", exported.replace('"list"', '"table"'));
  await expect(dialog(page)).toContainText(
    'panels[1].display must be "lines" or "bars" or "number" or "list", but is "table"',
  );
  await upload("My board.json", exported);
  await expect(dialog(page)).toContainText("is in use");
  await upload("Copy.json", exported);
  await expect(heading(page)).toHaveText("Copy");
  await expect(titles(page)).toHaveText(["queue", "Lines"]);
});

test("a pinned chart keeps its service, legend and colour", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  async function pinErrors(service: string) {
    await open("services", { service });
    await button(panel(page, "Errors"), "Pin to board").click();
    if (service === "billing") await expect(select(dialog(page), "Board")).toHaveValue("My board");
    await button(dialog(page), "Pin").click();
    await expect(dialog(page)).toContainText("Pinned");
  }
  await pinErrors("bank");
  await pinErrors("billing");
  await button(page, "Done").click();
  const red = await legendColor(panel(page, "Errors"), "failed requests");
  await open("boards");
  await link(page, "My board").click();
  await expect(select(page, "Service")).toHaveValue("bank");
  await expect(titles(page)).toHaveText(["Rate of failed requests", "billing: Rate of failed requests"]);
  expect(await legendColor(panel(page, "Rate of failed requests"), "failed requests")).toBe(red);

  await button(page, "Edit panels").click();
  await select(page, "Service").selectOption("All");
  await button(page, "Open with all services").click();
  await expect(button(page, "Open with all services")).toHaveCount(0);
  await open("boards", { board: "My board" });
  await expect(select(page, "Service")).toHaveValue("");
});

test("a panel's query, display and width can be edited", async ({ page, open, send }) => {
  await send.logs([...LOGS, { text: "older", at: -30 * MINUTE }]);
  await send.trace(1, CHECKOUT);
  await open("metrics", { q: "vector(1)" });
  await button(page, "Pin to board").click();
  await button(dialog(page), "Pin").click();
  await link(dialog(page), "My board").click();
  await button(page, "Edit panels").click();
  await button(page, "Edit the panel").click();
  await page.getByLabel("Title").fill("Lines");
  await page.getByLabel("Query").fill('sum(count_over_time({service_name="$service"} |= "" [$__interval]))');
  await button(dialog(page), "Save").click();
  await expect(dialog(page)).toContainText("The query was rejected");
  await select(dialog(page), "Language").selectOption("logql");
  await select(dialog(page), "Show").selectOption("number");
  await select(dialog(page), "Width").selectOption("narrow");
  await expectAccessible(page);
  await button(dialog(page), "Save").click();
  await expect(panel(page, "Lines").getByRole("listitem")).toHaveText(["3"]);

  await button(page, "Add a panel").click();
  await page.getByLabel("Title").fill("Spans");
  await page.getByLabel("Query").fill("{ } | count_over_time() by (status)");
  await select(dialog(page), "Language").selectOption("traceql");
  await select(dialog(page), "Show").selectOption("number");
  await button(dialog(page), "Save").click();
  await expect(panel(page, "Spans").getByRole("listitem")).toHaveText(["3error", "1unset"]);
  const width = (title: string) => panel(page, title).evaluate(({ clientWidth }) => clientWidth);
  expect(await width("Lines")).toBeLessThan((await width("Spans")) / 2);
  await expectAccessible(page);
});

test("a write never discards the change of another user", async ({ page, open, sharedNode, tenant }) => {
  const api = `${sharedNode.url("query")}/api/v1/saved`;
  const headers = { "X-Scope-OrgID": tenant };
  async function pinAsOther(title: string) {
    const [item] = (await (await page.request.get(api, { headers })).json()).items;
    const document = { kind: "board", range: "6h", panels: [chartPanel(title), ...(item?.document.panels ?? [])] };
    await expect(
      await page.request.put(`${api}/Shared`, { headers, data: { version: item?.version ?? null, document } }),
    ).toBeOK();
  }
  await expect(() => pinAsOther("first")).toPass();
  await open("metrics", { q: "vector(2)" });
  await button(page, "Pin to board").click();
  await expect(select(dialog(page), "Board")).toHaveValue("Shared");
  // The other user writes between this tab's read and its write.
  await page.route("**/saved/Shared", (route) => pinAsOther("racing").then(() => route.continue()), { times: 1 });
  await button(dialog(page), "Pin").click();
  await link(dialog(page), "Shared").click();
  await expect(titles(page)).toHaveText(["racing", "first", "vector(2)"]);
  await expect(button(page, "Last 6 hours")).toBeVisible();

  await button(page, "Edit panels").click();
  await pinAsOther("unseen");
  await button(panel(page, "first"), "Remove the panel").click();
  await button(dialog(page), "Remove").click();
  await expect(titles(page)).toHaveText(["unseen", "racing", "vector(2)"]);

  await pinAsOther("late");
  await button(page, "Delete Shared").click();
  await button(dialog(page), "Delete").click();
  await expect(dialog(page)).toContainText("Someone else has just changed");
  await expect(dialog(page)).toContainText("4 panels");
  await button(dialog(page), "Delete").click();
  await expect(page.getByText("No boards yet")).toBeVisible();
});

test("an alert on one series of a chart has a preview, and can be edited", async ({ page, open, send, tenant }) => {
  const errors = [-30, -30, -20, -10, -10].map((minute) => ({ at: minute * MINUTE, text: "failed", level: "ERROR" }));
  await send.logs([...errors, { text: "fine" }, { text: "fine" }]);
  await open("logs");
  await button(page, "Create alert").click();
  await dialog(page).getByLabel("Name").fill("Many errors");
  await page.getByRole("spinbutton").fill("1");
  await expect(panel(page, "Preview")).toContainText("Would have fired 3 times");
  await select(dialog(page), "Series").selectOption({ label: "error" });
  await expect(panel(page, "Preview")).toContainText("Would have fired 2 times, for 8 min");
  await expect(page.locator(".chart-shading")).toHaveCount(2);
  await expect(dialog(page)).toContainText("Alerts reach nobody");
  await expectAccessible(page);
  await button(dialog(page), "Create").click();
  await link(dialog(page), "Many errors").click();

  await button(page, "Edit Many errors").click();
  await expect(select(dialog(page), "Series").locator(":checked")).toHaveText("error");
  await select(dialog(page), "Series").selectOption({ label: "each" });
  await expect(panel(page, "Preview")).toContainText("Would have fired 3 times");
  await select(dialog(page), "Series").selectOption({ label: "error" });
  await expect(panel(page, "Preview")).toContainText("Would have fired 2 times, for 8 min");
  await select(dialog(page), "For").selectOption({ label: "15 min" });
  await expect(panel(page, "Preview")).toContainText("Would not have fired");
  await button(dialog(page), "Save").click();
  await expect(rows(page, "Rules")).toHaveText([/LogQL · fires after 15 min/]);

  // Another user saves the alert while the dialog is open.
  await button(page, "Edit Many errors").click();
  const theirs = { language: "promql", expr: "up > 1", replace: true };
  const url = new URL("/api/v1/alert-rules/Many errors", page.url()).href;
  expect((await page.request.put(url, { headers: { "X-Scope-OrgID": tenant }, data: theirs })).status()).toBe(204);
  await button(dialog(page), "Save").click();
  await expect(dialog(page)).toContainText("was changed or deleted meanwhile");
  await page.keyboard.press("Escape");

  await button(page, "Delete Many errors").click();
  await button(dialog(page), "Delete").click();
  await expect(page.getByText("This tenant has no rules")).toBeVisible();
});

test("an alert from a service's chart fires in TraceQL, and links to the service", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await open("services", { service: "bank" });
  await button(panel(page, "Duration"), "Create alert").click();
  await dialog(page).getByLabel("Name").fill("Slow bank");
  await select(dialog(page), "Over the last").selectOption({ label: "15 min" });
  await select(dialog(page), "For").selectOption({ label: "0 min" });
  await page.getByRole("spinbutton").fill("400");
  await select(dialog(page), "Unit").selectOption("ms");
  await button(dialog(page), "Create").click();
  await link(dialog(page), "Slow bank").click();
  await expect(rows(page, "Rules")).toHaveText([/service_name=bank.*> 0\.4TraceQL · over 15 min/]);

  await link(page, "Active alerts").click();
  const alert = rows(page, "Alerts").first();
  await expect(alert).toContainText(/firing.*The value is \d+.*ms, above 400ms/);
  await expect(link(alert, "Logs")).toHaveAttribute("href", /bank/);
  await link(alert, "Graph").click();
  await expect(heading(page)).toHaveText("Traces");
  await expect(panel(page, "Graph")).toContainText("3 series, step 15 min");
});

test("an alert from a semi-join is named after it, and links to it without a service", async ({ page, open, send }) => {
  const at = Date.now() - send.origin - MINUTE;
  await send.trace(1, [{ id: 1, name: "charge", at, duration: 5, error: "declined" }]);
  await send.logs([
    { text: "card declined", level: "ERROR", at, trace: 1 },
    { text: "card expired", level: "ERROR", at },
  ]);
  await open("logs", { text: "card", of: "traces?text=status:error" });
  await button(page, "Create alert").click();
  const name = "Lines over time: in traces with a span that matches status:error; card";
  await expect(dialog(page).getByLabel("Name")).toHaveValue(name);
  await select(dialog(page), "For").selectOption({ label: "0 min" });
  await page.getByRole("spinbutton").fill("0");
  await button(dialog(page), "Create").click();
  await link(dialog(page), name).click();
  await link(page, "Active alerts").click();
  await link(rows(page, "Alerts"), "Traces").click();
  await expect(rows(page, "Traces")).toHaveText([/charge/]);
  await page.goBack();
  await link(rows(page, "Alerts"), "Logs").click();
  await expect(messages(page)).toHaveText(["card declined"]);
  await expect(searchBox(page)).toHaveValue("level:error");
});
