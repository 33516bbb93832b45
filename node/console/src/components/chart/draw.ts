// Draws lines or stacked bars with uPlot.
import uPlot from "uplot";
import type { Plot } from "../../model/plots";
import { stack, timestamps, type Grid } from "../../model/series";
import type { TimeRange } from "../../model/time";
import { axisTop, drawBands, toBands } from "./intervals";
import { timeLabels } from "./ticks";

const GRID_COLOR = "#8b94a526";
const ESTIMATE_DASH_PIXELS = [4, 3];
const DRAG_PIXELS_MIN = 5;
const COUNT_TICKS = Array.from({ length: 14 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();

export interface Cursor {
  index: number;
  /** The distance from the chart's left edge, in pixels. */
  left: number;
}

interface Drawing {
  grid: Grid;
  plots: Plot[];
  bars: boolean;
  width: number;
  height: number;
  format(value: number): string;
  /** The permitted distances between the ticks of the value axis. */
  ticks?: number[];
  onReady(chart: uPlot): void;
  onCursor(cursor: Cursor | undefined): void;
  onSelect(range: TimeRange): void;
}

export function draw(parent: HTMLElement, drawing: Drawing): uPlot {
  const { grid, plots, bars, width, height, format, ticks = bars ? COUNT_TICKS : undefined } = drawing;
  const { color, backgroundColor, fontFamily } = getComputedStyle(parent);
  const axis = { stroke: color, font: `11px ${fontFamily}`, ticks: { show: false } };
  const rows = plots.map(({ values }) => values);
  // A bar is centred on the interval that ends at its timestamp. Lower bars are painted over the taller totals.
  const times = timestamps(grid).map((time) => (bars ? time - grid.step / 2 : time));
  const data: uPlot.AlignedData = [times, ...(bars ? stack(rows).reverse() : rows)];
  const series = bars
    ? plots.map((plot) => barSeries(plot, backgroundColor)).reverse()
    : plots.map((plot) => lineSeries(plot, plots.length === 1));
  const bands = toBands(plots, bars);

  const options: uPlot.Options = {
    width,
    height,
    ms: 1,
    padding: [10, 18, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { setScale: false }, ...(bars && { points: { show: false } }) },
    series: [{}, ...series],
    scales: {
      x: { range: [grid.start - grid.step, grid.end] },
      y: { range: (_, min, max) => uPlot.rangeNum(Math.min(0, min), axisTop(bands, Math.max(0, max)) || 1, 0.1, true) },
    },
    axes: [
      { ...axis, size: 24, space: 80, grid: { show: false }, values: (_, ticks) => timeLabels(ticks) },
      {
        ...axis,
        size: (_, labels) => axisWidth(labels ?? []),
        space: Math.max(20, height / 8),
        grid: { stroke: GRID_COLOR, width: 1 },
        values: (_, values) => values.map(format),
        ...(ticks && { incrs: ticks }),
      },
    ],
    hooks: { ...hooks(drawing), draw: [(chart) => drawBands(chart, bands, bars)] },
  };
  return new uPlot(options, data, parent);
}

/** The minimum aligns the plots of most charts that are above each other. */
function axisWidth(labels: string[]): number {
  return Math.max(56, ...labels.map(({ length }) => 16 + 6.5 * length));
}

function hooks({ onReady, onCursor, onSelect }: Drawing): uPlot.Hooks.Arrays {
  function moveCursor({ cursor: { idx: index, left = 0 }, over }: uPlot) {
    onCursor(index == null ? undefined : { index, left: over.offsetLeft + left });
  }
  function select(chart: uPlot) {
    const { left, width } = chart.select;
    chart.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
    if (width >= DRAG_PIXELS_MIN)
      onSelect({ start: chart.posToVal(left, "x"), end: chart.posToVal(left + width, "x") });
  }
  return { ready: [onReady], setCursor: [moveCursor], setSelect: [select] };
}

/** The bars of an estimate are pale. They cannot be translucent, because they overlap. */
function barSeries({ color, intervals }: Plot, background: string): uPlot.Series {
  const fill = intervals ? `color-mix(in srgb, ${color} 40%, ${background})` : color;
  return { fill, width: 0, points: { show: false }, paths: uPlot.paths.bars?.({ size: [0.8, Infinity] }) };
}

function lineSeries({ color, values, intervals }: Plot, isFilled: boolean): uPlot.Series {
  // A value between two gaps has no line, so it needs a point.
  const isolated = [...values.keys()].filter(
    (at) => values[at] != null && values[at - 1] == null && values[at + 1] == null,
  );
  return {
    stroke: color,
    width: 1.5,
    dash: intervals && ESTIMATE_DASH_PIXELS.map((length) => length * devicePixelRatio),
    fill: isFilled && !intervals ? `${color}1f` : undefined,
    points: { show: false, fill: color, filter: () => isolated },
  };
}
