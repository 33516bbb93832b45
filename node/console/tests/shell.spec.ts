// Behaviour that all pages share: keyboard, themes, time ranges, loading and empty states, and narrow windows.
import { DAY } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import {
  button,
  editor,
  expectAccessible,
  heading,
  link,
  loaded,
  messages,
  panel,
  searchBox,
  submit,
} from "./harness/page";
import { CHECKOUT, traceId } from "./harness/telemetry";

test("the keyboard reaches every page, the search and a line's fields", async ({ page, open, send }) => {
  await send.logs([{ text: "got one" }, { text: "got two" }, { text: "other" }]);
  await open("nowhere");
  await expect(heading(page)).toHaveText("Page not found");
  await page.keyboard.press("?");
  await expect(page.getByRole("dialog")).toContainText("Go to Logs");
  await page.keyboard.press("Escape");
  await expect(page.locator("dialog")).toHaveCount(0);
  await page.keyboard.type("gd");
  await expect(page).toHaveTitle("Senders · oteld");
  for (const title of ["Overview", "Traces", "Metrics", "Services", "Boards", "Alerts", "Usage", "Cluster", "Logs"]) {
    await page.keyboard.type(`g${title.charAt(0).toLowerCase()}`);
    await expect(page).toHaveTitle(`${title} · oteld`);
  }
  await page.keyboard.type("/got\n");
  await expect(messages(page)).toHaveCount(2);
  await page.keyboard.press("Tab");
  await expect(button(page, "Clear the search")).toBeFocused();
  await button(page, "Edit as LogQL").press("Enter");
  await expect(editor(page)).toBeFocused();
  await page.keyboard.press("Tab");
  await expect(button(page, "Run")).toBeFocused();

  await page.locator(".log-row button").first().press("ArrowDown");
  await page.keyboard.press("Enter");
  await expect(page.locator(".log-details pre")).toHaveText("got one");
  await page.keyboard.press("Tab");
  await expect(link(page, "Surrounding lines")).toBeFocused();
});

test("the selected theme overrides the system's and persists", async ({ page, open }) => {
  await open("logs");
  await button(page, "Dark theme").click();
  await page.reload();
  await expect(page.locator("html")).toHaveCSS("color-scheme", "dark");
});

test("an empty page offers a longer range, which other pages keep", async ({ page, open, send }) => {
  await send.logs([{ text: "old", at: -2 * DAY }]);
  await open("metrics", { range: "nonsense" });
  await link(page, "Search the last 7 days").click();
  await link(page, "Logs").click();
  await expect(messages(page)).toHaveText(["old"]);
  const empty = {
    Traces: "No spans in this time range",
    Metrics: "No metrics match",
    Services: "No service sent spans",
  };
  for (const [title, text] of Object.entries(empty)) {
    await link(page, title).click();
    await expect(page.getByText(text)).toBeVisible();
    await expect(button(page, "Last 7 days")).toBeVisible();
  }
});

test("a custom range is entered in local time, and links have it in UTC", async ({ page, open }) => {
  await open("logs");
  await button(page, "Last hour").click();
  await expectAccessible(page);
  await page.getByLabel("To", { exact: true }).fill("2026-01-02T13:00");
  await expect(button(page, "Apply")).toBeDisabled();
  await submit(page.getByLabel("From"), "2026-01-02T12:00");
  await expect(page).toHaveURL((url) => url.searchParams.get("range") === "2026-01-02T06:30:00Z/2026-01-02T07:30:00Z");
  await expect(page.getByTitle("Time range")).toHaveText("2026-01-02 12:00:00 – 2026-01-02 13:00:00");
});

test("a slow query shows a placeholder, and the next query cancels it", async ({ page, open, send }) => {
  await send.logs([{ text: "slow" }, { text: "fast" }]);
  const slowQuery = /query_range.*slow/;
  await page.route(slowQuery, () => {});
  await Promise.all([page.waitForRequest(slowQuery), open("logs", { text: "slow" })]);
  await expect(panel(page, "Lines").getByRole("status", { name: "Loading" })).toBeVisible();
  const cancelled = page.waitForEvent("requestfailed", (request) => slowQuery.test(request.url()));
  await submit(searchBox(page), "fast");
  await cancelled;
  await expect(messages(page)).toHaveText(["fast"]);
});

test("no page is wider than a narrow window", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await send.logs([{ text: "long ".repeat(200) }]);
  await page.setViewportSize({ width: 400, height: 800 });
  const trace = `traces/${traceId(1)}`;
  for (const view of [
    "",
    "logs",
    "traces",
    trace,
    "metrics",
    "services",
    "boards",
    "alerts",
    "senders",
    "usage",
    "cluster",
  ]) {
    await open(view);
    await loaded(page);
    await expect(page.getByRole("main"), view).toHaveJSProperty("scrollWidth", 400);
  }
});

test("tables on a phone show errors, durations and messages without scrolling", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await send.logs([{ text: "cannot charge the card of order 1234, because the bank declined it", level: "ERROR" }]);
  await page.setViewportSize({ width: 390, height: 800 });
  const tables = [
    ["", {}, "Services", /100%\s+[\d.]+ ms/],
    ["traces", {}, "Traces", /error\s+1 s/],
    ["services", { service: "bank" }, "Operations", /100%\s+[\d.]+ ms/],
    ["services", { tab: "errors" }, "Errors", /card declined/],
    ["logs", {}, "Log lines", /declined it/],
  ] as const;
  for (const [view, params, name, text] of tables) {
    await open(view, params);
    const table = page.getByRole("table", { name, exact: true });
    await expect(table).toContainText(text, { useInnerText: true });
    expect(await table.evaluate((element) => element.getBoundingClientRect().right), name).toBeLessThan(390);
  }
  expect(await messages(page).evaluate((cell) => cell.scrollWidth - cell.clientWidth)).toBe(0);
  // A phone's browser leaves about this height to the page.
  await page.setViewportSize({ width: 390, height: 660 });
  await loaded(page);
  await expect(messages(page)).toBeInViewport({ ratio: 1 });
});

test("a phone names the pages, the services of spans and their calls", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await page.setViewportSize({ width: 390, height: 800 });
  await open("cluster");
  await expect(page.getByRole("navigation", { name: "Pages" }).getByText("Cluster")).toBeInViewport({ ratio: 1 });
  await open(`traces/${traceId(1)}`);
  await expect(page.getByRole("tree").getByText("bank", { exact: true })).toBeVisible();
  await open("services");
  await expect(page.getByRole("table", { name: "Calls" })).toContainText(/billing → bank.*100%/);
  await expectAccessible(page);
  await button(page, "Show as a map").click();
  await expect(page.locator(".service-map")).toHaveCSS("zoom", "1");
});
