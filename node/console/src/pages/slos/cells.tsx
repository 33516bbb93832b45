// The state and the budget of an SLO, as its list and its page show them.
import type { SloStatus } from "../../api/slos";
import { Badge } from "../../components/display";
import { ABSENT, formatCount, formatPercent } from "../../model/format";
import type { QueryState } from "../../state/useQuery";

export function StateBadge({ firing, error, is_waiting }: SloStatus) {
  if (is_waiting) return <Badge>waiting</Badge>;
  if (firing.includes("critical")) return <Badge tone="bad">fast burn</Badge>;
  if (firing.length > 0) return <Badge tone="warning">slow burn</Badge>;
  return error ? <Badge tone="bad">failing</Badge> : <Badge>not firing</Badge>;
}

export function formatShare(share: number): string {
  return Math.abs(share) < 10 ? formatPercent(share) : `${formatCount(share * 100)}%`;
}

export function BudgetLeft({ of: { data: share, error } }: { of: QueryState<number | null> }) {
  if (error)
    return (
      <span class="bad" title={error.message}>
        unknown
      </span>
    );
  if (share === undefined) return <>{ABSENT}</>;
  if (share === null) return <span class="muted">no events</span>;
  return <span class={share <= 0 ? "bad" : ""}>{formatShare(share)}</span>;
}
