// The search box of logs and spans.
import { DAY } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import {
  button,
  editor,
  expectAccessible,
  heading,
  link,
  messages,
  panel,
  searchBox,
  select,
  submit,
} from "./harness/page";
import { CHECKOUT, traceId } from "./harness/telemetry";
import type { Page } from "@playwright/test";

const options = (page: Page) => page.getByRole("listbox").getByRole("option");
const results = (page: Page) => page.getByRole("table").last().locator("tbody tr");

test.beforeEach(async ({ send }) => {
  await send.trace(1, CHECKOUT);
  await send.trace(2, [{ id: 1, name: "home", at: 2000, duration: 20, attributes: { "user.id": "ann" } }]);
  await send.logs([
    { text: "pool is exhausted", level: "ERROR", service: "bank", trace: 1, span: 3 },
    { text: "lookup failed", level: "WARN", attributes: { "exception.type": "KeyError", attempt: 3n }, trace: 1 },
    { text: "page served", attributes: { attempt: 1n }, trace: 2 },
    { text: '{"plan":"pro"}' },
  ]);
});

test("words match in any order and in attributes, and combine with fields", async ({ page, open }) => {
  await open("logs");
  await submit(searchBox(page), "EXHAUSTED pool");
  await expect(page.locator("mark")).toHaveText(["pool", "exhausted"]);
  await submit(searchBox(page), "keyerror");
  await expect(messages(page)).toHaveText(["lookup failed exception_type=KeyError"]);
  await submit(searchBox(page), "attempt>=1 -level:warn");
  await expect(messages(page)).toHaveText(["page served"]);

  await button(page, "Edit as LogQL").click();
  await expect(editor(page)).toContainText("attempt >= 1");
  await expect(searchBox(page)).toHaveValue("");
  await expect(messages(page)).toHaveText(["page served"]);
  await button(page, "Remove the LogQL query").click();
  await expect(messages(page)).toHaveCount(4);
});

test("keys and values are completed by keyboard and by click", async ({ page, open }) => {
  await open("logs");
  await searchBox(page).pressSequentially("exception.t");
  await expect(options(page)).toHaveText(["exception_type"]);
  await page.keyboard.press("Tab");
  await expect(options(page)).toHaveText([/KeyError\s*1/]);
  await page.keyboard.press("ArrowDown");
  await expectAccessible(page);
  await page.keyboard.press("Enter");
  await expect(messages(page)).toHaveText(["lookup failed"]);

  await button(page, "Clear the search").click();
  await searchBox(page).click();
  await options(page).filter({ hasText: "plan" }).click();
  await options(page).filter({ hasText: "pro" }).click();
  await expect(page).toHaveURL((url) => url.searchParams.get("text") === "parse:json plan:pro");
  await expect(messages(page)).toHaveText(['{"plan":"pro"}']);

  await open("traces");
  await searchBox(page).click();
  await options(page).filter({ hasText: "user.id" }).click();
  await options(page).filter({ hasText: "ann" }).click();
  await expect(results(page)).toHaveText([/home/]);
});

test("the shortcuts of the Traces page edit terms, which restrict a typed query", async ({ page, open }) => {
  await open("traces", { q: "{ duration < 600ms }" });
  await button(page, "Errors").click();
  await expect(results(page)).toHaveCount(1);
  await select(page, "Service").selectOption("cart");
  await expect(searchBox(page)).toHaveValue("status:error service:cart");
  await expect(editor(page)).toHaveText("{ duration < 600ms }");
  await expect(page.locator(".culprit")).toHaveText("service:cart");

  await open("traces", { q: "{ } | rate() by (name)", text: "status:error" });
  await expect(panel(page, "Graph")).toContainText("3 series");
});

test("a pasted trace id finds its logs, and opens the trace", async ({ page, open }) => {
  await open("logs");
  await submit(searchBox(page), traceId(2));
  await expect(messages(page)).toHaveText([/^page served/]);
  await page.getByRole("link", { name: "Open trace" }).click();
  await expect(heading(page)).toHaveText("web: home");
  await open("traces");
  await submit(searchBox(page), traceId(1));
  await expect(heading(page)).toHaveText("web: checkout");
});

test("an empty result names the condition that removed everything", async ({ page, open }) => {
  await open("logs", { text: "service:web level:error lookup" });
  await expect(page.getByText("Some lines match service:web, but level:error removes all")).toBeVisible();
  await expectAccessible(page);
  await link(page, "Remove this condition").click();
  await expect(messages(page)).toHaveText(["lookup failed"]);

  await submit(searchBox(page), "plan:pro");
  await link(page, "Add parse:json").click();
  await expect(messages(page)).toHaveText(['{"plan":"pro"}']);

  await submit(searchBox(page), "a ".repeat(30));
  await expect(page.getByRole("alert")).toContainText("double quotes");
});

test("an empty result leads to the time of older data", async ({ page, open, send }) => {
  await send.logs([{ text: "imported", service: "archive", at: -4000 * DAY }]);
  await open("logs", { text: "service:archive" });
  await link(page, "Go to that time").click();
  await expect(messages(page)).toHaveText(["imported"]);

  await submit(searchBox(page), "served");
  await button(page, "Search other times").click();
  await expect(page.getByText("The newest later matching lines")).toBeVisible();

  await open("traces", { range: "1m" });
  await expect(page.getByText("No spans in this time range")).toBeVisible();
  await link(page, "Go to that time").click();
  await expect(results(page).first()).toContainText("home");
});

test("one click leads from traces to their logs, and from logs to their traces", async ({ page, open }) => {
  await open("traces", { text: "status:error" });
  await link(page, "Logs of these traces").click();
  await expect(messages(page)).toHaveText(["lookup failed", "pool is exhausted"]);
  await expect(panel(page, "Volume").getByRole("button", { name: /^(error|warn|info)$/ })).toHaveCount(2);
  await expectAccessible(page);
  await submit(searchBox(page), "served");
  await expect(page.locator(".culprit")).toHaveText("served");
  await button(page, "Remove in traces with a span that matches status:error").click();
  await expect(messages(page)).toHaveText(["page served"]);

  await link(page, "Traces of these logs").click();
  await expect(results(page)).toHaveText([/home/]);
  await link(page, "Logs of these traces").click();
  await expect(messages(page)).toHaveText(["page served"]);
});

test("the logs of selected spans follow the selection", async ({ page, open }) => {
  await open("traces", { selection: "..30000000" });
  await link(page, "Logs of these traces").click();
  await expect(link(page, "in traces with a span that matches duration<=30ms")).toBeVisible();
  await expect(messages(page)).toHaveText(["page served"]);
});

test("stack traces in the text, in JSON and in attributes are collapsed", async ({ page, open, send }) => {
  const stack = ["Boom", ...Array.from({ length: 10 }, (_, index) => `\tat a.B.f${index}(B.java:1)`)].join("\n");
  const service = "jobs";
  await send.logs([
    { service, text: stack },
    { service, text: JSON.stringify({ error: { stack } }) },
    { service, text: "job failed", attributes: { "exception.stacktrace": stack } },
  ]);
  await open("logs", { text: "service:jobs" });
  for (const index of [0, 1, 2]) {
    await messages(page).nth(index).click();
    await expect(page.locator(".stack-trace")).not.toContainText("f9");
    await button(page, "Show 6 more frames").click();
    await expect(page.locator(".stack-trace")).toContainText("f9");
  }
  await expectAccessible(page);
});
