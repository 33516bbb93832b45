// Divides the size of the selected tenant among its services, metrics and log patterns.
import type { ComponentChildren } from "preact";
import { tenantUsage, type Usage, type UsageList, type UsageRow } from "../../api/usage";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { Table, type Column } from "../../components/Table";
import { PatternText } from "../../components/text";
import { formatBytes, formatCount, formatTimestamp, plural } from "../../model/format";
import { tenant } from "../../state/credentials";
import { pageLink, param, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { commandColumn, sizeColumns } from "./columns";

const ROWS_DEFAULT = 10;
const ROWS_MAX = 1000;

const NAME_COLUMNS = {
  services: [nameColumn("Service", (name) => name), textColumn("Signal", ({ signal }) => signal)],
  metrics: [nameColumn("Metric", (name) => <code>{name}</code>)],
  unread_metrics: [nameColumn("Metric", (name) => <code>{name}</code>)],
  patterns: [
    nameColumn("Pattern", (name) => <PatternText pattern={name} />),
    textColumn("Service", ({ service }) => service ?? ""),
  ],
};

type ListName = keyof typeof NAME_COLUMNS;

/** Returns the number of rows that the URL selects for a list. */
function rowLimit(name: string): number {
  const limit = Math.floor(Number(param(`rows.${name}`)));
  return limit > 0 ? Math.min(limit, ROWS_MAX) : ROWS_DEFAULT;
}

export function Consumers() {
  const result = useQuery(tenantUsage(Math.max(...Object.keys(NAME_COLUMNS).map(rowLimit))));
  return <Result of={result}>{(usage) => (usage.services.count > 0 ? <Lists usage={usage} /> : <NoRows />)}</Result>;
}

function NoRows() {
  return (
    <Empty title="This tenant has no flushed rows yet">
      Rows count once they are flushed, within five minutes. See <a href={pageLink("")}>how to send telemetry</a>.
    </Empty>
  );
}

function Lists({ usage }: { usage: Usage }) {
  const since = formatTimestamp(Number(usage.reads_since_unix_nano) / 1e6).slice(0, "YYYY-MM-DD hh:mm".length);
  return (
    <div class="stack">
      <p class="muted">
        <strong>{tenant.value ? `Tenant ${tenant.value}` : "The current tenant"}</strong> stores{" "}
        {formatBytes(usage.services.bytes)}, apart from rollups. The division below is estimated from a sample, so a
        small consumer can be missing.
      </p>
      <List usage={usage} name="services" title="Services" empty="No services" />
      <List usage={usage} name="metrics" title="Metrics" empty="No metrics are stored" />
      {usage.metrics.count > 0 && (
        <List
          usage={usage}
          name="unread_metrics"
          title="Unread metrics"
          note={` that no query or rule has read since ${since}`}
          empty="No metric is unread"
        />
      )}
      <List usage={usage} name="patterns" title="Log patterns" empty="No logs are stored" />
    </div>
  );
}

interface ListProps {
  usage: Usage;
  name: ListName;
  title: string;
  /** Follows the totals. */
  note?: string;
  empty: string;
}

function List({ usage, name, title, note = "", empty }: ListProps) {
  const list = usage[name];
  const rows = list.rows.slice(0, rowLimit(name));
  const columns = [
    ...NAME_COLUMNS[name],
    ...sizeColumns(usage.services.bytes),
    commandColumn("Preview a shorter retention"),
  ];
  return (
    <Panel title={title} note={totals(name, list) + note}>
      <Table name={title} columns={columns} rows={rows} pageSize={ROWS_MAX} empty={<Empty title={empty} />} />
      {rows.length < list.count && (
        <p class="footnote">
          Showing the largest {formatCount(rows.length)} of {formatCount(list.count)}
          {rows.length < ROWS_MAX && (
            <a class="button" href={viewLink({ [`rows.${name}`]: Math.min(rows.length * 5, ROWS_MAX) })}>
              Show more
            </a>
          )}
        </p>
      )}
    </Panel>
  );
}

function totals(name: ListName, { bytes, count }: UsageList): string {
  // A service has a row per signal, so the rows do not count the services.
  if (name === "services") return formatBytes(bytes);
  return `${formatBytes(bytes)} in ${plural(count, name === "patterns" ? "pattern" : "metric")}`;
}

function nameColumn(title: string, render: (name: string) => ComponentChildren): Column<UsageRow> {
  const cell = ({ name, signal, selector }: UsageRow) => {
    if (!name) return <span class="muted">(none)</span>;
    if (!selector) return render(name);
    // A graph would count as a read of the metric, and remove it from the unread ones.
    const params = signal === "metrics" ? { tab: "cardinality", match: selector } : { q: selector };
    return <a href={pageLink(signal, params)}>{render(name)}</a>;
  };
  return { title, kind: "wide", cell, order: ({ name }) => name };
}

function textColumn(title: string, text: (row: UsageRow) => string): Column<UsageRow> {
  return { title, cell: text, order: text };
}
