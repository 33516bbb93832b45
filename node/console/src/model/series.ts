// Time series that share a grid of timestamps, as charts need them.
import type { Intervals } from "./estimate";
import type { Source } from "./source";
import { quote } from "./syntax";
import { DAY, HOUR, MINUTE, SECOND, type TimeRange } from "./time";

export type Labels = Record<string, string>;

/** The timestamps from `start` to `end`, both inclusive. */
export interface Grid extends TimeRange {
  step: number;
}

export interface Series {
  labels: Labels;
  /** One value per timestamp; null is a gap. */
  values: (number | null)[];
  /** Present if the values are estimates. */
  intervals?: Intervals;
}

export interface Matrix {
  grid: Grid;
  series: Series[];
  /** Whether some gaps stand for NaN or infinite values. */
  hasNonFinite?: boolean;
  /** Lets a chart offer to pin the query, and to create an alert from it. */
  source?: Source;
}

const STEPS = [
  ...[1, 2, 5, 10, 15, 30].map((count) => count * SECOND),
  ...[1, 2, 5, 10, 15, 30].map((count) => count * MINUTE),
  ...[1, 2, 3, 6, 12].map((count) => count * HOUR),
];

function roundStep({ start, end }: TimeRange, stepsMax: number): number {
  const exact = (end - start) / stepsMax;
  return STEPS.find((step) => step >= exact) ?? Math.ceil(exact / DAY) * DAY;
}

/** Returns the ends of round intervals that together cover the range. */
export function bucketGrid(range: TimeRange, stepsMax: number): Grid {
  return fixedGrid(range, roundStep(range, stepsMax));
}

/** Same as `bucketGrid`, with a given step. */
export function fixedGrid(range: TimeRange, step: number): Grid {
  return { start: (Math.floor(range.start / step) + 1) * step, end: Math.ceil(range.end / step) * step, step };
}

/** Same as `bucketGrid`, without an unfinished last interval, in which a rate would seem to drop. */
export function rateGrid(range: TimeRange, stepsMax: number): Grid {
  const { start, step } = bucketGrid(range, stepsMax);
  return { start, end: Math.max(start, Math.floor(range.end / step) * step), step };
}

/** Returns a grid that ends with the range, so that it shows the newest sample. */
export function sampleGrid(range: TimeRange, stepsMax: number): Grid {
  const step = roundStep(range, stepsMax);
  return { start: range.start + ((range.end - range.start) % step), end: range.end, step };
}

export function timestamps({ start, end, step }: Grid): number[] {
  return Array.from({ length: Math.floor((end - start) / step) + 1 }, (_, index) => start + index * step);
}

/** Same as `place`. Values that are not finite become gaps, because they would break the chart's scale. */
export function align(grid: Grid, samples: [time: number, value: number][]): Series["values"] {
  return place(
    grid,
    samples.filter(([, value]) => Number.isFinite(value)),
  );
}

/** Places samples on a grid; null is a gap. */
export function place<T>(grid: Grid, samples: [time: number, value: T][]): (T | null)[] {
  const values: (T | null)[] = timestamps(grid).map(() => null);
  for (const [time, value] of samples) {
    const index = Math.round((time - grid.start) / grid.step);
    if (index in values) values[index] = value;
  }
  return values;
}

/** Adds to each row the rows before it. */
export function stack(rows: Series["values"][]): number[][] {
  let totals: number[] = [];
  return rows.map((row) => (totals = row.map((value, index) => (totals[index] ?? 0) + (value ?? 0))));
}

export function sum(values: Series["values"]): number {
  return values.reduce<number>((total, value) => total + (value ?? 0), 0);
}

export function greatestFirst(series: Series[]): Series[] {
  return series.toSorted((a, b) => sum(b.values) - sum(a.values));
}

export function seriesName({ __name__: name = "", ...labels }: Labels): string {
  const pairs = Object.entries(labels).map(([key, value]) => `${key}=${quote(value)}`);
  return name && pairs.length === 0 ? name : `${name}{${pairs.join(", ")}}`;
}

/** Returns the names of the labels that are not the same in all sets. */
export function varyingLabels(sets: Labels[]): string[] {
  const names = new Set(sets.flatMap(Object.keys));
  return [...names].filter((name) => sets.some((labels) => labels[name] !== sets[0]?.[name])).sort();
}

export function pickLabels(labels: Labels, names: string[]): Labels {
  return Object.fromEntries(Object.entries(labels).filter(([name]) => names.includes(name)));
}
