// One trace: its waterfall, its logs, similar traces, and its differences from another.
import { map } from "../../api/http";
import { traceSpans } from "../../api/traces";
import { CopyButton, currentTab, IconButton, Tabs } from "../../components/controls";
import { Badge } from "../../components/display";
import { download } from "../../components/download";
import { Page, Panel } from "../../components/layout";
import { Notice, Result } from "../../components/states";
import { formatCount, formatDuration, formatTimestamp, formatValue, plural } from "../../model/format";
import { pageLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { SimilarTraces } from "./SimilarTraces";
import { Timeline } from "./Timeline";
import { TraceComparison } from "./TraceComparison";
import { TraceLogs } from "./TraceLogs";
import { buildTree, hasFailed, type TraceTree } from "./tree";

const TABS = { waterfall: "Waterfall", logs: "Logs", similar: "Similar traces", compare: "Compare" };

export function TracePage({ traceId }: { traceId: string }) {
  const result = useQuery(map(traceSpans(traceId), buildTree));
  const root = result.data?.nodes[0]?.span;
  const spans = result.data?.nodes.map(({ span }) => span);
  return (
    <Page
      title={root ? `${root.service}: ${root.name}` : "Trace"}
      parent={{ title: "Traces", href: pageLink("traces") }}
      actions={
        <>
          <code class="muted">{traceId}</code>
          <CopyButton label="Copy the trace id" text={traceId} />
          {spans && (
            <IconButton
              icon="download"
              label="Download the trace as JSON"
              onClick={() => download(`${traceId}.json`, formatValue({ spans }))}
            />
          )}
        </>
      }
    >
      <Result of={result}>{(tree) => <Trace traceId={root?.trace_id ?? traceId} tree={tree} />}</Result>
    </Page>
  );
}

function Trace({ traceId, tree }: { traceId: string; tree: TraceTree }) {
  const tab = currentTab(TABS);
  const failed = tree.nodes.filter(hasFailed).length;
  const orphans = tree.nodes.filter(({ parent, span }) => !parent && span.parent_span_id).length;
  return (
    <div class="stack trace">
      <div class="row">
        <Tabs tabs={TABS} />
        <div class="actions trace-facts">
          {failed > 0 && <Badge tone="bad">{formatCount(failed)} failed</Badge>}
          <strong>{formatDuration(tree.durationMs)}</strong>
          <span>{plural(tree.nodes.length, "span")}</span>
          <span>{plural(tree.serviceColors.size, "service")}</span>
          <span class="muted">{formatTimestamp(tree.range.start)}</span>
        </div>
      </div>
      {orphans > 0 && (
        <Notice tone="warning">
          The parent of {plural(orphans, "span")} is missing. It may still be running, or was not sampled.
        </Notice>
      )}
      {tab === "waterfall" && <Timeline traceId={traceId} tree={tree} />}
      {tab === "logs" && (
        <Panel title="Logs of this trace">
          <TraceLogs ids={{ trace_id: traceId }} range={tree.range} />
        </Panel>
      )}
      {tab === "similar" && <SimilarTraces traceId={traceId} />}
      {tab === "compare" && <TraceComparison tree={tree} />}
    </div>
  );
}
