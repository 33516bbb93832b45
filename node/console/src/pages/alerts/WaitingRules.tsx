// Warns that a list of alerts may be incomplete.
import { Notice } from "../../components/states";
import { plural } from "../../model/format";
import { pageLink } from "../../state/router";

export function WaitingRules({ count }: { count: number }) {
  if (count === 0) return null;
  return (
    <Notice tone="warning">
      <p>
        <strong>The alerts of {plural(count, "rule")} are not known yet.</strong> After a restart, the first evaluation
        can take a minute. <a href={pageLink("alerts", { tab: "history" })}>Show what fired before</a>
      </p>
    </Notice>
  );
}
