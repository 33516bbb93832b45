// Runs PromQL queries, and shows the cardinality of the metrics.
import { instantQuery, type InstantValue } from "../../api/metrics";
import { currentTab, Tabs } from "../../components/controls";
import { QueryEditor } from "../../components/editor/QueryEditor";
import { Page, Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { Table, type Column } from "../../components/Table";
import { TimeControls } from "../../components/TimeControls";
import { formatTime } from "../../model/format";
import { seriesName } from "../../model/series";
import { range } from "../../state/range";
import { param, submitParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { Cardinality } from "./Cardinality";
import { Catalog } from "./Catalog";
import { MetricGraph } from "./MetricGraph";

const TABS = { graph: "Graph", table: "Table", cardinality: "Cardinality" };

export function MetricsPage() {
  const tab = currentTab(TABS);
  const query = param("q");
  return (
    <Page title="Metrics" actions={<TimeControls />}>
      <Tabs tabs={TABS} />
      {tab === "cardinality" ? (
        <Cardinality />
      ) : (
        <>
          <QueryEditor
            language="PromQL"
            value={query}
            hint="Type a metric or function, or select a metric below"
            onRun={(q) => submitParams({ q })}
          />
          {query && (tab === "graph" ? <MetricGraph query={query} /> : <Values query={query} />)}
          <Catalog />
        </>
      )}
    </Page>
  );
}

const VALUE_COLUMNS: Column<InstantValue>[] = [
  { title: "Series", kind: "wide", cell: ({ labels }) => <code>{seriesName(labels)}</code> },
  { title: "Value", kind: "number", cell: ({ value }) => value, order: ({ value }) => Number(value) || 0 },
];

function Values({ query }: { query: string }) {
  const result = useQuery(instantQuery(query, range.value.end));
  const empty = <Empty title="No series match">The table shows only the end of the time range.</Empty>;
  return (
    <Panel title="Values" note={`At ${formatTime(range.value.end)}`}>
      <Result of={result}>{(rows) => <Table name="Values" columns={VALUE_COLUMNS} rows={rows} empty={empty} />}</Result>
    </Panel>
  );
}
