// Explains a trace: the origins of its failures, and the spans that determine its duration.
import type { Breakdown } from "../../api/traces";
import { Ranking, Swatch } from "../../components/display";
import { Panel } from "../../components/layout";
import { Notice, Result } from "../../components/states";
import { failureText } from "../../model/errors";
import { formatCount, formatDuration } from "../../model/format";
import { viewLink } from "../../state/router";
import type { QueryState } from "../../state/useQuery";
import { failureOrigins, type TraceTree } from "./tree";

const FAILURES_MAX = 3;
const ITEMS_MAX = 10;

export function TraceSummary({ tree, breakdown }: { tree: TraceTree; breakdown: QueryState<Breakdown> }) {
  const failures = failureOrigins(tree.nodes);
  return (
    <Panel title="Summary" note="Select a span for its details.">
      <div class="scroll inspector">
        {failures.length > 0 && <h3>Origin of the failure</h3>}
        {failures.slice(0, FAILURES_MAX).map(({ key, span }) => (
          <Notice tone="bad">
            <a href={viewLink({ span: key })}>
              {span.service}: {span.name}
            </a>
            <p>{failureText(span)}</p>
          </Notice>
        ))}
        {failures.length > FAILURES_MAX && (
          <p>
            <a href={viewLink({ find: "error" })}>{formatCount(failures.length - FAILURES_MAX)} more</a>
          </p>
        )}
        <Result of={breakdown}>{(data) => <TimeSpent tree={tree} breakdown={data} />}</Result>
      </div>
    </Panel>
  );
}

function TimeSpent({ tree, breakdown }: { tree: TraceTree; breakdown: Breakdown }) {
  const critical = breakdown.critical_path
    .map((span) => ({ ...span, value: span.critical_ms }))
    .sort((a, b) => b.value - a.value);
  const repeated = breakdown.repeated_calls.map((call) => ({ ...call, value: call.total_ms }));
  const link = (span: string, service: string, text: string) => (
    <>
      <Swatch color={tree.serviceColors.get(service)} />
      <a class="truncate" href={viewLink({ span })}>
        <span class="muted">{service}</span> {text}
      </a>
    </>
  );
  return (
    <>
      <h3>Most time on the critical path</h3>
      <Ranking
        items={critical.slice(0, ITEMS_MAX)}
        format={formatDuration}
        label={(span) => link(span.span_id, span.service, span.operation)}
      />
      {repeated.length > 0 && <h3>Repeated calls</h3>}
      <Ranking
        items={repeated.slice(0, ITEMS_MAX)}
        format={formatDuration}
        label={(call) => link(call.parent_span_id, call.service, `${call.operation} × ${call.calls}`)}
      />
    </>
  );
}
