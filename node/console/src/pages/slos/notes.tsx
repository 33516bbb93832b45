// The reasons why a budget may be wrong.
import { sliding } from "../../api/http";
import { hasErrorSeries, unstoredMinutes, type SloStatus } from "../../api/slos";
import { Notice } from "../../components/states";
import { plural } from "../../model/format";
import { MINUTE, SECOND } from "../../model/time";
import { useQuery } from "../../state/useQuery";

/** Budgets of services come from the stored statistics, which catch up with imported and late spans, the newest first. */
export function UnstoredStatistics({ statuses }: { statuses: SloStatus[] }) {
  const period = Math.max(0, ...statuses.map(({ slo, period_seconds }) => (slo.service ? period_seconds * SECOND : 0)));
  const { data: minutes, error } = useQuery(period > 0 ? sliding(period, unstoredMinutes) : undefined);
  if (!minutes && !error) return null;
  return (
    <Notice tone="warning">
      <p>
        <strong>The budget of a service may be wrong.</strong>{" "}
        {minutes
          ? `The statistics of ${plural(minutes, "minute")} are not stored yet, so their requests do not count.`
          : `Cannot check whether its statistics are complete: ${error?.message}`}
      </p>
    </Notice>
  );
}

/** A misspelt query of bad events looks like a perfect service. */
export function NoErrorSeries({ status }: { status: SloStatus }) {
  const query = status.slo.service ? undefined : sliding(MINUTE, ({ end }) => hasErrorSeries(status, end));
  if (useQuery(query).data !== false) return null;
  return (
    <Notice tone="warning">
      <p>
        The query of bad events matches no series, so no budget is used. If it is misspelt, this SLO never alerts:{" "}
        <code>{status.slo.errors}</code>
      </p>
    </Notice>
  );
}
