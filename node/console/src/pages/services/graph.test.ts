// Tests the layout of the service map.
import { expect, test } from "@playwright/test";
import { layOut } from "./graph";
import { createNode } from "./topology";

const service = (name: string) => createNode("service", name);

function call(client: string, server: string, isMessage = false) {
  return { from: service(client), to: service(server), isMessage, calls: 1, errors: 0, rate: 1 };
}

test("callers are to the left of callees", () => {
  const { nodes } = layOut([], [call("c", "a"), call("a", "b")]);
  expect(nodes.sort((a, b) => a.x - b.x).map(({ node }) => node.name)).toEqual(["c", "a", "b"]);
});

test("cycles, isolated services and services that call themselves have a place", () => {
  const { nodes, edges } = layOut([service("alone")], [call("a", "b"), call("b", "a"), call("c", "c")]);
  expect(new Set(nodes.map(({ x, y }) => `${x} ${y}`)).size).toBe(4);
  for (const { path } of edges) expect(path).toMatch(/^M[-\d. C]+$/);
});

test("requests and messages between the same services do not overlap", () => {
  const calls = [false, true].flatMap((isMessage) => [call("a", "b", isMessage), call("b", "a", isMessage)]);
  const heights = layOut([], calls).edges.map(({ label }) => label.y);
  heights.sort((a, b) => a - b);
  for (const index of [1, 2, 3]) expect(heights[index]! - heights[index - 1]!).toBeGreaterThanOrEqual(14);
});
