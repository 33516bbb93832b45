// The result of a typed `histogram_over_time()`, as a heatmap for each group.
import { traceMetrics } from "../../api/traces";
import { Heatmap } from "../../components/chart/Heatmap";
import { Panel } from "../../components/layout";
import { EmptyRange, Result } from "../../components/states";
import { formatDuration, formatNumber } from "../../model/format";
import { toHistogram } from "../../model/heatmap";
import { bucketGrid, seriesName, type Series } from "../../model/series";
import { SECOND } from "../../model/time";
import { range } from "../../state/range";
import { useQuery } from "../../state/useQuery";

const GROUPS_MAX = 12;

function byGroup(series: Series[]): [name: string, members: Series[]][] {
  const groups = new Map<string, Series[]>();
  for (const member of series) {
    const { __bucket: _, ...labels } = member.labels;
    const name = Object.keys(labels).length > 0 ? seriesName(labels) : "Histogram";
    groups.set(name, [...(groups.get(name) ?? []), member]);
  }
  return [...groups];
}

export function Histograms({ query, field }: { query: string; field: string }) {
  const result = useQuery(traceMetrics(query, bucketGrid(range.value, 60)));
  const isDuration = /^((span:|trace:)?duration|traceDuration|event:timeSinceStart)$/.test(field);
  return (
    <Result of={result}>
      {({ grid, series, source }) => {
        const groups = byGroup(series);
        if (groups.length === 0) return <EmptyRange title="No series match" />;
        return (
          <div class="stack">
            {groups.slice(0, GROUPS_MAX).map(([name, members]) => (
              <Panel key={name} title={name}>
                <Heatmap
                  label={`Spans by time and ${field}`}
                  histogram={toHistogram({ grid, series: members, source }, isDuration ? SECOND : 1)}
                  height={groups.length > 1 ? 120 : 280}
                  format={isDuration ? formatDuration : formatNumber}
                />
              </Panel>
            ))}
            {groups.length > GROUPS_MAX && (
              <p class="footnote">
                Showing {GROUPS_MAX} of {groups.length} groups. Narrow the query to see the others.
              </p>
            )}
          </div>
        );
      }}
    </Result>
  );
}
