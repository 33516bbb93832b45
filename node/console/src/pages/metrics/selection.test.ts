// Tests the PromQL that the explorer generates.
import { expect, test } from "@playwright/test";
import type { Metric, MetricType } from "../../model/metrics";
import { parseFilters } from "../../model/promql";
import { HOUR, SECOND } from "../../model/time";
import { buildQuery, chooseFunction, defaultBreakdown } from "./selection";

function metric(type: MetricType, suffixes = [""], unit = ""): Metric {
  return { name: "x", type, unit, help: "", suffixes };
}

function query(of: Metric, wanted?: string, by: string[] = [], filters: string[] = [], step = SECOND) {
  return buildQuery({ metric: of, fn: chooseFunction(of, wanted), by, filters: parseFilters(filters) }, step);
}

test("each type has its default function, which also replaces one that does not suit it", () => {
  const cases: [Metric, string][] = [
    [metric("counter"), "sum(rate(x[5m]))"],
    [metric("up-down counter"), "sum(x)"],
    [metric("gauge"), "avg(x)"],
    [metric("gauge", [""], "bytes"), "sum(x)"],
    [metric("histogram", ["_bucket", "_count"]), "histogram_quantile(0.95, sum by (le) (rate(x_bucket[5m])))"],
    [metric("histogram"), "histogram_quantile(0.95, sum(rate(x[5m])))"],
    [metric("summary", ["", "_count", "_sum"]), "max by (quantile) (x)"],
    [metric("summary", ["_count", "_sum"]), "sum(rate(x_sum[5m])) / sum(rate(x_count[5m]))"],
    [metric("info"), "count(x)"],
  ];
  for (const [of, expected] of cases) expect(query(of, "constructor")).toBe(expected);
  expect(query(metric("histogram"), "events")).toBe("histogram_count(sum(rate(x[5m])))");
});

test("the first value of a host's counter is not an increase", () => {
  expect(query({ ...metric("counter"), name: "system_x" })).toBe("sum(rate(system_x[5m] anchored))");
});

test("a rate covers the whole step", () => {
  expect(query(metric("counter"), "rate", [], [], HOUR)).toBe("sum(rate(x[1h]))");
});

test("labels and values from a link cannot carry syntax, and values of one label are alternatives", () => {
  expect(query(metric("gauge"), "max", ["a) or (b"], ["c=1.0", 'c="', "d!=", "e"])).toBe(
    String.raw`max by ("a) or (b") (x{c=~"1\\.0|\"", d!=""})`,
  );
});

test("the default breakdown keeps tenants apart, and states or else services", () => {
  const by = (labels: string[], ...filters: string[]) =>
    defaultBreakdown(metric("counter"), labels, parseFilters(filters));
  expect(by(["cpu", "service_name", "state"])).toEqual(["state"]);
  expect(by(["job", "service_name"])).toEqual(["service_name"]);
  expect(by(["job", "service_name"], "service_name=a")).toEqual([]);
  expect(by(["__tenant_id__", "job"])).toEqual(["__tenant_id__", "job"]);
  expect(by(["__tenant_id__", "job"], "__tenant_id__=a")).toEqual(["job"]);
});
