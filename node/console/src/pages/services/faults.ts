// Combines the error groups that occur in the same traces, because one fault fails every caller and is also logged.
import type { ErrorGroup } from "../../api/services";
import { errorLogQuery } from "../../model/logql";
import { escapeRegex, quote } from "../../model/syntax";
import { parseUnixNano } from "../../model/time";

/** A group is not hidden behind one that is this many times rarer, and so cannot explain it. */
const COUNT_RATIO_MAX = 5;

/** The fields from which the server takes the message and the exception type of a span (docs/analysis.md). */
const inBothScopes = (...keys: string[]) => keys.flatMap((key) => [`event.${key}`, `span.${key}`]);
const MESSAGE_FIELDS = [
  ...inBothScopes("exception.message", "error.message"),
  "statusMessage",
  "span.logfire.msg",
  "name",
];
const TYPE_FIELDS = inBothScopes("exception.type", "error.type", "exception.stacktrace");

export interface Fault {
  /** The group that is most likely the origin. */
  lead: ErrorGroup;
  related: ErrorGroup[];
}

/** The server reports a status code, such as `502` or `UNAVAILABLE`, as the type of an error without an exception. */
function exceptionOf({ exception_type: type }: ErrorGroup): string | undefined {
  return type && /[a-z]/.test(type) ? type : undefined;
}

/** Returns the share of a group's example traces that are also examples of the fault. */
function overlap({ lead, related }: Fault, group: ErrorGroup): number {
  // Logs follow any span group of a fault. Spans follow only its lead, because a caller's group can mix several faults.
  const members = group.source === "log" ? [lead, ...related] : [lead];
  const known = new Set(members.flatMap((member) => member.example_trace_ids));
  return group.example_trace_ids.filter((id) => known.has(id)).length / group.example_trace_ids.length || 0;
}

function canExplain(fault: Fault, group: ErrorGroup): boolean {
  const exception = exceptionOf(group);
  return (
    (exception === undefined || exception === exceptionOf(fault.lead)) &&
    group.count <= COUNT_RATIO_MAX * fault.lead.count &&
    overlap(fault, group) > 1 / 3
  );
}

/** Ranks exceptions first, then spans, and then later times: of nested failed spans, the innermost starts last. */
function byLikelyOrigin(a: ErrorGroup, b: ErrorGroup): number {
  const rank = (group: ErrorGroup) => (exceptionOf(group) ? 2 : 0) + (group.source === "span" ? 1 : 0);
  return rank(b) - rank(a) || Number(parseUnixNano(b.last_seen) - parseUnixNano(a.last_seen));
}

/** Returns the most frequent fault first. */
export function findFaults(groups: ErrorGroup[]): Fault[] {
  const faults: Fault[] = [];
  for (const group of groups.toSorted(byLikelyOrigin)) {
    const [best] = faults
      .filter((fault) => canExplain(fault, group))
      .sort((a, b) => overlap(b, group) - overlap(a, group));
    if (best) best.related.push(group);
    else faults.push({ lead: group, related: [] });
  }
  return faults.sort((a, b) => b.lead.count - a.lead.count);
}

/** Returns TraceQL or LogQL for the errors with the message of a group. They can have other root causes. */
export function groupQuery(group: ErrorGroup): string {
  const message = group.pattern.split("<_>").map(escapeRegex).join(".*");
  if (group.source === "log") return `${errorLogQuery(group.service)} |~ ${quote(message)}`;

  const anyOf = (fields: string[], regex: string) =>
    `(${fields.map((field) => `${field} =~ ${quote(regex)}`).join(" || ")})`;
  const exception = exceptionOf(group);
  const conditions = [
    `resource.service.name = ${quote(group.service)}`,
    "status = error",
    anyOf(MESSAGE_FIELDS, `(?s)\\s*${message}.*`),
    exception && anyOf(TYPE_FIELDS, `(?s).*${escapeRegex(exception)}.*`),
  ];
  return `{ ${conditions.filter(Boolean).join(" && ")} }`;
}
