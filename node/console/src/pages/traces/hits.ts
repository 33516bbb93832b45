// Turns the hits of a search into the rows of the span list and of the trace list.
import type { SpanHit, TraceHit } from "../../api/traces";
import { recordRows, type Cell } from "../../model/csv";
import { rfc3339, type TimeRange } from "../../model/time";

export type Order = "newest" | "slowest";

export interface TraceRow extends TraceHit {
  /** The slowest matching span. */
  slowest?: SpanHit;
}

/** Drops the spans that only overlap a time, because the heatmap and the comparison count a span at its start. */
export function startingIn(hits: TraceHit[], { start, end }: TimeRange): TraceHit[] {
  return hits
    .map((hit) => ({ ...hit, spans: hit.spans.filter((span) => start <= span.start && span.start <= end) }))
    .filter(({ spans }) => spans.length > 0);
}

export function spanRows(hits: TraceHit[], order: Order): SpanHit[] {
  const key = order === "newest" ? "start" : "durationMs";
  return hits.flatMap(({ spans }) => spans).sort((a, b) => b[key] - a[key]);
}

/** Keeps the first hit of each trace. */
export function traceRows(hits: TraceHit[], order: Order): TraceRow[] {
  const rows = hits
    .filter((hit, index) => hits.findIndex(({ traceId }) => traceId === hit.traceId) === index)
    .map((hit) => ({ ...hit, slowest: spanRows([hit], "slowest")[0] }));
  const duration = ({ slowest }: TraceRow) => slowest?.durationMs ?? 0;
  return order === "newest" ? rows : rows.sort((a, b) => duration(b) - duration(a));
}

export function spanCsv(spans: SpanHit[]): Cell[][] {
  return recordRows(
    ["start", "trace_id", "span_id", "service", "name", "duration_ms"],
    spans.map(({ start, traceId, spanId, service, name, durationMs, fields }) => {
      const { "span:id": _id, "service.name": _service, name: _name, duration: _duration, ...others } = fields;
      return { cells: [rfc3339(start), traceId, spanId, service, name, durationMs], fields: others };
    }),
  );
}

export function traceCsv(traces: TraceHit[]): Cell[][] {
  return [
    ["start", "trace_id", "service", "root_span", "duration_ms"],
    ...traces.map((hit) => [rfc3339(hit.start), hit.traceId, hit.service, hit.operation, hit.durationMs]),
  ];
}
