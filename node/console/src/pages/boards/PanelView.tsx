// One panel of a board: a chart, numbers, or the newest matches of a search.
import type { ComponentChildren } from "preact";
import { map, type Query } from "../../api/http";
import { searchLogs, type LogLine } from "../../api/logs";
import { evaluate, evaluateOnce } from "../../api/sources";
import { searchTraces, type SpanHit } from "../../api/traces";
import { Chart } from "../../components/chart/Chart";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { isColor, type BoardPanel } from "../../model/board";
import { ABSENT, formatCount, formatDuration, formatTime } from "../../model/format";
import { isUnlabelled, plotsByLabels, plotsOfCounts, shortNames, type Plot } from "../../model/plots";
import { bucketGrid, rateGrid, sampleGrid, type Grid, type Series } from "../../model/series";
import { usesInterval, usesService, withInterval, withService } from "../../model/source";
import { endingAt, MINUTE, toMillis } from "../../model/time";
import { formatUnit } from "../../model/units";
import { queryLink, traceLink } from "../../state/links";
import { range, rangeText } from "../../state/range";
import { useQuery } from "../../state/useQuery";
import { Level } from "../logs/Level";
import { SPAN_NAME } from "../traces/columns";
import { spanRows } from "../traces/hits";
import { restoredLink } from "./links";

const STEPS_MAX = 90;
const ROWS_MAX = 20;
const NUMBERS_MAX = 12;
const NO_DATA = <Empty title="No data in this time range" />;

interface PanelViewProps {
  panel: BoardPanel;
  /** Empty for all services. */
  service: string;
  /** Replaces the link to the panel's page. */
  controls?: ComponentChildren;
}

export function PanelView({ panel, service, controls }: PanelViewProps) {
  const { title, language, display } = panel;
  const query = withService(panel.query, service);
  const grid = gridOf(panel);
  const link = panel.link
    ? restoredLink(panel.link, { range: rangeText.value })
    : queryLink({
        language,
        query: withInterval(query, display === "number" ? range.value.end - range.value.start : grid.step),
      });
  const notes = [
    display === "bars" && `per ${formatDuration(grid.step)}`,
    service && !usesService(panel.query) && "ignores the service",
  ];
  return (
    <div data-width={panel.width}>
      <Panel title={title} note={notes.filter(Boolean).join(" · ")} actions={controls ?? <a href={link}>Open</a>}>
        {display === "number" ? (
          <Numbers panel={{ ...panel, query }} />
        ) : display !== "list" ? (
          <PanelChart panel={{ ...panel, query }} grid={grid} />
        ) : language === "logql" ? (
          <Lines title={title} query={query} />
        ) : (
          <Spans title={title} query={query} />
        )}
      </Panel>
    </div>
  );
}

/** Returns a query that fails if the server rejects that of the panel. It reads only a minute of data. */
export function trialQuery({ language, query: text, display }: BoardPanel): Query<unknown> {
  const query = withService(text, "");
  const minute = endingAt(range.value.end, MINUTE);
  if (display === "number") return evaluateOnce({ language, query }, minute);
  if (display !== "list") return evaluate({ language, query }, bucketGrid(minute, 1));
  return language === "logql" ? searchLogs(query, minute, 1, "backward") : searchTraces(query, minute, 1);
}

function gridOf({ language, query, display }: BoardPanel): Grid {
  const { start, end } = range.value;
  if (display === "bars") return bucketGrid(range.value, STEPS_MAX);
  if (language === "traceql") return rateGrid(range.value, STEPS_MAX);
  // Metrics usually have a sample per minute, so a shorter interval would be empty.
  if (language === "promql" && usesInterval(query))
    return rateGrid(range.value, Math.min(STEPS_MAX, (end - start) / MINUTE));
  return sampleGrid(range.value, STEPS_MAX);
}

function PanelChart({ panel, grid }: { panel: BoardPanel; grid: Grid }) {
  const { title, language, query, display, unit } = panel;
  const result = useQuery(evaluate({ language, query }, grid));
  const bars = display === "bars";
  return (
    <Result of={result}>
      {(matrix) =>
        matrix.series.length === 0 ? (
          NO_DATA
        ) : (
          <Chart
            label={title}
            matrix={matrix}
            height={212}
            bars={bars}
            unit={unit}
            toPlots={(series) => plotsOf(panel, series)}
          />
        )
      }
    </Result>
  );
}

/** Gives the series the names and colours that they have on the page of the chart. */
function plotsOf({ display, legend, color }: BoardPanel, series: Series[]): Plot[] {
  const plots = display === "bars" ? plotsOfCounts(series) : plotsByLabels(series);
  return plots.map((plot) =>
    isUnlabelled(series)
      ? { ...plot, name: legend ?? plot.name, color: color && isColor(color) ? color : plot.color }
      : plot,
  );
}

function Numbers({ panel: { language, query, unit, legend } }: { panel: BoardPanel }) {
  const result = useQuery(evaluateOnce({ language, query }, range.value));
  return (
    <Result of={result}>
      {(rows) => {
        if (rows.length === 0) return NO_DATA;
        const greatest = rows.toSorted((a, b) => b.value - a.value).slice(0, NUMBERS_MAX);
        const names = shortNames(greatest.map(({ labels }) => labels));
        return (
          <>
            <ul class="numbers">
              {greatest.map(({ value }, index) => (
                <li>
                  <strong>{formatFigure(value, unit)}</strong>
                  <span class="muted">{isUnlabelled(rows) ? legend : names[index]}</span>
                </li>
              ))}
            </ul>
            {rows.length > NUMBERS_MAX && (
              <p class="footnote">
                Showing the greatest {NUMBERS_MAX} of {formatCount(rows.length)} series
              </p>
            )}
          </>
        );
      }}
    </Result>
  );
}

/** A count has all its digits. */
function formatFigure(value: number, unit?: string): string {
  if (!Number.isFinite(value)) return ABSENT;
  return !unit && Number.isSafeInteger(value) ? formatCount(value) : formatUnit(value, unit);
}

const LINE_COLUMNS: Column<LogLine>[] = [
  { title: "Time", cell: ({ unixNano }) => <code class="muted">{formatTime(toMillis(unixNano))}</code> },
  { title: "Level", cell: ({ fields }) => <Level level={fields.detected_level} /> },
  secondary({ title: "Service", cell: ({ fields }) => fields.service_name }),
  {
    title: "Message",
    kind: "wide",
    cell: ({ text, fields: { trace_id: traceId, span_id: spanId } }) => (
      <code class="one-line" title={text}>
        {traceId ? <a href={traceLink(traceId, spanId)}>{text}</a> : text}
      </code>
    ),
  },
];

const SPAN_COLUMNS: Column<SpanHit>[] = [
  { title: "Start", cell: ({ start }) => <code class="muted">{formatTime(start)}</code> },
  secondary({ title: "Service", cell: ({ service }) => service }),
  SPAN_NAME,
  { title: "Duration", kind: "number", cell: ({ durationMs }) => formatDuration(durationMs) },
];

function Lines({ title, query }: { title: string; query: string }) {
  const result = useQuery(searchLogs(query, range.value, ROWS_MAX, "backward"));
  return <Result of={result}>{(rows) => <List name={title} columns={LINE_COLUMNS} rows={rows} />}</Result>;
}

function Spans({ title, query }: { title: string; query: string }) {
  const result = useQuery(
    map(searchTraces(query, range.value, ROWS_MAX), (hits) => spanRows(hits, "newest").slice(0, ROWS_MAX)),
  );
  return <Result of={result}>{(rows) => <List name={title} columns={SPAN_COLUMNS} rows={rows} />}</Result>;
}

function List<Row>({ name, columns, rows }: { name: string; columns: Column<Row>[]; rows: Row[] }) {
  return (
    <>
      <Table name={name} columns={columns} rows={rows} empty={NO_DATA} />
      {rows.length === ROWS_MAX && <p class="footnote">Showing the newest {ROWS_MAX}</p>}
    </>
  );
}
