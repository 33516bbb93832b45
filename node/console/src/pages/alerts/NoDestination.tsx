// Warns if alerts reach nobody.
import { afterWrites } from "../../api/http";
import { recipients } from "../../api/notifications";
import { Notice } from "../../components/states";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";

interface NoDestinationProps {
  pollMs?: number;
  /** Opens the link in another tab, so that a form keeps its contents. */
  isInForm?: boolean;
  /** Says nothing if there is no destination. */
  onlyFailures?: boolean;
}

export function NoDestination({ pollMs, isInForm, onlyFailures }: NoDestinationProps) {
  const { isNobody, failing = [] } = useQuery(afterWrites(recipients), pollMs).data ?? {};
  const target = isInForm ? "_blank" : undefined;
  if (isNobody && !onlyFailures) {
    return (
      <Notice tone="warning">
        <p>
          <strong>Alerts reach nobody.</strong> They appear only in the console.{" "}
          <a href={pageLink("alerts", { tab: "destinations", add: "slack" })} target={target}>
            Add a destination
          </a>{" "}
          for Slack, Teams, PagerDuty, email or a webhook.
        </p>
      </Notice>
    );
  }
  if (failing.length === 0) return null;
  return (
    <Notice tone="bad">
      <p>
        <strong>Notifications do not reach {failing.join(", ")}.</strong>{" "}
        <a href={pageLink("alerts", { tab: "destinations" })} target={target}>
          Show the destinations
        </a>
      </p>
    </Notice>
  );
}
