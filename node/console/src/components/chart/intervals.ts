// Draws the confidence intervals of an estimate: a band around a line, or an error bar on each segment of a bar.
import type uPlot from "uplot";
import { contiguousRuns, stackIntervals, type Intervals } from "../../model/estimate";
import type { Plot } from "../../model/plots";
import { stack } from "../../model/series";

const BAND_OPACITY = 0.25;
const MARK_PIXELS = 4;

/** Limits the growth of the value axis, so that one wide interval does not flatten the chart. */
const AXIS_GROWTH_MAX = 2;

export interface Band {
  color: string;
  /** In the coordinates of the value axis. */
  intervals: Intervals;
}

export function toBands(plots: Plot[], bars: boolean): Band[] {
  const totals = bars ? stack(plots.map(({ values }) => values)) : [];
  return plots.flatMap(({ color, intervals }, index) =>
    intervals ? [{ color, intervals: bars ? stackIntervals(intervals, totals[index - 1]) : intervals }] : [],
  );
}

/** Returns the top of a value axis that has room for the bands above the greatest value. */
export function axisTop(bands: Band[], valueMax: number): number {
  const uppers = bands.flatMap(({ intervals }) => intervals.map((interval) => interval?.upper ?? 0));
  const upperMax = uppers.filter(Number.isFinite).reduce((a, b) => Math.max(a, b), valueMax);
  return Math.min(upperMax, AXIS_GROWTH_MAX * valueMax);
}

export function drawBands(chart: uPlot, bands: Band[], bars: boolean) {
  const { ctx: context, bbox: box } = chart;
  const markWidth = MARK_PIXELS * devicePixelRatio;
  const x = (index: number) => chart.valToPos(chart.data[0][index] ?? 0, "x", true);
  // An unbounded side ends at the edge of the plot.
  const y = (value: number) => Math.min(Math.max(chart.valToPos(value, "y", true), box.top), box.top + box.height);

  context.save();
  context.globalAlpha = bars ? 1 : BAND_OPACITY;
  for (const { color, intervals } of bands) {
    context.fillStyle = color;
    for (const run of contiguousRuns(intervals)) {
      if (bars || run.length === 1) {
        const width = bars ? markWidth / 2 : markWidth;
        for (const { index, lower, upper } of run)
          context.fillRect(x(index) - width / 2, y(upper), width, y(lower) - y(upper));
      } else {
        context.beginPath();
        for (const { index, upper } of run) context.lineTo(x(index), y(upper));
        for (const { index, lower } of run.toReversed()) context.lineTo(x(index), y(lower));
        context.fill();
      }
    }
  }
  context.restore();
}
