// Places links to traces over a chart. The table of exemplars offers the same links to keyboard users.
import { useMemo } from "preact/hooks";
import type uPlot from "uplot";
import type { Exemplar } from "../../api/metrics";
import { formatTime } from "../../model/format";
import { formatUnit } from "../../model/units";
import { traceLink } from "../../state/links";

/** Each square of this size shows at most one marker. */
const CELL_PIXELS = 36;

export function ExemplarMarkers({ chart, exemplars }: { chart: uPlot; exemplars: Exemplar[] }) {
  const markers = useMemo(() => place(chart, exemplars), [chart, exemplars]);
  return (
    <div aria-hidden="true">
      {markers.map(({ traceId, spanId, value, unit, time, left, top }) => (
        <a
          class="exemplar"
          tabIndex={-1}
          href={traceLink(traceId, spanId)}
          title={`${formatUnit(value, unit)} at ${formatTime(time)}: open the trace`}
          style={{ left: `${left}px`, top: `${top}px` }}
        />
      ))}
    </div>
  );
}

/** Values beyond the scale stay at its edge, because a query's unit can differ from that of its exemplars. */
function place(chart: uPlot, exemplars: Exemplar[]) {
  const { offsetLeft, offsetTop, clientWidth, clientHeight } = chart.over;
  const cells = new Map<string, Exemplar & { left: number; top: number }>();
  for (const exemplar of exemplars) {
    const x = chart.valToPos(exemplar.time, "x");
    const y = Math.min(Math.max(chart.valToPos(exemplar.value, "y"), 0), clientHeight);
    const cell = `${Math.floor(x / CELL_PIXELS)} ${Math.floor(y / CELL_PIXELS)}`;
    if (x < 0 || x > clientWidth || cells.has(cell)) continue;
    cells.set(cell, { ...exemplar, left: offsetLeft + x, top: offsetTop + y });
  }
  return [...cells.values()];
}
