// Runs PromQL queries, and shows their results as graphs or tables.
import { useState } from "preact/hooks";
import { instantQuery, rangeQuery, type InstantValue } from "../../api/metrics";
import { IconButton, Select, Toggle } from "../../components/controls";
import { QueryEditor } from "../../components/editor/QueryEditor";
import { Icon } from "../../components/Icon";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { Table, type Column } from "../../components/Table";
import { formatTime } from "../../model/format";
import { queryUnit } from "../../model/promql";
import { sampleGrid, seriesName } from "../../model/series";
import { formatUnit, UNIT_CHOICES } from "../../model/units";
import { range } from "../../state/range";
import { param, paramList, setParams, submitParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { MetricGraph } from "./MetricGraph";
import { isConstant, overlayQuery, plotsByQuery, QUERY_NAMES } from "./overlay";

/** The value of `unit` for plain numbers. Without `unit`, the names of the metrics decide. */
const NO_UNIT = "none";

export function QueryView() {
  const queries = paramList("q").filter(Boolean).slice(0, QUERY_NAMES.length);
  const [isAdding, setAdding] = useState(false);
  const texts = (isAdding || queries.length === 0 ? [...queries, ""] : queries).slice(0, QUERY_NAMES.length);
  const isTable = param("tab") === "table";

  function replace(index: number, query: string) {
    if (index === queries.length) setAdding(false);
    // Without a query, only `tab` keeps this view open.
    submitParams({ q: texts.with(index, query), tab: isTable ? "table" : "query" });
  }
  return (
    <>
      {texts.map((text, index) => (
        <div key={index} class="row" role="group" aria-label={`Query ${QUERY_NAMES[index]}`}>
          {texts.length > 1 && <strong>{QUERY_NAMES[index]}</strong>}
          <QueryEditor
            language="PromQL"
            value={text}
            hint="Type a metric or function"
            onRun={(q) => replace(index, q)}
          />
          {texts.length > 1 && (
            <IconButton icon="close" label={`Remove query ${QUERY_NAMES[index]}`} onClick={() => replace(index, "")} />
          )}
        </div>
      ))}
      <div class="row">
        <button
          class="button"
          disabled={texts.length > queries.length || texts.length === QUERY_NAMES.length}
          onClick={() => setAdding(true)}
        >
          <Icon name="plus" />
          Add a query
        </button>
        <Select
          label="Unit"
          value={param("unit")}
          options={[["", "Automatic"], [NO_UNIT, "None"], ...UNIT_CHOICES]}
          onChange={(unit) => setParams({ unit })}
        />
        <Toggle isOn={isTable} onChange={(isOn) => setParams({ tab: isOn ? "table" : "query" })}>
          Table
        </Toggle>
      </div>
      {isTable
        ? queries.map((query, index) => <Values key={index} title={titleOf("Values", queries, index)} query={query} />)
        : queries.length > 0 && <Graphs queries={queries} />}
    </>
  );
}

function unitOf(query: string): string {
  return param("unit") === NO_UNIT ? "" : param("unit") || queryUnit(query);
}

function titleOf(noun: string, queries: string[], index: number): string {
  return queries.length > 1 ? `${noun} of ${QUERY_NAMES[index]}` : noun;
}

/** Queries share a chart unless their units differ. A constant, such as a threshold, fits any unit. */
function Graphs({ queries }: { queries: string[] }) {
  const grid = sampleGrid(range.value, 250);
  const [unit, ...otherUnits] = new Set(queries.filter((query) => !isConstant(query)).map(unitOf));
  if (queries.length > 1 && otherUnits.length === 0)
    return <MetricGraph query={overlayQuery(queries, grid)} promql={queries} unit={unit} toPlots={plotsByQuery} />;
  return (
    <>
      {queries.map((query, index) => (
        <MetricGraph
          key={index}
          title={queries.length > 1 ? titleOf("Graph", queries, index) : undefined}
          query={rangeQuery(query, grid)}
          promql={[query]}
          unit={unitOf(query)}
        />
      ))}
    </>
  );
}

function Values({ title, query }: { title: string; query: string }) {
  const result = useQuery(instantQuery(query, range.value.end));
  const unit = unitOf(query);
  const format = (value: string) => (unit && Number.isFinite(Number(value)) ? formatUnit(Number(value), unit) : value);
  const columns: Column<InstantValue>[] = [
    { title: "Series", kind: "wide", cell: ({ labels }) => <code>{seriesName(labels)}</code> },
    {
      title: "Value",
      kind: "number",
      cell: ({ value }) => <span title={value}>{format(value)}</span>,
      order: ({ value }) => Number(value) || 0,
    },
  ];
  const empty = <Empty title="No series match">The table shows only the end of the time range.</Empty>;
  return (
    <Panel title={title} note={`At ${formatTime(range.value.end)}`}>
      <Result of={result}>{(rows) => <Table name={title} columns={columns} rows={rows} empty={empty} />}</Result>
    </Panel>
  );
}
