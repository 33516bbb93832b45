// Builds LogQL queries from the filters that the user clicked.
import type { Labels } from "./series";
import { INTERVAL } from "./source";
import { escapeRegex, quote, quoteQuery } from "./syntax";

export const ALL_LOGS = '{service_name=~".+"}';

/** The fields that identify the process or file that a line came from. */
const SOURCE_FIELDS = [
  "service_name",
  "service_namespace",
  "service_instance_id",
  "k8s_pod_name",
  "k8s_container_name",
  "host_name",
  "log_file_path",
];

export interface Filter {
  field: string;
  operator: "=" | "!=";
  value: string;
}

export interface LogSearch {
  query?: string;
  /** Matches anywhere in the line, ignoring case. */
  text?: string;
  pattern?: string;
  filters?: Filter[];
}

export function equals(field: string, value: string): Filter {
  return { field, operator: "=", value };
}

export function encodeFilter({ field, operator, value }: Filter): string {
  return field + operator + value;
}

/** Skips malformed filters. */
export function parseFilters(texts: string[]): Filter[] {
  return texts.flatMap((text) => {
    const [, field, negation, value = ""] = /^([\p{L}\p{N}_]+)(!?)=(.*)$/su.exec(text) ?? [];
    return field ? [{ field, operator: negation ? "!=" : "=", value }] : [];
  });
}

/** Adds a filter, and removes the filters that it contradicts or makes redundant. */
export function addFilter(filters: Filter[], added: Filter): Filter[] {
  const isReplaced = ({ field, value }: Filter) =>
    field === added.field && (added.operator === "=" || value === added.value);
  return [...filters.filter((filter) => !isReplaced(filter)), added];
}

export function buildLogQuery({ query, text, pattern, filters = [] }: LogSearch): string {
  // A stream selector skips other services without reading their lines.
  const service = query
    ? undefined
    : filters.find(({ field, operator, value }) => field === "service_name" && operator === "=" && value);
  const stages = [
    query || (service ? `{${matcher(service)}}` : ALL_LOGS),
    // A pattern of one word can be the name of an event, whose stored line is empty.
    pattern && !/\s/.test(pattern) && lineOrElse("event_name"),
    pattern && `|> ${quote(pattern)}`,
    text && `|~ ${quote(`(?i)${escapeRegex(text)}`)}`,
    ...filters.filter((filter) => filter !== service).map((filter) => `| ${matcher(filter)}`),
  ];
  // A line break ends any comment in the user's query.
  return stages.filter(Boolean).join("\n");
}

/** The line break before an added stage ends any comment in the user's query. */
function withStage(query: string, stage: string): string {
  return `${query}${query.includes("#") ? "\n" : " "}${stage}`;
}

export function withPattern(query: string, pattern: string): string {
  // A pattern of one word can be the name of an event, whose stored line is empty.
  const lines = /\s/.test(pattern) ? query : withStage(query, lineOrElse("event_name"));
  return withStage(lines, `|> ${quote(pattern)}`);
}

/** Restricts a query to the traces that have a span that matches `spanQuery`. */
export function inTraces(query: string, spanQuery: string): string {
  return withStage(query, `| trace_id in traces(${quoteQuery(spanQuery)})`);
}

/** Selects the error logs of a service, each with the message by which the server groups it. */
export function errorLogQuery(service: string): string {
  const message = lineOrElse("exception_message", "error_message", "event_name");
  return `{service_name=${quote(service)}} | detected_level=~"error|critical|fatal" ${message}`;
}

/** Returns a stage that replaces an empty line with the first of `fields` that it has. */
function lineOrElse(...fields: string[]): string {
  return `| line_format "{{or __line__ ${fields.map((field) => `.${field}`).join(" ")}}}"`;
}

function matcher({ field, operator, value }: Filter): string {
  return field + operator + quote(value);
}

/** Counts lines by a field, including lines that a parser stage rejects. */
export function countBy(query: string, field: string, interval: number | typeof INTERVAL): string {
  const range = interval === INTERVAL ? interval : `${interval}ms`;
  return `sum by (${field}) (count_over_time(${query}\n| drop __error__ [${range}]))`;
}

export function isMetricQuery(query: string): boolean {
  return /^[^{]/.test(query.replace(/^\s*#.*$/gm, "").replace(/^[\s(]+/, ""));
}

/** Returns the filters that select all lines from the same source as a line with these fields. */
export function sourceFilters(fields: Labels): Filter[] {
  return SOURCE_FIELDS.flatMap((field) => (fields[field] ? [equals(field, fields[field])] : []));
}
