// The active alerts, rules and rule groups of a tenant.
import { useMemo } from "preact/hooks";
import { afterWrites, all } from "../../api/http";
import { hasAlertmanager, ruleGroups, type Group } from "../../api/rules";
import { Chip, currentTab, SearchBox, Select, Tabs, type Option } from "../../components/controls";
import { Stats } from "../../components/display";
import { Page } from "../../components/layout";
import { Empty, Notice, Result } from "../../components/states";
import { formatCount, plural } from "../../model/format";
import { SECOND } from "../../model/time";
import { pageLink, param, paramList, replaceParams, setParams } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { AlertTable } from "./AlertTable";
import { NoAlertmanager } from "./cells";
import { GroupTable } from "./GroupTable";
import { NoRules } from "./NoRules";
import { alertRows, matches, ruleRows, STATES, type AlertRow, type Filter, type RuleRow } from "./rows";
import { RuleDialogs } from "./RuleActions";
import { RuleTable } from "./RuleTable";

const POLL_INTERVAL = 10 * SECOND;
const TABS = { alerts: "Active alerts", rules: "Rules", groups: "Groups" };
const STATE_OPTIONS: Option[] = [["", "any"], ...STATES.map((state): Option => [state, state])];

export function AlertsPage() {
  const result = useQuery(afterWrites(all(ruleGroups, hasAlertmanager)), POLL_INTERVAL);
  return (
    <Page title="Alerts" actions={result.data && <span class="muted">Updated automatically</span>}>
      <Result of={result}>
        {([groups, canNotify]) => (groups.length > 0 ? <Status groups={groups} canNotify={canNotify} /> : <NoRules />)}
      </Result>
      <RuleDialogs />
    </Page>
  );
}

function Status({ groups, canNotify }: { groups: Group[]; canNotify: boolean }) {
  const rules = useMemo(() => ruleRows(groups), [groups]);
  const alerts = useMemo(() => alertRows(rules), [rules]);
  const firing = alerts.filter(({ alert }) => alert.state === "firing").length;
  const failing = rules.filter(({ rule }) => rule.health === "err").length;
  const totals = {
    Firing: <span class={firing > 0 ? "bad" : ""}>{formatCount(firing)}</span>,
    Pending: formatCount(alerts.length - firing),
    Rules: formatCount(rules.length),
    Groups: formatCount(groups.length),
  };
  const filter = { text: param("find"), state: param("state"), group: param("group"), labels: paramList("label") };
  return (
    <div class="stack alerts">
      {failing > 0 && (
        <Notice tone="bad">
          <p>
            <strong>{plural(failing, "rule")} failed.</strong> Alerts may be missing or outdated.{" "}
            <a href={pageLink("alerts", { tab: "rules", state: "failing" })}>Show the errors</a>
          </p>
        </Notice>
      )}
      {!canNotify && rules.some(({ rule }) => rule.alerts) && <NoAlertmanager />}
      <Stats items={totals} />
      <Controls filter={filter} />
      <section class="panel" aria-label={TABS[currentTab(TABS)]}>
        <CurrentTable filter={filter} rules={rules} alerts={alerts} />
      </section>
    </div>
  );
}

function Controls({ filter: { text, state, group, labels } }: { filter: Filter }) {
  return (
    <div class="row">
      <Tabs tabs={TABS} />
      <SearchBox label="Search names, labels and text" value={text} onInput={(find) => replaceParams({ find })} />
      <Select label="State" value={state} options={STATE_OPTIONS} onChange={(state) => setParams({ state })} />
      {group && <Chip text={group} onRemove={() => setParams({ group: "" })} />}
      {labels.map((pair) => (
        <Chip text={pair} onRemove={() => setParams({ label: labels.filter((other) => other !== pair) })} />
      ))}
    </div>
  );
}

function CurrentTable({ filter, rules, alerts }: { filter: Filter; rules: RuleRow[]; alerts: AlertRow[] }) {
  const tab = currentTab(TABS);
  const noMatch = (
    <Empty title={`No ${tab} match`}>
      <a href={pageLink("alerts", { tab })}>Remove the filters</a>
    </Empty>
  );
  if (tab === "alerts") {
    const rows = alerts.filter((row) => matches(filter, row));
    return rows.length === 0 && alerts.length > 0 ? noMatch : <AlertTable rows={rows} />;
  }
  const rows = rules.filter((row) => matches(filter, row));
  if (rows.length === 0) return noMatch;
  return tab === "rules" ? (
    <RuleTable rows={rows} />
  ) : (
    <GroupTable rows={[...new Set(rows.map(({ group }) => group))]} />
  );
}
