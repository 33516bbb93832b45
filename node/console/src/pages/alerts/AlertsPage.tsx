// The alerts of a tenant, with their history, rules, silences and destinations.
import { useMemo } from "preact/hooks";
import { afterWrites } from "../../api/http";
import { ruleGroups, type Group } from "../../api/rules";
import { currentTab, Select, Tabs, type Option } from "../../components/controls";
import { Stats } from "../../components/display";
import { Page } from "../../components/layout";
import { Empty, Notice, Result } from "../../components/states";
import { formatCount, plural } from "../../model/format";
import { pageLink, param, setParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { AddAlertButton } from "./AddAlert";
import { AlertTable } from "./AlertTable";
import { POLL_INTERVAL } from "./cells";
import { DestinationList } from "./DestinationList";
import { currentFilter, FilterControls } from "./FilterControls";
import { GroupTable } from "./GroupTable";
import { History } from "./History";
import { NoDestination } from "./NoDestination";
import { NoRules } from "./NoRules";
import { alertRows, matches, ruleRows, STATES, type AlertRow, type RuleRow } from "./rows";
import { RuleDialogs } from "./RuleActions";
import { RuleTable } from "./RuleTable";
import { SilenceDialog, SilenceList } from "./Silences";
import { WaitingRules } from "./WaitingRules";

const TABS = {
  alerts: "Active alerts",
  history: "History",
  rules: "Rules",
  groups: "Groups",
  silences: "Silences",
  destinations: "Destinations",
};
const STATE_OPTIONS: Option[] = [["", "any"], ...STATES.map((state): Option => [state, state])];

export function AlertsPage() {
  const tab = currentTab(TABS);
  return (
    <Page
      title="Alerts"
      actions={
        <>
          <span class="muted">Updated automatically</span>
          <AddAlertButton />
        </>
      }
    >
      <div class="stack alerts">
        <Tabs tabs={TABS} />
        {tab !== "destinations" && <NoDestination pollMs={POLL_INTERVAL} />}
        <CurrentTab tab={tab} />
      </div>
      <RuleDialogs />
      {param("silence") && <SilenceDialog key={param("silence")} initial={param("silence")} />}
    </Page>
  );
}

function CurrentTab({ tab }: { tab: keyof typeof TABS }) {
  if (tab === "history") return <History />;
  if (tab === "silences") return <SilenceList />;
  return tab === "destinations" ? <DestinationList /> : <RulesAndAlerts />;
}

function RulesAndAlerts() {
  const result = useQuery(afterWrites(ruleGroups), POLL_INTERVAL);
  return <Result of={result}>{(groups) => (groups.length > 0 ? <Status groups={groups} /> : <NoRules />)}</Result>;
}

function Status({ groups }: { groups: Group[] }) {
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
  return (
    <div class="stack">
      {failing > 0 && (
        <Notice tone="bad">
          <p>
            <strong>{plural(failing, "rule")} failed.</strong> Alerts may be missing or outdated.{" "}
            <a href={pageLink("alerts", { tab: "rules", state: "failing" })}>Show the errors</a>
          </p>
        </Notice>
      )}
      <WaitingRules count={rules.filter(isWaiting).length} />
      <Stats items={totals} />
      <FilterControls>
        <Select
          label="State"
          value={param("state")}
          options={STATE_OPTIONS}
          onChange={(state) => setParams({ state })}
        />
      </FilterControls>
      <section class="panel" aria-label={TABS[currentTab(TABS)]}>
        <CurrentTable rules={rules} alerts={alerts} />
      </section>
    </div>
  );
}

function isWaiting({ rule }: RuleRow): boolean {
  return rule.health === "unknown" && rule.state !== undefined;
}

function CurrentTable({ rules, alerts }: { rules: RuleRow[]; alerts: AlertRow[] }) {
  const tab = currentTab(TABS);
  const filter = currentFilter();
  const noMatch = (
    <Empty title={`No ${tab} match`}>
      <a href={pageLink("alerts", { tab })}>Remove the filters</a>
    </Empty>
  );
  if (tab === "alerts") {
    const rows = alerts.filter((row) => matches(filter, row));
    if (rows.length === 0 && rules.some((row) => isWaiting(row) && [row.rule.name, ""].includes(filter.alertname)))
      return <Empty title="Waiting for the first evaluation" />;
    // A notification is often opened after its alert has resolved.
    if (filter.alertname && !alerts.some(({ rule }) => rule.name === filter.alertname)) {
      return (
        <Empty title={`${filter.alertname} is not firing`}>
          <a href={viewLink({ tab: "history" })}>Show its history</a>
        </Empty>
      );
    }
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
