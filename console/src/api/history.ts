// The rate, errors and duration of a service's requests over time.
import { rateGrid, type Matrix } from "../model/series";
import { quote } from "../model/syntax";
import { MINUTE, SECOND, type TimeRange } from "../model/time";
import { all, type Query } from "./http";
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
  const scan = fromSpans(service, range);
  return {
    key: scan.key,
    async run(signal) {
      const stored = await fromStatistics(service, range).run(signal);
      const [rate] = stored.data;
      return rate.series.length > 0 ? stored : scan.run(signal);
    },
  };
}

function fromStatistics(service: string, { start, end }: TimeRange): Query<RequestHistory> {
  const settled = { start, end: Math.max(start + MINUTE, Math.min(end, Date.now() - STATISTICS_DELAY)) };
  const grid = rateGrid(settled, Math.min(STEPS_MAX, Math.ceil((settled.end - start) / MINUTE)));
  const requests = `service=${quote(service)}, span_kind=~"SPAN_KIND_(SERVER|CONSUMER)"`;
  const rate = (metric: string, matchers: string) =>
    `sum(rate(traces_spanmetrics_${metric}{${matchers}}[${grid.step}ms]))`;
  const durations = rate("duration_milliseconds", requests);
  const quantile = (p: number) => `label_replace(histogram_quantile(${p}, ${durations}) / 1000, "p", "${p}", "", "")`;
  return all(
    rangeQuery(rate("calls_total", requests), grid),
    rangeQuery(rate("calls_total", `${requests}, status_code="STATUS_CODE_ERROR"`), grid),
    rangeQuery(QUANTILES.map(quantile).join(" or "), grid),
  );
}

function fromSpans(service: string, range: TimeRange): Query<RequestHistory> {
  const grid = rateGrid(range, STEPS_MAX / 2);
  const requests = `resource.service.name = ${quote(service)} && (kind = server || kind = consumer)`;
  return all(
    traceMetrics(`{ ${requests} } | rate()`, grid),
    traceMetrics(`{ ${requests} && status = error } | rate()`, grid),
    traceMetrics(`{ ${requests} } | quantile_over_time(duration, ${QUANTILES.join(", ")})`, grid),
  );
}
