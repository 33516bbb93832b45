// The Senders page, and the hints that lead to it.
import { encodeRange, MINUTE } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { button, expectAccessible, heading, link, loaded, messages, panel, rows } from "./harness/page";
import { CHECKOUT, type Sender } from "./harness/telemetry";

const DOCTOR = /api\/v1\/doctor/;

async function sendFaults(send: Sender) {
  await send.trace(1, CHECKOUT);
  await send.trace(2, [{ id: 1, service: "chatty", name: "chat", duration: 5, otlp: { droppedAttributesCount: 91 } }]);
  await send.logs([
    { service: "ahead", text: "early", at: 10 * MINUTE },
    { service: "unknown_service:java", text: "nameless" },
    { service: "ancient", text: "rejected", otlp: { timeUnixNano: "1" } },
  ]);
}

test("problems have remedies to copy, and lead to the telemetry", async ({ page, open, send }) => {
  await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await sendFaults(send);
  await open("senders");
  await expect(page.locator(".problem .badge")).toHaveText([
    "Clock skew",
    "Rejected data",
    "Dropped attributes",
    "Missing service name",
  ]);
  await expect(page.getByText("4 problems in 4 of 8 services")).toBeVisible();
  await expect(panel(page, "chatty")).toContainText(/at least 1 affected · last seen .*lost 91 of its attributes/);
  await expect(panel(page, "chatty").locator("code")).toHaveText("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT");
  await expectAccessible(page);
  await button(page, "Copy OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT").click();
  await expect.poll(() => page.evaluate(() => navigator.clipboard.readText())).toBe("OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT");

  await page.setViewportSize({ width: 400, height: 800 });
  await expect(page.getByRole("main")).toHaveJSProperty("scrollWidth", 400);
  await link(panel(page, "chatty"), "Traces").click();
  await expect(rows(page, "Traces")).toHaveText([/chat/]);
  await page.goBack();
  await link(panel(page, "unknown_service:java"), "Logs").click();
  await expect(messages(page)).toHaveText(["nameless"]);

  // A fixed range ends where it says, and so omits the clock that is ahead.
  await open("senders", { range: encodeRange({ start: send.origin - MINUTE, end: send.origin + MINUTE }) });
  await expect(page.locator(".problem .badge")).toHaveText(["Dropped attributes", "Missing service name"]);
});

test("no telemetry, no problems and a partial result look different", async ({ page, open, send }) => {
  await open("senders");
  await expect(page.getByText("No telemetry to examine")).toBeVisible();
  await send.trace(1, CHECKOUT);
  await button(page, "Refresh").click();
  await expect(page.locator(".notice[data-tone=good]")).toContainText("No problems found in 4 services");
  await expectAccessible(page);

  await page.route(DOCTOR, (route) => route.fulfill({ json: { services: 4, findings: [], warnings: ["a is down"] } }));
  await button(page, "Refresh").click();
  await page.getByText("This result may be incomplete").click();
  await expect(page.getByText("a is down")).toBeVisible();
  await expect(page.locator(".notice[data-tone=good]")).toHaveCount(0);
});

test("the overview and an affected service have a hint", async ({ page, open, send }) => {
  await sendFaults(send);
  await open("");
  await expect(link(page, "4 sender problems")).toBeVisible();
  await expectAccessible(page);
  await link(page, "4 sender problems").click();
  await link(panel(page, "chatty"), "Open the service").click();
  await expect(heading(page)).toHaveText("chatty");
  await link(page, "1 sender problem").click();
  await expect(page.locator(".problem")).toHaveCount(1);
  await button(page, "Remove service=chatty").click();
  await expect(page.locator(".problem")).toHaveCount(4);

  await Promise.all([page.waitForResponse(DOCTOR), open("services", { service: "web" })]);
  await loaded(page);
  await expect(page.getByText("sender problem")).toHaveCount(0);
});

test("a hint is requested after the content, which does not wait for it", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  let hadContent: Promise<boolean> | undefined;
  await page.route(DOCTOR, () => void (hadContent = page.getByRole("table").first().isVisible()));
  for (const [view, params] of [[""], ["services", { service: "web" }]] as Parameters<typeof open>[]) {
    hadContent = undefined;
    await open(view, params);
    await expect.poll(() => hadContent).toBe(true);
    await loaded(page);
  }
});
