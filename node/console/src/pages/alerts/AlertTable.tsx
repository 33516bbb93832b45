// The pending and firing alerts.
import type { Alert } from "../../api/rules";
import { Empty } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { formatDuration, formatNumber, formatTime } from "../../model/format";
import { encodeRange, MINUTE, SECOND } from "../../model/time";
import { logsLink, serviceLink, traceSearchLink } from "../../state/links";
import { age, GraphLink, Searchable, StateBadge, Title } from "./cells";
import { serviceOf, type AlertRow } from "./rows";
import { RuleActions } from "./RuleActions";

/** The cause of an alert precedes its activation, because a rule evaluates a window of the past. */
const LEAD_TIME = 5 * MINUTE;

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
  {
    title: "Query",
    cell: (row) => (
      <>
        <GraphLink rule={row.rule} />
        <RuleActions {...row} />
      </>
    ),
  },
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

function Description({ alert, rule }: AlertRow) {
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
      <ServiceLinks alert={alert} />
    </>
  );
}

function ServiceLinks({ alert }: { alert: Alert }) {
  const service = serviceOf(alert);
  if (!service) return null;
  const period = { range: encodeRange({ start: Date.parse(alert.activeAt) - LEAD_TIME, end: Date.now() }) };
  return (
    <div class="row">
      <a href={logsLink({ service_name: service }, period)}>Logs</a>
      <a href={traceSearchLink({ service }, period)}>Traces</a>
      <a href={serviceLink(service, period)}>Service</a>
    </div>
  );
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
