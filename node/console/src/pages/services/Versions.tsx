// The requests, errors and latency of each version of a service.
import { versionHistory, versionStatistics, type VersionStatistics } from "../../api/versions";
import { Chart } from "../../components/chart/Chart";
import { Panel } from "../../components/layout";
import { Result } from "../../components/states";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { versionOf } from "../../model/deploys";
import { spanKey } from "../../model/fields";
import { ABSENT, formatDuration, formatTime } from "../../model/format";
import { plotsByLabels, type Plot } from "../../model/plots";
import type { Matrix, Series } from "../../model/series";
import { formatChoices } from "../../model/terms";
import { range } from "../../state/range";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { errorRatio } from "./health";
import { ErrorRatio } from "./ServiceTable";

const NO_VERSION = "(none)";

interface Row extends VersionStatistics {
  /** Absent if the version already ran at the start of the time range. */
  firstSeen?: number;
}

/** Appears if several versions ran. */
export function Versions({ service }: { service: string }) {
  const history = useQuery(versionHistory(service, range.value));
  const hasSeveral = (history.data?.series.length ?? 0) > 1;
  const statistics = useQuery(hasSeveral ? versionStatistics(service, range.value) : undefined);
  const matrix = history.data;
  if (!matrix || !hasSeveral) return null;
  return (
    <Panel title="Versions" note="The stored requests, by service.version">
      <Result of={history}>
        {() => <Chart label="Requests by version" matrix={matrix} height={90} toPlots={plotsByVersion} bars />}
      </Result>
      <Result of={statistics}>
        {(versions) => (
          <Table name="Versions" columns={columns(service)} rows={newestFirst(versions, matrix)} pageSize={5} />
        )}
      </Result>
    </Panel>
  );
}

function plotsByVersion(series: Series[]): Plot[] {
  return plotsByLabels(series.map((one) => ({ ...one, labels: { service_version: versionOf(one) || NO_VERSION } })));
}

function newestFirst(versions: VersionStatistics[], { grid, series }: Matrix): Row[] {
  const rows = versions.map((statistics) => {
    const index = series.find((one) => versionOf(one) === statistics.version)?.values.findIndex(Boolean) ?? 0;
    return { ...statistics, firstSeen: index > 0 ? grid.start + (index - 1) * grid.step : undefined };
  });
  return rows.sort((a, b) => (b.firstSeen ?? 0) - (a.firstSeen ?? 0));
}

function columns(service: string): Column<Row>[] {
  function link({ version }: Row) {
    const text = formatChoices({ service, [spanKey("resource", "service.version")]: version });
    return version ? <a href={pageLink("traces", { text })}>{version}</a> : NO_VERSION;
  }
  return [
    { title: "Version", kind: "wide", cell: link, order: ({ version }) => version },
    secondary({ title: "First seen", cell: ({ firstSeen }) => (firstSeen ? formatTime(firstSeen) : ABSENT) }),
    numberColumn("Requests", ({ count }) => count),
    { ...numberColumn<Row>("Errors", errorRatio), cell: (row) => <ErrorRatio of={row} /> },
    secondary(numberColumn("p50", ({ p50Ms }) => p50Ms, formatDuration)),
    numberColumn("p95", ({ p95Ms }) => p95Ms, formatDuration),
    secondary(numberColumn("p99", ({ p99Ms }) => p99Ms, formatDuration)),
  ];
}
