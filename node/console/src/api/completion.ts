// Lists the keys and values that the search box suggests.
import type { Suggestion } from "../model/completion";
import { logField, logKey, PARSERS, parserTerm, spanField, spanKey } from "../model/fields";
import { formatCount } from "../model/format";
import type { Signal } from "../model/search";
import type { TimeRange } from "../model/time";
import { all, constant, get, map, rangeParams, type Query } from "./http";
import { detectedFields, topValues } from "./logs";
import { inSeconds, tagValues } from "./traces";

export const LOG_VALUES_MAX = 1000;

const notes = (keys: Record<string, string>) => Object.entries(keys).map(([text, note]) => ({ text, note }));

/** These need no request. */
export const BUILT_IN_KEYS: Record<Signal, Suggestion[]> = {
  logs: notes({
    service: "service name",
    level: "error, warn, info…",
    trace: "trace id",
    span: "span id",
    parse: "extract fields from the body",
  }),
  spans: notes({
    service: "service name",
    name: "span name",
    status: "error, ok or unset",
    duration: "such as 500ms",
    kind: "server, client…",
    trace: "trace id",
    span: "span id",
  }),
};

/** Listing the values of these keys would be slow and useless. */
export function hasListableValues(key: string): boolean {
  return !/^(duration|(trace|span)([._]id)?)$/.test(key);
}

export function keySuggestions(signal: Signal, query: string, range: TimeRange): Query<Suggestion[]> {
  const found = signal === "logs" ? logKeys(query, range) : spanKeys(query, range);
  return map(found, (keys) => keys.sort((a, b) => a.text.localeCompare(b.text)));
}

function logKeys(query: string, range: TimeRange): Query<Suggestion[]> {
  const labels = get<{ data?: string[] }>("/loki/api/v1/labels", rangeParams(range));
  return map(all(labels, detectedFields(query, range)), ([{ data: labels = [] }, fields]) =>
    [...labels.map((name) => ({ name, parser: undefined })), ...fields].flatMap(({ name, parser }) => {
      const text = logKey(name);
      return text ? [{ text, ...(parser && { note: `in ${parser} lines`, requires: parserTerm(parser) }) }] : [];
    }),
  );
}

function spanKeys(query: string, range: TimeRange): Query<Suggestion[]> {
  type Body = { scopes?: { name: string; tags: string[] }[] };
  return map(get<Body>("/tempo/api/v2/search/tags", { q: query, ...inSeconds(range) }), ({ scopes = [] }) =>
    scopes
      .filter(({ name }) => ["span", "resource", "event"].includes(name))
      .flatMap(({ name, tags }) => tags.map((tag) => ({ text: spanKey(name, tag), note: name }))),
  );
}

export function valueSuggestions(signal: Signal, key: string, query: string, range: TimeRange): Query<Suggestion[]> {
  if (signal === "spans") {
    const values = tagValues(encodeURIComponent(spanField(key)), range, query);
    return map(values, (values) => [...new Set(values)].map((text) => ({ text })));
  }
  if (key === "parse") return constant(PARSERS.map((text) => ({ text })));
  return map(topValues(query, logField(key), range, LOG_VALUES_MAX + 1), (values) =>
    values.flatMap(({ name, value }) => (name ? [{ text: name, note: formatCount(value) }] : [])),
  );
}
