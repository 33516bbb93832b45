// Aligns the spans of two traces by their service, name and position in the tree. Nothing here recurses.
import type { Attributes, Span } from "../../api/traces";
import { formatValue } from "../../model/format";
import type { TimeRange } from "../../model/time";
import type { SpanNode, TraceTree } from "./tree";

/** A span of the trace, its counterpart in the other trace, or both. */
export interface Pair {
  own?: SpanNode;
  other?: SpanNode;
}

export interface AlignedSpan extends Pair {
  /** Either of the two. */
  node: SpanNode;
  changes: Change[];
}

/** A value is undefined if its span lacks the field. */
export interface Change {
  field: string;
  own?: string;
  other?: string;
}

/** Returns the pairs in depth-first order. */
export function alignTraces(own: TraceTree, other: TraceTree): AlignedSpan[] {
  const roots = ({ nodes }: TraceTree) => nodes.filter(({ parent }) => !parent);
  const [ownRoots, otherRoots] = [roots(own), roots(other)];
  // Single roots correspond even if their names differ, so that their descendants can.
  const areSingle = ownRoots.length === 1 && otherRoots.length === 1;
  const pending: Pair[] = areSingle ? [{ own: ownRoots[0], other: otherRoots[0] }] : pairSiblings(ownRoots, otherRoots);
  pending.reverse();

  const rows: AlignedSpan[] = [];
  const reported = new Set<string>();
  for (let pair = pending.pop(); pair; pair = pending.pop()) {
    const node = pair.own ?? pair.other;
    if (node) rows.push({ ...pair, node, changes: changesOf(pair, reported) });
    for (const child of pairSiblings(pair.own?.children ?? [], pair.other?.children ?? []).reverse())
      pending.push(child);
  }
  return rows;
}

function operation({ span }: SpanNode): string {
  return JSON.stringify([span.service, span.name]);
}

/** Pairs the nth call of an operation with its nth call in the other trace. The order of calls may differ. */
function pairSiblings(own: SpanNode[], other: SpanNode[]): Pair[] {
  const candidates = new Map<string, Pair[]>();
  const pairs = own.map((node): Pair => ({ own: node }));
  for (const pair of pairs.toReversed()) {
    const key = pair.own ? operation(pair.own) : "";
    if (!candidates.get(key)?.push(pair)) candidates.set(key, [pair]);
  }

  // A span without a counterpart follows the sibling that precedes it in its own trace.
  const followers = new Map<Pair | undefined, Pair[]>();
  let previous: Pair | undefined;
  for (const node of other) {
    const pair = candidates.get(operation(node))?.pop();
    if (pair) {
      pair.other = node;
      previous = pair;
    } else if (!followers.get(previous)?.push({ other: node })) followers.set(previous, [{ other: node }]);
  }
  return [...(followers.get(undefined) ?? []), ...pairs.flatMap((pair) => [pair, ...(followers.get(pair) ?? [])])];
}

/** Reports a change of an attribute once, because many spans repeat a user's id or their resource. */
function changesOf({ own, other }: Pair, reported: Set<string>): Change[] {
  if (!own || !other) return [];
  const isNew = (scope: string) => (change: Change) => {
    const key = JSON.stringify([scope, change]);
    return !reported.has(key) && Boolean(reported.add(key));
  };
  const intrinsics = ({ span }: SpanNode) => ({
    name: span.name,
    status: [span.status, span.status_message].filter(Boolean).join(": "),
    events: [...new Set(span.events.map(({ name }) => name))].join(", ") || undefined,
  });
  return [
    ...differingFields(intrinsics(own), intrinsics(other)),
    ...differingFields(own.span.resource, other.span.resource).filter(isNew(own.span.service)),
    ...differingFields(own.span.attributes, other.span.attributes).filter(isNew("")),
  ];
}

function differingFields(own: Attributes, other: Attributes): Change[] {
  const text = (values: Attributes, field: string) =>
    Object.hasOwn(values, field) && values[field] !== undefined ? formatValue(values[field]) : undefined;
  return Object.keys({ ...own, ...other })
    .map((field) => ({ field, own: text(own, field), other: text(other, field) }))
    .filter((change) => change.own !== change.other);
}

/** An absent span counts as zero. */
export function durationChange({ own, other }: Pair): number {
  return (own?.span.duration_ms ?? 0) - (other?.span.duration_ms ?? 0);
}

/** The change of the time in all spans of an operation that their children do not cover. */
export interface OperationChange {
  service: string;
  name: string;
  changeMs: number;
  ownCalls: number;
  otherCalls: number;
  hasChildren: boolean;
}

/** Adds up the repeated calls of each operation. The time in which several of them run in parallel counts once. */
export function operationChanges(rows: AlignedSpan[]): OperationChange[] {
  const groups = new Map<string, { span: Span; own: SpanNode[]; other: SpanNode[] }>();
  for (const { node, own, other } of rows) {
    const group = groups.get(operation(node)) ?? { span: node.span, own: [], other: [] };
    groups.set(operation(node), group);
    if (own) group.own.push(own);
    if (other) group.other.push(other);
  }
  return [...groups.values()].map(({ span: { service, name }, own, other }) => ({
    service,
    name,
    changeMs: coveredMs(own.flatMap(selfPeriods)) - coveredMs(other.flatMap(selfPeriods)),
    ownCalls: own.length,
    otherCalls: other.length,
    hasChildren: [...own, ...other].some(({ children }) => children.length > 0),
  }));
}

/** Returns the parts of a span that no child covers, as offsets within the trace. */
function selfPeriods({ offsetMs, span, children }: SpanNode): TimeRange[] {
  const spanEnd = offsetMs + span.duration_ms;
  const periods: TimeRange[] = [];
  let start = offsetMs;
  // The children are sorted by start.
  for (const child of children) {
    periods.push({ start, end: Math.min(child.offsetMs, spanEnd) });
    start = Math.max(start, child.offsetMs + child.span.duration_ms);
  }
  return [...periods, { start, end: spanEnd }].filter(({ start, end }) => start < end);
}

function coveredMs(periods: TimeRange[]): number {
  let covered = 0;
  let reached = -Infinity;
  for (const { start, end } of periods.toSorted((a, b) => a.start - b.start)) {
    covered += Math.max(0, end - Math.max(start, reached));
    reached = Math.max(reached, end);
  }
  return covered;
}
