// Tests that the value of a label keeps its colour.
import { expect, test } from "@playwright/test";
import { ColorAssignment } from "./colors";
import { BLUE, plotsByLabels } from "./plots";
import type { Labels } from "./series";

const colors = (...sets: Labels[]) =>
  plotsByLabels(sets.map((labels) => ({ labels, values: [] }))).map(({ color }) => color);

test("a service keeps its colour among other services and label names", () => {
  const [cart, frontend, payment] = colors(...["cart", "frontend", "payment"].map((name) => ({ service_name: name })));
  expect(new Set([cart, frontend, payment]).size).toBe(3);
  expect(colors({ service: "frontend" }, { service: "payment" })).toEqual([frontend, payment]);
  expect(colors({ "resource.service.name": "payment" })).toEqual([payment]);
  expect(colors({ job: "payment", service_name: "payment" }, { job: "cart", service_name: "cart" })).toEqual([
    payment,
    cart,
  ]);
});

test("the only series of a metric has the first colour", () => {
  expect([...colors({ __name__: "a" }), ...colors({ __name__: "b" }), ...colors({})]).toEqual([BLUE, BLUE, BLUE]);
});

test("values in one chart differ in colour while the palette suffices", () => {
  const assignment = new ColorAssignment(["red", "green", "blue"]);
  expect(assignment.colors("pod", ["a", "b", "c", "d"])).toEqual(["red", "green", "blue", "red"]);
  expect(assignment.colors("pod", ["a", "d", "b"])).toEqual(["red", "blue", "green"]);
});
