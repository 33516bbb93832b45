// Combines the parts of a search of logs or spans: terms, a query, a pattern and a search of the other signal.
import * as logql from "./logql";
import { queryString, type Params } from "./params";
import type { Selections } from "./syntax";
import { formatTerms, removeTerm, tokenize } from "./terms";
import * as traceql from "./traceql";

export type Signal = "logs" | "spans";

export const SIGNALS = {
  logs: { page: "logs", language: "LogQL", records: "lines", all: logql.ALL_LOGS, other: "spans" },
  spans: { page: "traces", language: "TraceQL", records: "spans", all: traceql.ALL_SPANS, other: "logs" },
} as const;

/** The URL parameters of a search. */
export type SearchParams = {
  /** The terms in the search box. */
  text: string;
  /** A query that the other parts restrict. */
  q: string;
  /** A log pattern. */
  pattern: string;
  /** An encoded search of the other signal, whose traces restrict this search. */
  of: string;
};

export const EMPTY_SEARCH: SearchParams = { text: "", q: "", pattern: "", of: "" };

export interface Condition {
  /** Describes the condition to the user. */
  label: string;
  /** The query for this condition and all before it. */
  query: string;
  /** The change of the URL that removes the condition. */
  removal: Params;
}

export interface Search {
  signal: Signal;
  params: SearchParams;
  /** LogQL or TraceQL. */
  query: string;
  conditions: Condition[];
}

/** The response of the server's translation. */
export interface Translation {
  query: string;
  conditions: { text: string; query: string }[];
}

/** Returns a link relative to `/ui/`, which is never empty. */
export function encodeSearch(signal: Signal, params: SearchParams): string {
  return SIGNALS[signal].page + queryString(params);
}

export function decodeSearch(link: string): SearchParams {
  const search = new URLSearchParams(link.replace(/^[^?]*/, ""));
  const read = (name: keyof SearchParams) => search.get(name) ?? "";
  return { text: read("text"), q: read("q"), pattern: read("pattern"), of: read("of") };
}

/** Splits a query into the parts that terms restrict. The empty query has an empty one. */
export function splitQuery(signal: Signal, q: string): Selections {
  const filter = signal === "spans" && traceql.splitFilter(q);
  if (filter) return { bases: [`{ ${filter.condition} }`], assemble: ([base]) => base + filter.rest };
  if (isListing(signal, q)) return { bases: [q], assemble: ([base = ""]) => base };
  return signal === "logs" ? logql.splitMetricQuery(q) : traceql.splitMetricQuery(q);
}

/** Returns whether a query lists records, instead of computing numbers. */
export function isListing(signal: Signal, query: string): boolean {
  if (signal === "logs") return !logql.isMetricQuery(query);
  return !traceql.isMetricQuery(query) && !traceql.isComparison(query);
}

/** Describes all parts of a search. A restriction to traces comes first, so that a shortened text still has it. */
export function describeSearch(signal: Signal, { text, q, pattern, of }: SearchParams): string {
  return [of && describeJoin(signal, of), pattern && `pattern ${pattern}`, text, q].filter(Boolean).join("; ");
}

/** Describes the restriction by the parameter `of` of a search of `signal`. */
export function describeJoin(signal: Signal, of: string): string {
  const source = decodeSearch(of);
  const parts = [
    source.q,
    source.pattern && `pattern ${source.pattern}`,
    formatTerms(tokenize(source.text)),
    source.of && `(${describeJoin(SIGNALS[signal].other, source.of)})`,
  ].filter(Boolean);
  const record = signal === "logs" ? "a span" : "a log line";
  return `in traces with ${record}${parts.length > 0 ? ` that matches ${parts.join(" ")}` : ""}`;
}

/** `terms` has a translation of any text for each part of the query, and `joined` is the query of the search in `of`. */
export function assembleSearch(signal: Signal, params: SearchParams, terms: Translation[], joined?: string): Search {
  const { text, q, pattern, of } = params;
  const start = q || SIGNALS[signal].all;
  const { bases, assemble } = splitQuery(signal, start);
  const join = signal === "logs" ? logql.inTraces : traceql.inLogs;
  const withPattern = (query: string) => (signal === "logs" && pattern ? logql.withPattern(query, pattern) : query);
  const restrict = (parts: string[]) =>
    assemble(parts.map(withPattern).map((part) => (joined ? join(part, joined) : part)));

  const conditions: Condition[] = [];
  if (q) conditions.push({ label: q, query: q, removal: { q: "" } });
  if (pattern) {
    conditions.push({ label: `pattern ${pattern}`, query: assemble(bases.map(withPattern)), removal: { pattern: "" } });
  }
  if (joined) conditions.push({ label: describeJoin(signal, of), query: restrict(bases), removal: { of: "" } });
  for (const [index, { text: label }] of terms[0]?.conditions.entries() ?? []) {
    // The server lists the base as its first condition.
    if (q && index === 0) continue;
    const removal = { text: tokenize(label).reduce(removeTerm, text) };
    conditions.push({ label, query: restrict(terms.map(({ conditions }) => conditions[index]!.query)), removal });
  }
  const query = terms.length > 0 ? restrict(terms.map(({ query }) => query)) : (conditions.at(-1)?.query ?? start);
  return { signal, params, query, conditions };
}
