// The Prometheus API, and the list of metrics.
import { groupMetrics, type Metadata, type Metric } from "../model/metrics";
import type { Params } from "../model/params";
import { filterMatchers, metricSelector, type Filter } from "../model/promql";
import { align, type Grid, type Labels, type Matrix } from "../model/series";
import { withInterval, type Source } from "../model/source";
import { rfc3339, SECOND, type TimeRange } from "../model/time";
import { metricUnit } from "../model/units";
import { all, get, map, rangeParams, type Query } from "./http";

const API = "/prometheus/api/v1";

/** The number of values of a field that each bar of a volume chart has at most. */
export const CHARTED_VALUES_MAX = 8;

type Sample = [seconds: number, value: string];
type HistogramSample = [seconds: number, value: { count: string; sum: string }];

interface ResultSeries {
  metric: Labels;
  value?: Sample;
  values?: Sample[];
  histogram?: HistogramSample;
  histograms?: HistogramSample[];
}

type InstantResult =
  | { resultType: "vector" | "matrix"; result: ResultSeries[] }
  | { resultType: "scalar"; result: Sample }
  | { resultType: "string"; result: Sample };

export interface InstantValue {
  labels: Labels;
  value: string;
}

export interface Exemplar {
  time: number;
  value: number;
  unit: string;
  traceId: string;
  spanId?: string;
  series: Labels;
}

export interface NamedCount {
  name: string;
  value: number;
}

export interface Cardinality {
  headStats: { numSeries: number; numLabelPairs: number };
  seriesCountByMetricName: NamedCount[];
  labelValueCountByLabelName: NamedCount[];
  seriesCountByLabelValuePair: NamedCount[];
}

/**
 * Evaluates a query on a grid, whose step replaces `$__interval`. Loki's API has the same format.
 * Native histograms appear as their counts.
 */
export function rangeQuery(query: string, grid: Grid, api = API, options: Params = {}): Query<Matrix> {
  const source: Source = { language: api === API ? "promql" : "logql", query };
  const params = { query: withInterval(query, grid.step), ...rangeParams(grid), step: grid.step / SECOND, ...options };
  const convert = ({ metric, values = [], histograms = [] }: ResultSeries) => {
    const samples = [...values, ...histograms.map(([seconds, { count }]): Sample => [seconds, count])];
    return {
      labels: histograms.length > 0 ? { ...metric, histogram: "count" } : metric,
      values: align(
        grid,
        samples.map(([seconds, value]) => [seconds * SECOND, Number(value)]),
      ),
    };
  };
  const request = get<{ data: { result: ResultSeries[] } }>(`${api}/query_range`, params);
  return map(request, ({ data }) => ({
    grid,
    source,
    series: data.result.map(convert),
    hasNonFinite: data.result.some(({ values }) => values?.some(([, value]) => !Number.isFinite(Number(value)))),
  }));
}

/** Same as `rangeQuery`, but does not count as a read: browsing would otherwise empty the list of unread metrics. */
export function previewQuery(query: string, grid: Grid): Query<Matrix> {
  return rangeQuery(query, grid, API, { usage: "false" });
}

/** Records that a chart counts the matches of a log or span search, which can then be pinned as a list. */
export function recordSearch(counts: Query<Matrix>, search: string): Query<Matrix> {
  return map(counts, (matrix) => ({ ...matrix, source: matrix.source && { ...matrix.source, search } }));
}

export function instantQuery(query: string, time: number, api = API): Query<InstantValue[]> {
  return map(get<{ data: InstantResult }>(`${api}/query`, { query, time: rfc3339(time) }), ({ data }) => {
    if (data.resultType === "scalar" || data.resultType === "string") return [{ labels: {}, value: data.result[1] }];
    return data.result.map((series) => ({ labels: series.metric, value: sampleText(series) }));
  });
}

function sampleText({ value, histogram, values = [], histograms = [] }: ResultSeries): string {
  const text = ([, of]: Sample | HistogramSample) => (typeof of === "string" ? of : `count ${of.count}, sum ${of.sum}`);
  const single = value ?? histogram;
  return single ? text(single) : [...values, ...histograms].map((sample) => `${text(sample)} @${sample[0]}`).join("\n");
}

/** Finds the exemplars that have a trace id, the greatest value first. */
export function findExemplars(query: string, range: TimeRange): Query<Exemplar[]> {
  type Group = { seriesLabels: Labels; exemplars: { labels: Labels; value: string; timestamp: number }[] };
  const unitOf = ({ __name__: name = "" }: Labels) => metricUnit(name.replace(/_(bucket|count|sum)$/, ""));
  const convert = ({ seriesLabels: series, exemplars }: Group) =>
    exemplars.flatMap(({ labels: { trace_id: traceId, span_id: spanId }, value, timestamp }) =>
      traceId && Number.isFinite(Number(value))
        ? [{ time: timestamp * SECOND, value: Number(value), unit: unitOf(series), traceId, spanId, series }]
        : [],
    );
  const request = get<{ data: Group[] }>(`${API}/query_exemplars`, { query, ...rangeParams(range) });
  return map(request, ({ data }) => data.flatMap(convert).sort((a, b) => b.value - a.value));
}

/** Lists the metrics that have series which pass the filters. */
export function listMetrics(range: TimeRange, filters: Filter[]): Query<Metric[]> {
  const selectors = filters.length > 0 ? [`{${filterMatchers(filters).join(", ")}}`] : [];
  const metadata = get<{ metrics: Metadata[] }>("/api/v1/metrics", rangeParams(range));
  return map(all(labelValues("__name__", selectors, range), metadata), ([names, { metrics }]) =>
    groupMetrics(names, metrics),
  );
}

/** Lists the labels by which a metric can be grouped or filtered. */
export function metricLabels(metric: Metric, filters: Filter[], range: TimeRange): Query<string[]> {
  const params = { ...rangeParams(range), "match[]": seriesSelectors(metric, filters) };
  const isInternal = (label: string) =>
    label === "__name__" ||
    (label === "le" && metric.type === "histogram") ||
    (label === "quantile" && metric.type === "summary");
  return map(get<{ data: string[] }>(`${API}/labels`, params), ({ data }) =>
    data.filter((label) => !isInternal(label)),
  );
}

export function seriesSelectors({ name, suffixes }: Metric, filters: Filter[]): string[] {
  return suffixes.map((suffix) => metricSelector(name + suffix, filterMatchers(filters)));
}

/** Without selectors, it covers all series. A result that `limit` truncates has a warning. */
export function labelValues(label: string, selectors: string[], range: TimeRange, limit?: number): Query<string[]> {
  const params = { ...rangeParams(range), "match[]": selectors, limit };
  return map(get<{ data: string[] }>(`${API}/label/${encodeURIComponent(label)}/values`, params), ({ data }) => data);
}

export function cardinality(range: TimeRange, limit: number, selector?: string): Query<Cardinality> {
  const params = { ...rangeParams(range), limit, "match[]": selector };
  return map(get<{ data: Cardinality }>(`${API}/status/tsdb`, params), ({ data }) => data);
}
