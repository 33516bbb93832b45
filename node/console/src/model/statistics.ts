// Builds PromQL for the requests of a service, from its stored statistics (docs/service-statistics.md).
import { quote } from "./syntax";
import { SECOND } from "./time";

/** By default, the statistics end at most this long ago. A rate over a range that ends later is too low. */
export const STATISTICS_LAG_MAX = 150 * SECOND;

const SERIES = {
  calls: { suffix: "calls_total", matcher: "" },
  failures: { suffix: "calls_total", matcher: ', status_code="STATUS_CODE_ERROR"' },
  durations: { suffix: "duration_milliseconds", matcher: "" },
};

/** Sums a function over all requests. `range` follows each selector, such as `[5m]` or `[5m] offset 1m`. */
export function sumRequests(service: string, of: keyof typeof SERIES, fn: "rate" | "increase", range: string): string {
  const { suffix, matcher } = SERIES[of];
  const byKind = (prefix: string, kinds: string) =>
    `sum by (span_kind) (${fn}(${prefix}_${suffix}{service=${quote(service)}${kinds}${matcher}}${range}))`;
  const received = byKind("traces_spanmetrics", ', span_kind=~"SPAN_KIND_(SERVER|CONSUMER)"');
  return `sum(${received} or ${byKind("traces_internal_root", "")})`;
}

/** Returns the share of requests that fail. It is absent without requests. */
export function errorRatio(service: string, range: string): string {
  return `${sumRequests(service, "failures", "rate", range)} / (${sumRequests(service, "calls", "rate", range)} > 0)`;
}

/** Returns a quantile of the durations, in seconds. */
export function latencyQuantile(service: string, quantile: number, range: string): string {
  return `histogram_quantile(${quantile}, ${sumRequests(service, "durations", "rate", range)}) / 1000`;
}
