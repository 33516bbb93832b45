// Arranges the series of TraceQL's `histogram_over_time()` as rows of cells.
import { addIntervals, type Intervals } from "./estimate";
import { sum, timestamps, type Grid, type Matrix } from "./series";
import type { Source } from "./source";

/** The spans with a value that is greater than `above` and at most `upTo`. */
export interface Bucket {
  above: number;
  upTo: number;
  /** One count per timestamp of the grid. */
  counts: number[];
  failures: number[];
  /** Present if the counts are estimates. */
  intervals?: Intervals;
}

export interface Histogram {
  grid: Grid;
  /** Consecutive, in ascending order. The lowest starts at minus infinity if some values are not positive. */
  buckets: Bucket[];
  source?: Source;
}

/** Adds up the series of each bucket, and multiplies the bounds by `unit`. */
export function toHistogram({ grid, series, source }: Matrix, unit = 1): Histogram {
  const bounds = series.map(({ labels }) => Number(labels.__bucket) * unit);
  const positive = bounds.filter((bound) => bound > 0);
  const lowest = Math.min(...positive);
  const row = (bound: number) => (bound > 0 ? Math.round(Math.log2(bound / lowest)) : -1);
  const bucket = (above: number, upTo: number): Bucket => {
    const zeros = timestamps(grid).map(() => 0);
    return { above, upTo, counts: zeros, failures: [...zeros] };
  };
  const length = positive.length > 0 ? row(Math.max(...positive)) + 1 : 0;
  const buckets = Array.from({ length }, (_, index) => bucket(lowest * 2 ** (index - 1), lowest * 2 ** index));
  const zero = bucket(-Infinity, buckets[0]?.above ?? 0);

  for (const [index, { labels, values, intervals }] of series.entries()) {
    const target = buckets[row(bounds[index] ?? 0)] ?? zero;
    const { counts, failures, intervals: earlier = [] } = target;
    if (intervals)
      target.intervals = intervals.map((own, column) =>
        own ? addIntervals(earlier[column], own) : (earlier[column] ?? null),
      );
    for (const [column, value] of values.entries()) {
      counts[column] = (counts[column] ?? 0) + (value ?? 0);
      if (labels.status === "error") failures[column] = (failures[column] ?? 0) + (value ?? 0);
    }
  }
  return { grid, source, buckets: positive.length < bounds.length ? [zero, ...buckets] : buckets };
}

/** The usual share of slow spans. */
const SLOW_SHARE = 0.05;

/** Returns the bound between two buckets above which the share of spans is nearest to 5 %, if there is any. */
export function slowThreshold({ buckets }: Histogram): number | undefined {
  const totals = buckets.map(({ counts }) => sum(counts));
  const all = sum(totals);
  let slower = all;
  let best: { bound: number; distance: number } | undefined;
  for (const [index, { upTo }] of buckets.entries()) {
    slower -= totals[index] ?? 0;
    const distance = Math.abs(Math.log(slower / all / SLOW_SHARE));
    if (slower > 0 && slower < all && distance <= (best?.distance ?? Infinity)) best = { bound: upTo, distance };
  }
  return best?.bound;
}
