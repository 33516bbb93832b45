// The result of a metric query in any of the three languages.
import type { ComponentChildren } from "preact";
import type { Query } from "../../api/http";
import type { Exemplar } from "../../api/metrics";
import { formatCount, formatDuration } from "../../model/format";
import type { Plot } from "../../model/plots";
import type { Matrix, Series } from "../../model/series";
import { useQuery } from "../../state/useQuery";
import { AlertButton } from "../AlertButton";
import { Panel } from "../layout";
import { EmptyRange, Result } from "../states";
import { Chart } from "./Chart";

export interface GraphProps {
  query: Query<Matrix>;
  title?: string;
  unit?: string;
  exemplars?: Exemplar[];
  actions?: ComponentChildren;
  toPlots?(series: Series[]): Plot[];
  /** Renders more of the result below the chart. */
  children?(matrix: Matrix): ComponentChildren;
}

export function Graph({ query, title, unit, exemplars, actions, toPlots, children }: GraphProps) {
  const result = useQuery(query);
  const note =
    result.data && `${formatCount(result.data.series.length)} series, step ${formatDuration(result.data.grid.step)}`;
  return (
    <Panel title={title ?? "Graph"} note={note} actions={actions}>
      <Result of={result}>
        {(matrix) =>
          matrix.series.length > 0 ? (
            <>
              <Chart
                label={title ?? "Query result"}
                matrix={matrix}
                height={320}
                unit={unit}
                exemplars={exemplars}
                toPlots={toPlots}
              />
              {children?.(matrix)}
            </>
          ) : (
            <EmptyRange title="No series match">
              {matrix.source && <AlertButton title={matrix.source.query} source={matrix.source} unit={unit} />}
            </EmptyRange>
          )
        }
      </Result>
      {result.data?.hasNonFinite && <p class="footnote">NaN and infinite values appear as gaps.</p>}
    </Panel>
  );
}
