// Shows when an alert would have fired.
import { Chart } from "../../components/chart/Chart";
import { Empty, Notice } from "../../components/states";
import { EVALUATION_INTERVAL, firingPeriods, mergePeriods } from "../../model/alert";
import { formatDuration, formatRange, plural } from "../../model/format";
import { plotsByLabels, RED } from "../../model/plots";
import { sum, timestamps, type Matrix, type Series } from "../../model/series";
import { countsGapAsZero, type Draft } from "./draft";

/** `threshold` is NaN while its field is empty. */
export function AlertPreview({ matrix, draft, threshold }: { matrix: Matrix; draft: Draft; threshold: number }) {
  const { grid, series } = matrix;
  if (series.length === 0)
    return (
      <Empty title="No data to preview">The alert fires once the query has a value that passes the threshold.</Empty>
    );
  if (draft.source.language === "promql" && series.some(({ labels }) => labels.histogram === "count"))
    return (
      <Notice tone="warning">
        The query returns histograms, which never pass a threshold. Chart a quantile or a count instead.
      </Notice>
    );

  const periods = firingPeriods(matrix, { operator: draft.operator, threshold }, draft.hold);
  const shaded = mergePeriods(periods);
  const total = sum(shaded.map(({ start, end }) => end - start));
  const values = timestamps(grid).map(() => (Number.isFinite(threshold) ? threshold : null));
  const toPlots = (shown: Series[]) => [...plotsByLabels(shown), { name: "threshold", color: RED, values }];
  return (
    <section aria-label="Preview">
      <p role="status">
        <strong>
          {periods.length > 0
            ? `Would have fired ${plural(periods.length, "time")}, for ${formatDuration(total)} in total`
            : "Would not have fired"}
        </strong>{" "}
        <span class="muted">{formatRange(grid)}</span>
      </p>
      {/* A new list of series makes the chart draw the new threshold. */}
      <Chart
        label="The values, the threshold and the firing periods"
        matrix={{ grid, series: [...series] }}
        height={180}
        unit={draft.unit}
        shaded={shaded}
        toPlots={toPlots}
        onSelect={() => {}}
      />
      <small>
        {series.length > 1 && "Each series fires separately. "}
        {grid.step > EVALUATION_INTERVAL &&
          `The preview has a value every ${formatDuration(grid.step)}, but the rule runs every minute, and may also catch peaks in between. `}
        {countsGapAsZero(draft) ? "No data counts as 0." : "A gap never fires."}
      </small>
    </section>
  );
}
