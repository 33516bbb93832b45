// Turns a metric, a function, a breakdown and filters into PromQL.
import type { Metric } from "../../model/metrics";
import { filterMatchers, labelName, metricSelector, type Filter } from "../../model/promql";
import { durationLiteral } from "../../model/source";
import { TENANT_LABEL } from "../../model/tenants";
import { MINUTE } from "../../model/time";
import { PER_SECOND, rateUnit } from "../../model/units";

/** Has several samples of an SDK that exports once a minute, which is the default. */
const WINDOW_MIN = 5 * MINUTE;

export const FUNCTIONS = {
  rate: "Rate",
  avg_rate: "Average rate",
  increase: "Increase",
  sum: "Sum",
  avg: "Average",
  min: "Minimum",
  max: "Maximum",
  p50: "p50",
  p90: "p90",
  p95: "p95",
  p99: "p99",
  quantiles: "Highest quantiles",
  mean: "Mean",
  events: "Count per second",
  series: "Number of series",
};

export type FunctionName = keyof typeof FUNCTIONS;

export interface Selection {
  metric: Metric;
  fn: FunctionName;
  by: string[];
  filters: Filter[];
}

/** Returns the functions that suit a metric. */
export function functionsOf({ type, suffixes }: Metric): FunctionName[] {
  switch (type) {
    case "counter":
      return ["rate", "avg_rate", "increase"];
    case "histogram":
      return ["p50", "p90", "p95", "p99", "mean", "events"];
    case "summary":
      return suffixes.includes("") ? ["quantiles", "mean", "events"] : ["mean", "events"];
    case "info":
      return ["series"];
    default:
      return ["sum", "avg", "min", "max"];
  }
}

/** Returns `wanted` if it suits the metric, or else the default. */
export function chooseFunction(metric: Metric, wanted?: string): FunctionName {
  const functions = functionsOf(metric);
  const chosen = functions.find((fn) => fn === wanted);
  if (chosen) return chosen;
  if (metric.type === "histogram") return "p95";
  // Sizes add up, even if their sender declares them as gauges.
  if (metric.type === "gauge" && metric.unit !== "bytes") return "avg";
  return functions[0] ?? "avg";
}

/** Returns the labels that divide a whole into parts, such as idle and busy. A total over them says little. */
export function stateLabels({ type }: Metric, labels: string[]): string[] {
  if (type === "histogram" || type === "summary" || type === "info") return [];
  const states = labels.filter((label) => /(^|_)(state|mode|direction)$/.test(label));
  return states.length > 0 ? states : labels.filter((label) => /^type$|_memory_type$/.test(label));
}

/** Keeps tenants apart, and within them states, or else services. */
export function defaultBreakdown(metric: Metric, labels: string[], filters: Filter[]): string[] {
  const states = stateLabels(metric, labels);
  const tenant = labels.includes(TENANT_LABEL) && !isFixed(TENANT_LABEL, filters) ? [TENANT_LABEL] : [];
  if (states.length > 0) return [...tenant, ...states];
  const service = ["service_name", "service", "job"].find((label) => labels.includes(label));
  return service && !isFixed(service, filters) ? [...tenant, service] : tenant;
}

/** Tests whether the filters leave a label only one value. */
export function isFixed(label: string, filters: Filter[]): boolean {
  return filters.filter((filter) => filter.label === label && filter.operator === "=").length === 1;
}

/** Returns the range of rates. It covers the step, so that no burst falls between two points. */
export function rateWindow(stepMs: number): string {
  return durationLiteral(Math.max(WINDOW_MIN, stepMs));
}

export function buildQuery({ metric, fn, by, filters }: Selection, stepMs: number): string {
  const has = (suffix: string) => metric.suffixes.includes(suffix);
  const series = (suffix = "") => metricSelector(metric.name + suffix, filterMatchers(filters));
  // SDKs count a host's totals from its boot, but report their own start time. A plain `rate` would then count the
  // whole first value as an increase.
  const modifier = metric.type === "counter" && metric.name.startsWith("system_") ? " anchored" : "";
  const over = (name: string, suffix = "") => `${name}(${series(suffix)}[${rateWindow(stepMs)}]${modifier})`;
  const aggregate = (operator: string, input: string, ...extra: string[]) => {
    const labels = [...by, ...extra].map(labelName).join(", ");
    return labels ? `${operator} by (${labels}) (${input})` : `${operator}(${input})`;
  };
  const rate = (suffix = "", ...extra: string[]) => aggregate("sum", over("rate", suffix), ...extra);

  switch (fn) {
    case "rate":
      return rate();
    case "avg_rate":
      return aggregate("avg", over("rate"));
    case "increase":
      return aggregate("sum", over("increase"));
    case "sum":
    case "avg":
    case "min":
    case "max":
      return aggregate(fn, series());
    case "series":
      return aggregate("count", series());
    case "quantiles":
      // The quantiles of several summaries cannot be merged.
      return aggregate("max", series(), "quantile");
    // A remote-written native histogram has no `_count` and `_sum` series.
    case "events":
      return has("_count") ? rate("_count") : `histogram_count(${rate()})`;
    case "mean":
      return has("_count") ? `${rate("_sum")} / ${rate("_count")}` : `histogram_avg(${rate()})`;
    default: {
      const inputs = [has("") && rate(), (has("_bucket") || !has("")) && rate("_bucket", "le")].filter(Boolean);
      return inputs.map((input) => `histogram_quantile(${Number(fn.slice(1)) / 100}, ${input})`).join(" or ");
    }
  }
}

/** Tests whether the quantile of a group can omit series, because native and classic histograms cannot be merged. */
export function mixesHistograms({ metric, fn }: Selection): boolean {
  return /^p\d/.test(fn) && metric.suffixes.includes("") && metric.suffixes.includes("_bucket");
}

export function selectionUnit({ metric: { name, unit }, fn }: Pick<Selection, "metric" | "fn">): string {
  const isCpuTime = unit === "seconds" && /(^|_)cpu_/.test(name);
  if (fn === "rate") return isCpuTime ? "cores" : rateUnit(unit);
  if (fn === "avg_rate") return isCpuTime ? "ratio" : rateUnit(unit);
  if (fn === "events") return PER_SECOND;
  return fn === "series" ? "" : unit;
}

/** Returns a text such as `Rate by state`. */
export function describe({ fn, by }: Pick<Selection, "fn" | "by">): string {
  return by.length > 0 ? `${FUNCTIONS[fn]} by ${by.join(", ")}` : FUNCTIONS[fn];
}
