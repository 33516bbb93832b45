// Tests the span tree, especially with malformed traces.
import { expect, test } from "@playwright/test";
import type { Span } from "../../api/traces";
import { alignTraces, operationChanges } from "./alignment";
import { buildTree, failureOrigins, matchesText, visibleRows, type SpanNode } from "./tree";

function span(id: string, parent: string | null = null, fields: Partial<Span> = {}): Span {
  return {
    trace_id: "1",
    span_id: id,
    parent_span_id: parent,
    service: "web",
    name: id,
    kind: "server",
    start: "2026-01-01T00:00:00Z",
    duration_ms: 1,
    status: "unset",
    status_message: "",
    links: [],
    dropped: null,
    attributes: {},
    resource: {},
    events: [],
    ...fields,
  };
}

/** Writes a dot for each level of depth. */
const outline = (nodes: SpanNode[]) => nodes.map(({ depth, key }) => ".".repeat(depth) + key).join(" ");

test("a child follows its parent, even if its clock is behind", () => {
  const tree = buildTree([span("b", "a"), span("a", null, { start: "2026-01-01T00:00:00.000250Z" })]);
  expect(outline(tree.nodes)).toBe("a .b");
  expect(tree.durationMs).toBe(1.25);
});

test("orphans, cycles and shared ids each appear once", () => {
  expect(outline(buildTree([span("a", "absent"), span("b", "b")]).nodes)).toBe("a b");
  expect(outline(buildTree([span("a", "b"), span("b", "a")]).nodes)).toBe("a .b");
  expect(outline(buildTree([span("a"), span("a"), span("b", "a")]).nodes)).toBe("a a-1 .b");
});

test("depth is not limited by the call stack", () => {
  const { nodes } = buildTree(Array.from({ length: 30_000 }, (_, index) => span(`${index + 1}`, `${index}`)));
  expect(visibleRows(nodes, new Set(), new Set(nodes.slice(-1))).length).toBe(30_000);
});

test("collapsing hides descendants, and filtering keeps ancestors", () => {
  const { nodes } = buildTree([span("a"), span("b", "a"), span("c", "b"), span("d", "a"), span("e", "d")]);
  expect(outline(visibleRows(nodes, new Set(["b"])))).toBe("a .b .d ..e");
  expect(outline(visibleRows(nodes, new Set(), new Set(nodes.slice(-1))))).toBe("a .d ..e");
});

test("every word of a filter must match", () => {
  const request = span("a", null, { attributes: { code: 503 } });
  expect(["WEB code=503", "web code=200"].map((words) => matchesText(request, words))).toEqual([true, false]);
});

test("a propagated failure is not an origin", () => {
  const { nodes } = buildTree([
    span("a", null, { status: "error" }),
    span("b", "a", { status: "error" }),
    span("c", "b"),
  ]);
  expect(outline(failureOrigins(nodes))).toBe(".b");
});

test("spans align by operation and occurrence, even if their order differs", () => {
  const trace = (...names: string[]) =>
    buildTree([span("root"), ...names.map((name, index) => span(`${name}${index}`, "root", { name }))]);
  const rows = alignTraces(trace("a", "b", "b", "c"), trace("b", "x", "a", "c", "c"));
  expect(rows.map(({ own, other }) => `${own?.key ?? ""}/${other?.key ?? ""}`).join(" ")).toBe(
    "root/root a0/a2 b1/b0 /x1 b2/ c3/c3 /c4",
  );
});

/** Returns the change of each operation, from a root of 16 ms without children to one with calls of 23 ms. */
function changesWithCalls(rootMs: number, callStartsMs: number[]) {
  const start = (millis: number) => new Date(Date.UTC(2026, 0, 1) + millis).toISOString();
  const calls = callStartsMs.map((at, index) =>
    span(`${index}`, "root", { name: "query", start: start(at), duration_ms: 23 }),
  );
  const own = buildTree([span("root", null, { duration_ms: rootMs }), ...calls]);
  const other = buildTree([span("root", null, { duration_ms: 16 })]);
  return Object.fromEntries(operationChanges(alignTraces(own, other)).map(({ name, changeMs }) => [name, changeMs]));
}

test("repeated calls add up, and so outweigh their parent", () => {
  expect(changesWithCalls(258, [0, 30, 60, 90, 120, 150, 180, 210])).toEqual({ root: 58, query: 184 });
});

test("parallel calls count once, and cover their parent's time once", () => {
  expect(changesWithCalls(100, [10, 10, 10, 12])).toEqual({ root: 59, query: 25 });
});

test("a call that outlasts its parent covers only the parent's end", () => {
  expect(changesWithCalls(30, [20, 50])).toEqual({ root: 4, query: 46 });
});
