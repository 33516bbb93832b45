// Names the firing alerts.
import { firingAlerts } from "../../api/rules";
import { Notice } from "../../components/states";
import { formatCount, plural } from "../../model/format";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { serviceOf } from "../alerts/rows";
import { POLL_INTERVAL } from "./Arrivals";

const NAMES_MAX = 5;

export function AlertBanner() {
  const { data: alerts = [] } = useQuery(firingAlerts, POLL_INTERVAL);
  if (alerts.length === 0) return null;
  const names = [
    ...new Set(alerts.map((alert) => [alert.labels.alertname, serviceOf(alert)].filter(Boolean).join(" in "))),
  ].sort();
  return (
    <Notice tone="bad">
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
