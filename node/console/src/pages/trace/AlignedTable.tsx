// The aligned spans of two traces, as a tree with the differences of each pair.
import { Badge } from "../../components/display";
import { Empty } from "../../components/states";
import { secondary, Table, type Column } from "../../components/Table";
import { ABSENT, formatDuration } from "../../model/format";
import { traceLink } from "../../state/links";
import { durationChange, type AlignedSpan, type Change } from "./alignment";
import { hasFailed, type SpanNode } from "./tree";

const CHANGES_SHOWN = 4;

export function formatChange(millis: number): string {
  return (millis > 0 ? "+" : millis < 0 ? "−" : "") + formatDuration(Math.abs(millis));
}

interface AlignedTableProps {
  rows: AlignedSpan[];
  /** The duration of the longer trace. */
  longestMs: number;
  isNotable(row: AlignedSpan): boolean;
}

export function AlignedTable({ rows, longestMs, isNotable }: AlignedTableProps) {
  function difference(row: AlignedSpan) {
    const change = durationChange(row);
    const style = { "--share": Math.min(Math.abs(change) / longestMs, 1) || 0 };
    return (
      <span class="meter duration-change" data-tone={!isNotable(row) ? "neutral" : change > 0 ? "bad" : "good"}>
        {formatChange(change)}
        <span class="meter-track" style={style} />
      </span>
    );
  }
  const columns: Column<AlignedSpan>[] = [
    { title: "Span (other → this)", kind: "wide", cell: (row) => <Operation {...row} /> },
    secondary({ title: "Other", kind: "number", cell: ({ other }) => <Duration node={other} /> }),
    { title: "This", kind: "number", cell: ({ own }) => <Duration node={own} /> },
    { title: "Difference", kind: "number", cell: difference },
  ];
  return (
    <div class="aligned-spans">
      <Table
        name="Aligned spans"
        columns={columns}
        rows={rows}
        pageSize={200}
        empty={<Empty title="No span differs" />}
      />
    </div>
  );
}

function Duration({ node }: { node?: SpanNode }) {
  if (!node) return <span class="muted">{ABSENT}</span>;
  return <a href={traceLink(node.span.trace_id, node.key)}>{formatDuration(node.span.duration_ms)}</a>;
}

function Operation({ node, own, other, changes }: AlignedSpan) {
  const [ownFailed, otherFailed] = [own, other].map((node) => node && hasFailed(node));
  const hidden = changes.slice(CHANGES_SHOWN);
  return (
    <div class="aligned-operation" style={{ "--depth": node.depth }}>
      <span class="muted">{node.span.service}</span> <strong>{node.span.name}</strong>{" "}
      {!other && <Badge tone="info">only in this trace</Badge>}
      {!own && <Badge tone="warning">only in the other</Badge>}{" "}
      {ownFailed && <Badge tone="bad">{otherFailed ? "both failed" : "failed"}</Badge>}
      {otherFailed && !ownFailed && <Badge tone="bad">the other failed</Badge>}
      <Changes changes={changes.slice(0, CHANGES_SHOWN)} />
      {hidden.length > 0 && (
        <details>
          <summary>{hidden.length} more</summary>
          <Changes changes={hidden} />
        </details>
      )}
    </div>
  );
}

function Changes({ changes }: { changes: Change[] }) {
  const value = (text?: string) => text ?? <span class="muted">(absent)</span>;
  return (
    <>
      {changes.map(({ field, own, other }) => (
        <code class="change" title={`${other ?? ABSENT} → ${own ?? ABSENT}`}>
          <span class="muted">{field}</span> {value(other)} → {value(own)}
        </code>
      ))}
    </>
  );
}
