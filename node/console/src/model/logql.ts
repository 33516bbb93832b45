// Builds LogQL queries for the parts of a search that the server does not translate.
import { ERROR_MESSAGE, EVENT_NAME, EXCEPTION_TYPE, PLACEHOLDERS } from "./conventions";
import { ERROR_LEVELS, labelsOf } from "./errors";
import type { Labels } from "./series";
import { INTERVAL } from "./source";
import { escapeRegex, outline, quote, quoteQuery, selectionsAt, type Selections } from "./syntax";
import { TENANT_LABEL } from "./tenants";

export const ALL_LOGS = '{service_name=~".+"}';

/** The fields that identify the process or file that a line came from. */
const SOURCE_FIELDS = [
  TENANT_LABEL,
  "service_name",
  "service_namespace",
  "service_instance_id",
  "k8s_pod_name",
  "k8s_container_name",
  "host_name",
  "log_file_path",
];

/** Selects the lines that have all these values. */
export function fieldQuery({ service_name: service, ...others }: Labels): string {
  // A stream selector skips other services without reading their lines.
  const selector = service ? `{service_name=${quote(service)}}` : ALL_LOGS;
  return [selector, ...Object.entries(others).map(([field, value]) => `${field}=${quote(value)}`)].join(" | ");
}

/** The line break before an added stage ends any comment in the user's query. */
function withStage(query: string, stage: string): string {
  return `${query}${query.includes("#") ? "\n" : " "}${stage}`;
}

export function withText(query: string, text: string): string {
  return withStage(query, `|= ${quote(text)}`);
}

export function patternRegex(pattern: string): string {
  return pattern.split("<_>").map(escapeRegex).join(".*");
}

/** Returns a line filter for each field of a logfmt pattern, which stands for all orders of its fields. */
export function fieldFilters(pattern: string): string | undefined {
  const fields = pattern.match(/[^\s"=]+=(?:"(?:[^"\\]|\\.)*"|\S*)/g) ?? [];
  if (fields.length < 2 || fields.join(" ") !== pattern.trim()) return undefined;
  return fields.map((field) => `|~ ${quote(patternRegex(field))}`).join(" ");
}

export function withPattern(query: string, pattern: string): string {
  const filters = fieldFilters(pattern);
  if (filters) return withStage(query, filters);
  // A pattern of one word can be the name of an event, whose stored line is empty.
  const lines = /\s/.test(pattern) ? query : withStage(query, lineOrElse([...EVENT_NAME, ...EXCEPTION_TYPE]));
  return withStage(lines, `|> ${quote(pattern)}`);
}

/** Restricts a query to the traces that have a span that matches `spanQuery`. */
export function inTraces(query: string, spanQuery: string): string {
  return withStage(query, `| trace_id in traces(${quoteQuery(spanQuery)})`);
}

/** Selects the error logs of a service, each with the message by which the server groups it. */
export function errorLogQuery(service: string): string {
  const message = lineOrElse([...ERROR_MESSAGE, ...EVENT_NAME], PLACEHOLDERS);
  return `{service_name=${quote(service)}} | detected_level=~"(?i)${ERROR_LEVELS.flat().join("|")}" ${message}`;
}

/** Returns a stage that replaces a line that is one of `blanks` with the first of the attributes `keys` that it has. */
function lineOrElse(keys: string[], blanks = [""]): string {
  const isBlank = `eq __line__ ${blanks.map((text) => `"${text}"`).join(" ")}`;
  const fields = labelsOf(keys).map((label) => `.${label}`);
  return `| line_format ${quoteQuery(`{{if ${isBlank}}}{{or ${fields.join(" ")}}}{{else}}{{__line__}}{{end}}`)}`;
}

/** Counts lines by a field, including lines that a parser stage rejects. */
export function countBy(query: string, field: string, interval: number | typeof INTERVAL): string {
  const range = interval === INTERVAL ? interval : `${interval}ms`;
  return `sum by (${field}) (count_over_time(${query}\n| drop __error__ [${range}]))`;
}

export function isMetricQuery(query: string): boolean {
  return /^[^{]/.test(query.replace(/^\s*#.*$/gm, "").replace(/^[\s(]+/, ""));
}

/** Splits a metric query into the log queries of its range aggregations. */
export function splitMetricQuery(query: string): Selections {
  const { text, code } = outline(query, /#.*|\/\/.*|\/\*[^]*?\*\//);
  // The first parenthesis is that of the function, which can have a quantile before its log query.
  const parts = [...code.matchAll(/\((?:[^(){},]*,\s*)?(?<before>[\s(]*)\{/dg)].map((match) => {
    const [start, selector] = match.indices!.groups!.before!;
    // The range can precede stages, and parentheses can enclose the first stages. Without both, terms can follow all stages.
    const pieces = { base: "", unwrap: "", range: "" };
    let wrappers = code.slice(start, selector).split("(").length - 1;
    let depth = 0;
    let end = selector;
    for (const [token] of code.slice(selector).matchAll(/\[[^\]]*\](?:\s*offset\s+[^\s|!)]+)?|\|\s*unwrap\b|[^]/gi)) {
      depth += token === "(" ? 1 : token === ")" ? -1 : 0;
      if (depth < 0 && wrappers-- === 0) break;
      const kind = /^\[/.test(token) ? "range" : pieces.unwrap || /unwrap/i.test(token) ? "unwrap" : "base";
      pieces[kind] += depth < 0 ? " " : text.slice(end, end + token.length);
      depth = Math.max(depth, 0);
      end += token.length;
    }
    const rest = [pieces.unwrap.trim(), pieces.range].map((piece) => piece && ` ${piece}`).join("");
    return { start, end, base: pieces.base.trim(), rest };
  });
  return selectionsAt(text, parts);
}

/** Encodes the fields that identify the source of a line, as `field=value`. */
export function encodeSource(fields: Labels): string[] {
  return SOURCE_FIELDS.flatMap((field) => (fields[field] ? [`${field}=${fields[field]}`] : []));
}

/** Selects all lines from a source. Skips unknown fields, so that a link cannot carry query syntax. */
export function sourceQuery(source: string[]): string {
  const pairs = source.map((pair) => pair.split(/=(.*)/s, 2));
  return fieldQuery(Object.fromEntries(pairs.filter(([field = "", value]) => value && SOURCE_FIELDS.includes(field))));
}
