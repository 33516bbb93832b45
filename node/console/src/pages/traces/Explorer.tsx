// The spans that match a search: their attributes, latency and volume, a comparison of some with the rest, and a list.
import type { ComponentChildren } from "preact";
import { compareSpans, latencyHistogram } from "../../api/spans";
import { spanVolume } from "../../api/traces";
import { Chart } from "../../components/chart/Chart";
import { Heatmap } from "../../components/chart/Heatmap";
import { Chip, Toggle } from "../../components/controls";
import { ChartedField, chartedField } from "../../components/facets";
import { Panel } from "../../components/layout";
import { Empty, Notice, Result } from "../../components/states";
import { shortName } from "../../model/comparison";
import { formatDuration } from "../../model/format";
import { slowThreshold } from "../../model/heatmap";
import { plotsOfCounts } from "../../model/plots";
import { bucketGrid } from "../../model/series";
import { withCondition } from "../../model/spansets";
import { range } from "../../state/range";
import { param, setParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { Attributes } from "./Attributes";
import { Comparison } from "./Comparison";
import { isRejected, Results } from "./Results";
import {
  describeSelection,
  encodeSelection,
  intersect,
  parseSelection,
  selectionCondition,
  type Selection,
} from "./selection";

const STEPS_MAX = 60;
const DIFFERENCES_SHOWN = 6;

interface ExplorerProps {
  /** A spanset query. */
  query: string;
  /** Explains why no span matches. */
  empty: ComponentChildren;
}

function select(selection: Selection | undefined) {
  setParams(selection ? { selection: encodeSelection(selection), tab: "spans" } : { selection: "" });
}

export function Explorer({ query, empty }: ExplorerProps) {
  const requested = parseSelection(param("selection"));
  const during = requested?.time && intersect(requested.time, range.value);
  const isOutside = requested?.time !== undefined && !during;
  const selection = isOutside ? undefined : requested;
  const chip = requested && <Chip text={describeSelection(requested)} onRemove={() => select(undefined)} />;
  return (
    <div class="split explorer">
      <Attributes query={query} />
      <div class="stack">
        <div class="explorer-charts">
          <Latency query={query} selection={selection} />
          <Volume query={query} />
        </div>
        {isOutside && (
          <Notice tone="neutral">
            <div class="row">The selection is outside the time range, and has no effect. {chip}</div>
          </Notice>
        )}
        {selection && (
          <Comparison
            query={compareSpans(query, range.value, selectionCondition(selection), during)}
            ignored={selection.isFailed ? "status" : undefined}
            pageSize={DIFFERENCES_SHOWN}
            actions={chip}
          />
        )}
        <Results
          query={selection ? withCondition(query, selectionCondition(selection)) : query}
          during={during}
          isSelection={selection !== undefined}
          empty={selection ? <Empty title="No spans match the search and the selection" /> : empty}
        />
      </div>
    </div>
  );
}

function Latency({ query, selection }: { query: string; selection?: Selection }) {
  const result = useQuery(latencyHistogram(query, bucketGrid(range.value, STEPS_MAX)));
  if (result.data?.buckets.length === 0 || isRejected(result)) return null;
  const above = result.data && slowThreshold(result.data);
  const hasFailures = result.data?.buckets.some(({ failures }) => failures.some(Boolean));
  const preset = (text: string, preset: Selection) => (
    <Toggle
      isOn={param("selection") === encodeSelection(preset)}
      onChange={(isOn) => select(isOn ? preset : undefined)}
    >
      {text}
    </Toggle>
  );
  return (
    <Panel
      title="Latency"
      note="Drag to compare."
      actions={
        <>
          {above !== undefined && preset("Slow against fast", { above })}
          {hasFailures && preset("Failed against successful", { isFailed: true })}
        </>
      }
    >
      <Result of={result}>
        {(histogram) => (
          <Heatmap
            label="Spans by time and duration"
            histogram={histogram}
            height={140}
            format={formatDuration}
            selected={selection?.isFailed ? undefined : selection}
            onSelect={select}
          />
        )}
      </Result>
    </Panel>
  );
}

function Volume({ query }: { query: string }) {
  const grid = bucketGrid(range.value, STEPS_MAX);
  const field = chartedField();
  const result = useQuery(spanVolume(query, grid, field));
  // The field may be the reason for a rejection, and must remain removable.
  if (result.data?.series.length === 0 || (isRejected(result) && !field)) return null;
  const label = `Spans${field ? ` by ${shortName(field)}` : ""} over time`;
  return (
    <Panel title="Volume" note={`Spans per ${formatDuration(grid.step)}. Drag to zoom.`} actions={<ChartedField />}>
      <Result of={result}>
        {(matrix) => <Chart label={label} matrix={matrix} toPlots={plotsOfCounts} height={176} bars />}
      </Result>
    </Panel>
  );
}
