// A small chart that loads while it is in view.
import { useRef } from "preact/hooks";
import type { Query } from "../../api/http";
import { queued } from "../../api/schedule";
import { Chart } from "../../components/chart/Chart";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { useIsInView } from "../../components/useIsInView";
import { sampleGrid, type Grid, type Matrix } from "../../model/series";
import { range } from "../../state/range";
import { useQuery } from "../../state/useQuery";
import { describe, mixesHistograms, selectionUnit, type Selection } from "./selection";

export interface CardData {
  selection: Selection;
  matrix: Matrix;
}

interface MetricCardProps {
  title: string;
  href: string;
  query(grid: Grid): Query<CardData>;
}

export function MetricCard({ title, href, query }: MetricCardProps) {
  const card = useRef<HTMLDivElement>(null);
  const isInView = useIsInView(card);
  const rank = card.current?.offsetTop ?? 0;
  const result = useQuery(isInView ? queued(query(sampleGrid(range.value, 120)), rank) : undefined);
  return (
    <div ref={card} class="metric-card">
      <Panel title={title} href={href}>
        {isInView && <Result of={result}>{(data) => <Preview title={title} {...data} />}</Result>}
      </Panel>
    </div>
  );
}

function Preview({ title, selection, matrix }: CardData & { title: string }) {
  // A breakdown can name the labels of several conventions, of which the series have one.
  const by = selection.by.filter((label) => matrix.series.some(({ labels }) => label in labels));
  const caption = describe({ ...selection, by }) + (mixesHistograms(selection) ? ", may omit series" : "");
  const hasValues = matrix.series.some(({ values }) => values.some((value) => value !== null));
  return (
    <>
      <p class="metric-caption truncate" title={selection.metric.help}>
        {caption}
      </p>
      {hasValues ? (
        <Chart label={title} matrix={matrix} height={150} unit={selectionUnit(selection)} />
      ) : (
        <Empty title="No values in this time range" />
      )}
    </>
  );
}
