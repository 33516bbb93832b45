// Searching and reading logs.
import { encodeRange, SECOND } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import {
  button,
  editor,
  expectAccessible,
  heading,
  hoverChart,
  link,
  loaded,
  messages,
  panel,
  rows,
  runQuery,
  searchBox,
} from "./harness/page";
import { CHECKOUT, traceId } from "./harness/telemetry";

test.beforeEach(({ send }) =>
  send.logs([
    { text: "order 1 placed", attributes: { region: "north" } },
    { text: "Timeout (after 5s)", level: "ERROR", attributes: { region: "south" }, trace: 1, span: 3 },
    { text: "cache warmed", service: "cart" },
    { text: "order 2 placed", attributes: { region: "north" } },
  ]),
);

test("fields have counts, and a click includes or excludes a value", async ({ page, open }) => {
  await open("logs");
  const values = (name: string) => page.getByRole("group", { name }).getByRole("listitem");
  await expect(values("service_name")).toHaveText([/web\s*3/, /cart\s*1/]);
  await button(page, "Exclude service_name cart").click();
  await page.getByRole("button", { name: /^region/ }).click();
  await expect(values("region")).toHaveText([/north\s*2/, /south\s*1/]);
  await button(page, "Include region north").click();
  await expect(messages(page)).toHaveText(["order 2 placed", "order 1 placed"]);
  await button(page, "Include region south").click();
  await expect(searchBox(page)).toHaveValue("-service:cart region:north region:south");
  await expect(messages(page)).toHaveCount(3);
  await button(page, "Include region north").click();
  await expect(messages(page)).toHaveText(["Timeout (after 5s)"]);
  await page.goBack();
  await expect(messages(page)).toHaveCount(3);
});

test("the URL restores the query, the search, the columns and the open line", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await open("logs");
  await button(page, "Edit as LogQL").click();
  await runQuery(page, '{service_name="web"} | json # not JSON');
  await searchBox(page).fill('"timeout ("');
  await button(page, "Run").click();
  await expect(messages(page)).toHaveCount(1);
  await messages(page).click();
  await button(page, "Toggle the column region").click();

  await page.reload();
  await expect(editor(page)).toContainText("| json");
  await expect(messages(page).locator("mark")).toHaveText("Timeout (");
  await expect(page.getByRole("cell", { name: "south", exact: true })).toBeVisible();
  await expect(panel(page, "Volume").getByRole("button", { name: /^(error|info)$/ })).toHaveText(["error"]);
  await expectAccessible(page);
  await link(page, "Open the trace").click();
  await expect(heading(page)).toHaveText("web: checkout");
  await expect(page.getByRole("treeitem", { selected: true })).toContainText("authorize");
});

test("the histogram counts lines by level, and dragging zooms", async ({ page, open, send }) => {
  await send.logs([{ text: "later", level: "WARN", at: 7500 }]);
  await open("logs", { range: encodeRange({ start: send.origin, end: send.origin + 10 * SECOND }) });
  await loaded(page);
  await expect(await hoverChart(page, 0.75)).toContainText(/warn\s*1$/);
  await hoverChart(page, 0.5);
  await page.mouse.down();
  await hoverChart(page, 0.9);
  await page.mouse.up();
  await expect(messages(page)).toHaveText(["later"]);
});

test("surrounding lines come from the same source, regardless of filters", async ({ page, open }) => {
  await open("logs", { text: "level:error" });
  await messages(page).click();
  await link(page, "Surrounding lines").click();
  await page.reload();
  const dialog = page.getByRole("dialog");
  await expect(dialog.locator("pre")).toHaveText([
    "order 1 placed region=north",
    "Timeout (after 5s) region=south",
    "order 2 placed region=north",
  ]);
  await expect(dialog.locator("[aria-current=true]")).toContainText("Timeout");
  await expectAccessible(page);
  await page.keyboard.press("Escape");
  await expect(page).not.toHaveURL(/around/);
});

test("surrounding lines centre on the chosen line among many with its timestamp", async ({ page, open, send }) => {
  await send.logs(Array.from({ length: 100 }, (_, index) => ({ text: `tie ${index}`, at: 50 })));
  await open("logs", { text: '"tie 60"' });
  await messages(page).click();
  await link(page, "Surrounding lines").click();
  await expect(page.locator("dialog [aria-current=true] pre")).toHaveText("tie 60");
  await expect(page.locator("dialog pre")).toHaveCount(41);
});

test("a structured line offers its fields, and colour codes are hidden", async ({ page, open, send }) => {
  await send.logs(['{"plan":"pro"}', "\x1b[31mno plan\x1b[0m"].map((text) => ({ text })));
  await open("logs", { text: "plan" });
  await expect(messages(page)).toHaveText(["no plan", '{"plan":"pro"}']);
  await messages(page).last().click();
  await link(page, "Extract json fields").click();
  await button(page, "Include plan pro").press("Enter");
  await expect(messages(page)).toHaveCount(1);
  await expect(button(page, "Include plan pro")).toBeFocused();
});

test("a pattern leads to its lines", async ({ page, open }) => {
  await open("logs", { tab: "patterns" });
  await expect(rows(page, "Patterns").first().getByRole("cell")).toHaveText(["2", "", "info", "order <_> placed"]);
  await expectAccessible(page);
  await link(page, "order <_> placed").click();
  await expect(messages(page)).toHaveText(["order 2 placed", "order 1 placed"]);
});

test("a long result says that it is cut, and older lines can be reached", async ({ page, open, send }) => {
  await send.logs(Array.from({ length: 1000 }, (_, index) => ({ text: `line ${index}`, at: 100 + index / 2 })));
  await open("logs");
  await expect(messages(page)).toHaveCount(200);
  await page.getByText("Show more").click();
  await page.getByText("Show older lines").click();
  await expect(messages(page).last()).toHaveText("order 1 placed");
});

test("a metric query draws a graph, and an invalid query shows the server's reason", async ({ page, open }) => {
  await open("logs", { q: 'sum by (service_name) (count_over_time({service_name=~".+"}[1h]))' });
  await expect(await hoverChart(page, 0.99)).toContainText(/web\s*3\s*cart\s*1/);
  await runQuery(page, "{service_name}");
  await expect(page.getByRole("alert")).toContainText(/The query was rejected.*parse error/);
});

test("an event without a body shows its name, and its pattern finds it", async ({ page, open, send }) => {
  await send.logs([
    { text: "", otlp: { body: undefined, eventName: "cart.emptied" } },
    { text: "has a body", otlp: { eventName: "cart.filled" } },
  ]);
  await open("logs");
  await expect(messages(page)).toContainText(["has a body", "cart.emptied"]);
  await link(page, "Patterns").click();
  await link(page, "cart.emptied").click();
  await expect(messages(page)).toHaveText(["cart.emptied"]);
});

test("a field says that it has more values, and lists them", async ({ page, open, send }) => {
  await send.logs(Array.from({ length: 12 }, (_, index) => ({ text: "started", service: `worker-${index}` })));
  await open("logs");
  const field = page.getByRole("group", { name: "service_name" });
  await expect(field.getByRole("listitem")).toHaveCount(10);
  await button(field, "More values").click();
  await expect(field.getByRole("listitem")).toHaveCount(14);
  await expect(field).not.toContainText("most frequent");
});

test("a link scrolls to its expanded line", async ({ page, open, send }) => {
  await send.logs(Array.from({ length: 190 }, (_, index) => ({ text: `line ${index}.`, at: 100 + index })));
  await open("logs");
  await page.getByText("line 40.").click();
  await page.reload();
  await expect(page.locator(".u-over")).toBeAttached();
  await loaded(page);
  await expect(page.locator(".log-details pre")).toBeInViewport();
});

test("an expanded JSON line is indented, and its trace id is a link", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  await send.logs([{ text: JSON.stringify({ plan: "pro", trace_id: traceId(1) }) }]);
  await open("logs", { text: "plan" });
  await messages(page).click();
  await expect(page.locator(".log-details pre")).toHaveText(/^\{\n  "plan": "pro",\n/);
  await link(page, traceId(1)).click();
  await expect(heading(page)).toHaveText("web: checkout");
});
