// A service's request rate, errors, durations and versions over time.
import { HAS_FAILED } from "../model/errors";
import { bucketGrid, rateGrid, type Matrix } from "../model/series";
import { INTERVAL } from "../model/source";
import { quote } from "../model/syntax";
import { MINUTE, SECOND, type TimeRange } from "../model/time";
import { now } from "../state/router";
import { all, orElse, type Query } from "./http";
import { rangeQuery } from "./metrics";
import { traceMetrics } from "./traces";

const QUANTILES = [0.5, 0.95, 0.99];
const STEPS_MAX = 120;

/** By default, a minute's statistics are stored within this time after its end. */
const STATISTICS_DELAY = 80 * SECOND;

/** Rates are per second. Durations are in seconds, with the quantile in the label `p`. */
export type RequestHistory = [rate: Matrix, errors: Matrix, duration: Matrix];

/** Prefers the stored statistics, which are cheap and correct for sampling. Scans spans if there are none. */
export function requestHistory(service: string, range: TimeRange): Query<RequestHistory> {
  return orElse(fromStatistics(service, range), ([rate]) => rate.series.length > 0, fromSpans(service, range));
}

/** Counts a service's spans by its version, which shows deployments. */
export function versionHistory(service: string, range: TimeRange): Query<Matrix> {
  const query = `{ resource.service.name = ${quote(service)} } | count_over_time() by (resource.service.version)`;
  return traceMetrics(query, bucketGrid(range, STEPS_MAX));
}

function fromStatistics(service: string, { start, end }: TimeRange): Query<RequestHistory> {
  const settled = { start, end: Math.max(start + MINUTE, Math.min(end, now.value - STATISTICS_DELAY)) };
  const grid = rateGrid(settled, Math.min(STEPS_MAX, Math.ceil((settled.end - start) / MINUTE)));
  const rate = (suffix: string, more = "") => {
    const byKind = (prefix: string, kinds: string) =>
      `sum by (span_kind) (rate(${prefix}_${suffix}{service=${quote(service)}${kinds}${more}}[${INTERVAL}]))`;
    const received = byKind("traces_spanmetrics", ', span_kind=~"SPAN_KIND_(SERVER|CONSUMER)"');
    return `sum(${received} or ${byKind("traces_internal_root", "")})`;
  };
  const durations = rate("duration_milliseconds");
  const quantile = (p: number) => `label_replace(histogram_quantile(${p}, ${durations}) / 1000, "p", "${p}", "", "")`;
  return all(
    rangeQuery(rate("calls_total"), grid),
    rangeQuery(rate("calls_total", ', status_code="STATUS_CODE_ERROR"'), grid),
    rangeQuery(QUANTILES.map(quantile).join(" or "), grid),
  );
}

function fromSpans(service: string, range: TimeRange): Query<RequestHistory> {
  const grid = rateGrid(range, STEPS_MAX / 2);
  const isInternalRoot = "(kind = internal || kind = unspecified) && nestedSetParent < 0";
  const requests = `resource.service.name = ${quote(service)} && (kind = server || kind = consumer || (${isInternalRoot}))`;
  return all(
    traceMetrics(`{ ${requests} } | rate()`, grid),
    traceMetrics(`{ ${requests} && ${HAS_FAILED} } | rate()`, grid),
    traceMetrics(`{ ${requests} } | quantile_over_time(duration, ${QUANTILES.join(", ")})`, grid),
  );
}
