// Combines the error groups that occur in the same traces, because one fault fails every caller and is also logged.
import type { ErrorGroup } from "../../api/services";
import { ERROR_MESSAGE, ERROR_TYPE, EXCEPTION_TYPE, SPAN_TEXT, STACK_TRACE } from "../../model/conventions";
import { HAS_FAILED, labelsOf } from "../../model/errors";
import { errorLogQuery, fieldFilters, patternRegex } from "../../model/logql";
import { escapeRegex, quote, quoteQuery } from "../../model/syntax";
import { parseUnixNano } from "../../model/time";

/** A group is not hidden behind one that is this many times rarer, and so cannot explain it. */
const COUNT_RATIO_MAX = 5;

/** The fields from which the server takes the message of a span without an exception (docs/analysis.md). */
const MESSAGE_FIELDS = ["statusMessage", ...SPAN_TEXT.map((key) => `span.${key}`), "name"];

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

/** Matches `regex` against `fields`, and the attributes `keys` of a span, its events and its exception records. */
function anyOf(regex: string, keys: string[], fields: string[] = []): string {
  const matches = (field: string) => `${field} =~ ${quote(regex)}`;
  const own = [...keys.flatMap((key) => [`event.${key}`, `span.${key}`]), ...fields].map(matches);
  const logged = labelsOf(keys).map(matches).join(" or ");
  return `(${own.join(" || ")} || span:id in exceptions(${quoteQuery(logged)}))`;
}

/** Returns TraceQL or LogQL for the errors with the message of a group. They can have other root causes. */
export function groupQuery(group: ErrorGroup): string {
  const message = patternRegex(group.pattern);
  if (group.source === "log") {
    const filters = fieldFilters(group.pattern) ?? `|~ ${quote(message)}`;
    return `${errorLogQuery(group.service)} ${filters}`;
  }

  const exception = exceptionOf(group);
  const conditions = [
    `resource.service.name = ${quote(group.service)}`,
    HAS_FAILED,
    anyOf(`(?s)\\s*${message}.*`, ERROR_MESSAGE, MESSAGE_FIELDS),
    exception && anyOf(`(?s).*${escapeRegex(exception)}.*`, [...EXCEPTION_TYPE, ...ERROR_TYPE, ...STACK_TRACE]),
  ];
  return `{ ${conditions.filter(Boolean).join(" && ")} }`;
}
