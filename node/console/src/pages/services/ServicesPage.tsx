// The services: their map and statistics, error groups and anomalies.
import { useMemo } from "preact/hooks";
import { serviceStatistics, type ServiceStatistics } from "../../api/services";
import { currentTab, LinkButton, Tabs } from "../../components/controls";
import { Page, Panel } from "../../components/layout";
import { EmptyRange, Result } from "../../components/states";
import { TimeControls } from "../../components/TimeControls";
import { formatCount } from "../../model/format";
import { isWholeTenant } from "../../state/access";
import { logsLink, serviceLink, traceSearchLink } from "../../state/links";
import { range } from "../../state/range";
import { pageLink, param } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { AddAlertsButton } from "../alerts/UsualAlertsDialog";
import { ProblemHint, problemsInRange } from "../senders/ProblemHint";
import { AddSloButton } from "../slos/SloDialog";
import { AnomalyReport } from "./AnomalyReport";
import { ErrorGroups } from "./ErrorGroups";
import { PeerTable } from "./PeerTable";
import { ServiceDetails } from "./ServiceDetails";
import { ServiceMap } from "./ServiceMap";
import { ServiceMetrics } from "./ServiceMetrics";
import { ServiceTable } from "./ServiceTable";
import { buildTopology } from "./topology";

const TABS = { map: "Map", errors: "Error groups", anomalies: "Anomalies" };
const SERVICE_TABS = { requests: "Requests", errors: "Error groups" };

export function ServicesPage() {
  const service = param("service");
  if (service) return <ServicePage key={service} service={service} />;
  const tab = currentTab(TABS);
  return (
    <Page title="Services" actions={<TimeControls />}>
      <Tabs tabs={TABS} />
      {tab === "map" && <AllServices />}
      {tab === "errors" && <ErrorGroups />}
      {tab === "anomalies" && <AnomalyReport />}
    </Page>
  );
}

function AllServices() {
  const result = useQuery(serviceStatistics(range.value));
  return (
    <Result of={result}>
      {(statistics) =>
        statistics.total_services === 0 ? (
          <EmptyRange title="No service sent spans" />
        ) : (
          <MapAndTables {...statistics} />
        )
      }
    </Result>
  );
}

function MapAndTables({ services, dependencies, total_services: total }: ServiceStatistics) {
  const topology = useMemo(
    () =>
      buildTopology(
        services.map(({ name }) => name),
        dependencies,
      ),
    [services, dependencies],
  );
  return (
    <div class="stack">
      <ServiceMap services={services} topology={topology} />
      <Panel title="Requests" note={total > services.length && `The busiest of ${formatCount(total)} services`}>
        <ServiceTable services={services} link={serviceLink} />
      </Panel>
      <PeerTable peers={topology.peers} />
    </div>
  );
}

function ServicePage({ service }: { service: string }) {
  const tab = currentTab(SERVICE_TABS);
  const result = useQuery(tab === "requests" ? serviceStatistics(range.value, service) : undefined);
  return (
    <Page title={service} parent={{ title: "Services", href: pageLink("services") }} actions={<TimeControls />}>
      <div class="row">
        <Tabs tabs={SERVICE_TABS} />
        {result.data && <ProblemHint query={problemsInRange(service)} href={pageLink("senders", { service })} />}
        <div class="actions">
          <LinkButton icon="logs" href={logsLink({ service_name: service })}>
            Logs
          </LinkButton>
          <LinkButton icon="traces" href={traceSearchLink({ service })}>
            Traces
          </LinkButton>
          <LinkButton icon="metrics" href={pageLink("metrics", { service })}>
            Metrics
          </LinkButton>
          {isWholeTenant.value && <AddAlertsButton service={service} />}
          {isWholeTenant.value && <AddSloButton service={service} />}
        </div>
      </div>
      {tab === "errors" ? <ErrorGroups service={service} /> : <ServiceDetails service={service} result={result} />}
      {tab === "requests" && <ServiceMetrics service={service} />}
    </Page>
  );
}
