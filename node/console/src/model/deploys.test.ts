// Tests which changes in the counts of versions are deploys.
import { expect, test } from "@playwright/test";
import { findDeploys } from "./deploys";

/** Describes each deploy by its version and the index of its interval. */
function deploys(counts: Record<string, number[]>): string[] {
  const series = Object.entries(counts).map(([version, values]) => ({ labels: { version }, values }));
  const grid = { start: 1, end: series[0]?.values.length ?? 0, step: 1 };
  return findDeploys({ grid, series }, 20).map(
    ({ version, time, isRollback }) => `${isRollback ? "back to " : ""}${version} at ${time}`,
  );
}

test("a new version is a deploy, even with few requests", () => {
  expect(deploys({ a: [50, 50, 30, 10, 0], b: [0, 0, 20, 40, 50] })).toEqual(["b at 2"]);
  expect(deploys({ a: [1, 0, 1, 0, 0], b: [0, 0, 0, 0, 1] })).toEqual(["b at 4"]);
});

test("a gradual rollback is a deploy of the earlier version", () => {
  expect(deploys({ a: [50, 0, 0, 5, 30, 50, 50], b: [0, 50, 50, 45, 20, 0, 0] })).toEqual(["b at 1", "back to a at 3"]);
});

test("the start of traffic and its pauses are no deploys", () => {
  expect(deploys({ a: [0, 0, 50, 0, 0, 50] })).toEqual([]);
});

test("versions that alternate by chance are no deploys", () => {
  expect(deploys({ a: [1, 1, 0, 0, 0, 1, 0, 2], b: [0, 0, 1, 2, 1, 0, 1, 0] })).toEqual([]);
});

test("a rarely used canary is one deploy", () => {
  expect(deploys({ a: [50, 50, 50, 50, 50, 0], b: [0, 1, 0, 1, 0, 1] })).toEqual(["b at 1"]);
});

test("telemetry without a version precedes a deploy, but is none", () => {
  expect(deploys({ nil: [50, 0, 50], a: [0, 50, 0] })).toEqual(["a at 1"]);
});
