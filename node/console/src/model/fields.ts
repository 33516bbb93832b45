// Relates the keys of search terms to the fields of logs and spans.
import { attributeField } from "./syntax";
import { exists, negate, type Term } from "./terms";

const LOG_ALIASES = new Map([
  ["service", "service_name"],
  ["level", "detected_level"],
  ["trace", "trace_id"],
  ["span", "span_id"],
]);

const SPAN_ALIASES = new Map([
  ["service", "resource.service.name"],
  ["name", "name"],
  ["status", "status"],
  ["kind", "kind"],
  ["duration", "duration"],
  ["trace", "trace:id"],
  ["span", "span:id"],
]);

export const PARSERS = ["json", "logfmt"];

export function parserTerm(parser: string): Term {
  return { key: "parse", value: parser };
}

export function logField(key: string): string {
  return LOG_ALIASES.get(key) ?? key.replace(/[./-]/g, "_");
}

/** Returns nothing for a field such as `level`, whose name means something else in the search box. */
export function logKey(field: string): string | undefined {
  if (LOG_ALIASES.has(field) || field === "parse") return undefined;
  return [...LOG_ALIASES].find(([, aliased]) => aliased === field)?.[0] ?? field;
}

/** The empty value stands for lines without the field. */
export function logTerm(field: string, value: string): Term | undefined {
  const key = logKey(field);
  if (!key) return undefined;
  return value ? { key, value } : negate(exists(key));
}

/** Returns the TraceQL field of a key. */
export function spanField(key: string): string {
  const [, scope = "", name = ""] = /^(?:(span|resource|event)\.)?(.*)$/.exec(key) ?? [];
  return SPAN_ALIASES.get(key) ?? attributeField(scope, name);
}

/** Adds the scope of an attribute only if the key would otherwise mean something else. */
export function spanKey(scope: string, name: string): string {
  if (scope === "resource" && name === "service.name") return "service";
  const isAmbiguous = scope === "event" || SPAN_ALIASES.has(name) || /^(span|resource|event)\./.test(name);
  return isAmbiguous ? `${scope}.${name}` : name;
}
