// The span explorer, and the comparison of two traces.
import { encodeRange, MINUTE, SECOND } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { button, expectAccessible, link, panel, rows } from "./harness/page";
import { CHECKOUT, spanId, traceId, type Sender, type TestSpan } from "./harness/telemetry";

const job = (id: number, at: number, duration: number, zone: string, error?: string): TestSpan => ({
  id,
  name: `job ${id}`,
  at,
  duration,
  error,
  attributes: { zone, user: `user-${id}` },
});

/** Sends two slow spans, 20 fast ones and another slow one, and returns the parameters of their minute. */
async function sendJobs(send: Sender) {
  await send.trace(1, [job(1, 5500, 3000, "south"), job(2, 6500, 4000, "south", "timeout")]);
  await send.trace(
    2,
    Array.from({ length: 20 }, (_, index) => job(10 + index, index * SECOND + 500, 10, "north")),
  );
  await send.trace(3, [job(3, 50_500, 3500, "west")]);
  return { range: encodeRange({ start: send.origin, end: send.origin + MINUTE }) };
}

test("a region of the heatmap ranks attributes and lists its spans", async ({ page, open, send }) => {
  await open("traces", await sendJobs(send));
  const plot = page.getByRole("img", { name: "Spans by time and duration" });
  const width = await plot.evaluate((element) => element.clientWidth);
  await plot.dragTo(plot, { sourcePosition: { x: 2, y: 2 }, targetPosition: { x: width / 2, y: 40 } });
  await page.reload();
  await expect(panel(page, "Comparison")).toContainText("2 spans in the selection, 21 in the baseline");
  await expect(rows(page, "Comparison").first().getByRole("cell")).toHaveText(["zone south", "100%", "0%"]);
  await expect(rows(page, "Spans")).toHaveText([/job 2 error4 s/, /job 1 3 s/]);
  await expectAccessible(page);

  await button(page, "Slow against fast").click();
  await expect(rows(page, "Spans")).toHaveText([/job 3/, /job 2/, /job 1/]);
  await button(page, "Failed against successful").click();
  await expect(rows(page, "Spans")).toHaveText([/job 2/]);
  await link(page, "job 2").click();
  await expect(panel(page, "Span")).toContainText(spanId(2));
});

test("attribute values are counted, and filter the spans", async ({ page, open, send }) => {
  await open("traces", { ...(await sendJobs(send)), tab: "spans" });
  const user = page.getByRole("group", { name: "user", exact: true });
  await user.getByRole("button").click();
  await expect(user.getByRole("listitem")).toHaveCount(10);
  await button(user, "More values").click();
  await expect(user.getByRole("listitem")).toHaveCount(23);

  const zone = page.getByRole("group", { name: "zone" });
  await zone.getByRole("button").click();
  await expect(zone.getByRole("listitem")).toHaveText(["north20", "south2", "west1"]);
  await button(zone, "Include zone west").click();
  await expect(rows(page, "Spans")).toHaveText([/job 3/]);
  await button(zone, "Include zone south").click();
  await expect(rows(page, "Spans")).toHaveCount(3);
  await button(page, "Exclude status error").click();
  await expect(rows(page, "Spans")).toHaveText([/job 3/, /job 1/]);
});

test("the slowest are those of the whole range, even if newer ones tie", async ({ page, open, send }) => {
  await send.trace(1, [job(1, 0, 900, "a"), job(2, 1, 700, "a")]);
  // More spans than the first pass considers, in too few traces to fill the list.
  await send.trace(
    2,
    Array.from({ length: 5100 }, (_, index) => job(3 + index, 2, 300, "a")),
  );
  await Promise.all(Array.from({ length: 55 }, (_, index) => send.trace(3 + index, [job(9999, 10 + index, 5, "a")])));
  await open("traces", { order: "slowest" });
  await expect(panel(page, "Results")).toContainText("The slowest 50 traces");
  await expect(rows(page, "Traces")).toContainText([/job 1 /, /300 ms/, /job 9999/]);
  await link(page, "Spans").click();
  await expect(rows(page, "Spans")).toContainText([/900 ms/, /700 ms/, /300 ms/]);
  await expect(page.getByText("only 100 of the matching spans of each trace")).toBeVisible();
});

test("a trace opens at its matching span, and typed histograms are heatmaps", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await open("traces", { q: "{ } | histogram_over_time(duration) by (name)" });
  await expect(page.getByRole("img", { name: "Spans by time and duration" })).toHaveCount(4);
  await open("traces", { q: '{ name = "charge" } >> { } | histogram_over_time(duration)' });
  await expect(panel(page, "Latency")).toContainText("537 ms");
  await expect(rows(page, "Traces")).toHaveText([/bank: authorize, 500 ms/]);
  await link(page, "checkout").click();
  await expect(panel(page, "Span")).toContainText("card declined");
});

test("two traces are compared from the results, or with a typical trace", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await send.trace(2, [
    { id: 1, name: "checkout", at: -5000, duration: 100 },
    { id: 2, parent: 1, service: "cart", name: "read cart", at: -5000, duration: 50, attributes: { "cart.id": 7n } },
    { id: 3, parent: 1, service: "mail", name: "confirm", at: -4940, duration: 30 },
  ]);
  await open("traces");
  for (const id of [1, 2]) await page.getByRole("checkbox", { name: traceId(id) }).check();
  await link(page, "Compare the two traces").click();
  const expected = [
    /checkout\s*failed.*unset → error: cannot charge.*\+900 ms/,
    /charge\s*only in this trace/,
    /authorize\s*only in this trace/,
    /read cart.*cart.id 7 → 9007199254740993/,
    /confirm\s*only in the other.*−30 ms/,
  ];
  await expect(rows(page, "Aligned spans")).toHaveText(expected);
  await expect(panel(page, "Comparison")).toContainText(
    "difference is in bank: authorize (+500 ms in 1 call instead of 0)",
  );
  await expectAccessible(page);

  await open(`traces/${traceId(1)}`, { tab: "compare" });
  await expect(rows(page, "Aligned spans")).toHaveText(expected);
  await open(`traces/${traceId(2)}`, { tab: "compare" });
  await expect(page.getByText("no other successful trace")).toBeVisible();
});

test("stack traces leave the attributes of a span in view", async ({ page, open, send }) => {
  const stack = `KeyError: 'a'${"\n    at handler (app.js:1:1)\nCaused by: Error".repeat(60)}`;
  await send.trace(1, [
    { id: 1, name: "get", duration: 5, attributes: { "exception.stacktrace": stack, zone: "east" } },
  ]);
  await send.logs([{ text: stack, trace: 1, span: 1 }]);
  await open(`traces/${traceId(1)}`, { span: spanId(1) });
  await expect(page.locator(".log-excerpt")).toContainText("KeyError");
  await expect(page.getByText("east")).toBeInViewport();
  await expectAccessible(page);
});
