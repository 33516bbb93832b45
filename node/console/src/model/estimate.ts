// Confidence intervals of values that the server estimated from a sample of the traces.

/** A 95 % confidence interval. An unbounded side is infinite. */
export interface Interval {
  lower: number;
  upper: number;
}

/** One interval per timestamp; null is a gap. */
export type Intervals = (Interval | null)[];

export function formatInterval({ lower, upper }: Interval, format: (value: number) => string): string {
  if (Number.isFinite(lower) && Number.isFinite(upper)) return `${format(lower)} – ${format(upper)}`;
  if (Number.isFinite(lower)) return `at least ${format(lower)}`;
  return Number.isFinite(upper) ? `at most ${format(upper)}` : "unbounded";
}

/** Returns a range for the sum of two counts. It is wider than a confidence interval, since errors partly cancel. */
export function addIntervals(a: Interval | null | undefined, b: Interval): Interval {
  return { lower: (a?.lower ?? 0) + Math.max(b.lower, 0), upper: (a?.upper ?? 0) + b.upper };
}

/** Moves the interval of each count to its segment of a stacked bar, which starts at `bases`. */
export function stackIntervals(intervals: Intervals, bases: number[] = []): Intervals {
  return intervals.map((interval, index) => {
    const base = bases[index] ?? 0;
    return interval && addIntervals({ lower: base, upper: base }, interval);
  });
}

/** Splits intervals at their gaps. */
export function contiguousRuns(intervals: Intervals): (Interval & { index: number })[][] {
  const runs: (Interval & { index: number })[][] = [];
  for (const [index, interval] of intervals.entries()) {
    if (!interval) continue;
    if (!intervals[index - 1]) runs.push([]);
    runs.at(-1)?.push({ ...interval, index });
  }
  return runs;
}
