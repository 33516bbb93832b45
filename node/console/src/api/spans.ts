// Questions about all spans that match a search, answered with TraceQL metrics.
import { parseSides, type Distribution, type Sides } from "../model/comparison";
import { toHistogram, type Histogram } from "../model/heatmap";
import { bucketGrid, sum, type Grid } from "../model/series";
import { fieldSyntax, nanos, operationCondition, withCondition, withMetricStage, withStage } from "../model/spansets";
import { quote } from "../model/syntax";
import { HOUR, SECOND, toNanos, widen, type TimeRange } from "../model/time";
import { all, andThen, constant, map, orElse, type Query } from "./http";
import type { NamedCount } from "./metrics";
import { searchTraces, traceMetrics, traceTotals, type Span, type TraceHit } from "./traces";

/** The number of values that `compareSpans` counts for each attribute and side. */
export const VALUES_PER_ATTRIBUTE = 10;

/** The number of spans after which `surveyAttributes` omits older intervals. */
const SURVEYED_SPANS = 250_000;

/** The number of slow spans among which `slowestHits` first looks for each result. */
const CANDIDATES_PER_RESULT = 100;

/** The bounds are in milliseconds. */
export function latencyHistogram(query: string, grid: Grid): Query<Histogram> {
  const matrix = traceMetrics(withMetricStage(query, "histogram_over_time(duration) by (status)"), grid);
  return map(matrix, (data) => toHistogram(data, SECOND));
}

/** Counts attribute values among the spans that satisfy `condition` and start `during` a time, and among the others. */
export function compareSpans(query: string, range: TimeRange, condition: string, during?: TimeRange): Query<Sides> {
  const window = during ? `, ${toNanos(during.start)}, ${toNanos(during.end)}` : "";
  const stage = `compare({ ${condition} }, ${VALUES_PER_ATTRIBUTE}${window})`;
  return map(traceTotals(withStage(query, stage), range), parseSides);
}

export interface AttributeSurvey extends Distribution {
  /** Whether it covers only the newest spans. */
  isPartial: boolean;
}

/** Counts the values of all attributes. That reads every column, so a large result is limited to its newest spans. */
export function surveyAttributes(query: string, range: TimeRange): Query<AttributeSurvey> {
  const volume = traceMetrics(withStage(query, "count_over_time()"), bucketGrid(range, 500));
  return andThen(volume, `${range.start} ${range.end}`, ({ grid, series: [counts] }) => {
    const values = counts?.values ?? [];
    let newer = 0;
    const first = values.findLastIndex((count) => (newer += count ?? 0) >= SURVEYED_SPANS);
    const isPartial = newer < sum(values);
    const start = isPartial ? grid.start + (first - 1) * grid.step : range.start;
    return map(compareSpans(query, { start, end: range.end }, "true"), ({ selection }) => ({
      ...selection,
      isPartial,
    }));
  });
}

/** Counts the most frequent values of one attribute of `compareSpans`. */
export function topSpanValues(query: string, attribute: string, range: TimeRange, limit: number): Query<NamedCount[]> {
  const field = fieldSyntax(attribute);
  // Intrinsics are never absent.
  const having = attribute.includes(".") ? withCondition(query, `${field} != nil`) : query;
  return map(traceTotals(withStage(having, `count_over_time() by (${field}) | topk(${limit})`), range), (rows) =>
    rows.map(({ labels, value }) => ({ name: Object.values(labels)[0] ?? "", value })),
  );
}

/**
 * Finds at least the `limit` slowest matching spans of the range, or the traces with them. A search cannot sort, so
 * metric queries first find the duration of the last result. The hits omit faster spans, and can repeat a trace.
 */
export function slowestHits(query: string, range: TimeRange, limit: number, unit: "span" | "trace"): Query<TraceHit[]> {
  const ids = unit === "span" ? "trace:id, span:id" : "trace:id";
  const greatest = (spans: string) =>
    map(traceTotals(withStage(spans, `max_over_time(duration) by (${ids}) | topk(${limit})`), range), (rows) =>
      rows.map(({ value }) => value * SECOND),
    );
  // Grouping millions of spans by id is slow, so a histogram first excludes most of them.
  const durations = andThen(lowerBound(query, range, limit * CANDIDATES_PER_RESULT), `${limit} ${unit}`, (bound) =>
    bound === undefined
      ? greatest(query)
      : orElse(
          greatest(withCondition(query, `duration > ${nanos(bound)}`)),
          (found) => found.length === limit,
          greatest(query),
        ),
  );
  return andThen(durations, "", (found) => {
    if (found.length === 0) return constant([]);
    const search = (operator: string) =>
      searchTraces(withCondition(query, `duration ${operator} ${nanos(Math.min(...found))}`), range, limit);
    // In a single search, newer spans that tie for the last place could displace slower ones.
    return map(all(search(">"), search("=")), (parts) => parts.flat());
  });
}

/** Returns a duration that at least `count` spans exceed, if there are so many. */
function lowerBound(query: string, range: TimeRange, count: number): Query<number | undefined> {
  return map(traceTotals(withStage(query, "histogram_over_time(duration)"), range), (rows) => {
    const buckets = rows.map(({ labels, value }) => ({ above: (Number(labels.__bucket) * SECOND) / 2, value }));
    let slower = 0;
    return buckets.sort((a, b) => b.above - a.above).find(({ value }) => (slower += value) >= count)?.above;
  });
}

/**
 * Finds another trace in which the operation of `span` succeeded in about its median time. It prefers the hour before,
 * which is less likely to be part of the same incident. The result is null if there is none.
 */
export function typicalTrace(span: Span): Query<string | null> {
  const operation = operationCondition(span.service, span.name);
  const query = `{ ${operation} && kind = ${span.kind} && status != error && trace:id != ${quote(span.trace_id)} }`;
  const within = (range: TimeRange) =>
    andThen(traceTotals(withStage(query, "quantile_over_time(duration, 0.5)"), range), "", ([median]) => {
      if (!median) return constant(null);
      // The quantile has an error of up to 2 %.
      const [least, most] = [0.95, 1.05].map((factor) => nanos(factor * median.value * SECOND));
      const hits = searchTraces(withCondition(query, `duration >= ${least} && duration <= ${most}`), range, 1);
      return map(hits, ([hit]) => hit?.traceId ?? null);
    });
  const start = Date.parse(span.start);
  const around = widen({ start, end: start }, HOUR);
  return orElse(within({ start: around.start, end: start }), (id) => id !== null, within(around));
}
