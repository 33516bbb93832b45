// Builds PromQL selectors, and suggests queries for metrics.
import { quote } from "./syntax";

const CLASSIC_NAME = /^[a-z_]\w*$/i;

export function matcher(label: string, operator: "=" | "!=", value: string): string {
  return (CLASSIC_NAME.test(label) ? label : quote(label)) + operator + quote(value);
}

export function metricSelector(name: string, matchers: string[] = []): string {
  if (!CLASSIC_NAME.test(name)) return `{${[quote(name), ...matchers].join(", ")}}`;
  return matchers.length > 0 ? `${name}{${matchers.join(", ")}}` : name;
}

/** Selects the series that have a label. */
export function labelSelector(label: string): string {
  return `{${matcher(label, "!=", "")}}`;
}

/** Selects the series with a pair such as `job=shop`. */
export function pairSelector(pair: string): string {
  const [label = "", ...value] = pair.split("=");
  return `{${matcher(label, "=", value.join("="))}}`;
}

/** Returns a useful first query for a metric family, or nothing if `seriesNames` has none of its series. */
export function suggestQuery(
  family: { name: string; type: string },
  seriesNames: Set<string>,
  matchers: string[] = [],
): string | undefined {
  const name = ["", "_total", "_bucket", "_count", "_info"]
    .map((suffix) => family.name + suffix)
    .find((name) => seriesNames.has(name));
  if (!name) return undefined;
  const selector = metricSelector(name, matchers);
  const rate = (by: string) => `sum by (${by}) (rate(${selector}[5m]))`;
  // Remote write carries no types, so the suffix decides first.
  if (name.endsWith("_bucket")) return `histogram_quantile(0.95, ${rate("job, le")})`;
  if (name.endsWith("_total") || family.type === "counter") return rate("job");
  return family.type === "histogram" ? `histogram_quantile(0.95, ${rate("job")})` : selector;
}
