// Names the firing alerts, and says if some may be unknown or undelivered.
import { firingAlerts, type Alert } from "../../api/rules";
import { Notice } from "../../components/states";
import { formatCount, plural } from "../../model/format";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { NoDestination } from "../alerts/NoDestination";
import { serviceOf } from "../alerts/rows";
import { WaitingRules } from "../alerts/WaitingRules";
import { POLL_INTERVAL } from "./Arrivals";

const NAMES_MAX = 5;

export function AlertBanner() {
  const { alerts = [], waitingRules = 0 } = useQuery(firingAlerts, POLL_INTERVAL).data ?? {};
  return (
    <>
      {alerts.length > 0 && <Firing alerts={alerts} />}
      <WaitingRules count={waitingRules} />
      <NoDestination pollMs={POLL_INTERVAL} onlyFailures />
    </>
  );
}

function nameOf(alert: Alert): string {
  return [alert.labels.alertname, serviceOf(alert)].filter(Boolean).join(" in ");
}

function Firing({ alerts }: { alerts: Alert[] }) {
  const audible = new Set(alerts.filter(({ silencedBy }) => !silencedBy).map(nameOf));
  const silenced = new Set(alerts.filter(({ silencedBy }) => silencedBy).map((alert) => `${nameOf(alert)} (silenced)`));
  const names = [...[...audible].sort(), ...[...silenced].sort()];
  return (
    <Notice tone={audible.size > 0 ? "bad" : "neutral"}>
      <div class="row">
        <p>
          <strong>{plural(alerts.length, "alert")} firing:</strong> {names.slice(0, NAMES_MAX).join(", ")}
          {names.length > NAMES_MAX && ` and ${formatCount(names.length - NAMES_MAX)} more`}
        </p>
        <div class="actions">
          <a class="button" href={pageLink("alerts", { state: "firing" })}>
            Show the alerts
          </a>
        </div>
      </div>
    </Notice>
  );
}
