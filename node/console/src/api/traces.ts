// Tempo's search API, and the JSON API for single traces (proto/api/src/data.rs, proto/api/src/analysis.rs).
import { formatDuration } from "../model/format";
import { align, place, type Grid, type Labels, type Matrix, type Series } from "../model/series";
import { fieldSyntax, withMetricStage, withStage } from "../model/spansets";
import { TENANT_LABEL } from "../model/tenants";
import { SECOND, toMillis, type TimeRange } from "../model/time";
import { isComparison } from "../model/traceql";
import { get, map, type Query } from "./http";
import { CHARTED_VALUES_MAX, recordSearch } from "./metrics";
import { finalMetrics, previewedMetrics, type MetricsBody } from "./sampling";

export type Attributes = Record<string, unknown>;

export interface Span {
  trace_id: string;
  span_id: string;
  parent_span_id: string | null;
  service: string;
  name: string;
  kind: string;
  start: string;
  duration_ms: number;
  status: "unset" | "ok" | "error";
  status_message: string;
  attributes: Attributes;
  resource: Attributes;
  events: { time: string; name: string; attributes: Attributes }[];
  /** The exceptions in the log records of the span, the oldest first. */
  logged_exceptions?: Span["events"];
  links: { trace_id: string; span_id: string; attributes: Attributes }[];
  dropped: DroppedCounts | null;
}

/** What the SDK discarded from a span at its limits. */
export interface DroppedCounts {
  attributes: number;
  events: number;
  links: number;
}

export interface Call {
  parent_service: string;
  parent_operation: string;
  service: string;
  operation: string;
}

export interface Breakdown {
  critical_path: { span_id: string; service: string; operation: string; critical_ms: number }[];
  repeated_calls: (Call & { parent_span_id: string; calls: number; total_ms: number })[];
}

export interface SimilarTrace {
  trace_id: string;
  service: string;
  operation: string;
  start: string;
  duration_ms: number;
  spans: number;
  failed_spans: number;
  similarity: number;
}

export interface TraceHit {
  traceId: string;
  service: string;
  operation: string;
  start: number;
  /** Rounded down to whole milliseconds. */
  durationMs: number;
  matchCount: number;
  /** Up to `SPANS_PER_HIT` of the matching spans. */
  spans: SpanHit[];
}

export interface SpanHit {
  traceId: string;
  spanId: string;
  service: string;
  name: string;
  start: number;
  durationMs: number;
  hasFailed: boolean;
  /** The fields that the query refers to, by key without scope. */
  fields: Labels;
}

type AnyValue = { arrayValue?: { values?: AnyValue[] }; kvlistValue?: { values?: KeyValue[] } };
type KeyValue = { key: string; value: AnyValue };

interface TempoSpan {
  spanID: string;
  name?: string;
  startTimeUnixNano: string;
  durationNanos: string;
  attributes?: KeyValue[];
}

interface TempoTrace {
  traceID: string;
  rootServiceName?: string;
  rootTraceName?: string;
  startTimeUnixNano: string;
  durationMs?: number;
  spanSets?: { matched: number; spans: TempoSpan[] }[];
}

/** The number of matching spans per trace that a search returns. */
export const SPANS_PER_HIT = 100;

function toText(value: AnyValue): string {
  if (value.arrayValue) return `[${(value.arrayValue.values ?? []).map(toText).join(", ")}]`;
  if (value.kvlistValue) return JSON.stringify(toLabels(value.kvlistValue.values));
  return String(Object.values(value)[0] ?? "");
}

function toLabels(pairs: KeyValue[] = []): Labels {
  return Object.fromEntries(pairs.map(({ key, value }) => [key, toText(value)]));
}

function toSpanHit(traceId: string, { spanID: spanId, name = "", ...span }: TempoSpan): SpanHit {
  const durationMs = toMillis(BigInt(span.durationNanos));
  const fields: Labels = {
    "span:id": spanId,
    name,
    duration: formatDuration(durationMs),
    ...toLabels(span.attributes),
  };
  return {
    traceId,
    spanId,
    service: fields["service.name"] ?? "",
    name,
    start: toMillis(BigInt(span.startTimeUnixNano)),
    durationMs,
    hasFailed: fields.status === "error",
    fields,
  };
}

function toTraceHit({ traceID: traceId, spanSets = [], ...trace }: TempoTrace): TraceHit {
  // A span can be in several span sets.
  const spans = new Map(spanSets.flatMap((set) => set.spans).map((span) => [JSON.stringify(span), span]));
  return {
    traceId,
    service: trace.rootServiceName ?? "",
    operation: trace.rootTraceName ?? "",
    start: toMillis(BigInt(trace.startTimeUnixNano)),
    durationMs: trace.durationMs ?? 0,
    matchCount: spanSets.reduce((count, set) => count + set.matched - set.spans.length, spans.size),
    spans: [...spans.values()].map((span) => toSpanHit(traceId, span)),
  };
}

export function inSeconds({ start, end }: TimeRange) {
  return { start: Math.floor(start / SECOND), end: Math.ceil(end / SECOND) };
}

/** Finds the traces with the newest matching spans. */
export function searchTraces(query: string, range: TimeRange, limit: number): Query<TraceHit[]> {
  const q = withStage(query, `select(status, resource.service.name, resource.${TENANT_LABEL})`);
  const { start, end } = inSeconds(range);
  // A search includes the whole second of its end, which must be after its start.
  const params = {
    q,
    start: Math.min(start, end - 2),
    end: end - 1,
    limit,
    spss: SPANS_PER_HIT,
    name_rootless: "true",
  };
  return map(get<{ traces: TempoTrace[] }>("/tempo/api/search", params), ({ traces }) => traces.map(toTraceHit));
}

/** Lists the values of an attribute or intrinsic among the spans that match `query`. */
export function tagValues(tag: string, range: TimeRange, query?: string): Query<string[]> {
  const params = { q: query, ...inSeconds(range) };
  const request = get<{ tagValues?: { value: string }[] }>(`/tempo/api/v2/search/tag/${tag}/values`, params);
  return map(request, ({ tagValues = [] }) =>
    tagValues
      .map(({ value }) => value)
      .filter(Boolean)
      .sort(),
  );
}

interface TempoSeries {
  labels: KeyValue[];
  samples: { timestampMs: string; value?: number; lower?: number; upper?: number }[];
}

function toSeries({ labels, samples }: TempoSeries, grid: Grid, isEstimate: boolean): Series {
  const values = align(
    grid,
    samples.map(({ timestampMs, value = 0 }) => [Number(timestampMs), value]),
  );
  if (!isEstimate) return { labels: toLabels(labels), values };
  const intervals = place(
    grid,
    samples.map(({ timestampMs, lower = -Infinity, upper = Infinity }) => [Number(timestampMs), { lower, upper }]),
  );
  return { labels: toLabels(labels), values, intervals };
}

/** Evaluates a metric query on a grid. The first answer may be an estimate; `source` is always the given query. */
export function traceMetrics(query: string, grid: Grid): Query<Matrix> {
  type Body = MetricsBody & { series: TempoSeries[] };
  const params = { ...inSeconds({ start: grid.start - grid.step, end: grid.end }), step: grid.step / SECOND };
  return map(previewedMetrics<Body>("/tempo/api/metrics/query_range", query, params), ({ series, status }) => ({
    grid,
    source: { language: "traceql", query },
    series: series.map((one) => toSeries(one, grid, status === "PARTIAL")),
  }));
}

/** Evaluates a metric query once, over the whole range. Only a comparison has a preview. */
export function traceTotals(query: string, range: TimeRange): Query<{ labels: Labels; value: number }[]> {
  type Body = MetricsBody & { series?: { labels: KeyValue[]; value?: number }[] };
  const request = isComparison(query) ? previewedMetrics : finalMetrics;
  return map(request<Body>("/tempo/api/metrics/query", query, inSeconds(range)), ({ series = [] }) =>
    series.map(({ labels, value = 0 }) => ({ labels: toLabels(labels), value })),
  );
}

/** Counts spans by status, or by the most frequent values of an attribute of `compareSpans`. */
export function spanVolume(query: string, grid: Grid, attribute?: string): Query<Matrix> {
  const grouping = attribute ? `(${fieldSyntax(attribute)}) | topk(${CHARTED_VALUES_MAX})` : "(status)";
  return recordSearch(traceMetrics(withMetricStage(query, `count_over_time() by ${grouping}`), grid), query);
}

function tracePath(traceId: string): string {
  return `/api/v1/traces/${encodeURIComponent(traceId)}`;
}

export function traceSpans(traceId: string): Query<Span[]> {
  return map(get<{ spans: Span[] }>(tracePath(traceId)), ({ spans }) => spans);
}

export function traceBreakdown(traceId: string): Query<Breakdown> {
  return get(`${tracePath(traceId)}/breakdown`);
}

export function similarTraces(traceId: string): Query<SimilarTrace[]> {
  return map(
    get<{ similar: SimilarTrace[] }>(`${tracePath(traceId)}/similar`, { limit: 25 }),
    ({ similar }) => similar,
  );
}
