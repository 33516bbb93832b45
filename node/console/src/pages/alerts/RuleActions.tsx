// Graphs a rule, and edits and deletes the rules that were created in the console.
import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { deleteRule, isEditable, type Rule } from "../../api/rules";
import { IconButton } from "../../components/controls";
import { FormDialog } from "../../components/forms";
import type { Column } from "../../components/Table";
import { durationLiteral } from "../../model/source";
import { SECOND } from "../../model/time";
import { parseUsualRule } from "../../model/usual";
import { queryLink } from "../../state/links";
import { AlertDialog } from "./AlertDialog";
import { draftFromRule } from "./draft";
import type { RuleRow } from "./rows";
import { UsualAlertEditor } from "./UsualAlertEditor";

/** The expression of the rule that records the anomalies. It is not a query, so only its result has a graph. */
const BUILT_IN_EXPRESSION = "anomalies()";

/** Kept outside of the rows, whose order changes with the states of the rules. */
const task = signal<{ kind: "edit" | "delete"; rule: Rule; version?: string } | undefined>(undefined);
const close = () => void (task.value = undefined);

export const QUERY_COLUMN: Column<RuleRow> = {
  title: "Query",
  cell: (row) => (
    <>
      <GraphLink rule={row.rule} />
      <RuleActions {...row} />
    </>
  ),
};

function GraphLink({ rule }: { rule: Rule }) {
  // The other built-in rules record nothing.
  if (/^\w+\(\)$/.test(rule.query) && rule.query !== BUILT_IN_EXPRESSION) return null;
  // TraceQL aggregates over the step, so a threshold means the same only if the step is the rule's range.
  const step = rule.range ? durationLiteral(rule.range * SECOND) : undefined;
  const query = rule.query === BUILT_IN_EXPRESSION ? rule.name : rule.query;
  return (
    <a href={queryLink({ ...rule, query }, { step, rule: "true" })} title={rule.query}>
      Graph
    </a>
  );
}

function RuleActions({ group, rule }: RuleRow) {
  if (!isEditable(group)) return null;
  return (
    <div class="icon-row">
      {(draftFromRule(rule) || parseUsualRule(rule)) && (
        <IconButton
          icon="edit"
          label={`Edit ${rule.name}`}
          onClick={() => (task.value = { kind: "edit", rule, version: group.version })}
        />
      )}
      <IconButton icon="trash" label={`Delete ${rule.name}`} onClick={() => (task.value = { kind: "delete", rule })} />
    </div>
  );
}

export function RuleDialogs() {
  useEffect(() => close, []);
  if (!task.value) return null;
  const { kind, rule, version } = task.value;
  const draft = draftFromRule(rule);
  if (kind === "edit" && draft) return <AlertDialog initial={draft} isNew={false} version={version} onClose={close} />;
  const usual = parseUsualRule(rule);
  if (kind === "edit" && usual) return <UsualAlertEditor alert={usual} rule={rule} version={version} onClose={close} />;
  return (
    <FormDialog title="Delete the alert" action="Delete" onSubmit={() => deleteRule(rule.name)} onClose={close}>
      <p>
        Delete <strong>{rule.name}</strong> for all users? This cannot be undone.
      </p>
    </FormDialog>
  );
}
