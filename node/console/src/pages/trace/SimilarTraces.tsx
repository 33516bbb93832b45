// Lists the traces that resemble a given one.
import { similarTraces, type SimilarTrace } from "../../api/traces";
import { Meter } from "../../components/display";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { formatDuration, formatPercent, formatPreciseTime } from "../../model/format";
import { traceLink } from "../../state/links";
import { viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";

const COLUMNS: Column<SimilarTrace>[] = [
  secondary({
    title: "Start",
    cell: ({ start }) => <code class="muted">{formatPreciseTime(start)}</code>,
    order: ({ start }) => start,
  }),
  secondary({ title: "Service", cell: ({ service }) => service }),
  {
    title: "Root span",
    kind: "wide",
    cell: (trace) => <a href={traceLink(trace.trace_id)}>{trace.operation || trace.trace_id}</a>,
  },
  secondary(numberColumn("Spans", (trace) => trace.spans)),
  secondary(numberColumn("Failed spans", (trace) => trace.failed_spans)),
  numberColumn("Duration", (trace) => trace.duration_ms, formatDuration),
  {
    ...numberColumn("Similarity", ({ similarity }) => similarity),
    cell: ({ similarity }) => <Meter share={similarity}>{formatPercent(similarity)}</Meter>,
  },
  { title: "Differences", cell: (trace) => <a href={viewLink({ tab: "compare", with: trace.trace_id })}>Compare</a> },
];

export function SimilarTraces({ traceId }: { traceId: string }) {
  const result = useQuery(similarTraces(traceId));
  return (
    <Panel title="Similar traces" note="By call paths, timing and failures, within a day of this trace">
      <Result of={result}>
        {(rows) => <Table name="Similar" columns={COLUMNS} rows={rows} empty={<Empty title="No trace is similar" />} />}
      </Result>
    </Panel>
  );
}
