// Says what the spans behind a piece of evidence have in common.
import { all, constant, map, type Query } from "../../api/http";
import { withoutPreview } from "../../api/sampling";
import { compareSpans } from "../../api/spans";
import { Result } from "../../components/states";
import type { Distribution } from "../../model/comparison";
import { formatDuration, formatPercent, plural } from "../../model/format";
import { encodeRange, HOUR, type TimeRange } from "../../model/time";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { encodeSelection, selectionCondition } from "../traces/selection";
import { describeTrait, findTraits, type AffectedSpans } from "./traits";

export interface Periods {
  window: TimeRange;
  baseline: TimeRange;
}

export function SharedTraits({ query, selection, window, baseline }: AffectedSpans & Periods) {
  // After a deployment, every span of the window has the new version. Only the baseline shows that it is new.
  const before = { start: baseline.start, end: Math.min(baseline.end, window.start) };
  const earlier: Query<Distribution[]> =
    before.start < before.end ? map(compareSpans(query, before, "true"), (sides) => [sides.selection]) : constant([]);
  // The test of a trait's significance needs true counts.
  const result = useQuery(withoutPreview(all(compareSpans(query, window, selectionCondition(selection)), earlier)));
  const explorer = pageLink("traces", {
    q: query,
    range: encodeRange({ start: Math.max(before.start, window.start - HOUR), end: window.end }),
    selection: encodeSelection(selection),
    tab: "spans",
  });
  return (
    <div class="traits-result">
      <Result of={result}>
        {([{ selection: affected, baseline: unaffected }, earlier]) => {
          if (affected.spans === 0) return null;
          const traits = findTraits(affected, unaffected, ...earlier);
          const spans = selection.isFailed
            ? plural(affected.spans, "failed span")
            : `${plural(affected.spans, "span")} over ${formatDuration(selection.above ?? 0)}`;
          return (
            <p class="traits">
              <a href={explorer}>{spans}</a>: {traits.length === 0 && "no attribute value stands out"}
              {traits.map((trait, index) => (
                <>
                  {index > 0 && "; "}
                  {index === 0 ? <strong>{describeTrait(trait)}</strong> : describeTrait(trait)}{" "}
                  <span class="muted">
                    ({trait.baseline.isUpperBound && "at most "}
                    {formatPercent(trait.baseline.ratio)}
                    {index === 0 && " of the other spans"})
                  </span>
                </>
              ))}
            </p>
          );
        }}
      </Result>
    </div>
  );
}
