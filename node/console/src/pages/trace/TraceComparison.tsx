// Compares a trace with another one: by default, with a typical trace of the same operation.
import { useMemo } from "preact/hooks";
import { andThen, constant, map, type Query } from "../../api/http";
import { typicalTrace } from "../../api/spans";
import { traceSpans } from "../../api/traces";
import { SearchBox, Toggle } from "../../components/controls";
import { Panel } from "../../components/layout";
import { Empty, Result } from "../../components/states";
import { formatCount, formatDuration, formatTime, plural } from "../../model/format";
import { traceComparisonLink, traceLink } from "../../state/links";
import { param, replaceParams, setParams, viewLink } from "../../state/router";
import { useQuery } from "../../state/useQuery";
import { AlignedTable, formatChange } from "./AlignedTable";
import { alignTraces, durationChange, operationChanges, type AlignedSpan, type OperationChange } from "./alignment";
import { buildTree, withAncestors, type TraceTree } from "./tree";

/** A duration differs if it changes by this share of the longer trace. */
const CHANGE_SHARE_MIN = 0.05;

function findOther(tree: TraceTree, otherId: string): Query<TraceTree | null> {
  const root = tree.nodes[0]?.span;
  const id: Query<string | null> = otherId || !root ? constant(otherId) : typicalTrace(root);
  return andThen(id, "", (id): Query<TraceTree | null> => (id ? map(traceSpans(id), buildTree) : constant(null)));
}

export function TraceComparison({ tree }: { tree: TraceTree }) {
  const otherId = param("with");
  const result = useQuery(findOther(tree, otherId));
  const actions = (
    <>
      <SearchBox label="Id of another trace" value={otherId} onSubmit={(id) => setParams({ with: id.trim() })} />
      <Toggle isOn={param("changed") !== ""} onChange={(isOn) => replaceParams({ changed: isOn ? 1 : "" })}>
        Differences only
      </Toggle>
    </>
  );
  return (
    <Panel
      title="Comparison"
      note={!otherId && "With a successful trace of this operation, of median duration"}
      actions={actions}
    >
      <Result of={result}>
        {(other) =>
          other ? (
            <Differences own={tree} other={other} />
          ) : (
            <Empty title="This operation has no other successful trace within an hour">
              Paste the id of a trace, or choose one of the <a href={viewLink({ tab: "similar" })}>similar traces</a>.
            </Empty>
          )
        }
      </Result>
    </Panel>
  );
}

function Differences({ own, other }: { own: TraceTree; other: TraceTree }) {
  const rows = useMemo(() => alignTraces(own, other), [own, other]);
  const longest = Math.max(own.durationMs, other.durationMs);
  const isNotable = (row: AlignedSpan) => Math.abs(durationChange(row)) > CHANGE_SHARE_MIN * longest;
  const changed = rows.filter((row) => !row.own || !row.other || row.changes.length > 0 || isNotable(row));
  const kept = withAncestors(changed.map(({ node }) => node));
  const isKept = (row: AlignedSpan) => [row.own, row.other].some((node) => node && kept.has(node));
  return (
    <>
      <Summary own={own} other={other} rows={rows} />
      <AlignedTable rows={param("changed") ? rows.filter(isKept) : rows} longestMs={longest} isNotable={isNotable} />
      <p class="footnote">A difference of an attribute appears only at the first span that has it.</p>
    </>
  );
}

function Summary({ own, other, rows }: { own: TraceTree; other: TraceTree; rows: AlignedSpan[] }) {
  const [ownId = "", otherId = ""] = [own, other].map(({ nodes }) => nodes[0]?.span.trace_id);
  const change = own.durationMs - other.durationMs;
  const [greatest] = operationChanges(rows)
    .filter(({ changeMs }) => changeMs * change > 0)
    .sort((a, b) => Math.abs(b.changeMs) - Math.abs(a.changeMs));
  const onlyOwn = rows.filter((row) => !row.other).length;
  const onlyOther = rows.filter((row) => !row.own).length;
  return (
    <div class="row comparison-summary">
      <p>
        This trace took <strong>{formatDuration(own.durationMs)}</strong>, and{" "}
        <a href={traceLink(otherId)}>the other trace</a> ({formatTime(other.range.start)}) took{" "}
        <strong>{formatDuration(other.durationMs)}</strong>.{" "}
        {greatest && (
          <>
            The greatest part of the difference is in{" "}
            <strong>
              {greatest.service}: {greatest.name}
            </strong>{" "}
            ({describeChange(greatest)}).{" "}
          </>
        )}
        {onlyOwn > 0 && `Only in this trace: ${plural(onlyOwn, "span")}. `}
        {onlyOther > 0 && `Only in the other: ${plural(onlyOther, "span")}.`}
        {onlyOwn + onlyOther === 0 && "Both have the same spans."}
      </p>
      <a class="button" href={traceComparisonLink(otherId, ownId)}>
        Swap
      </a>
    </div>
  );
}

/** Says why the change differs from that in a row of the table, which is of one whole span. */
function describeChange({ changeMs, ownCalls, otherCalls, hasChildren }: OperationChange): string {
  const calls =
    ownCalls === otherCalls
      ? ownCalls > 1 && `in ${plural(ownCalls, "call")}`
      : `in ${plural(ownCalls, "call")} instead of ${formatCount(otherCalls)}`;
  return [formatChange(changeMs), calls].filter(Boolean).join(" ") + (hasChildren ? ", without child spans" : "");
}
