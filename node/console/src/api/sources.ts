// Runs a metric query in any of the three languages.
import type { Grid, Labels, Matrix } from "../model/series";
import { withInterval, type Source } from "../model/source";
import type { TimeRange } from "../model/time";
import { map, type Query } from "./http";
import { logMetrics, logValues } from "./logs";
import { instantQuery, rangeQuery } from "./metrics";
import { traceMetrics, traceTotals } from "./traces";

export function evaluate({ language, query }: Source, grid: Grid): Query<Matrix> {
  return { promql: rangeQuery, logql: logMetrics, traceql: traceMetrics }[language](query, grid);
}

/** Evaluates a query once, with the whole range as its interval. */
export function evaluateOnce(
  { language, query }: Source,
  range: TimeRange,
): Query<{ labels: Labels; value: number }[]> {
  if (language === "traceql") return traceTotals(query, range);
  const values = { promql: instantQuery, logql: logValues }[language](
    withInterval(query, range.end - range.start),
    range.end,
  );
  return map(values, (rows) => rows.map(({ labels, value }) => ({ labels, value: Number(value) })));
}
