// The Prometheus API, and the list of metrics.
import { matcher, suggestQuery } from "../model/promql";
import { align, type Grid, type Labels, type Matrix } from "../model/series";
import { withInterval, type Source } from "../model/source";
import { rfc3339, SECOND, type TimeRange } from "../model/time";
import { all, get, map, rangeParams, type Query } from "./http";

const API = "/prometheus/api/v1";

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
  traceId: string;
  spanId?: string;
  series: Labels;
}

export interface Metric {
  name: string;
  type: string;
  help: string;
  suggestedQuery: string;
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
export function rangeQuery(query: string, grid: Grid, api = API): Query<Matrix> {
  const source: Source = { language: api === API ? "promql" : "logql", query };
  const params = { query: withInterval(query, grid.step), ...rangeParams(grid), step: grid.step / SECOND };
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
  const convert = ({ seriesLabels: series, exemplars }: Group) =>
    exemplars.flatMap(({ labels: { trace_id: traceId, span_id: spanId }, value, timestamp }) =>
      traceId && Number.isFinite(Number(value))
        ? [{ time: timestamp * SECOND, value: Number(value), traceId, spanId, series }]
        : [],
    );
  const request = get<{ data: Group[] }>(`${API}/query_exemplars`, { query, ...rangeParams(range) });
  return map(request, ({ data }) => data.flatMap(convert).sort((a, b) => b.value - a.value));
}

/** Lists the metrics of a service, or all metrics if `service` is empty. */
export function listMetrics(range: TimeRange, service: string): Query<Metric[]> {
  const matchers = service ? [matcher("service_name", "=", service)] : [];
  const selectors = matchers.map((text) => `{${text}}`);
  const families = get<{ metrics: Omit<Metric, "suggestedQuery">[] }>("/api/v1/metrics", rangeParams(range));
  const names = get<{ data: string[] }>(`${API}/label/__name__/values`, {
    ...rangeParams(range),
    "match[]": selectors,
  });
  return map(all(families, names), ([{ metrics }, { data }]) => {
    const seriesNames = new Set(data);
    return metrics.flatMap((metric) => {
      const suggestedQuery = suggestQuery(metric, seriesNames, matchers);
      return suggestedQuery ? [{ ...metric, suggestedQuery }] : [];
    });
  });
}

export function cardinality(range: TimeRange, limit: number, selector?: string): Query<Cardinality> {
  const params = { ...rangeParams(range), limit, "match[]": selector };
  return map(get<{ data: Cardinality }>(`${API}/status/tsdb`, params), ({ data }) => data);
}
