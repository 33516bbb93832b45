// The buttons of a chart whose query is known.
import { chartRows } from "../../model/csv";
import { isUnlabelled, plotsByLabels, type Plot } from "../../model/plots";
import type { Matrix, Series } from "../../model/series";
import { isWholeTenant } from "../../state/access";
import { dialog, type ChartSubject } from "../../state/dialog";
import { paramList } from "../../state/router";
import { withSearchDescription } from "../../state/search";
import { IconButton } from "../controls";
import { CsvButton } from "../download";

interface ChartActionsProps extends Pick<ChartSubject, "source" | "bars" | "unit"> {
  label: string;
  matrix: Matrix;
  toPlots(series: Series[]): Plot[];
}

export function ChartActions({ label, matrix: { grid, series }, toPlots, ...subject }: ChartActionsProps) {
  // What the user typed distinguishes the charts of one page, which share their label.
  const { query } = subject.source;
  const title = paramList("q").includes(query) ? query : withSearchDescription(label);
  const [plot] = isUnlabelled(series) ? toPlots(series) : [];
  const isCustom = plot !== undefined && plot.name !== plotsByLabels(series)[0]?.name;
  const chart = { ...subject, title, plot: isCustom ? plot : undefined };
  // A file could not show that its values are estimates.
  const isExact = !series.some(({ intervals }) => intervals);
  return (
    <div class="chart-actions">
      {isExact && <CsvButton subject="chart" name={label} rows={() => chartRows(grid, toPlots(series))} />}
      {isWholeTenant.value && (
        <>
          <IconButton icon="pin" label="Pin to board" onClick={() => (dialog.value = { kind: "pin", chart })} />
          <IconButton icon="bell" label="Create alert" onClick={() => (dialog.value = { kind: "alert", chart })} />
        </>
      )}
    </div>
  );
}
