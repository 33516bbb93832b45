// Searches logs by LogQL, text and clicked filters.
import { logMetrics, logVolume, searchLogs, type LogLine } from "../../api/logs";
import { Chart } from "../../components/chart/Chart";
import { Graph } from "../../components/chart/Graph";
import { currentTab, SearchBox, Tabs } from "../../components/controls";
import { QueryEditor } from "../../components/editor/QueryEditor";
import { Page, Panel } from "../../components/layout";
import { EmptyRange, Result } from "../../components/states";
import { TimeControls } from "../../components/TimeControls";
import { formatCount, formatDuration } from "../../model/format";
import { ALL_LOGS, isMetricQuery } from "../../model/logql";
import { plotsByLevel } from "../../model/plots";
import { bucketGrid, sampleGrid } from "../../model/series";
import { encodeRange, toMillis } from "../../model/time";
import { range } from "../../state/range";
import { param, replaceParams, submitParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { Fields } from "./Fields";
import { FilterChips } from "./filters";
import { LiveTail } from "./LiveTail";
import { LogTable } from "./LogTable";
import { Patterns } from "./Patterns";
import { SurroundingLines } from "./SurroundingLines";
import { currentColumns, currentQuery } from "./view";

const TABS = { lines: "Lines", patterns: "Patterns", live: "Live tail" };
const LINES_DEFAULT = 200;
const LINES_MAX = 1000;

export function LogsPage() {
  const isMetric = isMetricQuery(param("q"));
  return (
    <Page title="Logs" actions={<TimeControls />}>
      <div class="row">
        {!isMetric && (
          <SearchBox label="Search the lines" value={param("text")} onSubmit={(text) => submitParams({ text })} />
        )}
        <QueryEditor language="LogQL" value={param("q")} hint={ALL_LOGS} onRun={(q) => submitParams({ q })} />
      </div>
      {isMetric ? <Graph query={logMetrics(param("q"), sampleGrid(range.value, 250))} /> : <Explorer />}
      <SurroundingLines />
    </Page>
  );
}

function Explorer() {
  const query = currentQuery();
  const tab = currentTab(TABS);
  const limit = param("more") ? LINES_MAX : LINES_DEFAULT;
  const result = useQuery(searchLogs(query, range.value, limit, "backward"));
  const hasLines = Boolean(result.data?.length);
  return (
    <>
      <div class="row">
        <Tabs tabs={TABS} />
        <FilterChips />
      </div>
      <div class="split">
        {hasLines && <Fields query={query} lines={result.data ?? []} />}
        <div class="stack">
          {hasLines && tab !== "live" && <Histogram query={query} />}
          <section class="panel" aria-label={TABS[tab]}>
            {tab === "lines" && <Result of={result}>{(lines) => <Lines lines={lines} limit={limit} />}</Result>}
            {tab === "patterns" && <Patterns query={query} />}
            {/* A browser hides why a WebSocket was refused, so the search reports errors for the tail. */}
            {tab === "live" && <Result of={result}>{() => <LiveTail key={query} query={query} />}</Result>}
          </section>
        </div>
      </div>
    </>
  );
}

function Histogram({ query }: { query: string }) {
  const grid = bucketGrid(range.value, 120);
  const result = useQuery(logVolume(query, grid));
  return (
    <Panel title="Volume" note={`Lines per ${formatDuration(grid.step)}. Drag to zoom.`}>
      <Result of={result}>
        {(matrix) => <Chart label="Lines over time" matrix={matrix} toPlots={plotsByLevel} height={120} bars />}
      </Result>
    </Panel>
  );
}

function Lines({ lines, limit }: { lines: LogLine[]; limit: number }) {
  const oldest = lines.at(-1);
  if (!oldest) return <EmptyRange title="No lines match" />;
  const olderRange = encodeRange({ start: range.value.start, end: Math.floor(toMillis(oldest.unixNano)) + 1 }, 1);
  return (
    <>
      <LogTable
        lines={lines}
        columns={currentColumns()}
        match={param("text")}
        openId={param("line")}
        onOpen={(line) => replaceParams({ line })}
      />
      {lines.length >= limit && (
        <p class="footnote">
          Showing the newest {formatCount(limit)} lines
          {limit < LINES_MAX ? (
            <a class="button" href={viewLink({ more: 1 })}>
              Show more
            </a>
          ) : (
            <a class="button" href={viewLink({ range: olderRange })}>
              Show older lines
            </a>
          )}
        </p>
      )}
    </>
  );
}
