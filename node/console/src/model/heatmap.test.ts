// Tests the buckets of a heatmap.
import { expect, test } from "@playwright/test";
import { slowThreshold, toHistogram } from "./heatmap";

function histogram(...rows: [bucket: number, count: number, status?: string][]) {
  const series = rows.map(([bucket, count, status = "unset"]) => ({
    labels: { __bucket: `${bucket}`, status },
    values: [count],
  }));
  return toHistogram({ grid: { start: 1, end: 1, step: 1 }, series });
}

test("buckets are consecutive, add up their statuses, and include zero", () => {
  expect(histogram([8, 1], [2, 3], [8, 2, "error"], [0, 4]).buckets).toEqual([
    { above: -Infinity, upTo: 1, counts: [4], failures: [0] },
    { above: 1, upTo: 2, counts: [3], failures: [0] },
    { above: 2, upTo: 4, counts: [0], failures: [0] },
    { above: 4, upTo: 8, counts: [3], failures: [2] },
  ]);
});

test("the slow threshold leaves spans on both sides", () => {
  expect(slowThreshold(histogram([1, 60], [2, 34], [4, 5], [8, 1]))).toBe(2);
  expect(slowThreshold(histogram([1, 50], [8, 50]))).toBe(4);
  expect(slowThreshold(histogram([1, 50]))).toBeUndefined();
});
