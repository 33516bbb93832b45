// Points from other pages to the problems of senders.
import { findProblems, type DoctorReport } from "../../api/doctor";
import type { Query } from "../../api/http";
import { Icon } from "../../components/Icon";
import { plural } from "../../model/format";
import { parseDuration } from "../../model/time";
import { isWholeTenant } from "../../state/access";
import { range, rangeText } from "../../state/range";
import { useQuery } from "../../state/useQuery";

/** Examines the selected range. One that ends now includes the future, in which clocks that are ahead write. */
export function problemsInRange(service: string): Query<DoctorReport> {
  return findProblems(parseDuration(rangeText.value) ? { start: range.value.start } : range.value, service);
}

/** Shows nothing while loading or after an error. Render it after the page's own data, so that it delays none. */
export function ProblemHint({ query, href, pollMs }: { query: Query<DoctorReport>; href: string; pollMs?: number }) {
  const count = useQuery(isWholeTenant.value ? query : undefined, pollMs).data?.findings.length;
  return count ? (
    <a class="badge" data-tone="warning" href={href}>
      <Icon name="alert" /> {plural(count, "sender problem")}
    </a>
  ) : null;
}
