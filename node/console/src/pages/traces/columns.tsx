// The columns of the span list and of the trace list.
import type { SpanHit } from "../../api/traces";
import { Badge, Meter } from "../../components/display";
import { secondary, type Column } from "../../components/Table";
import { formatCount, formatDuration, formatPreciseTime } from "../../model/format";
import { TENANT_LABEL } from "../../model/tenants";
import { selectedFields } from "../../model/traceql";
import { traceLink } from "../../state/links";
import type { TraceRow } from "./hits";
import { PickBox } from "./picks";

// No column is sortable: sorting the loaded rows would pass for sorting the whole range.

const PICK: Column<{ traceId: string }> = { title: "Compare", cell: ({ traceId }) => <PickBox traceId={traceId} /> };

const START = secondary<{ start: number }>({
  title: "Start",
  cell: ({ start }) => <code class="muted">{formatPreciseTime(start)}</code>,
});

const SERVICE: Column<{ service: string }> = { title: "Service", cell: ({ service }) => service };

function durationColumn(rows: { durationMs: number }[], zero: string): Column<{ durationMs: number }> {
  const longest = Math.max(...rows.map(({ durationMs }) => durationMs));
  return {
    title: "Duration",
    kind: "number",
    cell: ({ durationMs }) => (
      <Meter share={durationMs / longest}>{durationMs > 0 ? formatDuration(durationMs) : zero}</Meter>
    ),
  };
}

/** Columns for the tenant and each field of `select()`, if the response has them, with the values of a row's spans. */
function selectedColumns<Row>(rows: Row[], query: string, spans: (row: Row) => SpanHit[]): Column<Row>[] {
  const others = selectedFields(query).filter(({ key }) => key !== TENANT_LABEL);
  return [{ field: "Tenant", key: TENANT_LABEL }, ...others].flatMap(({ field, key }) => {
    const text = (row: Row) => [...new Set(spans(row).flatMap(({ fields }) => fields[key] ?? []))].join(", ");
    return rows.some(text) ? [{ title: field, cell: (row: Row) => <code title={text(row)}>{text(row)}</code> }] : [];
  });
}

function Name({ href, text, hasFailed }: { href: string; text: string; hasFailed: boolean }) {
  return (
    <>
      <a href={href}>{text}</a> {hasFailed && <Badge tone="bad">error</Badge>}
    </>
  );
}

export const SPAN_NAME: Column<SpanHit> = {
  title: "Span",
  kind: "wide",
  cell: ({ traceId, spanId, name, hasFailed }) => (
    <Name href={traceLink(traceId, spanId)} text={name || spanId} hasFailed={hasFailed} />
  ),
};

export function spanColumns(rows: SpanHit[], query: string): Column<SpanHit>[] {
  return [
    START,
    SERVICE,
    SPAN_NAME,
    ...selectedColumns(rows, query, (span) => [span]),
    durationColumn(rows, "0 ms"),
    secondary(PICK),
  ];
}

/** Returns the slowest matching span, unless it is the root, which the row already shows. */
function innerMatch({ slowest, service, operation }: TraceRow): SpanHit | undefined {
  return slowest?.service === service && slowest.name === operation ? undefined : slowest;
}

function RootAndMatch(row: TraceRow) {
  const { traceId, operation, spans } = row;
  const match = innerMatch(row);
  return (
    <>
      <Name
        href={traceLink(traceId, match?.spanId)}
        text={operation || traceId}
        hasFailed={spans.some(({ hasFailed }) => hasFailed)}
      />
      {match && (
        <div class="muted">
          ↳ {match.service}: {match.name}, {formatDuration(match.durationMs)}
        </div>
      )}
    </>
  );
}

export function traceColumns(rows: TraceRow[], query: string, hasAllMatches: boolean): Column<TraceRow>[] {
  const matches: Column<TraceRow> = { title: "Matches", kind: "number", cell: (row) => formatCount(row.matchCount) };
  return [
    START,
    SERVICE,
    { title: "Root span", kind: "wide", cell: (row) => <RootAndMatch {...row} /> },
    ...selectedColumns(rows, query, ({ spans }) => spans),
    ...(hasAllMatches ? [secondary(matches)] : []),
    durationColumn(rows, "<1 ms"),
    secondary(PICK),
  ];
}
