// Highlights periods of a chart.
import type uPlot from "uplot";
import type { TimeRange } from "../../model/time";

export function Shading({ chart, periods }: { chart: uPlot; periods: TimeRange[] }) {
  const { offsetLeft, offsetTop, clientWidth, clientHeight } = chart.over;
  const position = (time: number) => offsetLeft + Math.min(Math.max(chart.valToPos(time, "x"), 0), clientWidth);
  const box = ({ start, end }: TimeRange) => ({
    left: `${position(start)}px`,
    width: `${position(end) - position(start)}px`,
    top: `${offsetTop}px`,
    height: `${clientHeight}px`,
  });
  return (
    <div aria-hidden="true">
      {periods.map((period) => (
        <span class="chart-shading" style={box(period)} />
      ))}
    </div>
  );
}
