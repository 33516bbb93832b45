// Links between the signals.
import { logTerm } from "../model/fields";
import type { Params } from "../model/params";
import type { Labels } from "../model/series";
import type { Source } from "../model/source";
import { formatTerms } from "../model/terms";
import { peerQuery, type PeerKind, type SpanSearch } from "../model/traceql";
import { pageLink } from "./router";

export function traceLink(traceId: string, spanId?: string): string {
  return pageLink(`traces/${encodeURIComponent(traceId)}`, { span: spanId });
}

/** Without `otherId`, the comparison is with a typical trace of the same operation. */
export function traceComparisonLink(traceId: string, otherId?: string): string {
  return pageLink(`traces/${encodeURIComponent(traceId)}`, { tab: "compare", with: otherId });
}

export function traceSearchLink({ service, operation }: SpanSearch, params: Params = {}): string {
  const terms = Object.entries({ service, name: operation }).flatMap(([key, value]) => (value ? [{ key, value }] : []));
  return pageLink("traces", { text: formatTerms(terms), ...params });
}

export function logsLink(fields: Labels, params: Params = {}): string {
  const terms = Object.entries(fields).flatMap(([field, value]) => logTerm(field, value) ?? []);
  return pageLink("logs", { text: formatTerms(terms), ...params });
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
