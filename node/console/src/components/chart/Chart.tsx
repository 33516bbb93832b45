// A time series chart with a tooltip, a legend, links to exemplars, deploys, and zoom by dragging.
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import type uPlot from "uplot";
import type { Exemplar } from "../../api/metrics";
import { formatInterval } from "../../model/estimate";
import { formatCount, formatTime } from "../../model/format";
import { plotsByLabels, type Plot } from "../../model/plots";
import { greatestFirst, type Matrix, type Series } from "../../model/series";
import { selectedService } from "../../model/source";
import type { TimeRange } from "../../model/time";
import { formatUnit, tickSteps } from "../../model/units";
import { setRange } from "../../state/range";
import { isDark } from "../../state/theme";
import { Swatch } from "../display";
import { useSize } from "../useSize";
import { ChartActions } from "./ChartActions";
import { DeployMarkers } from "./DeployMarkers";
import { draw, type Cursor } from "./draw";
import { ExemplarMarkers } from "./ExemplarMarkers";
import { Shading } from "./Shading";

const SERIES_MAX = 100;
const TOOLTIP_ROWS_MAX = 10;

interface ChartProps {
  label: string;
  matrix: Matrix;
  height: number;
  /** Draws counts as stacked bars. */
  bars?: boolean;
  /** See `model/units.ts`. */
  unit?: string;
  exemplars?: Exemplar[];
  shaded?: TimeRange[];
  toPlots?(series: Series[]): Plot[];
  onSelect?(range: TimeRange): void;
}

export function Chart({ label, matrix, height, exemplars, shaded, ...options }: ChartProps) {
  const { grid, series, source } = matrix;
  const { bars = false, toPlots = plotsByLabels, unit, onSelect = setRange } = options;
  const format = (value: number) => formatUnit(value, unit);
  const canvas = useRef<HTMLDivElement>(null);
  const { width } = useSize(canvas);
  const [chart, setChart] = useState<uPlot>();
  const [cursor, setCursor] = useState<Cursor>();
  const [soloName, setSoloName] = useState<string>();
  const all = useMemo(() => toPlots(limited(series, bars)), [series]);
  const solo = all.find(({ name }) => name === soloName);
  const plots = solo ? [solo] : all;
  const service = source && selectedService(source.query);

  useLayoutEffect(() => {
    if (!canvas.current || width === 0) return;
    const events = { onSelect, onReady: setChart, onCursor: setCursor };
    const drawn = draw(canvas.current, { grid, plots, bars, width, height, format, ticks: tickSteps(unit), ...events });
    return () => drawn.destroy();
  }, [all, solo, width, height, unit, isDark.value]);

  return (
    <div class="chart">
      <div ref={canvas} class="chart-canvas" role="img" aria-label={label} style={{ height: `${height}px` }} />
      {chart && exemplars && <ExemplarMarkers chart={chart} exemplars={exemplars} />}
      {chart && service && (
        <DeployMarkers service={service} plot={chart.over} position={(time) => chart.valToPos(time, "x")} />
      )}
      {chart && shaded && <Shading chart={chart} periods={shaded} />}
      {cursor && (
        <div
          class="chart-tooltip"
          style={cursor.left < width / 2 ? { left: `${cursor.left}px` } : { right: `${width - cursor.left}px` }}
        >
          <span class="muted">{formatTime(grid.start + cursor.index * grid.step)}</span>
          {greatestValues(plots, cursor.index).map(({ name, color, value, interval }) => (
            <>
              <div>
                <Swatch color={color} />
                <span class="truncate">{name}</span>
                <strong>
                  {interval && "≈ "}
                  {format(value)}
                </strong>
              </div>
              {interval && <div class="chart-interval">{formatInterval(interval, format)}</div>}
            </>
          ))}
        </div>
      )}
      {source && (
        <ChartActions label={label} matrix={matrix} source={source} toPlots={toPlots} bars={bars} unit={unit} />
      )}
      <div class="legend">
        {all.map((plot) => (
          <button
            title={`Show only ${plot.fullName ?? "this series"}`}
            aria-pressed={plot === solo}
            onClick={() => setSoloName(plot === solo ? undefined : plot.name)}
          >
            <Swatch color={plot.color} />
            <span class="truncate">{plot.name}</span>
          </button>
        ))}
        {all.some(({ intervals }) => intervals) && <span class="legend-note">estimate, 95% interval</span>}
      </div>
      {series.length > SERIES_MAX && (
        <p class="footnote">
          Showing {SERIES_MAX} of {formatCount(series.length)} series. Filter or aggregate them.
        </p>
      )}
    </div>
  );
}

/** Stacked bars that omit series keep those that make up most of their height. */
function limited(series: Series[], bars: boolean): Series[] {
  return (bars && series.length > SERIES_MAX ? greatestFirst(series) : series).slice(0, SERIES_MAX);
}

function greatestValues(plots: Plot[], index: number) {
  return plots
    .flatMap(({ name, color, values, intervals }) =>
      values[index] == null ? [] : [{ name, color, value: values[index], interval: intervals?.[index] }],
    )
    .sort((a, b) => b.value - a.value)
    .slice(0, TOOLTIP_ROWS_MAX);
}
