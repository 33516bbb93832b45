// Lists the metrics, each with a link to a query that suits its type.
import { listMetrics, type Metric } from "../../api/metrics";
import { SearchBox } from "../../components/controls";
import { Badge } from "../../components/display";
import { Panel } from "../../components/layout";
import { EmptyRange, Result } from "../../components/states";
import { Table, type Column } from "../../components/Table";
import { Highlight } from "../../components/text";
import { range } from "../../state/range";
import { param, replaceParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";

const COLUMNS: Column<Metric>[] = [
  { title: "Name", cell: (metric) => <MetricLink metric={metric} />, order: ({ name }) => name },
  { title: "Type", cell: ({ type }) => <Badge>{type}</Badge>, order: ({ type }) => type },
  { title: "Description", kind: "wide", cell: ({ help }) => <span class="muted">{help}</span> },
];

export function Catalog() {
  const service = param("service");
  const result = useQuery(listMetrics(range.value, service));
  const text = param("find");
  const matches = ({ name, help }: Metric) => `${name} ${help}`.toLowerCase().includes(text.toLowerCase());
  return (
    <Panel
      title={service ? `Metrics of ${service}` : "All metrics"}
      note={service && <a href={viewLink({ service: "" })}>Show all</a>}
      actions={<SearchBox label="Filter metrics" value={text} onInput={(find) => replaceParams({ find })} />}
    >
      <Result of={result}>
        {(metrics) => (
          <Table
            name="Metrics"
            columns={COLUMNS}
            rows={metrics.filter(matches)}
            empty={<EmptyRange title="No metrics match" />}
          />
        )}
      </Result>
    </Panel>
  );
}

function MetricLink({ metric }: { metric: Metric }) {
  return (
    <a
      href={viewLink({ q: metric.suggestedQuery })}
      onClick={(event) => event.currentTarget.closest("main")?.scrollTo(0, 0)}
    >
      <code>
        <Highlight text={metric.name} match={param("find")} />
      </code>
    </a>
  );
}
