// The result of TraceQL's `compare()`: the attribute values that are most typical of the selection come first.
import { map } from "../../api/http";
import { traceTotals } from "../../api/traces";
import { Meter } from "../../components/display";
import { Panel } from "../../components/layout";
import { EmptyRange, Result } from "../../components/states";
import { numberColumn, Table, type Column } from "../../components/Table";
import { formatCount, formatPercent, plural } from "../../model/format";
import { range } from "../../state/range";
import { useQuery } from "../../state/useQuery";
import { rankDifferences, type Difference } from "./differences";

function shareColumn(title: string, share: (row: Difference) => number): Column<Difference> {
  return {
    ...numberColumn(title, share),
    cell: (row) => <Meter share={share(row)}>{formatPercent(share(row))}</Meter>,
  };
}

const COLUMNS: Column<Difference>[] = [
  { title: "Attribute", cell: ({ attribute }) => <code>{attribute}</code>, order: ({ attribute }) => attribute },
  { title: "Value", kind: "wide", cell: ({ value }) => <code>{value}</code> },
  shareColumn("Selection", ({ selection }) => selection),
  shareColumn("Baseline", ({ baseline }) => baseline),
];

export function Comparison({ query }: { query: string }) {
  const result = useQuery(map(traceTotals(query, range.value), rankDifferences));
  const totals = result.data?.totals;
  const note =
    totals && `${plural(totals.selection, "span")} in the selection, ${formatCount(totals.baseline)} in the baseline`;
  return (
    <Panel title="Comparison" note={note}>
      <Result of={result}>
        {({ rows }) => (
          <Table name="Comparison" columns={COLUMNS} rows={rows} empty={<EmptyRange title="No spans match" />} />
        )}
      </Result>
      <p class="footnote">Each side counts only the most frequent values of an attribute. Other values appear as 0%.</p>
    </Panel>
  );
}
