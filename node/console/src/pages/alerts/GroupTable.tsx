// The rule groups: which front evaluates each, and whether it keeps up.
import type { Group } from "../../api/rules";
import { Badge } from "../../components/display";
import { numberColumn, Table, type Column } from "../../components/Table";
import { ABSENT, formatCount, formatDuration } from "../../model/format";
import { SECOND } from "../../model/time";
import { viewLink } from "../../state/router";
import { age, Searchable, StateBadge } from "./cells";
import { groupKey, stateOf, STATES } from "./rows";

const COLUMNS: Column<Group>[] = [
  {
    title: "Group",
    cell: (group) => (
      <a href={viewLink({ tab: "rules", group: groupKey(group) })}>
        <Searchable text={group.name} />
      </a>
    ),
    order: ({ name }) => name,
  },
  { title: "File", cell: ({ file }) => <Searchable text={file} />, order: ({ file }) => file },
  { title: "Rules", kind: "wide", cell: (group) => <Health group={group} /> },
  {
    title: "Front",
    cell: ({ evaluator }) => <Searchable text={evaluator || ABSENT} />,
    order: ({ evaluator }) => evaluator,
  },
  numberColumn("Interval", ({ interval }) => interval * SECOND, formatDuration),
  numberColumn("Query time", (group) => (group.evaluator ? group.evaluationTime * SECOND : null), formatDuration),
  {
    title: "Evaluated",
    kind: "number",
    cell: ({ evaluator, lastEvaluation }) => (evaluator ? <>{age(lastEvaluation)} ago</> : ABSENT),
    order: ({ lastEvaluation }) => -Date.parse(lastEvaluation),
  },
];

export function GroupTable({ rows }: { rows: Group[] }) {
  return <Table name="Groups" columns={COLUMNS} rows={rows} />;
}

function Health({ group: { rules, evaluationTime, interval } }: { group: Group }) {
  return (
    <div class="row">
      {STATES.map((state) => {
        const count = rules.filter((rule) => stateOf(rule) === state).length;
        return count > 0 && <StateBadge state={state} count={formatCount(count)} />;
      })}
      {evaluationTime > interval && <Badge tone="warning">slower than its interval</Badge>}
    </div>
  );
}
