// Tests the layout of the service map.
import { expect, test } from "@playwright/test";
import { layOut } from "./graph";

const call = (client: string, server: string) => ({ client, server, calls: 1, errors: 0, rate: 1 });

test("callers are to the left of callees", () => {
  const { nodes } = layOut([], [call("c", "a"), call("a", "b")]);
  expect(nodes.sort((a, b) => a.x - b.x).map(({ name }) => name)).toEqual(["c", "a", "b"]);
});

test("cycles, isolated services and a service named like the external caller have a place", () => {
  const { nodes, edges } = layOut(["alone"], [call("a", ""), call("", "a"), call("user", "user")]);
  expect(new Set(nodes.map(({ x, y }) => `${x} ${y}`)).size).toBe(4);
  for (const { path } of edges) expect(path).toMatch(/^M[-\d. C]+$/);
});
