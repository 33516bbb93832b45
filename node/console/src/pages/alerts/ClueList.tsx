// The facts that explain a service's fault best, as its notifications carry them.
import { useState } from "preact/hooks";
import { findClues, type Clues, type ClueSubject } from "../../api/notifications";
import { Result } from "../../components/states";
import { formatDuration } from "../../model/format";
import { encodeRange, endingAt, MINUTE, type TimeRange } from "../../model/time";
import { queryLink, traceLink } from "../../state/links";
import { useQuery } from "../../state/useQuery";

const WINDOW = 15 * MINUTE;

export function ClueList({ subject }: { subject: ClueSubject }) {
  const [window] = useState(() => endingAt(Date.now(), WINDOW));
  return (
    <section class="clues" aria-label="Clues">
      <Result of={useQuery(findClues(subject, window))}>{(clues) => <Facts clues={clues} window={window} />}</Result>
    </section>
  );
}

function Facts({ clues: { cause, traits, spans_query, trace, log }, window }: { clues: Clues; window: TimeRange }) {
  const period = { range: encodeRange(window) };
  const facts = Object.entries({
    "Likely cause": cause,
    "In common": traits.join("; "),
    Spans: (trace || spans_query) && (
      <div class="row">
        {trace && <a href={traceLink(trace.trace_id)}>A {trace.is_failed ? "failed" : "slow"} trace</a>}
        {spans_query && <a href={queryLink({ language: "traceql", query: spans_query }, period)}>All of these spans</a>}
      </div>
    ),
    Log: log && (
      <a href={queryLink({ language: "logql", query: log.query }, period)}>
        <code>{log.line}</code>
      </a>
    ),
  }).filter(([, fact]) => fact);
  if (facts.length === 0) return <p class="muted">The last {formatDuration(WINDOW)} have no clues.</p>;
  return (
    <dl>
      {facts.map(([title, fact]) => (
        <>
          <dt>{title}</dt>
          <dd>{fact}</dd>
        </>
      ))}
    </dl>
  );
}
