// The graph of a PromQL query, with the exemplars that lead from it to traces.
import { all, map, statusOf } from "../../api/http";
import { findExemplars, type Exemplar } from "../../api/metrics";
import { Graph, type GraphProps } from "../../components/chart/Graph";
import { Toggle } from "../../components/controls";
import { Panel } from "../../components/layout";
import { Result } from "../../components/states";
import { Table, type Column } from "../../components/Table";
import { formatTime } from "../../model/format";
import { shortNames } from "../../model/plots";
import { formatUnit } from "../../model/units";
import { traceLink } from "../../state/links";
import { range } from "../../state/range";
import { param, replaceParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";

interface MetricGraphProps extends Omit<GraphProps, "exemplars" | "actions"> {
  /** The PromQL whose exemplars appear. */
  promql: string[];
}

export function MetricGraph({ promql, ...graph }: MetricGraphProps) {
  const showsExemplars = param("exemplars") !== "off";
  const lists = all(...promql.map((query) => findExemplars(query, range.value)));
  const exemplars = useQuery(showsExemplars ? map(lists, (found) => found.flat()) : undefined);
  // The graph already reports an invalid query.
  const hasPanel = exemplars.error ? statusOf(exemplars.error) !== 400 : Boolean(exemplars.data?.length);
  return (
    <>
      <Graph
        {...graph}
        exemplars={exemplars.data}
        actions={
          <Toggle isOn={showsExemplars} onChange={(isOn) => replaceParams({ exemplars: isOn ? "" : "off" })}>
            Exemplars
          </Toggle>
        }
      />
      {hasPanel && (
        <Panel title="Exemplars" note="Measurements that have a trace">
          <Result of={exemplars}>
            {(rows) => <Table name="Exemplars" columns={columns(rows)} rows={rows} pageSize={5} />}
          </Result>
        </Panel>
      )}
    </>
  );
}

function columns(exemplars: Exemplar[]): Column<Exemplar>[] {
  const sets = [...new Set(exemplars.map(({ series }) => series))];
  const names = new Map(shortNames(sets).map((name, index) => [sets[index], name]));
  const name = ({ series }: Exemplar) => names.get(series);
  return [
    { title: "Time", cell: ({ time }) => formatTime(time), order: ({ time }) => time },
    { title: "Value", kind: "number", cell: ({ value, unit }) => formatUnit(value, unit), order: ({ value }) => value },
    {
      title: "Trace",
      cell: ({ traceId, spanId }) => (
        <a href={traceLink(traceId, spanId)}>
          <code>{traceId}</code>
        </a>
      ),
    },
    {
      title: "Series",
      kind: "wide",
      cell: (exemplar) => (
        <code class="muted one-line" title={name(exemplar)}>
          {name(exemplar)}
        </code>
      ),
    },
  ];
}
