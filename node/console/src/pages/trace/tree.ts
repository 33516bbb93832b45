// Arranges the spans of a trace as a tree. Nothing here recurses, because a trace can be thousands of spans deep.
import type { Span } from "../../api/traces";
import { failureText, isFailure } from "../../model/errors";
import { formatValue } from "../../model/format";
import { labelColors } from "../../model/plots";
import { TENANT_LABEL } from "../../model/tenants";
import { parseUnixNano, toMillis, type TimeRange } from "../../model/time";

export interface SpanNode {
  /** The span id, with a suffix if an earlier span has the same id. */
  key: string;
  span: Span;
  /** The time from the start of the trace. */
  offsetMs: number;
  depth: number;
  parent?: SpanNode;
  children: SpanNode[];
}

export interface TraceTree {
  /** In depth-first order. */
  nodes: SpanNode[];
  range: TimeRange;
  durationMs: number;
  serviceColors: Map<string, string>;
}

/** Takes spans sorted by start. A span becomes a root if its parent is absent, or to break a cycle. */
export function buildTree(spans: Span[]): TraceTree {
  const origin = spans[0] ? parseUnixNano(spans[0].start) : 0n;
  const byId = new Map<string | null, SpanNode>();
  const unordered = spans.map((span, index) => {
    const key = byId.has(span.span_id) ? `${span.span_id}-${index}` : span.span_id;
    const node: SpanNode = {
      key,
      span,
      offsetMs: toMillis(parseUnixNano(span.start) - origin),
      depth: 0,
      children: [],
    };
    byId.set(span.span_id, node);
    return node;
  });
  for (const node of unordered) byId.get(node.span.parent_span_id)?.children.push(node);

  const roots = unordered.filter(({ span }) => !byId.has(span.parent_span_id));
  const durationMs = unordered.reduce((end, { offsetMs, span }) => Math.max(end, offsetMs + span.duration_ms), 0);
  const services = [...new Set(spans.map(({ service }) => service))];
  const colors = labelColors.colors("service", services);
  return {
    nodes: linkDepthFirst([...roots, ...unordered]),
    range: { start: toMillis(origin), end: toMillis(origin) + durationMs },
    durationMs,
    serviceColors: new Map(services.map((service, index) => [service, colors[index] ?? ""])),
  };
}

/** Sets the parent and depth of each node. A candidate is a root unless an earlier candidate leads to it. */
function linkDepthFirst(candidates: SpanNode[]): SpanNode[] {
  const visited = new Set<SpanNode>();
  const pending = candidates.toReversed();
  for (let node = pending.pop(); node; node = pending.pop()) {
    if (visited.has(node)) continue;
    visited.add(node);
    node.children = node.children.filter((child) => !visited.has(child));
    for (const child of node.children.toReversed()) {
      child.parent = node;
      child.depth = node.depth + 1;
      pending.push(child);
    }
  }
  return [...visited];
}

export function withAncestors(nodes: Iterable<SpanNode>): Set<SpanNode> {
  const found = new Set(nodes);
  // The iteration also visits the parents that it adds.
  for (const { parent } of found) if (parent) found.add(parent);
  return found;
}

/** Omits the descendants of collapsed nodes, and the nodes that neither match nor lead to a match. */
export function visibleRows(nodes: SpanNode[], collapsedKeys: Set<string>, matches?: Set<SpanNode>): SpanNode[] {
  const kept = matches && withAncestors(matches);
  let collapsedDepth = Infinity;
  return nodes.filter((node) => {
    if (node.depth > collapsedDepth) return false;
    collapsedDepth = collapsedKeys.has(node.key) ? node.depth : Infinity;
    return !kept || kept.has(node);
  });
}

/** Returns whether each word is in the span's tenant, names, status, exception or `key=value` attributes, ignoring case. */
export function matchesText(span: Span, words: string): boolean {
  const attributes = Object.entries(span.attributes).map(([key, value]) => `${key}=${formatValue(value)}`);
  const text = [
    tenantOf(span),
    span.service,
    span.name,
    span.span_id,
    span.status,
    span.status_message,
    failureText(span),
    ...attributes,
  ]
    .join(" ")
    .toLowerCase();
  return words
    .toLowerCase()
    .split(" ")
    .every((word) => text.includes(word));
}

/** Empty unless the caller reads several tenants. */
export function tenantOf({ resource }: Span): string {
  return String(resource[TENANT_LABEL] ?? "");
}

export function hasFailed({ span }: SpanNode): boolean {
  return isFailure(span);
}

/** Returns the failed spans that did not merely propagate the failure of a child. */
export function failureOrigins(nodes: SpanNode[]): SpanNode[] {
  return nodes.filter((node) => hasFailed(node) && !node.children.some(hasFailed));
}
