// Searches logs with the search box or with LogQL.
import { logMetrics, logVolume, searchLogs, type LogLine } from "../../api/logs";
import { afterPrimary, primary } from "../../api/schedule";
import { Chart } from "../../components/chart/Chart";
import { Graph } from "../../components/chart/Graph";
import { currentTab, Tabs } from "../../components/controls";
import { CsvButton } from "../../components/download";
import { ChartedField, chartedField } from "../../components/facets";
import { Page, Panel } from "../../components/layout";
import { NoMatches } from "../../components/search/NoMatches";
import { SearchView } from "../../components/search/SearchView";
import { Empty, Result, Skeleton } from "../../components/states";
import { TimeControls } from "../../components/TimeControls";
import { recordRows } from "../../model/csv";
import { formatCount, formatDuration, plural } from "../../model/format";
import { isMetricQuery } from "../../model/logql";
import { plotsOfCounts } from "../../model/plots";
import type { Search } from "../../model/search";
import { bucketGrid, sampleGrid } from "../../model/series";
import { encodeRange, formatUnixNano, toMillis } from "../../model/time";
import { range } from "../../state/range";
import { param, replaceParams, viewLink } from "../../state/router";
import { currentWords } from "../../state/search";
import { useQuery } from "../../state/useQuery";
import { currentColumns } from "./columns";
import { Fields } from "./Fields";
import { LiveTail } from "./LiveTail";
import { LogTable, WrapToggle } from "./LogTable";
import { Patterns } from "./Patterns";
import { SurroundingLines } from "./SurroundingLines";

const TABS = { lines: "Lines", patterns: "Patterns", live: "Live tail" };
const LINES_DEFAULT = 200;
const LINES_MAX = 1000;

export function LogsPage() {
  return (
    <Page title="Logs" actions={<TimeControls />}>
      <SearchView signal="logs" controls={!isMetricQuery(param("q")) && <Tabs tabs={TABS} />}>
        {(search) =>
          isMetricQuery(search.query) ? (
            <Graph query={logMetrics(search.query, sampleGrid(range.value, 250))} />
          ) : (
            <Explorer search={search} />
          )
        }
      </SearchView>
      <SurroundingLines />
    </Page>
  );
}

function Explorer({ search }: { search: Search }) {
  const { query } = search;
  const tab = currentTab(TABS);
  const limit = param("more") ? LINES_MAX : LINES_DEFAULT;
  const schedule = tab === "patterns" ? afterPrimary : primary;
  const result = useQuery(schedule(searchLogs(query, range.value, limit, "backward")));
  const hasLines = !result.error && result.data?.length !== 0;
  return (
    <div class="split">
      {hasLines && <Fields lines={result.data ?? []} />}
      <div class="stack">
        {hasLines && tab !== "live" && <Histogram query={query} />}
        <section class="panel" aria-label={TABS[tab]}>
          {tab === "lines" && (
            <Result of={result}>
              {(lines) =>
                lines.length > 0 ? (
                  <Lines lines={lines} limit={limit} />
                ) : result.isLoading ? (
                  <Skeleton />
                ) : (
                  <NoMatches search={search} />
                )
              }
            </Result>
          )}
          {tab === "patterns" && <Patterns search={search} />}
          {/* A browser hides why a WebSocket was refused, so the search reports errors for the tail. */}
          {tab === "live" && (
            <Result of={result}>
              {() => (search.params.of ? <NoTail /> : <LiveTail key={query} query={query} />)}
            </Result>
          )}
        </section>
      </div>
    </div>
  );
}

function NoTail() {
  return (
    <Empty title="The live tail cannot be restricted to traces">
      <a href={viewLink({ of: "" })}>Remove the restriction</a>
    </Empty>
  );
}

function Histogram({ query }: { query: string }) {
  const grid = bucketGrid(range.value, 120);
  const field = chartedField();
  const result = useQuery(afterPrimary(logVolume(query, grid, field)));
  return (
    <Panel title="Volume" note={`Lines per ${formatDuration(grid.step)}. Drag to zoom.`} actions={<ChartedField />}>
      <Result of={result}>
        {(matrix) => (
          <Chart
            label={`Lines${field ? ` by ${field}` : ""} over time`}
            matrix={matrix}
            toPlots={plotsOfCounts}
            height={120}
            bars
          />
        )}
      </Result>
    </Panel>
  );
}

function Lines({ lines, limit }: { lines: LogLine[]; limit: number }) {
  const oldest = Math.floor(toMillis(lines.at(-1)?.unixNano ?? 0n));
  const olderRange = encodeRange({ start: range.value.start, end: oldest + 1 }, 1);
  return (
    <>
      <div class="toolbar">
        <span class="muted">{plural(lines.length, "line")}</span>
        <div class="actions">
          <WrapToggle />
          <CsvButton subject="lines" rows={() => recordRows(["time", "message"], lines.map(toRecord))} />
        </div>
      </div>
      <LogTable
        lines={lines}
        columns={currentColumns(lines)}
        words={currentWords()}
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

function toRecord({ unixNano, text, fields }: LogLine) {
  return { cells: [formatUnixNano(unixNano), text], fields };
}
