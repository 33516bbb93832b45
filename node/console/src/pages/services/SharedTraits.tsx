// Says what the spans behind a piece of evidence have in common.
import type { AffectedSpans } from "../../api/services";
import { formatDuration, formatPercent, plural } from "../../model/format";
import { encodeRange, type TimeRange } from "../../model/time";
import { pageLink } from "../../state/router";
import { encodeSelection } from "../traces/selection";

/** `shown` is the time range of the link to the spans. */
export function SharedTraits({ spans, shown }: { spans: AffectedSpans; shown: TimeRange }) {
  const { query, slower_than_ms: above, count, traits } = spans;
  const selection = encodeSelection(above === null ? { isFailed: true } : { above });
  return (
    <p class="traits">
      <a href={pageLink("traces", { q: query, range: encodeRange(shown), selection, tab: "spans" })}>
        {above === null ? plural(count, "failed span") : `${plural(count, "span")} over ${formatDuration(above)}`}
      </a>
      : {traits.length === 0 && "no attribute value stands out"}
      {traits.map((trait, index) => (
        <>
          {index > 0 && "; "}
          {index === 0 ? <strong>{trait.text}</strong> : trait.text}{" "}
          <span class="muted">
            ({trait.is_upper_bound && "at most "}
            {formatPercent(trait.other_share)}
            {index === 0 && " of the other spans"})
          </span>
        </>
      ))}
    </p>
  );
}
