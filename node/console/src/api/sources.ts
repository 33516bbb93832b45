// Runs a metric query in any of the three languages.
import type { Grid, Matrix } from "../model/series";
import type { Source } from "../model/source";
import type { Query } from "./http";
import { logMetrics } from "./logs";
import { rangeQuery } from "./metrics";
import { traceMetrics } from "./traces";

export function evaluate({ language, query }: Source, grid: Grid): Query<Matrix> {
  return { promql: rangeQuery, logql: logMetrics, traceql: traceMetrics }[language](query, grid);
}
