// The start page: alerts, anomalies, the telemetry that arrives now, and how to send more.
import { findProblems } from "../../api/doctor";
import { sliding } from "../../api/http";
import { findAnomalies, serviceStatistics, type Anomalies } from "../../api/services";
import { Page, Panel } from "../../components/layout";
import { Empty, Notice, Result } from "../../components/states";
import { MINUTE } from "../../model/time";
import { isWholeTenant } from "../../state/access";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { ProblemHint } from "../senders/ProblemHint";
import { describeChange, EVIDENCE_TITLES, likelyCause } from "../services/evidence";
import { ServiceTable } from "../services/ServiceTable";
import { AlertBanner } from "./AlertBanner";
import { ActiveSeries, LogArrivals, POLL_INTERVAL, RECENT, RECENT_RANGE, SpanArrivals } from "./Arrivals";
import { SendPanel } from "./SendPanel";

export function OverviewPage() {
  const statistics = useQuery(sliding(RECENT, serviceStatistics), POLL_INTERVAL);
  const link = (service?: string) => pageLink("services", { service, range: RECENT_RANGE });
  const hint = statistics.data && (
    <ProblemHint
      query={sliding(RECENT, ({ start }) => findProblems({ start }))}
      href={pageLink("senders", { range: RECENT_RANGE })}
      pollMs={MINUTE}
    />
  );
  return (
    <Page
      title="Overview"
      actions={
        <>
          {hint}
          <span class="muted">Last 15 minutes, updated automatically</span>
        </>
      }
    >
      {isWholeTenant.value && <AlertBanner />}
      <AnomalyBanner />
      <div class="columns">
        <SpanArrivals />
        <LogArrivals />
        <ActiveSeries />
      </div>
      <Panel title="Services" actions={<a href={link()}>Service map</a>}>
        <Result of={statistics}>
          {({ services }) =>
            services.length > 0 ? (
              <ServiceTable services={services} link={link} pageSize={10} />
            ) : (
              <Empty title="No services yet">
                A service appears when it sends spans. For sample data, run <code>oteld dev --demo</code>.
              </Empty>
            )
          }
        </Result>
      </Panel>
      <SendPanel />
    </Page>
  );
}

function AnomalyBanner() {
  const result = useQuery(sliding(RECENT, findAnomalies), MINUTE);
  // A new installation has nothing to compare with, which does not deserve a warning on the start page.
  if (result.data?.baseline.traces === 0 && !result.data.is_anomalous) return null;
  return <Result of={result}>{(anomalies) => <AnomalySummary anomalies={anomalies} />}</Result>;
}

function AnomalySummary({ anomalies }: { anomalies: Anomalies }) {
  const suspect = likelyCause(anomalies);
  if (!suspect) return <Notice tone="good">No anomalies, compared with the hour before.</Notice>;
  const [evidence] = suspect.evidence;
  return (
    <Notice tone="bad">
      <div class="row">
        <p>
          <strong>
            Anomaly detected. The likely cause is in {suspect.service}
            {suspect.is_peer && ", a database, broker or outside host"}.
          </strong>
          <br />
          {evidence && (
            <>
              {EVIDENCE_TITLES[evidence.kind]}: <code>{evidence.subject}</code>, {describeChange(evidence)}
            </>
          )}
        </p>
        <div class="actions">
          <a class="button" href={pageLink("services", { tab: "anomalies", range: "" })}>
            Show the evidence
          </a>
        </div>
      </div>
    </Notice>
  );
}
