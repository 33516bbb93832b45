// The pages in the navigation.
import { AlertsPage } from "../pages/alerts/AlertsPage";
import { BoardsPage } from "../pages/boards/BoardsPage";
import { ClusterPage } from "../pages/cluster/ClusterPage";
import { LogsPage } from "../pages/logs/LogsPage";
import { MetricsPage } from "../pages/metrics/MetricsPage";
import { OverviewPage } from "../pages/overview/OverviewPage";
import { SendersPage } from "../pages/senders/SendersPage";
import { ServicesPage } from "../pages/services/ServicesPage";
import { SlosPage } from "../pages/slos/SlosPage";
import { TracesPage } from "../pages/traces/TracesPage";
import { UsagePage } from "../pages/usage/UsagePage";
import { refusal, type Refusal } from "../state/access";

export const PAGES = [
  { path: "", title: "Overview", icon: "overview", shortcut: "o", Component: OverviewPage },
  { path: "logs", title: "Logs", icon: "logs", shortcut: "l", Component: LogsPage },
  { path: "traces", title: "Traces", icon: "traces", shortcut: "t", Component: TracesPage },
  { path: "metrics", title: "Metrics", icon: "metrics", shortcut: "m", Component: MetricsPage },
  { path: "services", title: "Services", icon: "services", shortcut: "s", Component: ServicesPage },
  { path: "boards", title: "Boards", icon: "pin", shortcut: "b", Component: BoardsPage },
  { path: "alerts", title: "Alerts", icon: "bell", shortcut: "a", Component: AlertsPage },
  { path: "slos", title: "SLOs", icon: "target", shortcut: "j", Component: SlosPage },
  { path: "senders", title: "Senders", icon: "senders", shortcut: "d", Component: SendersPage },
  { path: "usage", title: "Usage", icon: "usage", shortcut: "u", Component: UsagePage },
  { path: "cluster", title: "Cluster", icon: "cluster", shortcut: "c", Component: ClusterPage },
] as const;

const WHOLE_TENANT_PAGES = ["alerts", "slos", "senders", "usage"];

const REFUSED_PAGES: Record<Refusal, string[]> = {
  several: [...WHOLE_TENANT_PAGES, "boards"],
  restricted: WHOLE_TENANT_PAGES,
};

export function isAvailable({ path }: { path: string }): boolean {
  return !refusal.value || !REFUSED_PAGES[refusal.value].includes(path);
}
