// The metrics: an explorer, PromQL queries, and cardinality.
import { Tabs } from "../../components/controls";
import { Page } from "../../components/layout";
import { TimeControls } from "../../components/TimeControls";
import { param, viewLink } from "../../state/router";
import { Cardinality } from "./Cardinality";
import { Explorer } from "./Explorer";
import { QueryView } from "./QueryView";

const TABS = { explore: "Explore", query: "Query", cardinality: "Cardinality" };

export function MetricsPage() {
  const tab = selectedTab();
  // The queries survive a visit to another tab.
  const link = (to: string) => viewLink({ tab: to === "explore" && !param("q") ? "" : to });
  return (
    <Page title="Metrics" actions={<TimeControls />}>
      <Tabs tabs={TABS} current={tab} link={link} />
      {tab === "explore" && <Explorer />}
      {tab === "query" && <QueryView />}
      {tab === "cardinality" && <Cardinality />}
    </Page>
  );
}

/** A link that has only `q`, such as that of an alert, shows the query. */
function selectedTab(): string {
  if (Object.hasOwn(TABS, param("tab"))) return param("tab");
  return param("q") || param("tab") === "table" ? "query" : "explore";
}
