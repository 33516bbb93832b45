// The log records that carry the id of a trace, or also of one of its spans.
import { searchLogs } from "../../api/logs";
import { Result } from "../../components/states";
import { fieldQuery } from "../../model/logql";
import type { Labels } from "../../model/series";
import { encodeRange, MINUTE, widen, type TimeRange } from "../../model/time";
import { logsLink } from "../../state/links";
import { viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { LogExcerpt } from "../logs/LogExcerpt";

const LINES_MAX = 200;

/** Allows for clock skew, and for records that have only the time of their arrival. */
const MARGIN = 5 * MINUTE;

export function TraceLogs({ ids, range }: { ids: Labels; range: TimeRange }) {
  const searched = widen(range, MARGIN);
  const result = useQuery(searchLogs(fieldQuery(ids), searched, LINES_MAX, "forward"));
  return (
    <Result of={result}>
      {(lines) =>
        lines.length === 0 ? (
          <p class="footnote">
            No log record has the id of this {ids.span_id ? "span" : "trace"}.
            {ids.span_id && <a href={viewLink({ tab: "logs" })}>All logs of the trace</a>}
          </p>
        ) : (
          <>
            <LogExcerpt lines={lines} linksToSpans={!ids.span_id} />
            <p class="footnote">
              {lines.length === LINES_MAX && `Showing the first ${LINES_MAX} lines.`}
              <a href={logsLink(ids, { range: encodeRange(searched) })}>Open in Logs</a>
            </p>
          </>
        )
      }
    </Result>
  );
}
