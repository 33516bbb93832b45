// The pending and firing alerts.
import { Empty } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { formatDuration, formatNumber, formatTime } from "../../model/format";
import { SECOND } from "../../model/time";
import { age, Searchable, StateBadge, Title } from "./cells";
import { alertLinks } from "./links";
import type { AlertRow } from "./rows";
import { QUERY_COLUMN } from "./RuleActions";

const COLUMNS: Column<AlertRow>[] = [
  { title: "State", cell: ({ alert }) => <StateBadge state={alert.state} />, order: ({ alert }) => alert.state },
  { title: "Alert", kind: "wide", cell: (row) => <Description {...row} />, order: ({ rule }) => rule.name },
  secondary({
    title: "Active for",
    kind: "number",
    cell: activeFor,
    order: ({ alert }) => -Date.parse(alert.activeAt),
  }),
  secondary({
    title: "Value",
    kind: "number",
    cell: ({ alert: { value } }) => (
      <span title={value}>{isFinite(Number(value)) ? formatNumber(Number(value)) : value}</span>
    ),
    order: ({ alert }) => Number(alert.value.replace("Inf", "Infinity")) || 0,
  }),
  QUERY_COLUMN,
];

export function AlertTable({ rows }: { rows: AlertRow[] }) {
  const empty = <Empty title="No alert is firing or pending" />;
  return <Table name="Alerts" columns={COLUMNS} rows={rows} pageSize={50} empty={empty} />;
}

function activeFor({ alert, rule }: AlertRow) {
  return (
    <>
      {age(alert.activeAt)}
      {alert.state === "pending" && <p class="muted">fires after {formatDuration((rule.duration ?? 0) * SECOND)}</p>}
    </>
  );
}

function Description({ alert, rule, group }: AlertRow) {
  const { summary, ...annotations } = alert.annotations;
  return (
    <>
      <Title name={rule.name} labels={alert.labels} />
      {summary && (
        <p>
          <Searchable text={summary} />
        </p>
      )}
      {Object.entries(annotations).map(([name, text]) => (
        <p class="muted">
          {name}: <Annotation text={text.trim()} />
        </p>
      ))}
      {alert.keepFiringSince && (
        <p class="muted">Kept firing: the query has not returned it since {formatTime(alert.keepFiringSince)}.</p>
      )}
      {rule.lastError && <p class="bad">This alert may be outdated: {rule.lastError}</p>}
      <Links alert={alert} rule={rule} group={group} />
    </>
  );
}

function Links(row: AlertRow) {
  const links = Object.entries(alertLinks(row)).flatMap(([text, href]) => (href ? [<a href={href}>{text}</a>] : []));
  return links.length > 0 ? <div class="row">{links}</div> : null;
}

/** Templates copy telemetry into annotations. Only web addresses become links, and they show their whole target. */
function Annotation({ text }: { text: string }) {
  const content = <Searchable text={text} />;
  return /^https?:\/\/[!-~]+$/i.test(text) ? (
    <a href={text} target="_blank" rel="noreferrer">
      {content}
    </a>
  ) : (
    content
  );
}
