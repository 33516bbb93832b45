// The graph of a PromQL query, with the exemplars that lead from it to traces.
import { statusOf } from "../../api/http";
import { findExemplars, rangeQuery, type Exemplar } from "../../api/metrics";
import { Graph } from "../../components/chart/Graph";
import { Toggle } from "../../components/controls";
import { Panel } from "../../components/layout";
import { Result } from "../../components/states";
import { numberColumn, Table, type Column } from "../../components/Table";
import { formatNumber, formatTime } from "../../model/format";
import { pickLabels, sampleGrid, seriesName, varyingLabels } from "../../model/series";
import { traceLink } from "../../state/links";
import { range } from "../../state/range";
import { param, replaceParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";

export function MetricGraph({ query }: { query: string }) {
  const showsExemplars = param("exemplars") !== "off";
  const exemplars = useQuery(showsExemplars ? findExemplars(query, range.value) : undefined);
  // The graph already reports an invalid query.
  const hasPanel = exemplars.error ? statusOf(exemplars.error) !== 400 : Boolean(exemplars.data?.length);
  return (
    <>
      <Graph
        query={rangeQuery(query, sampleGrid(range.value, 250))}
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
  const varying = varyingLabels([...new Set(exemplars.map(({ series }) => series))]);
  const name = ({ series }: Exemplar) => seriesName(varying.length > 0 ? pickLabels(series, varying) : series);
  return [
    { title: "Time", cell: ({ time }) => formatTime(time), order: ({ time }) => time },
    numberColumn("Value", ({ value }) => value, formatNumber),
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
