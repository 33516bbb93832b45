// Links between the signals.
import { logTerm, spanKey } from "../model/fields";
import type { Params } from "../model/params";
import { encodeSearch, SIGNALS, type SearchParams, type Signal } from "../model/search";
import type { Labels } from "../model/series";
import type { Language, Source } from "../model/source";
import { formatChoices, formatTerms, isExpressible } from "../model/terms";
import { attributeQuery, peerQuery, type PeerKind } from "../model/traceql";
import { pageLink } from "./router";

export function traceLink(traceId: string, spanId?: string): string {
  return pageLink(`traces/${encodeURIComponent(traceId)}`, { span: spanId });
}

/** Without `otherId`, the comparison is with a typical trace of the same operation. */
export function traceComparisonLink(traceId: string, otherId?: string): string {
  return pageLink(`traces/${encodeURIComponent(traceId)}`, { tab: "compare", with: otherId });
}

export function traceSearchLink(
  { service, operation }: { service: string; operation?: string },
  params: Params = {},
): string {
  return pageLink("traces", { text: formatChoices({ service, name: operation }), ...params });
}

/** Finds the spans with an attribute value. Returns nothing for arrays and maps, which have no literals. */
export function attributeLink(
  scope: "span" | "resource",
  key: string,
  value: unknown,
  params: Params,
): string | undefined {
  if (typeof value === "object") return undefined;
  const term = { key: spanKey(scope, key), value: String(value) };
  const search = isExpressible(term) ? { text: formatTerms([term]) } : { q: attributeQuery(scope, key, value) };
  return pageLink("traces", { ...search, ...params });
}

export function logsLink(fields: Labels, params: Params = {}): string {
  const terms = Object.entries(fields).flatMap(([field, value]) => logTerm(field, value) ?? []);
  return pageLink("logs", { text: formatTerms(terms), ...params });
}

const QUERY_PAGES = { promql: "metrics", logql: "logs", traceql: "traces" };

export function languageOfPage(page: string): Language | undefined {
  return (Object.keys(QUERY_PAGES) as Language[]).find((language) => QUERY_PAGES[language] === page);
}

/** Opens a query on the page of its language. */
export function queryLink({ language, query }: Source, params: Params = {}): string {
  return pageLink(QUERY_PAGES[language], { q: query, ...params });
}

/** Leads from a search of spans to the logs of its traces, or from a search of logs to their traces. */
export function otherSignalLink(signal: Signal, search: SearchParams, params: Params = {}): string {
  return pageLink(SIGNALS[SIGNALS[signal].other].page, { of: encodeSearch(signal, search), ...params });
}

export function serviceLink(service: string, params: Params = {}): string {
  return pageLink("services", { service, ...params });
}

/** A peer has no page, so it leads to the traces that call it. */
export function peerLink(name: string, kind?: PeerKind): string {
  return pageLink("traces", { q: peerQuery(name, kind) });
}
