// The trend of an error group, and the stack trace of its latest error.
import { constant, map, type Query } from "../../api/http";
import { logVolume, searchLogs } from "../../api/logs";
import type { ErrorGroup } from "../../api/services";
import { spanVolume, traceSpans, type Span } from "../../api/traces";
import { Chart } from "../../components/chart/Chart";
import { Dialog } from "../../components/layout";
import { StackTrace } from "../../components/StackTrace";
import { Result } from "../../components/states";
import { STACK_TRACE } from "../../model/conventions";
import { errorAttributes, firstValue, isFailure, labelsOf } from "../../model/errors";
import { plotsByLevel, plotsByStatus } from "../../model/plots";
import { bucketGrid } from "../../model/series";
import { isStackTrace } from "../../model/stack";
import { SECOND, widen } from "../../model/time";
import { range } from "../../state/range";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { groupQuery } from "./faults";

function stackOfSpans(spans: Span[], { service, last_seen: lastSeen }: ErrorGroup): string {
  const span = spans.find((span) => span.service === service && span.start === lastSeen && isFailure(span));
  return span ? firstValue(STACK_TRACE, errorAttributes(span)) : "";
}

/** The result is empty if the error has no stack trace. */
function latestStackTrace(group: ErrorGroup): Query<string> {
  if (isStackTrace(group.message) && group.source === "span") return constant(group.message);
  const [traceId] = group.example_trace_ids;
  if (group.source === "span")
    return traceId ? map(traceSpans(traceId), (spans) => stackOfSpans(spans, group)) : constant("");
  const time = Date.parse(group.last_seen);
  const lines = searchLogs(groupQuery(group), widen({ start: time, end: time }, SECOND), 1, "backward");
  return map(
    lines,
    ([line]) =>
      firstValue(labelsOf(STACK_TRACE), line?.fields ?? {}) || (line && isStackTrace(line.text) ? line.text : ""),
  );
}

export function ErrorDetails({ group, onClose }: { group: ErrorGroup; onClose(): void }) {
  const isSpan = group.source === "span";
  const query = groupQuery(group);
  const trend = useQuery((isSpan ? spanVolume : logVolume)(query, bucketGrid(range.value, 60)));
  const stack = useQuery(latestStackTrace(group));
  const records = isSpan ? "Failed spans" : "Error logs";
  const search = isSpan ? pageLink("traces", { q: query, tab: "spans" }) : pageLink("logs", { q: query });
  return (
    <Dialog title={`Error in ${group.service}`} actions={<a href={search}>Search them</a>} onClose={onClose}>
      <div class="inspector error-details">
        <h3>{records} with this message</h3>
        <Result of={trend}>
          {(matrix) => (
            <Chart
              label={`${records} of ${group.service}`}
              matrix={matrix}
              toPlots={isSpan ? plotsByStatus : plotsByLevel}
              height={130}
              bars
            />
          )}
        </Result>
        <h3>The latest error</h3>
        <Result of={stack}>
          {(text) => (
            <>
              <StackTrace text={text || group.message} />
              {!text && <p class="footnote">It has no stack trace.</p>}
            </>
          )}
        </Result>
      </div>
    </Dialog>
  );
}
