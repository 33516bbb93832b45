// Builds and classifies TraceQL queries.
import { BROKER, DATABASE, DATABASE_SYSTEM, PEER_LOCATION, PEER_NAME, PROVIDER } from "./conventions";
import { attributeField, escapeRegex, outline, quote, quoteQuery, selectionsAt, withoutStrings } from "./syntax";
import type { Selections } from "./syntax";

export const ALL_SPANS = "{ }";

/** The start of the stage that turns spans into numbers. */
export const METRIC_STAGE = /\|\s*(?:rate|\w+_over_time)\s*\(/;

const COMPARISON_STAGE = /\|\s*compare\s*\(/;

/** Splits a metric query or a comparison into the inputs of its functions. */
export function splitMetricQuery(query: string): Selections {
  const { text, code } = outline(query, /\/\/.*|\/\*[^]*?\*\//);
  const stages = code.matchAll(new RegExp(`${METRIC_STAGE.source}|${COMPARISON_STAGE.source}`, "g"));
  const parts = [...stages].map(({ index: end }) => {
    // In arithmetic, each operand is in parentheses.
    let start = end;
    for (let depth = 0; start > 0; start--) {
      depth += code[start - 1] === ")" ? 1 : code[start - 1] === "(" ? -1 : 0;
      if (depth < 0) break;
    }
    return { start, end, base: text.slice(start, end).trim(), rest: " " };
  });
  return selectionsAt(text, parts);
}

/** Splits a query that consists of one span filter and any pipeline stages or hints. */
export function splitFilter(query: string): { condition: string; rest: string } | undefined {
  // A comment could swallow the added conditions.
  if (/\/[/*]/.test(withoutStrings(query))) return undefined;
  const match = /^\s*\{((?:"(?:[^"\\]|\\.)*"|`[^`]*`|[^"`{}])*)\}(\s*(?:\|(?!\|).*|with\b.*)?)$/s.exec(query);
  return match ? { condition: match[1]?.trim() ?? "", rest: match[2] ?? "" } : undefined;
}

/** Restricts a query to the traces that have a line that matches `logQuery`. */
export function inLogs(query: string, logQuery: string): string {
  const added = `trace:id in logs(${quoteQuery(logQuery)})`;
  const parts = splitFilter(query);
  // A line break ends any comment in the user's query.
  if (!parts) return `${query}\n| { ${added} }`;
  const own = withoutStrings(parts.condition).includes("||") ? `(${parts.condition})` : parts.condition;
  return `{ ${own ? `${own} && ` : ""}${added} }${parts.rest}`;
}

/** Selects the spans with an attribute value that the search box cannot hold. */
export function attributeQuery(scope: "span" | "resource", key: string, value: unknown): string {
  return `{ ${attributeField(scope, key)} = ${typeof value === "string" ? quote(value) : value} }`;
}

export type PeerKind = "database" | "broker" | "host";

/** The attributes that can name a peer (node/query/analysis/src/peers.rs). */
const PEER_KEYS: Record<PeerKind, string[]> = {
  database: [...DATABASE, ...DATABASE_SYSTEM],
  broker: BROKER,
  host: PROVIDER,
};

/** Selects the spans that name a peer in any attribute, even if another attribute takes precedence. */
export function peerQuery(name: string, kind?: PeerKind): string {
  const keys = [...PEER_NAME, ...(kind ? PEER_KEYS[kind] : Object.values(PEER_KEYS).flat())];
  const url = `([^/]*://)?([^/?#]*@)?\\[?${escapeRegex(name)}\\]?([:/?#].*)?`;
  const conditions = [
    ...keys.map((key) => `span.${key} = ${quote(name)}`),
    ...(kind === "database" ? [] : PEER_LOCATION.map((key) => `span.${key} =~ ${quote(url)}`)),
  ];
  // A server span has its own address in the same attributes.
  return `{ kind != server && (${conditions.join(" || ")}) }`;
}

export function isMetricQuery(query: string): boolean {
  return METRIC_STAGE.test(withoutStrings(query));
}

export function isComparison(query: string): boolean {
  return COMPARISON_STAGE.test(withoutStrings(query));
}

/** Returns the fields of a query's `select()` stages, each with the key that it has in a search response. */
export function selectedFields(query: string): { field: string; key: string }[] {
  // The first alternatives skip string literals.
  const stages = query.matchAll(/"(?:[^"\\]|\\.)*"|`[^`]*`|\|\s*select\s*\(((?:"(?:[^"\\]|\\.)*"|[^")])*)\)/g);
  const fields = [...stages].flatMap(([, list]) => list?.match(/(?:"(?:[^"\\]|\\.)*"|[^",\s])+/g) ?? []);
  return [...new Set(fields)].map((field) => ({
    field,
    key: field
      .replace(/^(span|resource|event|link|instrumentation)?\.|^span:(?=name|duration|status|kind)/, "")
      .replace(/\\(.)|"/g, "$1"),
  }));
}
