// What the user can do with results: wrap them, chart them by a field and download them.
import { formatUnixNano, toNanos } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { button, downloaded, expectAccessible, legendColor, link, messages, panel } from "./harness/page";
import { CHECKOUT, spanId, traceId } from "./harness/telemetry";

test("a long line wraps on request", async ({ page, open, send }) => {
  await send.logs([{ text: `${"long ".repeat(200)}end` }]);
  await open("logs");
  await expect(messages(page)).toHaveText(/…$/);
  await button(page, "Wrap lines").click();
  await page.reload();
  await expect(messages(page)).toHaveText(/end$/);
  for (const width of [1400, 390]) {
    await page.setViewportSize({ width, height: 900 });
    const hidden = (cell: HTMLElement) => [cell.scrollWidth - cell.clientWidth, cell.scrollHeight - cell.clientHeight];
    expect(await messages(page).evaluate(hidden)).toEqual([0, 0]);
  }
});

test("the volume of logs and of spans can be charted by a field", async ({ page, open, send }) => {
  const zones = ["west", "east", "west"];
  await send.logs(zones.map((zone) => ({ text: "ready", attributes: { zone } })));
  await send.trace(
    1,
    zones.map((zone, index) => ({ id: index + 1, name: "get", duration: 5, attributes: { zone } })),
  );
  const legend = panel(page, "Volume").locator(".legend button");
  for (const { view, usual } of [
    { view: "logs", usual: "info" },
    { view: "traces", usual: "unset" },
  ]) {
    await open(view);
    await page.getByRole("button", { name: /^zone/ }).click();
    await button(page, "Chart by zone").click();
    await expect(legend).toHaveText(["west", "east"]);
    await expectAccessible(page);
    await page.getByRole("button", { name: /^Remove by/ }).click();
    await expect(legend).toHaveText([usual]);
  }
});

test("a service has one colour in adjacent charts", async ({ page, open, send }) => {
  await send.gauge(
    "all",
    ["cart", "frontend", "payment"].map((service) => ({ service, value: 1 })),
  );
  await send.gauge(
    "some",
    ["frontend", "payment"].map((service) => ({ service, value: 1 })),
  );
  await open("metrics");
  for (const service of ["frontend", "payment"])
    expect(await legendColor(panel(page, "some"), service)).toBe(await legendColor(panel(page, "all"), service));
});

test("lines, charts, spans and traces can be downloaded", async ({ page, open, send }) => {
  await send.logs([{ text: 'said "no", twice', attributes: { user: "=cmd" } }]);
  await send.trace(1, CHECKOUT);
  await open("logs");
  const [header, line] = (await downloaded(button(page, "Download the lines as CSV"))).split("\r\n");
  expect(header).toMatch(/^time,message,.*service_name.*,user$/);
  expect(line).toContain(`${formatUnixNano(toNanos(send.origin))},"said ""no"", twice",`);
  expect(line).toMatch(/,'=cmd$/);
  expect(await downloaded(button(page, "Download the chart as CSV"))).toMatch(/^time,info\r\n.*Z,1\r\n/s);

  await open("traces", { tab: "spans", text: "service:bank" });
  expect(await downloaded(button(page, "Download the spans as CSV"))).toContain(
    `${traceId(1)},${spanId(3)},bank,authorize,500,`,
  );
  await link(panel(page, "Results"), "Traces").click();
  expect(await downloaded(button(page, "Download the traces as CSV"))).toContain(`${traceId(1)},web,checkout,1000`);
  await link(page, "checkout").click();
  const trace = await downloaded(button(page, "Download the trace as JSON"));
  expect(JSON.parse(trace).spans).toHaveLength(CHECKOUT.length);
  expect(trace).toContain("9007199254740993");
});
