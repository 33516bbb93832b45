// Tests grids and the preparation of series for charts.
import { expect, test } from "@playwright/test";
import { plotsByLabels } from "./plots";
import { align, bucketGrid, rateGrid, sampleGrid, stack, timestamps, type Labels } from "./series";

test("each grid treats the end of the range in its own way", () => {
  const range = { start: 12_000, end: 43_000 };
  expect(timestamps(bucketGrid(range, 4))).toEqual([20_000, 30_000, 40_000, 50_000]);
  expect(timestamps(rateGrid(range, 4))).toEqual([20_000, 30_000, 40_000]);
  expect(timestamps(sampleGrid(range, 4))).toEqual([13_000, 23_000, 33_000, 43_000]);
});

test("samples that are not finite or outside the grid are dropped", () => {
  const samples = [1, NaN, 0, Infinity, 2].map((value, time): [number, number] => [time, value]);
  expect(align({ start: 1, end: 3, step: 1 }, samples)).toEqual([null, 0, null]);
});

test("a gap does not interrupt a stack", () => {
  expect(stack([[1], [null], [2]])).toEqual([[1], [1], [3]]);
});

test("series are named by what distinguishes them", () => {
  const names = (...sets: Labels[]) =>
    plotsByLabels(sets.map((labels) => ({ labels, values: [] }))).map(({ name }) => name);
  expect(names({ __name__: "up", job: "a" })).toEqual(["up"]);
  expect(names({ job: "a", pod: "1" }, { job: "a", pod: "2" })).toEqual(["1", "2"]);
  expect(names({ job: "a", pod: "1" }, { job: "b" })).toEqual(["job=a, pod=1", "job=b"]);
  expect(names({ job: "a", service_name: "a" }, { job: "b", service_name: "b" }, {})).toEqual(["a", "b", "(none)"]);
  expect([names({}), names({ job: "a" })]).toEqual([["value"], ["a"]]);
});
