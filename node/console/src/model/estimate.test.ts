// Tests the arithmetic and formats of confidence intervals.
import { expect, test } from "@playwright/test";
import { contiguousRuns, formatInterval, stackIntervals } from "./estimate";
import { toHistogram } from "./heatmap";

const between = (lower: number, upper: number) => ({ lower, upper });

test("an interval names only its bounded sides", () => {
  const intervals = [between(1, 2), between(1, Infinity), between(-Infinity, 2), between(-Infinity, Infinity)];
  const texts = intervals.map((interval) => formatInterval(interval, String));
  expect(texts).toEqual(["1 – 2", "at least 1", "at most 2", "unbounded"]);
});

test("a stacked interval never reaches below its segment", () => {
  const stacked = stackIntervals([between(1, 3), null, between(-Infinity, 2)], [10, 20, 30]);
  expect(stacked).toEqual([between(11, 13), null, between(30, 32)]);
});

test("a band ends at a gap", () => {
  const runs = contiguousRuns([null, between(1, 2), between(2, 3), null, between(3, 4)]);
  expect(runs.map((run) => run.map(({ index }) => index))).toEqual([[1, 2], [4]]);
});

test("a heatmap cell adds the intervals of its series", () => {
  const series = [
    { labels: { __bucket: "1", status: "ok" }, values: [10, 5], intervals: [between(8, 12), between(4, 6)] },
    { labels: { __bucket: "1", status: "error" }, values: [2, null], intervals: [between(1, 4), null] },
  ];
  const { buckets } = toHistogram({ grid: { start: 1, end: 2, step: 1 }, series });
  expect(buckets[0]?.intervals).toEqual([between(9, 16), between(4, 6)]);
});
