// The expressions and the preview of alerts.
import { expect, test } from "@playwright/test";
import {
  buildExpression,
  firingPeriods,
  isRateOrCount,
  parseExpression,
  previewGrid,
  searchOf,
  selectSeries,
  splitThreshold,
  suggestThreshold,
  unselectSeries,
  withRange,
} from "./alert";
import { DAY, MINUTE } from "./time";

test("an expression compares the whole query, and can be edited again", () => {
  const condition = { operator: "<", threshold: 1e-7 } as const;
  const expression = buildExpression({ language: "promql", query: "a or b # why" }, condition);
  expect(expression).toBe("(a or b # why\n) < 0.0000001");
  expect(parseExpression("promql", expression)).toEqual({ query: "a or b # why\n", ...condition, isGapZero: false });
  expect(parseExpression("promql", "a or b > 5")).toBeUndefined();
  expect(buildExpression({ language: "traceql", query: "{} | rate() with (exemplars=true)" }, condition)).toBe(
    "{} | rate() < 0.0000001",
  );
});

test("no data counts as 0 in one series without labels", () => {
  const condition = { operator: "<", threshold: 1, isGapZero: true } as const;
  const expression = buildExpression({ language: "promql", query: "rate(a[5m])" }, condition);
  expect(expression).toBe("(sum(rate(a[5m])) or vector(0)) < 1");
  expect(parseExpression("promql", expression)).toEqual({ query: "rate(a[5m])", ...condition });
  expect(parseExpression("promql", "(sum(a) + sum(b) or vector(0)) < 1")?.isGapZero).toBe(false);
  const query = '{ name = "| rate() by (a)" } | rate() by (span."b)", status)';
  expect(buildExpression({ language: "traceql", query }, condition)).toBe('{ name = "| rate() by (a)" } | rate() < 1');
});

test("ratios, quantiles and gauges are not rates or counts", () => {
  const counts = (query: string) => isRateOrCount({ language: query.startsWith("{") ? "traceql" : "promql", query });
  expect(['sum(rate(a{b="/"}[5m]))', "count by (a) (up)", "{} | count_over_time()"].map(counts)).not.toContain(false);
  const others = ["up", "rate(a[5m]) / rate(b[5m])", "histogram_quantile(0.9, rate(a[5m]))", "{} | avg_over_time(.a)"];
  expect(others.map(counts)).not.toContain(true);
});

test("the suggested threshold catches a current incident", () => {
  function suggest(operator: "<" | ">", ...runs: [count: number, value: number][]) {
    const values = runs.flatMap(([count, value]) => Array<number>(count).fill(value));
    const grid = { start: 0, end: (values.length - 1) * MINUTE, step: MINUTE };
    return suggestThreshold({ grid, series: [{ labels: {}, values }] }, operator);
  }
  expect(suggest(">", [60, 10])).toBe(12);
  expect(suggest(">", [55, 10], [5, 50])).toBe(30);
  expect(suggest(">", [20, 10], [40, 50])).toBe(30);
  expect(suggest("<", [40, 0], [20, 10])).toBe(5);
  expect(suggest("<", [5, 10], [55, 0])).toBe(5);
  expect(suggest("<", [55, 10], [5, 6])).toBe(8);
});

test("the window replaces ranges only if they are all equal", () => {
  expect(withRange('a{b="[1m]"}[1m] / c[1m]', 5 * MINUTE)).toBe('a{b="[1m]"}[5m] / c[5m]');
  expect(withRange("a[$__interval] / c[1d]", 5 * MINUTE)).toBe("a[5m] / c[1d]");
});

test("a TraceQL series is selected by a filter and its quantile", () => {
  const query = "{ } | quantile_over_time(duration, 0.5, 0.99) by (span.code)";
  expect(selectSeries({ language: "traceql", query }, { p: "0.99", "span.code": "500" })).toBe(
    '{ } | { (span.code = 500 || span.code = "500") } | quantile_over_time(duration, 0.99) by (span.code)',
  );
});

test("the selection of a series can be undone", () => {
  const cases = [
    ["promql", "sum by (a, b) (rate(c[5m]))", { a: 'x", "", "")', b: "" }],
    ["logql", 'sum by (level) (rate({a="b"} [5m]))', { level: "error" }],
    ["traceql", "{ } | rate() by (status, span.code)", { status: "error", "span.code": "500" }],
    ["traceql", "{ } | quantile_over_time(duration, 0.5, 0.95, 0.99) by (name)", { p: "0.95", name: "GET /{id}" }],
  ] as const;
  for (const [language, query, labels] of cases) {
    const selected = selectSeries({ language, query }, labels) ?? "";
    expect([query, selected].map((query) => unselectSeries({ language, query }))).toEqual([query, query]);
  }
  const filtered = '{ } | { name = "a" } | rate() by (status)';
  expect(unselectSeries({ language: "traceql", query: filtered })).toBe(filtered);
});

test("a threshold is split off only if it applies to the whole expression", () => {
  expect(splitThreshold("(a or b) >= -1e3")).toEqual({ query: "a or b", threshold: "-1e3" });
  expect(splitThreshold('(a{b="or"}) / (c > 0)<0.5\n')).toEqual({ query: '(a{b="or"}) / (c > 0)', threshold: "0.5" });
  expect(splitThreshold("{ .a > 1 } | rate() > 2")).toEqual({ query: "{ .a > 1 } | rate()", threshold: "2" });
  for (const expression of ["a", "a > b", "a > bool 1", "a > 1 and b > 2", "a # > 1", 'a{b="> 1"}'])
    expect(splitThreshold(expression), expression).toBeUndefined();
});

test("a series fires after the condition has held long enough, and a gap resets it", () => {
  const values = [9, 9, 9, 5, 9, null, 9, 9];
  const matrix = { grid: { start: 0, end: 7 * MINUTE, step: MINUTE }, series: [{ labels: {}, values }] };
  const minutes = (hold: number) =>
    firingPeriods(matrix, { operator: ">", threshold: 5 }, hold * MINUTE).map(
      ({ start, end }) => `${start / MINUTE}-${end / MINUTE}`,
    );
  expect(minutes(0)).toEqual(["0-3", "4-5", "6-8"]);
  expect(minutes(1)).toEqual(["1-3", "7-8"]);
  expect(minutes(3)).toEqual([]);
});

test("a long preview has a coarser step, or in TraceQL a shorter period", () => {
  const range = { start: 0, end: 30 * DAY };
  expect(previewGrid("promql", range, 5 * MINUTE).step).toBe(30 * MINUTE);
  expect(previewGrid("traceql", range, MINUTE)).toEqual({ start: 29 * DAY + MINUTE, end: 30 * DAY, step: MINUTE });
});

test("the search of an expression ends before its aggregation", () => {
  const logs = (query: string) => searchOf({ language: "logql", query });
  const joined = '{a="[b"} | trace_id in traces(`{ } | rate()`)';
  expect(logs(`(sum by (a) (count_over_time(${joined}\n| drop __error__ [5m]))) > 1`)).toBe(joined);
  expect(logs('max_over_time({a="b"} | json | unwrap took [1m]) > 1')).toBe('{a="b"} | json');
  expect(logs('rate(({a="b"} |= "c")[1m]) > 1')).toBeUndefined();
  expect(logs("vector(1)")).toBeUndefined();
  expect(searchOf({ language: "traceql", query: '{ name = "| rate(" } | rate() > 1' })).toBe('{ name = "| rate(" }');
  expect(searchOf({ language: "promql", query: 'rate({a="b"}[5m]) > 1' })).toBeUndefined();
});
