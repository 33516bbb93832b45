// The result of TraceQL's `compare()`: the attribute values that are most typical of the selection come first.
import type { ComponentChildren } from "preact";
import type { Query } from "../../api/http";
import { Meter } from "../../components/display";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { Table, type Column } from "../../components/Table";
import { excess, rankDifferences, shortName, type Difference, type Sides } from "../../model/comparison";
import { formatCount, formatPercent, plural } from "../../model/format";
import { useQuery } from "../../state/useQuery";
import { ValueFilters } from "./ValueFilters";

/** Smaller differences of two shares are not worth a row. */
const EXCESS_MIN = 0.01;

interface ComparisonProps {
  query: Query<Sides>;
  /** An attribute that defines the selection, and so tells nothing about it. */
  ignored?: string;
  pageSize?: number;
  actions?: ComponentChildren;
}

export function Comparison({ query, ignored, pageSize, actions }: ComparisonProps) {
  const result = useQuery(query);
  const sides = result.data;
  const note =
    sides &&
    `${plural(sides.selection.spans, "span")} in the selection, ${formatCount(sides.baseline.spans)} in the baseline`;
  return (
    <Panel title="Comparison" note={note} actions={actions}>
      <Result of={result}>
        {({ selection, baseline }) => {
          if (selection.spans === 0) return <Empty title="The selection has no spans" />;
          if (baseline.spans === 0)
            return <Empty title="The selection has all matching spans">Widen the search or the time range.</Empty>;
          const rows = rankDifferences(selection, baseline).filter(
            (row) => row.attribute !== ignored && excess(row) >= EXCESS_MIN,
          );
          const empty = <Empty title="No attribute value is more frequent in the selection" />;
          return <Table name="Comparison" columns={COLUMNS} rows={rows} pageSize={pageSize} empty={empty} />;
        }}
      </Result>
    </Panel>
  );
}

function shareColumn(title: string, side: "selection" | "baseline"): Column<Difference> {
  return {
    title,
    kind: "number",
    order: (row) => row[side].ratio,
    cell: ({ [side]: { ratio, isUpperBound } }) => (
      <Meter share={ratio}>
        {isUpperBound && ratio >= 0.001 && <span title="Too rare to be counted exactly">≤</span>}
        {formatPercent(ratio)}
      </Meter>
    ),
  };
}

function Subject({ attribute, value }: Difference) {
  return (
    <div class="difference">
      <code>
        <span class="muted" title={attribute}>
          {shortName(attribute)}
        </span>{" "}
        {value || <span class="muted">(empty)</span>}
      </code>
      <ValueFilters attribute={attribute} value={value} />
    </div>
  );
}

const COLUMNS: Column<Difference>[] = [
  {
    title: "Attribute and value",
    kind: "wide",
    cell: (row) => <Subject {...row} />,
    order: ({ attribute }) => shortName(attribute),
  },
  shareColumn("Selection", "selection"),
  shareColumn("Baseline", "baseline"),
];
