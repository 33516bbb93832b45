// Charts that show an estimate before the exact result. The tests answer the metric queries themselves.
import type { Page, Route } from "@playwright/test";
import { SECOND } from "../src/model/time";
import { expect, test } from "./harness/fixtures";
import { button, expectAccessible, hoverChart, loaded, panel, runQuery } from "./harness/page";
import { CHECKOUT } from "./harness/telemetry";

const QUERY = "{ } | count_over_time()";
const MESSAGE = "estimate from 2 of 64 shards";
const LABEL = "Estimate from 3.1% of traces";

const paramsOf = (route: Route) => new URL(route.request().url()).searchParams;

function constantSeries(route: Route, sample: object) {
  const seconds = (name: string) => Number(paramsOf(route).get(name));
  const samples = [];
  for (let time = seconds("start"); time <= seconds("end"); time += seconds("step"))
    samples.push({ timestampMs: String(time * SECOND), ...sample });
  return [{ labels: [], samples }];
}

const answerExactly = (route: Route) => route.fulfill({ json: { series: constantSeries(route, { value: 104 }) } });

/** Answers the requests for an estimate, and holds back the others. */
async function serveEstimates(page: Page) {
  const queries: string[] = [];
  const held: Route[] = [];
  await page.route(/tempo\/api\/metrics\/query_range/, async (route) => {
    const query = paramsOf(route).get("q") ?? "";
    queries.push(query);
    if (!query.includes("sample=true")) return void held.push(route);
    const bounds = paramsOf(route).get("bounds") === "true" && { lower: 70, upper: 130 };
    await route.fulfill({
      headers: { Warning: `199 oteld "${MESSAGE}"` },
      json: {
        series: constantSeries(route, { value: 100, ...bounds }),
        status: "PARTIAL",
        message: MESSAGE,
        metrics: { completedJobs: 2, totalJobs: 64 },
      },
    });
  });
  async function nextHeld(): Promise<Route> {
    await expect.poll(() => held.length).toBe(1);
    return held.pop() as Route;
  }
  return { queries, nextHeld };
}

/** Returns the share of the middle column of the chart that has the opacity of a band. */
function bandShare(page: Page): Promise<number> {
  return page.locator(".chart canvas").evaluate((canvas: HTMLCanvasElement) => {
    const pixels = canvas.getContext("2d")?.getImageData(canvas.width / 2, 0, 1, canvas.height).data ?? [];
    const opacities = [...pixels].filter((_, index) => index % 4 === 3).map((alpha) => alpha / 255);
    return opacities.filter((opacity) => Math.abs(opacity - 0.25) < 0.02).length / canvas.height;
  });
}

test("a marked estimate precedes the exact result, and remains if that fails", async ({ page, open }) => {
  const { queries, nextHeld } = await serveEstimates(page);
  const graph = panel(page, "Graph");
  await open("traces", { q: QUERY });

  await test.step("the estimate has a label and a band, and no warning", async () => {
    await expect(graph.getByRole("status")).toHaveText(`${LABEL}, refining…`);
    await expect.poll(() => bandShare(page)).toBeGreaterThan(0.25);
    await expect(await hoverChart(graph, 0.5)).toContainText("≈ 10070 – 130");
  });

  await test.step("the exact result replaces it", async () => {
    await answerExactly(await nextHeld());
    await expect(graph).not.toContainText(/estimate/i);
    await expect.poll(() => bandShare(page)).toBeLessThan(0.05);
    await expect(await hoverChart(graph, 0.6)).toHaveText(/value104$/);
    expect(queries.splice(0)).toEqual([`${QUERY} with(sample=true)`, QUERY]);
  });

  await test.step("a refresh asks only for the exact result", async () => {
    await button(page, "Refresh").click();
    await answerExactly(await nextHeld());
    await loaded(page);
    expect(queries.splice(0)).toEqual([QUERY]);
  });

  await test.step("a new query cancels the exact request", async () => {
    await runQuery(page, "{ } | rate() with(a=1)");
    const request = (await nextHeld()).request();
    // The page repeats its previous query until it has resolved the new search.
    expect(queries.slice(-2)).toEqual(["{ } | rate() with(a=1, sample=true)", "{ } | rate() with(a=1)"]);
    await runQuery(page, "{ } | rate()");
    await expect.poll(() => request.failure()?.errorText).toBe("net::ERR_ABORTED");
  });

  await test.step("a failure keeps the estimate", async () => {
    await (await nextHeld()).fulfill({ status: 504, body: "query timed out" });
    await expect(graph.getByRole("status")).toHaveText([LABEL, /Cannot load the exact result: query timed out/]);
    expect(await bandShare(page)).toBeGreaterThan(0.25);
    await expectAccessible(page);
  });
});

test("a typed sample hint makes the estimate final, but not for an alert", async ({ page, open }) => {
  const { queries, nextHeld } = await serveEstimates(page);
  await open("traces", { q: `${QUERY} with(sample=true)` });
  await expect(panel(page, "Graph").getByRole("status")).toHaveText(LABEL);
  await button(page, "Create alert").click();
  await answerExactly(await nextHeld());
  await expect(panel(page, "Preview")).toBeVisible();
  expect(queries).toEqual([`${QUERY} with(sample=true)`, QUERY]);
});

test("an exact answer needs one request", async ({ page, open }) => {
  const queries: (string | null)[] = [];
  await page.route(/tempo\/api\/metrics\//, (route) => {
    queries.push(paramsOf(route).get("q"));
    return route.fulfill({ status: 206, headers: { Warning: '199 oteld "shard 3 is down"' }, json: { series: [] } });
  });
  await open("traces", { q: QUERY });
  await expect(panel(page, "Graph").getByRole("status")).toContainText("This result may be incomplete");
  expect(queries).toEqual([`${QUERY} with(sample=true)`]);
});

test("a comparison shows an estimate, and then declines it", async ({ page, open }) => {
  const comparison = "{ } | compare({ status = error })";
  const counts = (inSelection: number) =>
    Object.entries({ selection: inSelection, selection_total: 1000, baseline: 100, baseline_total: 1000 }).map(
      ([type, value]) => ({
        labels: [
          { key: "__meta_type", value: { stringValue: type } },
          { key: "span.region", value: { stringValue: type.endsWith("_total") ? "nil" : "north" } },
        ],
        value,
      }),
    );
  const exact: Route[] = [];
  await page.route(/tempo\/api\/metrics\/query\?/, (route) => {
    if (paramsOf(route).get("q") !== `${comparison} with(sample=true)`) return void exact.push(route);
    return route.fulfill({
      json: { series: counts(800), status: "PARTIAL", metrics: { completedJobs: 2, totalJobs: 64 } },
    });
  });
  await open("traces", { q: comparison });
  const result = panel(page, "Comparison");
  await expect(result.getByRole("status")).toContainText(LABEL);
  await expect(result).toContainText("80%");
  await expect.poll(() => exact.map((route) => paramsOf(route).get("q"))).toEqual([`${comparison} with(sample=false)`]);
  await exact[0]?.fulfill({ json: { series: counts(770) } });
  await expect(result).toContainText("77%");
  await expect(result.getByRole("status")).toHaveCount(0);
});

test("charts that load together repeat only their estimated queries", async ({ page, open, send }) => {
  await send.trace(1, CHECKOUT);
  const { queries, nextHeld } = await serveEstimates(page);
  // The server answers all but the durations, and exactly.
  await page.route(/tempo\/api\/metrics\/query_range/, (route) =>
    paramsOf(route).get("q")?.includes("quantile_over_time") ? route.fallback() : route.continue(),
  );
  const rates: string[] = [];
  page.on("request", (request) => /tempo.*rate%28/.test(request.url()) && rates.push(request.url()));
  await open("services", { service: "web" });
  await expect(page.getByText(`${LABEL}, refining…`)).toBeVisible();
  await expect(panel(page, "Duration")).toContainText("estimate");
  await answerExactly(await nextHeld());
  await loaded(page);
  await expect(panel(page, "Duration")).not.toContainText("estimate");
  expect(queries).toHaveLength(2);
  expect(rates).toHaveLength(2);
});
