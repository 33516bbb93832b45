// Links between the signals.
import { encodeFilter, equals } from "../model/logql";
import type { Params } from "../model/params";
import type { Labels } from "../model/series";
import type { Source } from "../model/source";
import { buildTraceQuery, peerQuery, type PeerKind, type SpanSearch } from "../model/traceql";
import { pageLink } from "./router";

export function traceLink(traceId: string, spanId?: string): string {
  return pageLink(`traces/${encodeURIComponent(traceId)}`, { span: spanId });
}

/** Without `otherId`, the comparison is with a typical trace of the same operation. */
export function traceComparisonLink(traceId: string, otherId?: string): string {
  return pageLink(`traces/${encodeURIComponent(traceId)}`, { tab: "compare", with: otherId });
}

export function traceSearchLink(search: SpanSearch, params: Params = {}): string {
  return pageLink("traces", { q: buildTraceQuery(search), ...params });
}

export function logsLink(fields: Labels, params: Params = {}): string {
  const filter = Object.entries(fields).map(([field, value]) => encodeFilter(equals(field, value)));
  return pageLink("logs", { filter, ...params });
}

/** Opens a query on the page of its language. */
export function queryLink({ language, query }: Source): string {
  return pageLink({ promql: "metrics", logql: "logs", traceql: "traces" }[language], { q: query });
}

export function serviceLink(service: string, params: Params = {}): string {
  return pageLink("services", { service, ...params });
}

/** A peer has no page, so it leads to the traces that call it. */
export function peerLink(name: string, kind?: PeerKind): string {
  return pageLink("traces", { q: peerQuery(name, kind) });
}
