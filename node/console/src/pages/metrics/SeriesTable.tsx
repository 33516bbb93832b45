// The lines of a metric's chart as numbers. A click on a label's value filters by it.
import { IconButton } from "../../components/controls";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { sum, type Labels, type Series } from "../../model/series";
import { formatUnit } from "../../model/units";
import { addFilter } from "./view";

interface Row {
  labels: Labels;
  last?: number;
  mean?: number;
  max?: number;
}

export function SeriesTable({ series, by, unit }: { series: Series[]; by: string[]; unit: string }) {
  const format = (value: number) => formatUnit(value, unit);
  const hasQuantiles = series.some(({ labels }) => labels.quantile) && !by.includes("quantile");
  // While the next breakdown loads, the series still have the labels of the previous one.
  const shown = by.filter((label) => series.some(({ labels }) => label in labels));
  const columns: Column<Row>[] = [
    ...shown.map(labelColumn),
    ...(hasQuantiles ? [{ title: "quantile", cell: ({ labels }: Row) => labels.quantile }] : []),
    numberColumn("Last", ({ last }) => last, format),
    secondary(numberColumn("Mean", ({ mean }) => mean, format)),
    numberColumn("Maximum", ({ max }) => max, format),
  ];
  const rows = series.map(summarize).sort((a, b) => (b.mean ?? 0) - (a.mean ?? 0));
  return <Table name="Series" columns={columns} rows={rows} pageSize={10} />;
}

function summarize({ labels, values }: Series): Row {
  const known = values.filter((value) => value !== null);
  if (known.length === 0) return { labels };
  return { labels, last: known.at(-1), mean: sum(known) / known.length, max: Math.max(...known) };
}

function labelColumn(label: string): Column<Row> {
  function cell({ labels: { [label]: value = "" } }: Row) {
    const pair = `${label}=${value}`;
    return (
      <span class="label-value">
        <IconButton icon="plus" label={`Include ${pair}`} onClick={() => addFilter({ label, operator: "=", value })} />
        <IconButton
          icon="minus"
          label={`Exclude ${pair}`}
          onClick={() => addFilter({ label, operator: "!=", value })}
        />
        <code class="truncate" title={value}>
          {value || "(none)"}
        </code>
      </span>
    );
  }
  return { title: label, cell, order: ({ labels }) => labels[label] ?? "" };
}
