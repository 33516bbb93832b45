// Browses the metrics without PromQL: a grid of small charts, or the details of one metric.
import { useState } from "preact/hooks";
import { andThen, map } from "../../api/http";
import { labelValues, listMetrics, metricLabels, previewQuery } from "../../api/metrics";
import { LinkButton, SearchBox } from "../../components/controls";
import { ServiceSelect } from "../../components/ServiceSelect";
import { EmptyRange, Result } from "../../components/states";
import { formatCount, plural } from "../../model/format";
import { matchesSearch, type Metric } from "../../model/metrics";
import { serviceFilters, type Filter } from "../../model/promql";
import type { Grid } from "../../model/series";
import { range } from "../../state/range";
import { param, replaceParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { MetricCard } from "./MetricCard";
import { MetricDetails } from "./MetricDetails";
import { buildQuery, chooseFunction, defaultBreakdown } from "./selection";
import { GRID_PARAMS } from "./view";

const PAGE_SIZE = 120;

/** The metrics that oteld writes for its own use come last. */
const OWN_METRIC = /^(ALERTS(_FOR_STATE)?$|oteld_)/;

export function Explorer() {
  const name = param("metric");
  const scope = serviceFilters(param("service"));
  const result = useQuery(listMetrics(range.value, scope));
  return (
    <>
      <div class="row">
        {name ? (
          <LinkButton icon="left" href={viewLink(GRID_PARAMS)}>
            All metrics
          </LinkButton>
        ) : (
          <SearchBox label="Filter metrics" value={param("find")} onInput={(find) => replaceParams({ find })} />
        )}
        <ServiceSelect names={labelValues("service_name", [], range.value)} />
      </div>
      <Result of={result}>
        {(metrics) => {
          if (!name) return <MetricGrid metrics={metrics} scope={scope} />;
          const metric = metrics.find((metric) => metric.name === name);
          if (!metric) return <EmptyRange title={`No series of ${name} match`} />;
          return <MetricDetails key={name} metric={metric} scope={scope} />;
        }}
      </Result>
    </>
  );
}

function MetricGrid({ metrics, scope }: { metrics: Metric[]; scope: Filter[] }) {
  const [limit, setLimit] = useState(PAGE_SIZE);
  const matches = metrics
    .filter((metric) => matchesSearch(metric, param("find")))
    .sort((a, b) => Number(OWN_METRIC.test(a.name)) - Number(OWN_METRIC.test(b.name)));
  if (matches.length === 0) return <EmptyRange title="No metrics match" />;
  return (
    <>
      <div class="metric-grid">
        {matches.slice(0, limit).map((metric) => (
          <MetricCard
            key={metric.name}
            title={metric.name}
            href={viewLink({ ...GRID_PARAMS, metric: metric.name })}
            query={(grid) => defaultChart(metric, scope, grid)}
          />
        ))}
      </div>
      <p class="footnote">
        {matches.length > limit && `Showing ${formatCount(limit)} of `}
        {plural(matches.length, "metric")}
        {matches.length > limit && (
          <button class="button" onClick={() => setLimit(limit * 2)}>
            Show more
          </button>
        )}
      </p>
    </>
  );
}

function defaultChart(metric: Metric, filters: Filter[], grid: Grid) {
  return andThen(metricLabels(metric, filters, range.value), metric.type, (labels) => {
    const selection = { metric, filters, fn: chooseFunction(metric), by: defaultBreakdown(metric, labels, filters) };
    return map(previewQuery(buildQuery(selection, grid.step), grid), (matrix) => ({ selection, matrix }));
  });
}
