// Draws the results of several queries in one chart.
import { all, ApiError, map, statusOf, type Query } from "../../api/http";
import { rangeQuery } from "../../api/metrics";
import { paletteColor, shortNames, type Plot } from "../../model/plots";
import type { Grid, Matrix, Series } from "../../model/series";

/** The names of the queries, which also limit their number. */
export const QUERY_NAMES = ["A", "B", "C", "D"];

/** The label with the name of a series' query. */
const LABEL = "query";

export function isConstant(query: string): boolean {
  return Number.isFinite(Number(query));
}

export function overlayQuery(queries: string[], grid: Grid): Query<Matrix> {
  // A board or an alert takes a single query. The chart does not run it, so that errors refer to the user's text.
  const labelled = queries.map((query, index) => {
    const vector = isConstant(query) ? `vector(${query})` : query;
    return `label_replace(${vector}${query.includes("#") ? "\n" : ""}, "${LABEL}", "${QUERY_NAMES[index]}", "", "")`;
  });
  const parts = queries.map((query, index) => named(rangeQuery(query, grid), QUERY_NAMES[index] ?? ""));
  return map(all(...parts), (results) => ({
    grid,
    source: { language: "promql", query: labelled.join(" or ") },
    series: results.flatMap(({ series }, index) =>
      series.map(({ labels, values }) => ({ labels: { ...labels, [LABEL]: QUERY_NAMES[index] ?? "" }, values })),
    ),
    hasNonFinite: results.some(({ hasNonFinite }) => hasNonFinite),
  }));
}

function named<T>(query: Query<T>, name: string): Query<T> {
  const rename = (error: Error) => {
    throw new ApiError(statusOf(error) ?? 500, `Query ${name}: ${error.message}`);
  };
  return { key: query.key, run: (signal) => query.run(signal).catch(rename) };
}

/** Names each series by its query, and by the labels that distinguish it within that query. */
export function plotsByQuery(series: Series[]): Plot[] {
  return QUERY_NAMES.flatMap((query) => {
    const own = series.filter(({ labels }) => labels[LABEL] === query);
    const names = shortNames(own.map(({ labels: { [LABEL]: _, ...labels } }) => labels));
    return own.map(({ values }, index) => ({ name: `${query}: ${names[index]}`, values }));
  }).map((plot, index) => ({ ...plot, color: paletteColor(index) }));
}
