// Searches traces with a form or with TraceQL.
import { searchTraces, spanVolume, traceMetrics, type TraceHit } from "../../api/traces";
import { Chart } from "../../components/chart/Chart";
import { Graph } from "../../components/chart/Graph";
import { Badge, Meter } from "../../components/display";
import { Page, Panel } from "../../components/layout";
import { EmptyRange, Result } from "../../components/states";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { TimeControls } from "../../components/TimeControls";
import { formatDuration, formatPreciseTime, plural } from "../../model/format";
import { plotsByStatus } from "../../model/plots";
import { bucketGrid, rateGrid } from "../../model/series";
import { isComparison, isMetricQuery, isPlainSelection, selectedFields } from "../../model/traceql";
import { traceLink } from "../../state/links";
import { range } from "../../state/range";
import { param, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { Comparison } from "./Comparison";
import { SearchForm } from "./SearchForm";

const TRACES_DEFAULT = 50;
const TRACES_MAX = 500;

export function TracesPage() {
  return (
    <Page title="Traces" actions={<TimeControls />}>
      <SearchForm>
        {({ query }) =>
          isComparison(query) ? (
            <Comparison query={query} />
          ) : isMetricQuery(query) ? (
            <Graph query={traceMetrics(query, rateGrid(range.value, 120))} />
          ) : (
            <Hits query={query} />
          )
        }
      </SearchForm>
    </Page>
  );
}

function Hits({ query }: { query: string }) {
  const limit = param("more") ? TRACES_MAX : TRACES_DEFAULT;
  const result = useQuery(searchTraces(query, range.value, limit));
  const count = result.data?.length ?? 0;
  return (
    <>
      {count > 0 && isPlainSelection(query) && <Histogram query={query} />}
      <Panel title="Results" note={result.data && `${count === limit ? "The newest " : ""}${plural(count, "trace")}`}>
        <Result of={result}>
          {(hits) => (
            <Table
              name="Traces"
              columns={columns(hits, query)}
              rows={hits}
              pageSize={TRACES_MAX}
              empty={<EmptyRange title="No traces match" />}
            />
          )}
        </Result>
        {count === limit && limit < TRACES_MAX && (
          <p class="footnote">
            <a class="button" href={viewLink({ more: 1 })}>
              Show more
            </a>
          </p>
        )}
      </Panel>
    </>
  );
}

function Histogram({ query }: { query: string }) {
  const grid = bucketGrid(range.value, 120);
  const result = useQuery(spanVolume(query, grid));
  return (
    <Panel title="Volume" note={`Matching spans per ${formatDuration(grid.step)}. Drag to zoom.`}>
      <Result of={result}>
        {(matrix) => <Chart label="Spans over time" matrix={matrix} toPlots={plotsByStatus} height={120} bars />}
      </Result>
    </Panel>
  );
}

/** A column for each field of `select()` that the response has, with its distinct values among the matching spans. */
function selectedColumns(hits: TraceHit[], query: string): Column<TraceHit>[] {
  return selectedFields(query).flatMap(({ field, key }) => {
    const text = ({ spans }: TraceHit) => [...new Set(spans.flatMap((span) => span[key] ?? []))].join(", ");
    const cell = (hit: TraceHit) => <code title={text(hit)}>{text(hit)}</code>;
    return hits.some(text) ? [{ title: field, cell, order: text }] : [];
  });
}

function columns(hits: TraceHit[], query: string): Column<TraceHit>[] {
  const longest = Math.max(...hits.map(({ durationMs }) => durationMs));
  return [
    secondary({
      title: "Start",
      cell: ({ start }) => <code class="muted">{formatPreciseTime(start)}</code>,
      order: ({ start }) => start,
    }),
    { title: "Service", cell: ({ service }) => service, order: ({ service }) => service },
    {
      title: "Root span",
      kind: "wide",
      order: ({ operation }) => operation,
      cell: ({ traceId, operation, hasFailed }) => (
        <span class="row">
          <a href={traceLink(traceId)}>{operation || traceId}</a>
          {hasFailed && <Badge tone="bad">error</Badge>}
        </span>
      ),
    },
    ...selectedColumns(hits, query),
    secondary({ title: "Trace id", cell: ({ traceId }) => <code class="muted">{traceId}</code> }),
    secondary(numberColumn("Matching spans", ({ matchCount }) => matchCount)),
    {
      ...numberColumn("Duration", ({ durationMs }) => durationMs),
      cell: ({ durationMs }) => (
        <Meter share={durationMs / longest}>{durationMs > 0 ? formatDuration(durationMs) : "<1 ms"}</Meter>
      ),
    },
  ];
}
