// The HTTP, database, runtime and host metrics of a service.
import { map } from "../../api/http";
import { labelValues, listMetrics, rangeQuery } from "../../api/metrics";
import { Result } from "../../components/states";
import { formatCount } from "../../model/format";
import type { Params } from "../../model/params";
import { encodeFilter, filterMatchers, metricSelector, serviceFilters, type Filter } from "../../model/promql";
import { range } from "../../state/range";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { MetricCard } from "../metrics/MetricCard";
import { buildQuery } from "../metrics/selection";
import { breakdownParams } from "../metrics/view";
import { HOST_CHARTS, presentCharts, SERVICE_CHARTS, type ConventionChart } from "./conventions";

const HOSTS_MAX = 20;

export function ServiceMetrics({ service }: { service: string }) {
  const filters = serviceFilters(service);
  const result = useQuery(listMetrics(range.value, filters));
  return (
    <Result of={result}>
      {(metrics) => {
        const hostCharts = presentCharts(HOST_CHARTS, metrics);
        const shared = { filters, params: { service } };
        return (
          <div class="stack">
            {Object.entries(SERVICE_CHARTS).map(([title, charts]) => (
              <Section key={title} title={title} charts={presentCharts(charts, metrics)} {...shared} />
            ))}
            {hostCharts.length > 0 ? (
              <Section title="Host" charts={hostCharts} {...shared} />
            ) : (
              <Hosts service={service} />
            )}
          </div>
        );
      }}
    </Result>
  );
}

/** The Collector reports a host without a service. The `instance` of such series is the host's name. */
function Hosts({ service }: { service: string }) {
  const target = metricSelector("target_info", filterMatchers(serviceFilters(service)));
  const hosts = useQuery(labelValues("host_name", [target], range.value)).data ?? [];
  const filters = hosts.slice(0, HOSTS_MAX).map((value): Filter => ({ label: "instance", operator: "=", value }));
  const metrics = useQuery(hosts.length > 0 ? listMetrics(range.value, filters) : undefined).data ?? [];
  return (
    <Section
      title={hosts.length > HOSTS_MAX ? `${HOSTS_MAX} of ${formatCount(hosts.length)} hosts` : "Host"}
      charts={presentCharts(HOST_CHARTS, metrics)}
      filters={filters}
      params={{ filter: filters.map(encodeFilter) }}
    />
  );
}

interface SectionProps {
  title: string;
  charts: ConventionChart[];
  filters: Filter[];
  /** The same filters, as parameters of the Metrics page. */
  params: Params;
}

function Section({ title, charts, filters, params }: SectionProps) {
  if (charts.length === 0) return null;
  return (
    <>
      <h2>{title}</h2>
      <div class="metric-grid">
        {charts.map(({ title, metric, fn, by }) => {
          const selection = { metric, fn, by, filters };
          return (
            <MetricCard
              key={title}
              title={title}
              href={pageLink("metrics", { ...params, metric: metric.name, fn, ...breakdownParams(by) })}
              query={(grid) =>
                map(rangeQuery(buildQuery(selection, grid.step), grid), (matrix) => ({ selection, matrix }))
              }
            />
          );
        })}
      </div>
    </>
  );
}
