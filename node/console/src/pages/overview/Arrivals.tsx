// The recent volume of each signal.
import { sliding, type Query } from "../../api/http";
import { logVolume } from "../../api/logs";
import { cardinality } from "../../api/metrics";
import { spanVolume } from "../../api/traces";
import { Chart } from "../../components/chart/Chart";
import { Ranking } from "../../components/display";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { formatCount, formatRate } from "../../model/format";
import { ALL_LOGS } from "../../model/logql";
import { plotsByLevel, plotsByStatus, type Plot } from "../../model/plots";
import { bucketGrid, sum, type Grid, type Matrix, type Series } from "../../model/series";
import { encodeRange, MINUTE, SECOND } from "../../model/time";
import { navigate, pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";

export const RECENT = 15 * MINUTE;
export const RECENT_RANGE = "15m";
export const POLL_INTERVAL = 10 * SECOND;

export function SpanArrivals() {
  return <Arrivals title="Spans" page="traces" volume={(grid) => spanVolume("{ }", grid)} toPlots={plotsByStatus} />;
}

export function LogArrivals() {
  return (
    <Arrivals title="Log records" page="logs" volume={(grid) => logVolume(ALL_LOGS, grid)} toPlots={plotsByLevel} />
  );
}

interface ArrivalsProps {
  title: string;
  page: string;
  volume(grid: Grid): Query<Matrix>;
  toPlots(series: Series[]): Plot[];
}

function Arrivals({ title, page, volume, toPlots }: ArrivalsProps) {
  const query = sliding(RECENT, (range) => volume(bucketGrid(range, 30)));
  const result = useQuery(query, POLL_INTERVAL);
  const total = sum(result.data?.series.flatMap(({ values }) => values) ?? []);
  return (
    <Panel title={title} actions={<a href={pageLink(page, { range: RECENT_RANGE })}>Search {page}</a>}>
      <Result of={result}>
        {(matrix) =>
          total === 0 ? (
            <Empty title={`No recent ${title.toLowerCase()}`} />
          ) : (
            <>
              <p class="headline">
                {result.sampledShare !== undefined && "≈ "}
                <strong>{formatCount(total)}</strong> {formatRate(currentRate(matrix))} now
              </p>
              <Chart
                label={`${title} over time`}
                matrix={matrix}
                toPlots={toPlots}
                height={120}
                bars
                onSelect={(range) => navigate(pageLink(page, { range: encodeRange(range) }))}
              />
            </>
          )
        }
      </Result>
    </Panel>
  );
}

/** Averages over the last two finished intervals. */
function currentRate({ grid, series }: Matrix): number {
  return sum(series.flatMap(({ values }) => values.slice(-3, -1))) / ((2 * grid.step) / SECOND);
}

export function ActiveSeries() {
  const query = sliding(RECENT, (range) => cardinality(range, 5));
  const result = useQuery(query, POLL_INTERVAL);
  const link = (find?: string) => pageLink("metrics", { find, range: RECENT_RANGE });
  return (
    <Panel title="Metric series" actions={<a href={link()}>Browse metrics</a>}>
      <Result of={result}>
        {({ headStats, seriesCountByMetricName }) =>
          headStats.numSeries === 0 ? (
            <Empty title="No recent metrics" />
          ) : (
            <>
              <p class="headline">
                <strong>{formatCount(headStats.numSeries)}</strong> active
              </p>
              <Ranking
                items={seriesCountByMetricName}
                label={({ name }) => (
                  <a class="truncate" href={link(name)}>
                    {name}
                  </a>
                )}
              />
            </>
          )
        }
      </Result>
    </Panel>
  );
}
