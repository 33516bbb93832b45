// Tests the grouping of series into metrics.
import { expect, test } from "@playwright/test";
import { groupMetrics, matchesSearch, type Metadata } from "./metrics";

function types(series: string, ...declared: Partial<Metadata>[]) {
  const metadata = declared.map((entry) => ({ name: "x", type: "unknown", unit: "", help: "", ...entry }));
  return groupMetrics(series.split(" "), metadata).map(({ name, type }) => `${name} ${type}`);
}

test("without metadata, the suffixes decide the type", () => {
  expect(types("a_bucket a_count a_sum b b_count b_sum c_total d_info e e_count")).toEqual([
    "a histogram",
    "b summary",
    "c_total counter",
    "d_info info",
    "e gauge",
    "e_count gauge",
  ]);
});

test("metadata overrides the suffixes", () => {
  expect(types("x_total", { name: "x_total", type: "gauge" })).toEqual(["x_total gauge"]);
  expect(types("x", { type: "counter" })).toEqual(["x counter"]);
  expect(types("x", { type: "gauge", additive: true })).toEqual(["x up-down counter"]);
  expect(types("x x_count x_sum", { type: "histogram" })).toEqual(["x histogram"]);
  expect(types("x_count x_sum", { name: "x_count", type: "gauge" })).toEqual(["x_count gauge", "x_sum gauge"]);
  expect(types("x x_total", { type: "gauge" })).toEqual(["x gauge", "x_total counter"]);
});

test("a search takes words in any order, and OpenTelemetry's names", () => {
  const [metric] = groupMetrics(["http_server_duration_total"], []);
  const matches = (search: string) => matchesSearch(metric!, search);
  expect(["", "Duration http.server", "counter", "http client"].map(matches)).toEqual([true, true, true, false]);
});
