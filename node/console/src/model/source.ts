// The query behind a chart, in a form that boards and alerts can run with another step or service.
import { quote, STRING_LITERAL } from "./syntax";
import { DAY, HOUR, MINUTE, SECOND } from "./time";

export const LANGUAGES = { promql: "PromQL", logql: "LogQL", traceql: "TraceQL" };
export type Language = keyof typeof LANGUAGES;

export interface Source {
  language: Language;
  /** May contain `INTERVAL`. */
  query: string;
  /** The log or span search whose matches the query counts. */
  search?: string;
  /** What an alert watches instead of the query, such as the share of failures instead of their rate. */
  alert?: { query: string; title?: string; unit?: string };
}

/** Stands for the step of the chart, as in `[$__interval]`. */
export const INTERVAL = "$__interval";

/** Stands for the service that is selected on a board. Only a whole string literal is a variable. */
const SERVICE = '"$service"';

/** A comparison of the service with a literal, or else a literal, which must not be searched for comparisons. */
const SERVICE_COMPARISON = new RegExp(
  String.raw`(?<![\w.])(service_name|service|(?:resource)?\.service\.name)(\s*)(=~|!~|!=|=)(\s*)(${STRING_LITERAL})|${STRING_LITERAL}`,
  "g",
);

/** Returns a duration such as `5m`, which all three languages accept. */
export function durationLiteral(millis: number): string {
  const units = Object.entries({ d: DAY, h: HOUR, m: MINUTE, s: SECOND });
  const [unit, size] = units.find(([, size]) => millis >= size && millis % size === 0) ?? ["ms", 1];
  return `${Math.round(millis / size)}${unit}`;
}

/** Replaces the matches of a pattern, except within string literals. */
export function replaceSyntax(query: string, pattern: RegExp, replace: (match: string) => string): string {
  const either = new RegExp(`(${STRING_LITERAL})|${pattern.source}`, "g");
  return query.replace(either, (match, literal) => literal ?? replace(match));
}

export function withInterval(query: string, millis: number): string {
  return replaceSyntax(query, /\$__interval\b/, () => durationLiteral(millis));
}

export function usesInterval(query: string): boolean {
  return withInterval(query, SECOND) !== query;
}

interface Comparison {
  operator?: string;
  value?: string;
}

function serviceComparisons(query: string): Comparison[] {
  return [...query.matchAll(SERVICE_COMPARISON)].flatMap(([, field, , operator, , literal = ""]) =>
    field ? [{ operator, value: unquote(literal) }] : [],
  );
}

function matchesAll({ operator, value }: Comparison): boolean {
  return operator === "=~" && value === ".+";
}

/** Returns whether a query explicitly selects all services, as a log search without a service does. */
export function selectsAllServices(query: string): boolean {
  const comparisons = serviceComparisons(query);
  return comparisons.length > 0 && comparisons.every(matchesAll);
}

/** Returns the service to which a query is restricted, if it names exactly one. */
export function selectedService(query: string): string | undefined {
  const comparisons = serviceComparisons(query).filter((comparison) => !matchesAll(comparison));
  const service = comparisons[0]?.value;
  const isUnique = comparisons.every(({ operator, value }) => operator === "=" && value === service);
  return (isUnique && service) || undefined;
}

/** Makes a query that selects one service, or all, select the variable instead. */
export function withServiceVariable(query: string): string {
  const replaced = selectsAllServices(query) ? "=~" : "=";
  return query.replace(SERVICE_COMPARISON, (match, field, before, operator, after) =>
    operator === replaced ? `${field}${before}=${after}${SERVICE}` : match,
  );
}

/** Substitutes the variable. An empty `service` selects all services. */
export function withService(query: string, service: string): string {
  const comparison = new RegExp(String.raw`(?<![!<>|])=(~?)(\s*)"\$service"|${STRING_LITERAL}`, "g");
  return query.replace(comparison, (match, tilde: string | undefined, space: string) => {
    if (tilde === undefined) return match;
    return service ? `=${space}${quote(service)}` : `=~${space}".+"`;
  });
}

export function usesService(query: string): boolean {
  return withService(query, "") !== query;
}

/** Returns nothing for escapes that JSON lacks. */
function unquote(literal: string): string | undefined {
  try {
    return literal.startsWith('"') ? JSON.parse(literal) : literal.slice(1, -1);
  } catch {
    return undefined;
  }
}
