// The result of a metric query in any of the three languages.
import type { ComponentChildren } from "preact";
import type { Query } from "../../api/http";
import type { Exemplar } from "../../api/metrics";
import { formatCount, formatDuration } from "../../model/format";
import type { Matrix } from "../../model/series";
import { useQuery } from "../../state/useQuery";
import { Panel } from "../layout";
import { EmptyRange, Result } from "../states";
import { Chart } from "./Chart";

interface GraphProps {
  query: Query<Matrix>;
  title?: string;
  unit?: string;
  exemplars?: Exemplar[];
  actions?: ComponentChildren;
}

export function Graph({ query, title = "Graph", unit, exemplars, actions }: GraphProps) {
  const result = useQuery(query);
  const note =
    result.data && `${formatCount(result.data.series.length)} series, step ${formatDuration(result.data.grid.step)}`;
  return (
    <Panel title={title} note={note} actions={actions}>
      <Result of={result}>
        {(matrix) =>
          matrix.series.length > 0 ? (
            <Chart label="Query result" matrix={matrix} height={320} unit={unit} exemplars={exemplars} />
          ) : (
            <EmptyRange title="No series match" />
          )
        }
      </Result>
      {result.data?.hasNonFinite && <p class="footnote">NaN and infinite values appear as gaps.</p>}
    </Panel>
  );
}
