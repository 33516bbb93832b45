// Extends any TraceQL spanset query with conditions and pipeline stages.
import { attributeField, quote, STRING_LITERAL as STRING } from "./syntax";

const STRING_OR_COMMENT = new RegExp(`(${STRING})|//[^\\n]*|/\\*.*?\\*/`, "gs");
const HINTS = new RegExp(`\\bwith\\s*\\(((?:${STRING}|[^"\`()])*)\\)$`);
const HINT = new RegExp(`(?:${STRING}|[^"\`,])+`, "g");
const ONE_FILTER = new RegExp(
  `^\\{((?:${STRING}|[^"\`{}])*)\\}((?:\\s*\\|\\s*select\\s*\\((?:${STRING}|[^"\`()])*\\))*)$`,
);

function withoutComments(query: string): string {
  return query.replace(STRING_OR_COMMENT, (_, text?: string) => text ?? " ").trim();
}

/** Removes comments and hints, after which nothing can be appended. */
export function extensible(query: string): string {
  return withoutComments(query).replace(HINTS, "").trim();
}

function hintsOf(query: string): string[] {
  const list = HINTS.exec(withoutComments(query))?.[1]?.trim();
  return list?.match(HINT)?.map((hint) => hint.trim()) ?? [];
}

/** Returns a query's `sample` hint, such as `sample=false`. */
export function sampleHint(query: string): string | undefined {
  return hintsOf(query).find((hint) => /^sample\s*=/.test(hint));
}

/** Adds a hint, if one is given, to those of the query. A query can have only one `with()`. */
export function withHint(query: string, hint: string | undefined): string {
  return hint ? `${extensible(query)} with(${[...hintsOf(query), hint].join(", ")})` : query;
}

export function withStage(query: string, stage: string): string {
  return `${extensible(query)} | ${stage}`;
}

/** Same as `withStage`, and keeps the query's `sample` hint. */
export function withMetricStage(query: string, stage: string): string {
  return withHint(withStage(query, stage), sampleHint(query));
}

/** Keeps the spans that also satisfy `condition`. */
export function withCondition(query: string, condition: string): string {
  // A second filter would make the server assemble whole traces, which is several times slower.
  const [, own, stages] = ONE_FILTER.exec(extensible(query)) ?? [];
  if (own === undefined) return withStage(query, `{ ${condition} }`);
  return `{ ${own.trim() ? `(${own.trim()}) && ` : ""}${condition} }${stages}`;
}

/** Returns the spanset query and `sample` hint of a query that ends with an ungrouped `histogram_over_time(duration)`. */
export function durationHistogramInput(query: string): string | undefined {
  const input = /^(.*?)\s*\|\s*histogram_over_time\s*\(\s*(?:span:)?duration\s*\)$/s.exec(extensible(query))?.[1];
  return input && withHint(input, sampleHint(query));
}

/** Returns the field of a query's `histogram_over_time()`. */
export function histogramField(query: string): string | undefined {
  const stages = extensible(query).matchAll(new RegExp(`${STRING}|\\|\\s*histogram_over_time\\s*\\(([^)]*)\\)`, "g"));
  return [...stages].find(([, field]) => field)?.[1]?.trim();
}

/** Converts the name of a label in a metrics response, such as `span.my key`, to TraceQL. */
export function fieldSyntax(label: string): string {
  const [, scope, key = ""] = /^(span|resource|instrumentation)\.(.*)$/s.exec(label) ?? [];
  return scope ? attributeField(scope, key) : label;
}

export function operationCondition(service: string, operation: string): string {
  return `resource.service.name = ${quote(service)} && name = ${quote(operation)}`;
}

/** Returns a duration literal. */
export function nanos(millis: number): string {
  return `${Math.round(millis * 1e6)}ns`;
}
