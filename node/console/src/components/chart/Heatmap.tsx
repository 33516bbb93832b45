// A histogram over time, with deploys. Dragging or tapping selects a region of its cells.
import { useMemo, useRef, useState } from "preact/hooks";
import { formatInterval } from "../../model/estimate";
import { formatCount, formatPercent, formatTime, plural } from "../../model/format";
import type { Bucket, Histogram } from "../../model/heatmap";
import { BLUE, RED } from "../../model/plots";
import { timestamps } from "../../model/series";
import { selectedService } from "../../model/source";
import type { TimeRange } from "../../model/time";
import { Swatch } from "../display";
import { useSize } from "../useSize";
import { DeployMarkers } from "./DeployMarkers";
import { timeLabels, timeTicks } from "./ticks";

const LABEL_PIXELS_MIN = { x: 80, y: 22 };
const FAILED_SHARE_MIN = 0.2;

/** An absent bound is unlimited. */
export interface Region {
  time?: TimeRange;
  above?: number;
  upTo?: number;
}

interface Cell {
  column: number;
  row: number;
}

interface HeatmapProps {
  label: string;
  histogram: Histogram;
  height: number;
  format(value: number): string;
  selected?: Region;
  onSelect?(region: Region): void;
}

export function Heatmap({ label, histogram, height, format, selected, onSelect }: HeatmapProps) {
  const { grid, buckets, source } = histogram;
  const plot = useRef<HTMLDivElement>(null);
  const { width } = useSize(plot);
  const [cursor, setCursor] = useState<Cell>();
  const [anchor, setAnchor] = useState<Cell>();
  const columns = timestamps(grid).length;
  const axis = { start: grid.start - grid.step, end: grid.end };
  const cells = useMemo(() => <Cells buckets={buckets} columns={columns} />, [histogram]);
  const service = source && selectedService(source.query);

  function cellAt({ clientX, clientY, currentTarget }: PointerEvent): Cell {
    const box = (currentTarget as Element).getBoundingClientRect();
    const index = (share: number, count: number) => Math.min(Math.max(Math.floor(share * count), 0), count - 1);
    return {
      column: index((clientX - box.left) / box.width, columns),
      row: index((box.bottom - clientY) / box.height, buckets.length),
    };
  }
  function press(event: PointerEvent) {
    if (!onSelect || event.button !== 0) return;
    plot.current?.setPointerCapture(event.pointerId);
    setAnchor(cellAt(event));
    setCursor(cellAt(event));
  }
  function release(event: PointerEvent) {
    if (anchor) onSelect?.(regionBetween(histogram, anchor, cellAt(event)));
    setAnchor(undefined);
  }

  const outlined = anchor && cursor ? regionBetween(histogram, anchor, cursor) : selected;
  const ticks = timeTicks(axis, width / LABEL_PIXELS_MIN.x);
  const rowsPerLabel = Math.ceil((LABEL_PIXELS_MIN.y * buckets.length) / height);
  return (
    <div class="chart heatmap">
      <div
        ref={plot}
        class="heatmap-plot"
        role="img"
        aria-label={label}
        data-selectable={onSelect !== undefined}
        style={{ height: `${height}px` }}
        onPointerDown={press}
        onPointerMove={(event) => setCursor(cellAt(event))}
        onPointerUp={release}
        onPointerCancel={() => setAnchor(undefined)}
        onPointerLeave={() => setCursor(undefined)}
      >
        {cells}
        {buckets.map(
          ({ upTo }, row) =>
            (buckets.length - 1 - row) % rowsPerLabel === 0 && (
              <span class="heatmap-value" style={{ bottom: percent((row + 1) / buckets.length) }}>
                {format(upTo)}
              </span>
            ),
        )}
        {timeLabels(ticks).map((text, index) => (
          <span class="heatmap-time" style={{ left: percent(shareOf(axis, ticks[index] ?? 0)) }}>
            {text}
          </span>
        ))}
        {outlined && <Outline region={outlined} axis={axis} buckets={buckets} />}
        {cursor && !anchor && <Tooltip histogram={histogram} cell={cursor} columns={columns} format={format} />}
      </div>
      {plot.current && service && (
        <DeployMarkers
          service={service}
          plot={plot.current}
          position={(time) => (width * (time - axis.start)) / (axis.end - axis.start)}
        />
      )}
      <p class="legend heatmap-legend">
        <Swatch color={BLUE} /> stronger colour: more spans
        {buckets.some(({ intervals }) => intervals) && " (estimated)"}
        {buckets.some(({ failures }) => failures.some(Boolean)) && (
          <>
            <Swatch color={RED} /> at least {formatPercent(FAILED_SHARE_MIN)} failed
          </>
        )}
      </p>
    </div>
  );
}

function percent(share: number): string {
  return `${100 * share}%`;
}

function shareOf({ start, end }: TimeRange, time: number): number {
  return Math.min(Math.max((time - start) / (end - start), 0), 1);
}

function regionBetween({ grid, buckets }: Histogram, a: Cell, b: Cell): Region {
  const above = buckets[Math.min(a.row, b.row)]?.above;
  return {
    time: {
      start: grid.start + (Math.min(a.column, b.column) - 1) * grid.step,
      end: grid.start + Math.max(a.column, b.column) * grid.step,
    },
    above: Number.isFinite(above) ? above : undefined,
    upTo: buckets[Math.max(a.row, b.row)]?.upTo,
  };
}

function Cells({ buckets, columns }: { buckets: Bucket[]; columns: number }) {
  const peak = Math.max(...buckets.map(({ counts }) => Math.max(...counts)));
  // The minimum keeps a few outliers visible next to millions of spans.
  const opacity = (count: number) => 0.2 + 0.8 * Math.sqrt(count / peak);
  return (
    <svg viewBox={`0 0 ${columns} ${buckets.length}`} preserveAspectRatio="none">
      {buckets.flatMap(({ counts, failures }, row) =>
        counts.map(
          (count, column) =>
            count > 0 && (
              <rect
                x={column}
                y={buckets.length - 1 - row}
                width={1}
                height={1}
                fill={(failures[column] ?? 0) >= FAILED_SHARE_MIN * count ? RED : BLUE}
                opacity={opacity(count)}
              />
            ),
        ),
      )}
    </svg>
  );
}

function Outline({ region, axis, buckets }: { region: Region; axis: TimeRange; buckets: Bucket[] }) {
  const { time = axis, above = -Infinity, upTo = Infinity } = region;
  // Bounds from a URL are rounded, so compare them with the inside of a bucket.
  const shareBelow = (bound: number) => buckets.filter(({ upTo }) => 0.75 * upTo <= bound).length / buckets.length;
  const style = {
    left: percent(shareOf(axis, time.start)),
    right: percent(1 - shareOf(axis, time.end)),
    bottom: percent(shareBelow(above)),
    top: percent(1 - shareBelow(upTo)),
  };
  return <div class="heatmap-outline" style={style} />;
}

interface TooltipProps extends Pick<HeatmapProps, "histogram" | "format"> {
  cell: Cell;
  columns: number;
}

function Tooltip({ histogram: { grid, buckets }, cell: { column, row }, columns, format }: TooltipProps) {
  const bucket = buckets[row];
  if (!bucket) return null;
  const failures = bucket.failures[column] ?? 0;
  const interval = bucket.intervals?.[column];
  const side =
    column < columns / 2 ? { left: percent((column + 1) / columns) } : { right: percent(1 - column / columns) };
  return (
    <div class="chart-tooltip" style={side}>
      <span class="muted">{formatTime(grid.start + column * grid.step)}</span>
      <div>
        {bucket.above > 0 ? `${format(bucket.above)} – ` : "up to "}
        {format(bucket.upTo)}
      </div>
      {interval && "≈ "}
      <b>{plural(bucket.counts[column] ?? 0, "span")}</b>
      {interval && ` (${formatInterval(interval, formatCount)})`}
      {failures > 0 && `, ${formatCount(failures)} failed`}
    </div>
  );
}
