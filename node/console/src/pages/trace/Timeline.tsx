// The waterfall with its filters, next to the selected span or a summary of the trace.
import { useMemo } from "preact/hooks";
import { traceBreakdown } from "../../api/traces";
import { SearchBox, Toggle } from "../../components/controls";
import { Empty } from "../../components/states";
import { formatCount, plural } from "../../model/format";
import { param, replaceParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { SpanDetails } from "./SpanDetails";
import { TraceSummary } from "./TraceSummary";
import { matchesText, type SpanNode, type TraceTree } from "./tree";
import { Waterfall } from "./Waterfall";

export function Timeline({ traceId, tree }: { traceId: string; tree: TraceTree }) {
  const breakdown = useQuery(traceBreakdown(traceId));
  const criticalIds = useMemo(
    () => new Set(breakdown.data?.critical_path.map((span) => span.span_id)),
    [breakdown.data],
  );
  const text = param("find");
  const isOnlyCritical = param("critical") !== "" && breakdown.data !== undefined;
  const matches = useMemo(() => {
    const isMatch = ({ span }: SpanNode) =>
      (!isOnlyCritical || criticalIds.has(span.span_id)) && matchesText(span, text);
    return text || isOnlyCritical ? new Set(tree.nodes.filter(isMatch)) : undefined;
  }, [tree, text, isOnlyCritical, criticalIds]);

  const findNode = (key: string) => tree.nodes.find((node) => node.key === key);
  const selected = findNode(param("span"));
  const zoomed = findNode(param("zoom"));
  const scale = { offsetMs: zoomed?.offsetMs ?? 0, durationMs: (zoomed?.span.duration_ms ?? tree.durationMs) || 1 };
  return (
    <div class="timeline">
      <section class="panel" aria-label="Waterfall">
        <header>
          <SearchBox label="Filter spans" value={text} onInput={(find) => replaceParams({ find })} />
          <span class="muted" role="status">
            {matches && `${formatCount(matches.size)} of ${plural(tree.nodes.length, "span")}`}
          </span>
          <div class="actions">
            {zoomed && (
              <a class="button" href={viewLink({ zoom: "" })}>
                Reset zoom
              </a>
            )}
            <Toggle isOn={isOnlyCritical} onChange={(isOn) => replaceParams({ critical: isOn ? 1 : "" })}>
              <span class="critical-key" />
              Critical path only
            </Toggle>
          </div>
        </header>
        {matches?.size === 0 ? (
          <Empty title="No spans match">The filter searches services, names, statuses and attributes.</Empty>
        ) : (
          <Waterfall
            key={`${isOnlyCritical} ${text}`}
            tree={tree}
            scale={scale}
            matches={matches}
            text={text}
            criticalIds={criticalIds}
            selected={selected}
          />
        )}
      </section>
      {selected ? (
        <SpanDetails key={selected.key} node={selected} tree={tree} />
      ) : (
        <TraceSummary tree={tree} breakdown={breakdown} />
      )}
    </div>
  );
}
