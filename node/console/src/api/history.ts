// A service's request rate, errors and durations over time.
import { HAS_FAILED } from "../model/errors";
import { rateGrid, type Matrix } from "../model/series";
import { durationLiteral, INTERVAL, type Source } from "../model/source";
import { errorRatio, latencyQuantile, STATISTICS_LAG_MAX, sumRequests } from "../model/statistics";
import { quote } from "../model/syntax";
import { MINUTE, SECOND, type TimeRange } from "../model/time";
import { now } from "../state/router";
import { all, map, orElse, type Query } from "./http";
import { rangeQuery } from "./metrics";
import { traceMetrics } from "./traces";

const QUANTILES = [0.5, 0.95, 0.99];
const STEPS_MAX = 120;
const ERROR_PERCENTAGE = { title: "Error percentage", unit: "ratio" };

/** By default, a minute's statistics are stored within this time after its end. */
const STATISTICS_DELAY = 80 * SECOND;

/** Rates are per second. Durations are in seconds, with the quantile in the label `p`. */
export type RequestHistory = [rate: Matrix, errors: Matrix, duration: Matrix];

/** Prefers the stored statistics, which are cheap and correct for sampling. Scans spans if there are none. */
export function requestHistory(service: string, range: TimeRange): Query<RequestHistory> {
  return orElse(fromStatistics(service, range), ([rate]) => rate.series.length > 0, fromSpans(service, range));
}

function fromStatistics(service: string, { start, end }: TimeRange): Query<RequestHistory> {
  const settled = { start, end: Math.max(start + MINUTE, Math.min(end, now.value - STATISTICS_DELAY)) };
  const grid = rateGrid(settled, Math.min(STEPS_MAX, Math.ceil((settled.end - start) / MINUTE)));
  const step = `[${INTERVAL}]`;
  const quantile = (p: number) => `label_replace(${latencyQuantile(service, p, step)}, "p", "${p}", "", "")`;
  const settledRate = sumRequests(service, "calls", "rate", `${step} offset ${durationLiteral(STATISTICS_LAG_MAX)}`);
  return all(
    withAlert(rangeQuery(sumRequests(service, "calls", "rate", step), grid), { query: settledRate }),
    withAlert(rangeQuery(sumRequests(service, "failures", "rate", step), grid), {
      ...ERROR_PERCENTAGE,
      query: errorRatio(service, step),
    }),
    rangeQuery(QUANTILES.map(quantile).join(" or "), grid),
  );
}

function withAlert(chart: Query<Matrix>, alert: Source["alert"]): Query<Matrix> {
  return map(chart, (matrix) => ({ ...matrix, source: matrix.source && { ...matrix.source, alert } }));
}

function fromSpans(service: string, range: TimeRange): Query<RequestHistory> {
  const grid = rateGrid(range, STEPS_MAX / 2);
  const requests = requestCondition(service);
  const rate = `{ ${requests} } | rate()`;
  const failures = `{ ${requests} && ${HAS_FAILED} } | rate()`;
  return all(
    traceMetrics(rate, grid),
    withAlert(traceMetrics(failures, grid), { ...ERROR_PERCENTAGE, query: `(${failures}) / (${rate})` }),
    traceMetrics(`{ ${requests} } | quantile_over_time(duration, ${QUANTILES.join(", ")})`, grid),
  );
}

/** Returns the TraceQL condition for the spans that the service statistics count as requests. */
export function requestCondition(service: string): string {
  const isInternalRoot = "(kind = internal || kind = unspecified) && nestedSetParent < 0";
  return `resource.service.name = ${quote(service)} && (kind = server || kind = consumer || (${isInternalRoot}))`;
}
