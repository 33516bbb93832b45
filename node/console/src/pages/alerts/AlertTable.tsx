// The pending and firing alerts.
import { Badge } from "../../components/display";
import { Empty } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { alertSelector } from "../../model/alert";
import { formatDuration, formatNumber, formatTime } from "../../model/format";
import { SECOND } from "../../model/time";
import { pageLink, param, replaceParams } from "../../state/router";
import { age, Searchable, StateBadge, Title } from "./cells";
import { ClueList } from "./ClueList";
import { alertLinks } from "./links";
import { serviceOf, type AlertRow } from "./rows";
import { QUERY_COLUMN } from "./RuleActions";

const COLUMNS: Column<AlertRow>[] = [
  { title: "State", cell: (row) => <State {...row} />, order: ({ alert }) => alert.state },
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

function State({ alert }: AlertRow) {
  return (
    <>
      <StateBadge state={alert.state} />
      {alert.silencedBy && (
        <p>
          <Badge>silenced</Badge>
        </p>
      )}
    </>
  );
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
  const { alert } = row;
  const selector = alertSelector(alert.labels);
  const service = alert.state === "firing" ? serviceOf(alert) : undefined;
  const symptom = (["errors", "latency"] as const).find((name) => name === alert.annotations.symptom);
  const showsClues = param("clues") === selector;
  return (
    <>
      <div class="row alert-links">
        {Object.entries(alertLinks(row)).map(([text, href]) => href && <a href={href}>{text}</a>)}
        {service && (
          <button aria-expanded={showsClues} onClick={() => replaceParams({ clues: showsClues ? "" : selector })}>
            Clues
          </button>
        )}
        {alert.silencedBy ? (
          <a href={pageLink("alerts", { tab: "silences" })}>Show the silences</a>
        ) : (
          <button onClick={() => replaceParams({ silence: selector })}>Silence</button>
        )}
      </div>
      {service && showsClues && <ClueList subject={{ service, operation: alert.labels.span_name, symptom }} />}
    </>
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
