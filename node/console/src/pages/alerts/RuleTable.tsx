// The definition and health of each rule.
import type { Rule } from "../../api/rules";
import { numberColumn, secondary, Table, type Column } from "../../components/Table";
import { formatDuration } from "../../model/format";
import { LANGUAGES } from "../../model/source";
import { SECOND } from "../../model/time";
import { viewLink } from "../../state/router";
import { Searchable, StateBadge, Title } from "./cells";
import { groupKey, stateOf, type RuleRow } from "./rows";
import { QUERY_COLUMN } from "./RuleActions";

const COLUMNS: Column<RuleRow>[] = [
  { title: "State", cell: ({ rule }) => <StateBadge state={stateOf(rule)} />, order: ({ rule }) => stateOf(rule) },
  { title: "Rule", kind: "wide", cell: ({ rule }) => <Definition rule={rule} />, order: ({ rule }) => rule.name },
  secondary({
    title: "Group",
    cell: ({ group }) => (
      <a href={viewLink({ group: groupKey(group) })} title={group.file}>
        <Searchable text={group.name} />
      </a>
    ),
    order: ({ group }) => group.name,
  }),
  secondary(numberColumn("Alerts", ({ rule }) => rule.alerts?.length)),
  secondary(
    numberColumn(
      "Query time",
      ({ rule }) => (rule.health === "unknown" ? null : rule.evaluationTime * SECOND),
      formatDuration,
    ),
  ),
  QUERY_COLUMN,
];

export function RuleTable({ rows }: { rows: RuleRow[] }) {
  return <Table name="Rules" columns={COLUMNS} rows={rows} pageSize={50} />;
}

function Definition({ rule }: { rule: Rule }) {
  const notes = [
    LANGUAGES[rule.language],
    rule.range && `over ${formatDuration(rule.range * SECOND)}`,
    rule.duration && `fires after ${formatDuration(rule.duration * SECOND)}`,
    rule.keepFiringFor && `keeps firing for ${formatDuration(rule.keepFiringFor * SECOND)}`,
  ];
  return (
    <>
      <Title name={rule.name} labels={rule.labels} />
      <pre>
        <Searchable text={rule.query} />
      </pre>
      <small>{notes.filter(Boolean).join(" · ")}</small>
      {rule.lastError && <p class="bad">{rule.lastError}</p>}
      {rule.lastWarning && <p>Warning: {rule.lastWarning}</p>}
    </>
  );
}
